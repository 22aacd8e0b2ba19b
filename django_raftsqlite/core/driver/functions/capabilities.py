"""The checks that refuse a write which another member could not compute, or would compute differently."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Mapping
from typing import Final

from ...common.clock import monotonic
from ...common.protocols import NEW_PREFIX, NEWEST
from ...common.waiting import pause_before, wait_until
from ...exceptions import NotSupportedError
from ...node.api import Node
from ...node.status_types import NodeStatus
from ...sqlite.determinism.capabilities import LOCAL_TIME
from ...sqlite.determinism.connections import SQLiteConnection
from ...sqlite.determinism.names import module, scan, without_kind
from ...sqlite.determinism.stemmer import STEMMER, stemmer_version
from ...sqlite.tables import read_protocol

CONNECT_TIMEOUT_SECONDS: Final = 2.0
"""The time that a process waits for the members to connect before first comparing their C library functions."""
_POLL_SECONDS: Final = 0.05
_VALID_SECONDS: Final = 1.0
"""Seconds for which a successful comparison of the members' C library functions is cached.

The cache is used only if a write calls such a function indirectly, for example through a trigger or an index.
"""

# Any thread may use this mapping. A race for an entry only causes one more comparison.
_valid_until: weakref.WeakKeyDictionary[Node, float] = weakref.WeakKeyDictionary()
_upgraded: weakref.WeakSet[Node] = weakref.WeakSet()  # a cluster's protocol version never decreases


def all_have_new_functions(node: Node, reader: Callable[[], SQLiteConnection]) -> bool:
    """Return whether the cluster uses the newest protocol. ``reader`` lends a reader with no open read."""
    if node not in _upgraded and read_protocol(reader()) >= NEWEST:
        _upgraded.add(node)
    return node in _upgraded


def too_new_function(node: Node, reader: Callable[[], SQLiteConnection], sql: str) -> str | None:
    """Return a function or collation in a write's text that a member of the previous release would lack, or None.

    The text is enough, since a trigger, a view or an index is itself made by a write.
    """
    if node in _upgraded or NEW_PREFIX not in sql.lower() or all_have_new_functions(node, reader):
        return None
    called = (name for name in scan(sql).names if name != module(without_kind(name)))
    return min((name for name in called if without_kind(name).startswith(NEW_PREFIX)), default=None)


def refuse_too_new_function(node: Node, reader: Callable[[], SQLiteConnection], sql: str, timeout: float) -> None:
    """Raise NotSupportedError if a write names a function or collation that a member may still lack.

    The leader raises the protocol only after the last member has started, so the write first waits for that. It waits
    only briefly while a member is old or silent.
    """
    if (name := too_new_function(node, reader, sql)) is None:
        return
    started = monotonic()
    while not all_have_new_functions(node, reader):
        blockers = node.status()["protocol"]["waits_for"]
        patience = min(CONNECT_TIMEOUT_SECONDS, timeout) if blockers else timeout
        if not pause_before(started + patience, _POLL_SECONDS):
            raise NotSupportedError(
                f"This write uses {name}, which needs protocol {NEWEST}, and the cluster does not use that yet: "
                f"{', '.join(blockers) or 'the leader has not raised it'}. Start all members with this release."
            )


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
