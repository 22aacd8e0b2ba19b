"""While ``runcluster`` runs, the project's other management commands use that cluster instead of the usual database.

``runcluster`` keeps a file locked beside the usual database. It holds the settings of each node.
"""

from __future__ import annotations

import fcntl
import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ...backend.configuration.environment import command_of, merge, merge_environment
from ...backend.configuration.following import followed_by
from ...backend.nodes import aliases

VARIABLE = "RUNCLUSTER_NODE"
UNAFFECTED = frozenset({None, "runcluster", "test", "testserver"})

NodeSettings = Mapping[str, Mapping[str, Any]]
"""The settings that override each alias's own."""


@contextmanager
def announced(nodes: Sequence[NodeSettings]) -> Iterator[bool]:
    """Direct other commands to these nodes during the block.

    Yields False if the file cannot be written, or if another cluster of this project has it.
    """
    path = _path()
    with ExitStack() as stack:
        written = False
        if path is not None:
            with suppress(OSError):
                file = stack.enter_context(os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "w"))
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                stack.callback(path.unlink, missing_ok=True)
                file.truncate()
                json.dump(nodes, file)
                file.flush()
                written = True
        yield written


def use_running_cluster() -> None:
    """Attach this management command to a node of the running cluster, if there is one, and say so.

    Raises ImproperlyConfigured if :data:`VARIABLE` names no node.
    """
    nodes = [] if command_of(sys.argv) in UNAFFECTED else _running()
    if not nodes:
        return
    numbers = {str(number): node for number, node in enumerate(nodes, 1)}
    number = os.environ.get(VARIABLE, "1")
    if number not in numbers:
        raise ImproperlyConfigured(f"{VARIABLE} is {number!r}. Write the number of a node, from 1 to {len(nodes)}.")
    for alias in aliases():
        if alias in numbers[number]:
            settings_dict = connections.settings[alias]
            merge_environment(alias, settings_dict)
            merge(settings_dict, numbers[number][alias])
            # A shell must not take the node over while runcluster restarts it.
            merge(settings_dict, {"OPTIONS": {"host": False}})
    sys.stderr.write(f"Using node{number} of the running cluster; {VARIABLE} chooses another.\n")


def _running() -> list[NodeSettings]:
    path = _path()
    if path is not None:
        with suppress(OSError, ValueError), path.open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return list(json.load(file))
    return []


def _path() -> Path | None:
    """Return the file beside the project's first database; None if the settings are wrong."""
    with suppress(ImproperlyConfigured, TypeError, ValueError):
        for alias in aliases():
            if followed_by(alias) is None:  # which also merges the environment
                name = Path(connections.settings[alias]["NAME"])
                return name.with_name(f"{name.name}.runcluster")
    return None
