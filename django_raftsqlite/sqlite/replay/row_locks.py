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
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import reduce
from itertools import chain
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
UNQUEUED = LOCKED | CHANGED
"""The mode with which a transaction waits for a whole table, and lets later ones pass."""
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
_AWAITED = -1
# One row for all records, since each row of a result hands Python's interpreter to the other threads.
_READ = "SELECT group_concat(substr(key, 6) || ' ' || hex(value)) FROM _raftsqlite_meta WHERE "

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


_Place = tuple[int, str]
"""A record's ``since``, and the id of its transaction."""
_Index = dict[Any, tuple[_Place, ...]]


class Holders(Mapping[str, Holder]):
    """The published records by the id of their transactions, with indexes of who holds and awaits each lock.

    The object never changes, so any thread may use it. A successor decodes and indexes only the changed records.
    """

    def __init__(self) -> None:
        self._records: dict[str, Holder] = {}
        self._stored: dict[str, str] = {}  # each record as _READ gives it
        self._rows: _Index = {}  # by table and key, or None for all keys in segments
        self._tables: _Index = {}  # by table and bit of the mode, or _AWAITED
        self._queues: _Index = {}  # by the wanted table and key; those who await ADMISSION stand apart
        self._threads: _Index = {}

    def __getitem__(self, transaction: str) -> Holder:
        return self._records[transaction]

    def __iter__(self) -> Iterator[str]:
        return iter(self._records)

    def __len__(self) -> int:
        return len(self._records)

    def __repr__(self) -> str:
        return repr(self._records)

    # ---- successors

    def reread(self, connection: apsw.Connection, only: str | None = None) -> Holders:
        """Return the records that a connection sees. With ``only``, no other transaction's can have changed."""
        query = "key > 'rows ' AND key < 'rows!'" if only is None else "key = 'rows ' || ?"
        with closing(connection.execute(_READ + query, None if only is None else (only,))) as cursor:
            text: Any = next(cursor)[0]  # The open query keeps one snapshot for the segments, too.
            found = set(text.split(",")) if text else set()
            known = set(self._stored.values()) if only is None else {self._stored.get(only, "")} - {""}
            if found == known:
                return self
            changed = self.without(stored.partition(" ")[0] for stored in known - found)
            for stored in sorted(found - known):
                changed._add(connection, stored)
            return changed

    def without(self, transactions: Iterable[str]) -> Holders:
        """Return a copy that lacks some records."""
        copy = Holders()
        vars(copy).update((name, index.copy()) for name, index in vars(self).items())
        for name in transactions:
            holder = copy._records.pop(name)
            del copy._stored[name]
            for index, key in copy._entries(holder):
                places = index.pop(key)
                at = bisect_left(places, (holder.since, name))
                if len(places) > 1:
                    index[key] = places[:at] + places[at + 1 :]
        return copy

    def changes_since(self, earlier: Holders) -> set[str]:
        """Return the transactions whose records were added, replaced or deleted."""
        return set() if earlier is self else {name for name, _ in self._stored.items() ^ earlier._stored.items()}

    def _add(self, connection: apsw.Connection, stored: str) -> None:
        name, _, data = stored.partition(" ")
        holder = _decode(bytes.fromhex(data))
        if holder.segments:
            holder = holder._replace(segments=_SEGMENTS.read(connection, name, holder))
        self._records[name], self._stored[name], place = holder, stored, (holder.since, name)
        for index, key in self._entries(holder):
            places = index.get(key, ())
            at = bisect_left(places, place)
            index[key] = (*places[:at], place, *places[at:])

    def _entries(self, holder: Holder) -> Iterator[tuple[_Index, object]]:
        yield from ((self._rows, (table, key)) for table, keys in holder.held.items() for key in keys)
        yield from ((self._rows, (table, None)) for table in holder.segments)
        for table in holder.tables:
            yield self._tables, (table, LOCKED)
            if holder.modes_in(table) & KEY:
                yield self._tables, (table, KEY)
        if holder.wanted is not None:
            yield self._tables, (holder.wanted.table, _AWAITED)
            yield self._queues, holder.wanted if holder.wanted.mode == ADMISSION else holder.wanted[:2]
        yield self._threads, (holder.node, holder.process, holder.thread_id)

    # ---- questions

    def tables(self, bit: int = LOCKED, *, without: str = "") -> set[str]:
        """Return the tables with locks whose mode has LOCKED or KEY, perhaps ``without`` those of one transaction."""
        return {
            table
            for (table, each), places in self._tables.items()
            if each == bit and (len(places) > 1 or places[0][1] != without)
        }

    def awaited_tables(self, *, without: str = "") -> set[str]:
        """Return the tables of the wanted locks."""
        return self.tables(_AWAITED, without=without)

    @property
    def has_segments(self) -> bool:
        """Whether a large transaction has locks."""
        return any((table, None) in self._rows for table, _ in self._tables)

    def queues(self) -> Iterator[tuple[str, int]]:
        """Yield the last transaction that wants each row or table, and how many want it."""
        return ((places[-1][1], len(places)) for places in self._queues.values())

    def queue_length(self, lock: RowLock) -> int:
        """Return how many transactions want a row."""
        return len(self._queues.get(lock[:2], ()))

    def count_waiters(self, table: str) -> int:
        """Return how many transactions want a lock in a table."""
        return len(self._tables.get((table, _AWAITED), ()))

    def sharing_threads(self) -> list[list[str]]:
        """Return the transactions of each thread that has several."""
        threads = self._threads.values() if len(self._threads) < len(self) else ()
        return [[name for _, name in places] for places in threads if len(places) > 1]

    def holding(self, lock: RowLock) -> Iterator[str]:
        """Yield the transactions whose locks exclude the request ``lock``. One may come twice."""
        table, key, mode = lock
        if not table:
            groups = [self._tables[each, LOCKED] for each in sorted(self.tables())]
        elif key == WHOLE:
            groups = [self._tables.get((table, KEY if mode == KEY else LOCKED), ())] if mode else []
        else:
            groups = [self._rows.get((table, each), ()) for each in (key, WHOLE, None)]
        return (name for _, name in chain(*groups) if self._records[name].holds(lock))

    def blockers(self, transaction: str, lock: RowLock) -> Iterator[str]:
        """Yield the transactions that hold ``lock``, and then those ahead in its queue, nearest first."""
        mine = self._records.get(transaction)
        place = inf
        if mine is not None:
            if lock.key != WHOLE and mine.mode_of(lock.table, lock.key):
                return
            place = -inf if mine.mode_of(lock.table, WHOLE) else mine.since if mine.wanted == lock else inf
        yield from (name for name in self.holding(lock) if name != transaction)
        yield from (name for name in self._ahead(lock, place) if name != transaction)

    def awaited_by(self, transaction: str) -> Iterator[str]:
        """Yield the blockers of the lock that a transaction wants."""
        mine = self._records.get(transaction)
        return iter(()) if mine is None or mine.wanted is None else self.blockers(transaction, mine.wanted)

    def last_awaited_by(self, transaction: str) -> str | None:
        """Return the blocker that a waiter probably waits for longest, or None if the transaction does not wait."""
        if (first := next(self.awaited_by(transaction), None)) is None:
            return None
        mine = self._records[transaction]
        assert mine.wanted is not None
        return first if mine.mode_of(mine.wanted.table, WHOLE) else next(self._ahead(mine.wanted, mine.since), first)

    def _ahead(self, lock: RowLock, place: float) -> Iterator[str]:
        if lock.mode == ADMISSION:
            queues = [lock[:2], EVERYTHING[:2]]
        else:
            has_queue = lock.key != WHOLE and (lock.mode == LOCKED or (lock.mode == KEY and place < inf))
            queues = [lock[:2]] if has_queue else []
        for places in (self._queues.get(each, ()) for each in queues):
            for _, name in reversed(places[: bisect_left(places, (place,))]):
                if self._records[name].queues_for(lock, has_waited=place < inf):
                    yield name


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


