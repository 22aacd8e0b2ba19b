"""The replicated row locks: what each transaction that has stepped aside holds, and what it waits for.

A transaction publishes one record, a :class:`Holder`, in the cluster's metadata table. An ordinary statement writes
the record, so scratch sees it as soon as its COMMIT is sent. The record lasts as long as the transaction's claim of a
named lock (:mod:`.locks`), which provides renewal and expiry.

Every writer reads the record, and every pause replaces it. So most locks of a large transaction are in *segments*:
further rows of that table, which are written once, and searched without being decoded.
"""

from __future__ import annotations

import hashlib
import json
import sys
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache, reduce
from math import inf
from operator import or_
from types import MappingProxyType
from typing import Any, NamedTuple

import apsw

from ...common.protocols import LONGER_ROW_LOCKS_SINCE, NEWEST
from ..entry import Parameters, RowLock, pack, unpack
from ..text import DML, names, target_table, tokens, traits
from .locks import INTERNAL, LockAction, LockRequest, Locks

LOCKED, CHANGED, KEY, UNIQUE_VALUE = 1, 2, 4, 8
"""The bits of a lock's mode. Every held lock has LOCKED, for which writes and locking reads wait.

A write that collides with a row's unique value waits for CHANGED. The COMMIT of a reference to the row waits for KEY.
UNIQUE_VALUE marks a lock that stands for no row.
"""
ADMISSION = 0
"""The mode with which a transaction without locks waits behind those that wait for a whole table."""
WHOLE = 0
"""The key that stands for all rows of a table."""
EVERYTHING = RowLock("", WHOLE, LOCKED)
"""The request that waits for all row locks."""

MAX_ROWS = 100_000
"""The most rows of a table that are locked one by one. Above that, the table is locked."""
MAX_KEYS = 1000
"""The most keys of a table in the record itself. More go into a segment, or in older protocols lock the table."""
LEASE_MS = 3750
"""The time for which row locks outlast their publication or last renewal. This is a rule of replay."""
FIRST_LEASE_MS = 3000
"""The same for a publication under protocol 5."""

PUBLISH = "INSERT OR REPLACE INTO _raftsqlite_meta VALUES ('rows ' || ?, ?)"
_PUBLISH_SEGMENT = "INSERT OR REPLACE INTO _raftsqlite_meta VALUES ('keys ' || ? || ' ' || ?, ?)"
_DROP_SEGMENT = "DELETE FROM _raftsqlite_meta WHERE key = 'keys ' || ? || ' ' || ?"
COUNT_PUBLISHED = "SELECT count(*) FROM _raftsqlite_meta WHERE key IN (SELECT value FROM json_each(?))"
"""The query whose parameter comes from :func:`published_keys`."""

_MODE_BITS = 4
_MODE_MASK = 2**_MODE_BITS - 1
_CACHED_LOCKS = 2_000_000

Held = Mapping[str, Mapping[int, int]]
"""The modes of held locks, by table and key."""


class Blocked(Exception):
    """A statement needs the lock ``wanted``, which the transaction described by ``by`` holds or awaits.

    ``granted`` holds the locks that the statement got before.
    """

    def __init__(self, wanted: RowLock, granted: Sequence[RowLock], by: str) -> None:
        super().__init__(wanted, granted, by)


