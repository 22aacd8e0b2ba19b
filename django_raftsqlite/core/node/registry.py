"""The nodes of this process, one for each database file."""

from __future__ import annotations

import atexit
import contextlib
import os
import threading
from pathlib import Path

from ..common import logs
from ..common.files import real_path
from ..common.interruptions import raise_if_interruption
from ..exceptions import HostLost, OperationalError
from ..sqlite import forking
from .api import NodeConfig
from .attach import wire
from .attach.client import AttachedNode
from .process import ProcessNode
from .start.ownership import find_closed, refusal
from .status_types import NodeStatus

_mutex = threading.Lock()
_nodes: dict[Path, ProcessNode] = {}


def open_node(config: NodeConfig) -> ProcessNode:
    """Return this process's node for ``config.name``, creating it if necessary. Aliases of one file share a node."""
    forking.notice()
    key = real_path(config.name)
    with _mutex:
        node = _nodes.get(key)
        if node is None or node.closed:
            node = _nodes[key] = ProcessNode(config)
        return node


def find_node(config: NodeConfig) -> ProcessNode | None:
    """Return this process's node for ``config.name`` if it is open."""
    node = _nodes.get(real_path(config.name))
    return None if node is None or node.closed else node


def attach_node(config: NodeConfig) -> AttachedNode | None:
    """Connect to the node's host only to inspect the node. Return None if no process hosts the node.

    The connection is not counted among the attached processes, and the caller must close it. Raises OperationalError
    if this process may not use the node's files, or the host has no connection to spare.
    """
    try:
        return AttachedNode(config, wire.connect(config.folder), visitor=True)
    except PermissionError as error:
        closed = find_closed(config.name)
        if closed is None:
            return None
        raise refusal(closed) from error
    except wire.HostBusy:
        raise
    except (OSError, HostLost) as error:
        raise_if_interruption(error)
        return None


def hosted_status(config: NodeConfig) -> NodeStatus | None:
    """Return the node's status, or None if no process hosts the node. Never hosts. Raises OperationalError."""
    if (node := attach_node(config)) is None:
        return None
    with contextlib.closing(node):
        return node.status()


def close_node(name: Path) -> None:
    """Close this process's node for that database file, if it has one."""
    with _mutex:
        node = _nodes.pop(real_path(name), None)
    if node is not None:
        node.close()


def close_nodes() -> None:
    with _mutex:
        nodes = list(_nodes.values())
        _nodes.clear()
    for node in nodes:
        with contextlib.suppress(OperationalError):
            node.close()


def _forget_in_child() -> None:
    """Forget the parent's nodes, so that a forked child opens its own."""
    global _mutex  # noqa: PLW0603 - a thread of the parent may have held the mutex during the fork
    _mutex = threading.Lock()
    _nodes.clear()


atexit.register(close_nodes)
atexit.register(logs.close)  # registered last, so called first
os.register_at_fork(after_in_child=_forget_in_child)
