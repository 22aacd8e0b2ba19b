"""The checks that refuse a write which another member could not compute, or would compute differently."""

from __future__ import annotations

import weakref
from collections.abc import Mapping
from typing import Final

from ...common.clock import monotonic
from ...common.waiting import wait_until
from ...exceptions import NotSupportedError
from ...node.api import Node
from ...node.status_types import NodeStatus
from ...sqlite.determinism.capabilities import LOCAL_TIME
from ...sqlite.determinism.stemmer import STEMMER, stemmer_version

CONNECT_TIMEOUT_SECONDS: Final = 2.0
"""The time that a process waits for the members to connect before first comparing their C library functions."""
_POLL_SECONDS: Final = 0.05
_VALID_SECONDS: Final = 1.0
"""Seconds for which a successful comparison of the members' C library functions is cached.

The cache is used only if a write calls such a function indirectly, for example through a trigger or an index.
"""

# Any thread may use this mapping. A race for an entry only causes one more comparison.
_valid_until: weakref.WeakKeyDictionary[Node, float] = weakref.WeakKeyDictionary()


def refuse_if_members_differ(node: Node, names: frozenset[str], timeout: float, *, in_schema: bool = False) -> None:
    """Raise NotSupportedError if a member computes one of the functions in ``names`` differently than this node.

    ``in_schema`` means that the names occur in the definitions of the statement's tables, not in the statement's
    text. Members exchange sample results when they connect, so the first check in a process waits for the
    connections. If a differing member connects only after the write, the other members refuse that member.
    """
    if not names:
        return
    until = _valid_until.get(node)
    if in_schema and until is not None and monotonic() < until:
        return
    status = node.status() if until is not None else _status_when_connected(node, timeout)
    unlike = status.get("unlike") or {}
    if STEMMER in names:
        _refuse_other_stemmer(status, unlike)
    _valid_until[node] = monotonic() + (_VALID_SECONDS if not unlike and _all_connected(status) else 0.0)
    _refuse_unlike_functions(names, unlike, in_schema=in_schema)


def _refuse_other_stemmer(status: NodeStatus, unlike: Mapping[str, str]) -> None:
    if STEMMER in unlike or status["stemmer"] != stemmer_version():
        raise NotSupportedError(
            f"The node {unlike.get(STEMMER) or 'on this machine'} lacks this process's stemmer (snowballstemmer: "
            f"{stemmer_version()}), so no write can use full-text search: install the same version everywhere, with "
            'pip install "snowballstemmer>=2.2,<3", and restart the site.'
        )


def _refuse_unlike_functions(names: frozenset[str], unlike: Mapping[str, str], *, in_schema: bool) -> None:
    for name in sorted(names & unlike.keys()):
        label = "'localtime'" if name == LOCAL_TIME else f"{name}()"
        where = " (the schema uses it for this write)" if in_schema else ""
        raise NotSupportedError(
            f"{label} gives a different result on the node {unlike[name]} than here, so no write can use it{where}: "
            "compute the value in Python, or run all nodes on the same base image, kind of processor and time zone."
        )


def _status_when_connected(node: Node, timeout: float) -> NodeStatus:
    status = node.status()
    if not _all_connected(status):
        node.read_barrier(timeout=timeout)  # Without a majority, the write would have to wait as well.
        deadline = monotonic() + min(CONNECT_TIMEOUT_SECONDS, timeout)
        status = wait_until(node.status, deadline, every=_POLL_SECONDS, accept=_all_connected)
    return status


def _all_connected(status: NodeStatus) -> bool:
    return bool(status["members"]) and all(member["reachable"] for member in status["members"])
