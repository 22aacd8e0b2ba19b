"""Refuses writes that another member would compute differently: with its C library, or in its time zone."""

from __future__ import annotations

import time
import weakref
from typing import Final

from ..common.clock import monotonic
from ..exceptions import NotSupportedError
from ..node.api import Node
from ..node.status_types import NodeStatus
from ..sqlite.determinism.capabilities import LOCAL_TIME

CONNECT_TIMEOUT_SECONDS: Final = 2.0
"""Seconds that a running member may need to connect."""
_POLL_SECONDS: Final = 0.05
_VALID_SECONDS: Final = 1.0
"""Seconds for which a comparison with all members holds for what the schema computes."""

# Any thread. Where threads race for an entry, the loser only compares once more.
_valid_until: weakref.WeakKeyDictionary[Node, float] = weakref.WeakKeyDictionary()


def refuse_if_members_differ(node: Node, names: frozenset[str], timeout: float, *, in_schema: bool = False) -> None:
    """Raise NotSupportedError if a member computes one of these names differently than this node.

    ``in_schema`` says that the names are in the definitions of a statement's tables, not in its text. Members compare
    when they connect, so the first check of a process waits for them. A member that connects after the write is
    refused by the others.
    """
    if not names:
        return
    until = _valid_until.get(node)
    if in_schema and until is not None and monotonic() < until:
        return
    status = node.status() if until is not None else _status_when_connected(node, timeout)
    unlike = status.get("unlike") or {}
    _valid_until[node] = monotonic() + (_VALID_SECONDS if not unlike and _all_connected(status) else 0.0)
    for name in sorted(names & unlike.keys()):
        what = "'localtime'" if name == LOCAL_TIME else f"{name}()"
        where = " (the schema uses it for this write)" if in_schema else ""
        raise NotSupportedError(
            f"{what} gives a different result on the node {unlike[name]} than here, so no write can use it{where}: "
            "compute the value in Python, or run all nodes on the same base image, kind of processor and time zone."
        )


def _status_when_connected(node: Node, timeout: float) -> NodeStatus:
    status = node.status()
    if not _all_connected(status):
        node.read_barrier(timeout=timeout)  # without a majority, the write would wait as well
        deadline = monotonic() + min(CONNECT_TIMEOUT_SECONDS, timeout)
        while not _all_connected(status := node.status()) and monotonic() < deadline:
            time.sleep(_POLL_SECONDS)
    return status


def _all_connected(status: NodeStatus) -> bool:
    return bool(status["members"]) and all(member["reachable"] for member in status["members"])