class Segment(NamedTuple):
    """Some locks of one table. ``name`` is a hash of them, and ``modes`` has the bits of all the locks' modes.

    Each of the sorted ``locks`` is a key followed by the bits of its mode. They are stored as 8 bytes, big-endian.
    """

    name: str
    modes: int
    locks: array[int]

    @classmethod
    def of(cls, keys: Mapping[int, int]) -> Segment:
        """Return the segment that holds these modes, by key."""
        locks = array("Q", sorted(key << _MODE_BITS | mode for key, mode in keys.items()))
        return cls(hashlib.blake2b(locks, digest_size=12).hexdigest(), reduce(or_, keys.values()), locks)

    def mode_of(self, key: int) -> int:
        """Return the mode in which a key is locked, or 0."""
        locks = self.locks
        place = bisect_left(locks, key << _MODE_BITS)
        return locks[place] & _MODE_MASK if place < len(locks) and locks[place] >> _MODE_BITS == key else 0

    def decoded(self) -> dict[int, int]:
        """Return the modes by key."""
        return {lock >> _MODE_BITS: lock & _MODE_MASK for lock in self.locks}

    def encoded(self) -> bytes:
        """Return the locks as they are stored."""
        return _big_endian(self.locks.tobytes()).tobytes()


Segments = Mapping[str, Sequence[Segment]]
"""Segments by table."""


class Holder(NamedTuple):
    """A transaction's row locks, and the lock for which it last waited.

    ``since`` is the database's version when the record was published, which orders the waiters. ``began`` is in
    seconds since the Unix epoch. ``thread_id`` is unique within the process. ``work`` measures what the
    transaction would lose in a deadlock. It and ``segments`` are stored since ``LOCK_SEGMENTS_SINCE``.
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
    work: int = 0
    segments: Segments = MappingProxyType({})

    @property
    def tables(self) -> set[str]:
        """The tables in which locks are held."""
        return {*self.held, *self.segments}

    def mode_of(self, table: str, key: int) -> int:
        """Return the mode in which a key is held, or 0."""
        mode = self.held[table].get(key, 0) if table in self.held else 0
        for segment in self.segments.get(table, ()):
            mode |= segment.mode_of(key)
        return mode

    def modes_in(self, table: str) -> int:
        """Return the bits of all modes in which keys of a table are held."""
        modes = reduce(or_, self.held.get(table, {}).values(), 0)
        return reduce(or_, (segment.modes for segment in self.segments.get(table, ())), modes)

    def keys_in(self, table: str) -> set[int]:
        """Return all keys of a table that are held. This decodes the segments."""
        return set(self.held.get(table, ())).union(*(segment.decoded() for segment in self.segments.get(table, ())))

    def count_in(self, table: str) -> int:
        """Return about how many keys of a table are held."""
        return len(self.held.get(table, ())) + sum(len(segment.locks) for segment in self.segments.get(table, ()))

    @property
    def is_admitted(self) -> bool:
        """Whether the transaction holds or awaits a lock, and so no longer queues for :data:`ADMISSION`."""
        return bool(self.tables) or (self.wanted is not None and self.wanted.mode != ADMISSION)

    def holds(self, lock: RowLock) -> bool:
        """Return whether one of the held locks excludes the request ``lock``."""
        if not lock.table:
            return bool(self.tables)
        if lock.key == WHOLE:
            return bool(self.modes_in(lock.table) & lock.mode)
        return bool((self.mode_of(lock.table, lock.key) | self.mode_of(lock.table, WHOLE)) & lock.mode)

    def queues_for(self, lock: RowLock, *, has_waited: bool) -> bool:
        """Return whether a later request for ``lock`` must queue behind this transaction's wait.

        A reference to a row passes the row's queue, unless it ``has_waited`` in that queue itself.
        """
        wanted = self.wanted
        if wanted is None or wanted.mode not in {LOCKED, KEY}:
            return False
        if wanted.key == WHOLE:
            return lock.mode == ADMISSION and wanted.table in {"", lock.table}
        return wanted[:2] == lock[:2] and (lock.mode == LOCKED or (lock.mode == KEY and has_waited))

    def encoded(self) -> bytes:
        """Return the record as it is stored."""
        named = {table: [segment[:2] for segment in segments] for table, segments in self.segments.items()}
        return pack((*self[:-1], named) if self.work or named else self[:-2])  # older versions lack both fields


Holders = Mapping[str, Holder]
"""The published records, by the id of their transactions."""


def by_name(segments: Segments) -> dict[str, Segment]:
    """Return all tables' segments by name. Two tables may share one."""
    return {segment.name: segment for each in segments.values() for segment in each}


