"""The context of a ``manage.py raft`` verb: its options, its database, and the command's output."""

from __future__ import annotations

import getpass
import os
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from ..backend.configuration import Configuration, configure
from ..backend.configuration.following import with_followers
from ..backend.configuration.setups import with_setups
from ..backend.nodes import aliases, aliases_and_mirrors, original
from ..core.common.properties import cached_property
from ..core.exceptions import OperationalError
from ..core.node.api import NodeConfig
from ..core.node.attach.client import AttachedNode
from ..core.node.registry import attach_node
from ..core.node.start.members_file import is_alone
from ..core.node.status_types import NodeStatus
from .processes.service import notify


@dataclass(frozen=True)
class Context:
    """One run of a verb on the database ``alias``. The database's settings are read when they are first needed."""

    command: BaseCommand
    alias: str
    options: Mapping[str, Any]

    @cached_property
    def config(self) -> NodeConfig:
        """The configuration of the database's node. Raises CommandError or ImproperlyConfigured."""
        return configuration_of(self.alias).node

    def check_database(self) -> None:
        """Read the settings now. Raises CommandError or ImproperlyConfigured if ``alias`` has no usable node."""
        _ = self.config

    def of(self, alias: str) -> Context:
        """Return the same run on another database."""
        return self if alias == self.alias else Context(self.command, alias, self.options)

    def groups(self) -> list[Context]:
        """Return the same run on this database and on each that follows it."""
        return [self.of(alias) for alias in with_followers(self.alias)]

    def is_idle(self) -> bool:
        """Return whether this is a standalone node that no process has needed yet, which is no fault."""
        with command_errors():
            if not is_alone(self.config):
                return False
            node = attach_node(self.config)
        if node is not None:
            node.close()
        return node is None

    @contextmanager
    def attach(self) -> Iterator[AttachedNode]:
        """Attach to the process that hosts the node, without ever hosting it.

        Raises CommandError if no process hosts it, and in place of any OperationalError within the block.
        """
        with command_errors():
            node = attach_node(self.config)
            if node is None:
                raise CommandError(
                    f"no process hosts the node of {self.config.name}. "
                    "Start one: manage.py raft node, or a web server."
                )
            with closing(node):
                yield node

    def status(self) -> NodeStatus:
        """Ask the process that hosts the node for its status. Raises CommandError."""
        with self.attach() as node:
            return node.status()

    def write(self, text: str) -> None:
        """Print a line at once, even if the output is a pipe."""
        self.command.stdout.write(text)
        self.command.stdout.flush()

    def inform(self, text: str) -> None:
        """Print a line, unless ``--verbosity`` is 0."""
        if self.options.get("verbosity", 1):
            self.write(text)

    def warn(self, text: str) -> None:
        """Print a line to standard error."""
        self.command.stderr.write(text)

    def notify(self, state: str) -> None:
        """Send a state to systemd if it asked for that. A failure is only reported."""
        try:
            notify(state)
        except OSError as error:
            self.warn(f"could not notify systemd of {state.splitlines()[0]} (NOTIFY_SOCKET): {error}")


@contextmanager
def command_errors(*kinds: type[Exception], returncode: int = 1) -> Iterator[None]:
    """Turn these kinds of errors, by default a node's OperationalError, into a CommandError with the same text."""
    caught = kinds or (OperationalError,)
    try:
        yield
    except caught as error:
        raise CommandError(str(error), returncode=returncode) from error


def user_name() -> str:
    """Return the name of the user who runs the command."""
    try:
        return getpass.getuser()
    except (KeyError, OSError):  # a container's user may have no name
        return f"user {os.getuid()}"


def configuration_of(alias: str) -> Configuration:
    """Return the settings of an alias that uses this backend. Raises CommandError or ImproperlyConfigured."""
    settings = connections.settings
    if alias not in settings:
        raise CommandError(f"there is no database {alias!r}; DATABASES has {', '.join(map(repr, settings))}")
    if alias not in aliases_and_mirrors():
        fault = (
            f'DATABASES["{alias}"]["ENGINE"] is {settings[alias]["ENGINE"]!r}, not "django_raftsqlite": '
            "it has no node"
        )
        raise CommandError(fault if aliases() else with_setups(fault))
    if (other := original(alias)) is not None:
        raise CommandError(f"{alias} is a read-only alias of {other}, whose node it uses: write --database {other}")
    return configure(alias, settings[alias])
