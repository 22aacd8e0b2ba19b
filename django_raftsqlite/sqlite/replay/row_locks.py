"""The replicated row locks: what each transaction that has stepped aside holds, and what it waits for.

A transaction publishes one record, a :class:`Holder`, in the cluster's metadata table. An ordinary statement writes
the record, so scratch sees it as soon as its COMMIT is sent. The record lasts as long as the transaction's claim of a
named lock (:mod:`.locks`), which provides renewal and expiry.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from math import inf
from typing import Any, NamedTuple

import apsw

from ...common.protocols import LONGER_ROW_LOCKS_SINCE, NEWEST
from ..entry import RowLock, pack, unpack
from ..text import DML, names, target_table, tokens, traits
from .locks import INTERNAL, LockAction, LockRequest, Locks

LOCKED, CHANGED, KEY = 1, 2, 4
"""The bits of a lock's mode. Every held lock has LOCKED, for which writes and locking reads wait.

A write that collides with a row's unique value waits for CHANGED. The COMMIT of a reference to the row waits for KEY.
"""
ADMISSION = 0
"""The mode with which a transaction without locks waits behind those that wait for a whole table."""
WHOLE = 0
"""The key that stands for all rows of a table."""
EVERYTHING = RowLock("", WHOLE, LOCKED)
"""The request that waits for all row locks."""

MAX_KEYS = 1000
"""The most rows and unique values of a table that are locked one by one. Above that, the table is locked."""
LEASE_MS = 3750
"""The time for which row locks outlast their publication or last renewal. This is a rule of replay."""
FIRST_LEASE_MS = 3000
"""The same for a publication under protocol 5."""

PUBLISH = "INSERT OR REPLACE INTO _raftsqlite_meta VALUES ('rows ' || ?, ?)"
IS_PUBLISHED = "SELECT count(*) FROM _raftsqlite_meta WHERE key = 'rows ' || ?"

Held = Mapping[str, Mapping[int, int]]
"""The modes of held locks, by table and key."""


class Blocked(Exception):
    """A statement needs the lock ``wanted``, which the transaction described by ``by`` holds or awaits.

    ``granted`` holds the locks that the statement got before.
    """

    def __init__(self, wanted: RowLock, granted: Sequence[RowLock], by: str) -> None:
        super().__init__(wanted, granted, by)


class Holder(NamedTuple):
    """A transaction's row locks, and the lock for which it last waited.

    ``since`` is the database's version when the record was published, which orders the waiters. ``began`` is in
    seconds since the Unix epoch. ``thread_id`` is unique within the process.
    """

    held: Held
    wanted: RowLock | None
    since: int
    node: str
    process: int
    thread: str
    thread_id: str
    began: float
    statement: str

    @property
    def is_admitted(self) -> bool:
        """Whether the transaction holds or awaits a lock, and so no longer queues for :data:`ADMISSION`."""
        return bool(self.held) or (self.wanted is not None and self.wanted.mode != ADMISSION)

    def holds(self, lock: RowLock) -> bool:
        """Return whether one of the held locks excludes the request ``lock``."""
        if not lock.table:
            return bool(self.held)
        keys = self.held.get(lock.table, {})
        modes = keys.values() if lock.key == WHOLE else (keys.get(lock.key, 0), keys.get(WHOLE, 0))
        return any(mode & lock.mode for mode in modes)

    def queues_for(self, lock: RowLock) -> bool:
        """Return whether a later request for ``lock`` must queue behind this transaction's wait."""
        wanted = self.wanted
        if wanted is None or wanted.mode not in {LOCKED, KEY}:
            return False
        if wanted.key == WHOLE:
            return lock.mode == ADMISSION and wanted.table in {"", lock.table}
        return wanted._replace(mode=LOCKED) == lock

    def encoded(self) -> bytes:
        """Return the record as it is stored."""
        return pack(self)


Holders = Mapping[str, Holder]
"""The published records, by the id of their transactions."""


def merged(locks: Iterable[RowLock]) -> Held:
    """Group locks by table. More than :data:`MAX_KEYS` locks of a table become one lock on the table."""
    held: dict[str, dict[int, int]] = {}
    for table, key, mode in locks:
        keys = held.setdefault(table, {})
        keys[key] = keys.get(key, 0) | mode
    for table, keys in held.items():
        if len(keys) > MAX_KEYS:
            held[table] = {WHOLE: LOCKED | CHANGED | max(mode & KEY for mode in keys.values())}
    return held


