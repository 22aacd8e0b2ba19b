"""Hosts the nodes of a machine's clusters in one process, for ``raft node`` and ``raft serve``."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError
from django.db import connections

from ...backend.configuration.following import followed_by
from ...backend.nodes import aliases as all_aliases
from ...core.common.clock import monotonic
from ...core.exceptions import OperationalError
from ...core.node.api import NodeConfig
from ...core.node.registry import close_node, find_node, open_node
from ...ops.checks.settings import wrong_offset
from ..context import configuration_of

POLL_SECONDS = 1.0
"""Seconds between two calls of :meth:`Hosting.check`."""

REMOVED = 3
"""Exit status of a node that was removed from its cluster: restarting it will not help."""

FIRST_PAUSE = 1.0
LONGEST_PAUSE = 60.0
"""The longest pause, in seconds, before a following cluster's failed node is opened again.

The pause begins at FIRST_PAUSE, and doubles with each failure.
"""


class _Hosted:
    """One cluster's node. ``state`` is its last reported state, and ``due`` the monotonic time of its next check.

    ``essential`` means that the cluster follows no other one that is hosted here. If its node fails, the command
    ends.
    """

    def __init__(self, alias: str, config: NodeConfig, *, essential: bool) -> None:
        self.alias = alias
        self.config = dataclasses.replace(config, host=True, reluctant=False)
        self.essential = essential
        self.node = open_node(self.config)
        self.state = ""
        self.due = 0.0
        self.pause = FIRST_PAUSE


def _close_early_nodes(wanted: Iterable[NodeConfig]) -> None:
    """Close the nodes that queries have opened while Django started, unless :class:`Hosting` can use them.

    A process keeps the configuration with which it first opened a node, and that may forbid hosting. A node that this
    process hosts but is not ``wanted`` is closed too, so that its own ``raft node`` can host it.
    """
    kept = [find_node(config) for config in wanted]
    for alias in all_aliases():
        try:
            node = find_node(configuration_of(alias).node)
        except ImproperlyConfigured:
            continue
        if node is None:
            continue
        is_wrong = (not node.config.host or node.config.reluctant) if node in kept else node.hosting
        if is_wrong:
            connections.close_all()
            close_node(node.config.name)


class Hosting(AbstractContextManager["Hosting"]):
    """The nodes of ``aliases``, hosted here even if ``OPTIONS["host"]`` keeps other processes from hosting.

    Call :meth:`check` every :data:`POLL_SECONDS` seconds, within its block. ``report`` gets a line whenever
    the state of a node changes. Nothing waits for a leader, since all members start this way. Belongs to one thread.
    Raises CommandError or ImproperlyConfigured for wrong settings.
    """

    def __init__(self, aliases: Sequence[str], report: Callable[[str], object]) -> None:
        configs = {alias: configuration_of(alias).node for alias in aliases}
        for alias, config in configs.items():
            if (problem := wrong_offset(alias, config)) is not None:
                raise CommandError(str(problem))
        _close_early_nodes(configs.values())
        self._report = report
        self._started = False
        self._hosted = [
            _Hosted(alias, config, essential=followed_by(alias) not in aliases) for alias, config in configs.items()
        ]

    @property
    def summary(self) -> str:
        """One line about all nodes, as of the last :meth:`check`."""
        return "; ".join(each.state for each in self._hosted)

    @property
    def addresses(self) -> list[str]:
        return [each.config.address for each in self._hosted]

    def check(self) -> None:
        """Open the nodes, take over those whose host has ended, and reopen a following cluster's failed node.

        Raises CommandError if an essential node fails, with the exit status :data:`REMOVED` if it was removed. At the
        first call, that is also raised if any node cannot be opened. A node that only lacks disk space is left to
        reopen itself.
        """
        for each in self._hosted:
            if monotonic() >= each.due:
                self._check(each)
        self._started = True

    def __exit__(self, *_: object) -> None:
        """Hand over leadership and stop hosting: first the following clusters, and then the essential ones."""
        for essential in (False, True):
            with ThreadPoolExecutor(thread_name_prefix="raftsqlite-closing") as pool:
                closing = [pool.submit(each.node.close) for each in self._hosted if each.essential is essential]
            for each in closing:
                each.result()

    def _check(self, each: _Hosted) -> None:
        if each.node.closed:
            each.node = open_node(each.config)
        address = each.config.address
        try:
            status = each.node.status()
        except OperationalError as error:
            if each.essential or not self._started:
                raise CommandError(str(error)) from error
            self._reopen_later(each, str(error))
            return
        if not each.node.hosting:
            # This process is attached to the host. When the host ends, the next status() takes the node over.
            self._tell(each, f"process {status['host']['pid']} hosts {address}: waiting to take over")
        elif status["role"] != "failed":
            self._tell(each, f"hosting {address} ({each.config.name})")
            if monotonic() > each.due + LONGEST_PAUSE:
                each.pause = FIRST_PAUSE
        elif status.get("log_full"):
            self._tell(each, f"the node of {each.alias!r} is waiting for disk space: {status['reason']}")
        elif each.essential:
            self._tell(each, f"hosting {address} ({each.config.name})")
            code = REMOVED if status.get("removed") else 1
            raise CommandError(f"the node stopped itself: {status['reason']}", returncode=code)
        elif status.get("removed"):
            # It stays open, so that `raft status` can show the reason.
            self._tell(each, f"the node of {each.alias!r} stopped itself: {status['reason']}")
        else:
            self._reopen_later(each, str(status["reason"]))

    def _reopen_later(self, each: _Hosted, reason: str) -> None:
        each.node.close()
        # Whoever in this process uses the alias meanwhile must find a node that may host.
        each.node = open_node(each.config)
        self._tell(each, f"the node of {each.alias!r} failed, and will be reopened in {each.pause:g} s: {reason}")
        each.due = monotonic() + each.pause
        each.pause = min(2 * each.pause, LONGEST_PAUSE)

    def _tell(self, each: _Hosted, state: str) -> None:
        if state != each.state:
            each.state = state
            self._report(state)