def published_keys(transaction: str, segments: Segments) -> tuple[str, int]:
    """Return the keys under which a record and its segments are stored, as JSON, and their number."""
    keys = [f"rows {transaction}", *(f"keys {transaction} {name}" for name in by_name(segments))]
    return json.dumps(keys), len(keys)


def publication(transaction: str, holder: Holder, before: Holder | None) -> list[tuple[str, Parameters]]:
    """Return the writes that replace the record ``before`` by ``holder``. They send only the new segments."""
    new, old = by_name(holder.segments), by_name(before.segments) if before else {}
    return [
        (PUBLISH, (transaction, holder.encoded())),
        *((_PUBLISH_SEGMENT, (transaction, name, new[name].encoded())) for name in new if name not in old),
        *((_DROP_SEGMENT, (transaction, name)) for name in old if name not in new),
    ]


def grouped(locks: Iterable[RowLock]) -> dict[str, dict[int, int]]:
    """Return the modes of locks, by table and key."""
    held: dict[str, dict[int, int]] = {}
    for table, key, mode in locks:
        keys = held.setdefault(table, {})
        keys[key] = keys.get(key, 0) | mode
    return held


def whole_table(modes: Iterable[int]) -> dict[int, int]:
    """Return the mode, by key, of the one lock that replaces many of a table."""
    return {WHOLE: LOCKED | CHANGED | max(mode & KEY for mode in modes)}


def count_rows(modes: Iterable[int]) -> int:
    """Return how many of some locks stand for rows."""
    return sum(not mode & UNIQUE_VALUE for mode in modes)


def for_record(held: Held, segments: Segments | None) -> tuple[Held, Segments]:
    """Return the locks that stand in a record, and its segments. ``segments`` is None if the protocol has none."""
    own, segmented = {}, dict(segments or {})
    for table, keys in held.items():
        if len(keys) <= MAX_KEYS:
            own[table] = keys
        elif segments is None or count_rows(keys.values()) > MAX_ROWS:
            own[table] = whole_table(keys.values())
        else:
            segmented[table] = [*segments.get(table, ()), Segment.of(keys)]
    return own, segmented


def blockers(holders: Holders, transaction: str, lock: RowLock) -> list[str]:
    """Return the transactions that hold ``lock``, and then those that are ahead of ``transaction`` in its queue."""
    mine = holders.get(transaction)
    place = inf
    if mine is not None:
        if lock.key != WHOLE and mine.mode_of(lock.table, lock.key):
            return []
        place = -inf if mine.mode_of(lock.table, WHOLE) else mine.since if mine.wanted == lock else inf
    others = [(name, other) for name, other in holders.items() if name != transaction]
    holding = [name for name, other in others if other.holds(lock)]
    ahead = [(name, other) for name, other in others if other.since < place]
    return holding + [name for name, other in ahead if other.queues_for(lock, has_waited=place < inf)]


def waits_for(holders: Holders, transaction: str) -> list[str]:
    """Return the transactions for which ``transaction`` is waiting."""
    mine = holders.get(transaction)
    return [] if mine is None or mine.wanted is None else blockers(holders, transaction, mine.wanted)


def deadlock(holders: Holders, transaction: str) -> list[str]:
    """Return a circle of waiting transactions whose victim is ``transaction``, or an empty list.

    The victim has done the least work, and of several such, it was the last to join. A transaction also waits while
    its thread is waiting in another transaction.
    """
    waits = {name: _obstacles(holders, name) for name in holders}
    threads = {name: (each.node, each.process, each.thread_id) for name, each in holders.items()}
    waiting = {threads[name]: [name] for name in holders if waits[name]}
    rank = {name: (each.work, -each.since) for name, each in holders.items()}
    paths, visited = [[transaction]], {transaction}
    for path in paths:
        for name in waits[path[-1]] or waiting.get(threads[path[-1]], []):
            if name == transaction:
                return path
            if name not in visited and not (waits[name] and rank[name] < rank[transaction]):
                visited.add(name)
                paths.append([*path, name])
    return []