def blockers(holders: Holders, transaction: str, lock: RowLock) -> list[str]:
    """Return the transactions that hold ``lock``, and then those that are ahead of ``transaction`` in its queue."""
    mine = holders.get(transaction)
    keys = {} if mine is None else mine.held.get(lock.table, {})
    if lock.key != WHOLE and lock.key in keys:
        return []
    place = -inf if WHOLE in keys else mine.since if mine is not None and mine.wanted == lock else inf
    others = [(name, other) for name, other in holders.items() if name != transaction]
    holding = [name for name, other in others if other.holds(lock)]
    return holding + [name for name, other in others if other.since < place and other.queues_for(lock)]


def waits_for(holders: Holders, transaction: str) -> list[str]:
    """Return the transactions for which ``transaction`` is waiting."""
    mine = holders.get(transaction)
    return [] if mine is None or mine.wanted is None else blockers(holders, transaction, mine.wanted)


def deadlock(holders: Holders, transaction: str) -> list[str]:
    """Return a circle of waiting transactions that ``transaction`` was the last to join, or an empty list.

    A transaction also waits while its thread is waiting in another transaction.
    """
    waits = {name: waits_for(holders, name) for name in holders}
    threads = {name: (each.node, each.process, each.thread_id) for name, each in holders.items()}
    waiting = {threads[name]: [name] for name in holders if waits[name]}
    paths, visited = [[transaction]], {transaction}
    for path in paths:
        for name in waits[path[-1]] or waiting.get(threads[path[-1]], []):
            if name == transaction:
                return path
            if name not in visited and not (waits[name] and holders[name].since > holders[transaction].since):
                visited.add(name)
                paths.append([*path, name])
    return []


def describe(holders: Holders, transaction: str) -> str:
    """Describe a transaction for an error message."""
    holder = holders[transaction]
    return f"transaction {transaction} (node {holder.node}, process {holder.process}: {holder.statement})"


def claim_request(action: LockAction, transaction: str, protocol: int = NEWEST) -> LockRequest:
    """Return the request that takes, renews or releases the named lock on which a transaction's row locks depend."""
    lease = LEASE_MS if protocol >= LONGER_ROW_LOCKS_SINCE else FIRST_LEASE_MS
    return LockRequest(action, INTERNAL + transaction, bytes(16), lease)


def read_holders(connection: apsw.Connection) -> dict[str, Holder]:
    """Read the published records."""
    rows: Any = connection.execute("SELECT key, value FROM _raftsqlite_meta WHERE key > 'rows ' AND key < 'rows!'")
    return {key.removeprefix("rows "): _decode(value) for key, value in rows}


@lru_cache(maxsize=256)
def _decode(data: bytes) -> Holder:
    held, wanted, *rest = unpack(data)
    return Holder(held, wanted and RowLock(*wanted), *rest)


def drop_unclaimed(connection: apsw.Connection, holders: Holders, locks: Locks) -> Holders:
    """Delete the records whose claims were released, have expired or were lost in a restore. Return the others."""
    kept = {name: holder for name, holder in holders.items() if locks.line(INTERNAL + name)}
    for name in sorted(holders.keys() - kept.keys()):
        connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'rows ' || ?", (name,))
    return kept


def redefined_names(sql: str) -> frozenset[str]:
    """Return the names in a statement that may change the definition of an existing table, and else no names."""
    verb, kind, *_ = (*(token.text.upper() for token in tokens(sql)), "", "")
    return names(sql) if verb in {"ALTER", "DROP"} or (verb == "CREATE" and kind != "TABLE") else frozenset()


def may_be_blocked(connection: apsw.Connection, holders: Holders, sql: str) -> bool:
    """Return whether a direct write could meet a row lock, so that it needs a trial on scratch.

    This is a rule of replay. It depends only on the SQL text, the schema and the records.
    """
    tables = {table for holder in holders.values() for table in holder.held}
    if traits(sql).verb not in DML:
        return not tables.isdisjoint(redefined_names(sql))
    target = target_table(sql)
    reached = [*tables, *(holder.wanted.table for holder in holders.values() if holder.wanted)]
    for table in reached:
        reached.extend({parent for parent, cascades in _parents(connection, table) if cascades}.difference(reached))
    return target in reached or any(
        holder.holds(RowLock(parent, WHOLE, KEY))
        for parent, _ in _parents(connection, target)
        for holder in holders.values()
    )


def _parents(connection: apsw.Connection, table: str) -> list[Any]:
    """Return the tables to which ``table`` refers, each with whether a change of that table cascades."""
    return connection.execute(
        "SELECT lower(\"table\"), on_update NOT IN ('NO ACTION', 'RESTRICT') OR on_delete NOT IN ('NO ACTION',"
        " 'RESTRICT') FROM pragma_foreign_key_list(?)",
        (table,),
    ).fetchall()