def waits_for(holders: Holders, transaction: str) -> list[str]:
    """Return all transactions for which ``transaction`` is waiting."""
    return list(dict.fromkeys(holders.awaited_by(transaction)))


def describe(holders: Holders, transaction: str) -> str:
    """Describe a transaction for an error message."""
    holder = holders[transaction]
    return f"transaction {transaction} (node {holder.node}, process {holder.process}: {holder.statement})"


def claim_request(action: LockAction, transaction: str, protocol: int = NEWEST) -> LockRequest:
    """Return the request that takes, renews or releases the named lock on which a transaction's row locks depend."""
    lease = LEASE_MS if protocol >= LONGER_ROW_LOCKS_SINCE else FIRST_LEASE_MS
    return LockRequest(action, INTERNAL + transaction, bytes(16), lease)


def read_holders(connection: apsw.Connection) -> Holders:
    """Read and decode all published records. :meth:`Holders.reread` is quicker for those who read them often."""
    return Holders().reread(connection)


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
    claims = locks.take_possibly_ended()
    doubtful = holders if claims is None else (claim.removeprefix(INTERNAL) for claim in claims)
    ended = sorted({name for name in doubtful if name in holders and not locks.line(INTERNAL + name)})
    for name in ended:
        connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'rows ' || ?", (name,))
        segments = f"keys {name} ", f"keys {name}!"
        connection.execute("DELETE FROM _raftsqlite_meta WHERE key > ? AND key < ?", segments)
    return holders.without(ended) if ended else holders


def redefined_names(sql: str) -> frozenset[str]:
    """Return the names in a statement that may change the definition of an existing table, and else no names."""
    verb, kind, *_ = (*(token.text.upper() for token in tokens(sql)), "", "")
    return names(sql) if verb in {"ALTER", "DROP"} or (verb == "CREATE" and kind != "TABLE") else frozenset()


def may_be_blocked(connection: apsw.Connection, holders: Holders, sql: str) -> bool:
    """Return whether a direct write could meet a row lock, so that it needs a trial on scratch.

    This is a rule of replay. It depends only on the SQL text, the schema and the records.
    """
    tables = holders.tables()
    if traits(sql).verb not in DML:
        return not tables.isdisjoint(redefined_names(sql))
    target = target_table(sql)
    reached = [*tables | holders.awaited_tables()]
    for table in reached:
        reached.extend({parent for parent, cascades in _parents(connection, table) if cascades}.difference(reached))
    return target in reached or any(
        any(holders.holding(RowLock(parent, WHOLE, KEY))) for parent, _ in _parents(connection, target)
    )


def _parents(connection: apsw.Connection, table: str) -> list[Any]:
    """Return the tables to which ``table`` refers, each with whether a change of that table cascades."""
    return connection.execute(
        "SELECT lower(\"table\"), on_update NOT IN ('NO ACTION', 'RESTRICT') OR on_delete NOT IN ('NO ACTION',"
        " 'RESTRICT') FROM pragma_foreign_key_list(?)",
        (table,),
    ).fetchall()