def _obstacles(holders: Holders, transaction: str) -> list[str]:
    """Return the holders of an awaited lock, or else those ahead in its queue.

    Those wait for the same holders, so ending one of them would not end a deadlock.
    """
    others, wanted = waits_for(holders, transaction), holders[transaction].wanted
    return [name for name in others if wanted is not None and holders[name].holds(wanted)] or others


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
    holders = {}
    for key, value in rows:  # The open query keeps one snapshot for the segments, too.
        name, holder = key.removeprefix("rows "), _decode(value)
        holders[name] = (
            holder._replace(segments=_SEGMENTS.read(connection, name, holder)) if holder.segments else holder
        )
    return holders


@lru_cache(maxsize=256)
def _decode(data: bytes) -> Holder:
    """Decode a record. Its segments lack their locks."""
    held, wanted, *rest = unpack(data)
    holder = Holder(held, wanted and RowLock(*wanted), *rest)
    named: Any = holder.segments
    segments = {table: [Segment(name, modes, array("Q")) for name, modes in named[table]] for table in named}
    return holder._replace(segments=segments)


class _SegmentCache:
    """The segments that this process has read lately. Any thread may use it: a race only repeats a read."""

    def __init__(self) -> None:
        self._segments: dict[str, Segment] = {}
        self._size = 0

    def read(self, connection: apsw.Connection, transaction: str, holder: Holder) -> Segments:
        """Return a record's segments with their locks. One that expired before the record was written has none."""
        return {
            table: [self._segments.get(each.name) or self._load(connection, transaction, each) for each in segments]
            for table, segments in holder.segments.items()
        }

    def _load(self, connection: apsw.Connection, transaction: str, empty: Segment) -> Segment:
        key = f"keys {transaction} {empty.name}"
        data: Any = connection.execute("SELECT value FROM _raftsqlite_meta WHERE key = ?", (key,)).get
        if data is None:
            return empty
        segment = empty._replace(locks=_big_endian(data))
        self._size += len(segment.locks)
        if self._size > _CACHED_LOCKS:
            self._segments, self._size = {}, len(segment.locks)
        self._segments[segment.name] = segment
        return segment


_SEGMENTS = _SegmentCache()


def _big_endian(data: bytes) -> array[int]:
    """Convert numbers of 8 bytes between this machine's order and the stored one, in either direction."""
    numbers = array("Q", data)
    if sys.byteorder == "little":
        numbers.byteswap()
    return numbers


def drop_unclaimed(connection: apsw.Connection, holders: Holders, locks: Locks) -> Holders:
    """Delete the records whose claims were released, have expired or were lost in a restore. Return the others."""
    kept = {name: holder for name, holder in holders.items() if locks.line(INTERNAL + name)}
    for name in sorted(holders.keys() - kept.keys()):
        connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'rows ' || ?", (name,))
        segments = f"keys {name} ", f"keys {name}!"
        connection.execute("DELETE FROM _raftsqlite_meta WHERE key > ? AND key < ?", segments)
    return kept


def redefined_names(sql: str) -> frozenset[str]:
    """Return the names in a statement that may change the definition of an existing table, and else no names."""
    verb, kind, *_ = (*(token.text.upper() for token in tokens(sql)), "", "")
    return names(sql) if verb in {"ALTER", "DROP"} or (verb == "CREATE" and kind != "TABLE") else frozenset()


def may_be_blocked(connection: apsw.Connection, holders: Holders, sql: str) -> bool:
    """Return whether a direct write could meet a row lock, so that it needs a trial on scratch.

    This is a rule of replay. It depends only on the SQL text, the schema and the records.
    """
    tables = {table for holder in holders.values() for table in holder.tables}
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
