"""The checks that refuse a write which another member could not compute, or would compute differently."""

from __future__ import annotations

import time
import weakref
from collections.abc import Mapping
from typing import Final

from ..common.clock import monotonic
from ..common.protocols import (
    COLLATIONS_SINCE,
    EVERYDAY_FUNCTIONS_SINCE,
    NEWEST,
    POSTGRESQL_FUNCTIONS_SINCE,
    QUICK_REGEX_SINCE,
    ROW_LOCKS_SINCE,
)
from ..exceptions import NotSupportedError
from ..node.api import Node
from ..node.status_types import NodeStatus
from ..sqlite.determinism.capabilities import LOCAL_TIME
from ..sqlite.determinism.connections import SQLiteConnection
from ..sqlite.determinism.names import Names, function, scan, schema_uses, without_kind
from ..sqlite.determinism.stemmer import STEMMER, stemmer_version
from ..sqlite.errors import POSTGRESQL_PREFIXES
from ..sqlite.tables import read_protocol
from ..sqlite.text import traits
from .reading import Readers

CONNECT_TIMEOUT_SECONDS: Final = 2.0
"""The time that a process waits for the members to connect before first comparing their C library functions."""
_POLL_SECONDS: Final = 0.05
_VALID_SECONDS: Final = 1.0
"""Seconds for which a successful comparison of the members' C library functions is cached.

The cache is used only if a write calls such a function indirectly, for example through a trigger or an index.
"""

# Any thread may use this mapping. A race for an entry only causes one more comparison.
_valid_until: weakref.WeakKeyDictionary[Node, float] = weakref.WeakKeyDictionary()
_everyday: weakref.WeakKeyDictionary[Node, tuple[object, Names, Mapping[str, Names]]] = weakref.WeakKeyDictionary()
_upgraded: weakref.WeakSet[Node] = weakref.WeakSet()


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
    if STEMMER in names and (STEMMER in unlike or status["stemmer"] != stemmer_version()):
        raise NotSupportedError(
            f"The node {unlike.get(STEMMER) or 'on this machine'} lacks this process's stemmer (snowballstemmer: "
            f"{stemmer_version()}), so no write can use full-text search: install the same version everywhere, with "
            'pip install "snowballstemmer>=2.2,<3", and restart the site.'
        )
    _valid_until[node] = monotonic() + (_VALID_SECONDS if not unlike and _all_connected(status) else 0.0)
    for name in sorted(names & unlike.keys()):
        label = "'localtime'" if name == LOCAL_TIME else f"{name}()"
        where = " (the schema uses it for this write)" if in_schema else ""
        raise NotSupportedError(
            f"{label} gives a different result on the node {unlike[name]} than here, so no write can use it{where}: "
            "compute the value in Python, or run all nodes on the same base image, kind of processor and time zone."
        )


_SINCE: Final = {
    "pg2_regex": QUICK_REGEX_SINCE,
    **dict.fromkeys(("pg2_caseless", "pg2_en_us", "pg2_icu"), COLLATIONS_SINCE),
}
"""The beginnings of the names that came after the first `pg1_*`, and the protocol version that each needs."""


def _needed_version(name: str) -> int:
    if name == "pg2_jsonb_set" or not name.startswith(POSTGRESQL_PREFIXES):
        return EVERYDAY_FUNCTIONS_SINCE
    return next((since for start, since in _SINCE.items() if name.startswith(start)), POSTGRESQL_FUNCTIONS_SINCE)


def _our_names(node: Node, connection: SQLiteConnection, sql: str) -> set[str]:
    """Return our functions and collations that a write uses.

    The schema counts too: an old migration may have created a trigger or a view that calls an everyday function.
    """
    state = connection.generation, connection.pragma("schema_version")
    if (known := _everyday.get(node)) is None or known[0] != state:
        names = connection.registry.everyday
        known = _everyday[node] = state, names, schema_uses(connection, frozenset(map(function, names))).writing
    _, everyday, by_table = known
    if not any(map(sql.lower().__contains__, (*POSTGRESQL_PREFIXES, *everyday, *by_table))):
        return set()
    text = scan(sql)
    tables = () if traits(sql).verb == "DROP" else by_table.keys() & text.words
    called = {name for name in everyday if function(name) in text.names.union(*map(by_table.__getitem__, tables))}
    return called | {name for name in map(without_kind, text.names) if name.startswith(POSTGRESQL_PREFIXES)}


def for_all_members(node: Node, readers: Readers, sql: str, timeout: float) -> str:
    """Return a write's SQL, once all members have the functions that it calls.

    Raise NotSupportedError if the write uses a function or collation of ours before the cluster's protocol version
    has it. A new cluster begins at the oldest version, so there the write waits until the leader has raised that.
    """
    if node in _upgraded:
        return sql
    if read_protocol(connection := readers.idle().connection) >= NEWEST:
        _upgraded.add(node)
        return sql
    if not (used := _our_names(node, connection, sql)):
        return sql
    newest = max(sorted(used), key=_needed_version)
    needed, deadline = _needed_version(newest), monotonic() + timeout
    while (version := read_protocol(readers.idle().connection)) < needed:
        if version >= ROW_LOCKS_SINCE or monotonic() >= deadline:
            waiting = "; ".join(node.status()["protocol"]["waits_for"]) or "the leader has not yet raised it"
            raise NotSupportedError(
                f"This write calls {newest}(), one of PostgreSQL's functions, and so needs protocol version "
                f"{needed}. The cluster uses {version}: {waiting}. Start all members with this release."
            )
        time.sleep(_POLL_SECONDS)
    return sql


def _status_when_connected(node: Node, timeout: float) -> NodeStatus:
    status = node.status()
    if not _all_connected(status):
        node.read_barrier(timeout=timeout)  # Without a majority, the write would have to wait as well.
        deadline = monotonic() + min(CONNECT_TIMEOUT_SECONDS, timeout)
        while not _all_connected(status := node.status()) and monotonic() < deadline:
            time.sleep(_POLL_SECONDS)
    return status


def _all_connected(status: NodeStatus) -> bool:
    return bool(status["members"]) and all(member["reachable"] for member in status["members"])
