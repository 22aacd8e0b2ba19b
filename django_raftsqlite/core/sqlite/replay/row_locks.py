"""The row locks that releases 0.4.0 to 0.8.0 published through the log. Only old logs need them.

Such a transaction wrote one *record* into the metadata table, and further *segments* if it had many locks. They last
as long as the transaction's claim of a named lock (:mod:`.locks`). The code here decides how those old entries are
applied, so its results must stay the same.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any, NamedTuple

import apsw

from ..entry import unpack
from ..lock_modes import KEY
from ..text import DML, former_words, names, target_table, tokens, traits
from .locks import INTERNAL, LockAction, LockRequest, Locks

_READ = "SELECT substr(key, 6), value FROM _raftsqlite_meta WHERE key > 'rows ' AND key < 'rows!'"


class Record(NamedTuple):
    """The tables of one transaction's row locks.

    ``tables`` has all in which it holds locks, and ``keyed`` those in which a lock has the mode KEY. ``awaited`` has
    the table in which it last waited, if any.
    """

    tables: frozenset[str]
    keyed: frozenset[str]
    awaited: frozenset[str]


Holders = Mapping[str, Record]
"""The records by the id of their transactions."""


def read_holders(connection: apsw.Connection) -> Holders:
    """Read all published records."""
    rows: Any = connection.execute(_READ).fetchall()
    return {name: decode_record(data) for name, data in rows}


@lru_cache(maxsize=512)
def decode_record(data: bytes) -> Record:
    """Decode a record. Its fields are the modes by table and key, the wanted lock, eight others, and its segments."""
    held, wanted, *rest = unpack(data)
    segments = rest[8] if rest[8:] else {}
    keyed = [table for table, keys in held.items() if any(mode & KEY for mode in keys.values())]
    keyed += [table for table, each in segments.items() if any(modes & KEY for _, modes in each)]
    return Record(frozenset([*held, *segments]), frozenset(keyed), frozenset(wanted[:1] if wanted else ()))


def claim_request(action: LockAction, transaction: str, lease_ms: int) -> LockRequest:
    """Return the request that takes, renews or releases the named lock on which a transaction's row locks depend."""
    return LockRequest(action, INTERNAL + transaction, bytes(16), lease_ms)


def drop_unclaimed(connection: apsw.Connection, holders: Holders, locks: Locks) -> Holders:
    """Delete the records whose claims were released, have expired or were lost in a restore. Return the others."""
    claims = locks.take_possibly_ended()
    doubtful = holders if claims is None else (claim.removeprefix(INTERNAL) for claim in claims)
    ended = sorted({name for name in doubtful if name in holders and not locks.line(INTERNAL + name)})
    for name in ended:
        connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'rows ' || ?", (name,))
        segments = f"keys {name} ", f"keys {name}!"
        connection.execute("DELETE FROM _raftsqlite_meta WHERE key > ? AND key < ?", segments)
    return {name: record for name, record in holders.items() if name not in ended} if ended else holders


def may_be_blocked(connection: apsw.Connection, holders: Holders, sql: str) -> bool:
    """Return whether a direct write could meet a row lock, so that it needs a dry run."""
    tables, keyed, awaited = (frozenset().union(*each) for each in zip(*holders.values(), strict=True))
    if traits(sql).verb not in DML:
        return not tables.isdisjoint(_redefined_names(former_words(sql)))
    target = target_table(former_words(sql))
    reached = [*tables | awaited]
    for table in reached:
        reached.extend({parent for parent, cascades in _parents(connection, table) if cascades}.difference(reached))
    return target in reached or any(parent in keyed for parent, _ in _parents(connection, target))


def _redefined_names(sql: str) -> frozenset[str]:
    """Return the names in a statement that may change the definition of an existing table, and else no names."""
    verb, kind, *_ = (*(token.text.upper() for token in tokens(sql)), "", "")
    return names(sql) if verb in {"ALTER", "DROP"} or (verb == "CREATE" and kind != "TABLE") else frozenset()


def _parents(connection: apsw.Connection, table: str) -> list[Any]:
    """Return the tables to which ``table`` refers, each with whether a change of that table cascades."""
    return connection.execute(
        "SELECT lower(\"table\"), on_update NOT IN ('NO ACTION', 'RESTRICT') OR on_delete NOT IN ('NO ACTION',"
        " 'RESTRICT') FROM pragma_foreign_key_list(?)",
        (table,),
    ).fetchall()
