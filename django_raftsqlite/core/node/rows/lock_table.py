"""The lock manager's record of who holds each row, and of the last log entry that may have written it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import reduce
from itertools import islice
from math import inf
from operator import or_

from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import KEY, LOCKED, SHARED, WHOLE, conflicts
from ..messages.locks import ID_LENGTH, LockAnswer, LockCall, Owner

INDEXED_KEYS = 1000
"""The most keys of one holder that enter a table's index of holders by key.

A holder with more keys is listed as *unindexed*, and each request searches that holder's own keys. So releasing a
large transaction's locks takes a bounded time.
"""
REMEMBERED_KEYS = 20_000
"""The most keys of one table for which the last log entry is remembered.

Beyond that, all are forgotten, and every row of the table counts as written by the table's newest entry.
"""
LONG_AGO = -inf
"""The value of ``Holder.began`` if the locks were first taken under an earlier leader, or under the write lease.

Their true age is unknown, so they count as old, and enter the hints at once.
"""


class HolderState(Enum):
    """A holder's state. A new transaction is ACTIVE. One from an earlier term is REPORTING, and then ACTIVE."""

    HINTED = auto()  # made from the previous leader's hint, to guard the rows until the transaction reports them
    REPORTING = auto()  # only some of its locks are known, so it can neither get more nor commit
    ACTIVE = auto()
    REVOKED = auto()  # it has ended, but keeps its locks until its revocation is in the log


HINTED, REPORTING, ACTIVE, REVOKED = HolderState  # Python 3.11 is slow to look a member up in its class


@dataclass(slots=True, eq=False)
class Holder:
    """A transaction as the lock manager knows it. Times are on the manager's clock."""

    owner: Owner
    source: str  # the address of its node
    renewed: float
    state: HolderState = ACTIVE
    began: float = inf  # when it got its first lock
    held: dict[str, dict[int, int]] = field(default_factory=dict)  # the mode of each lock, by table and key
    ids: dict[str, int] = field(default_factory=dict)  # for each table, the id after the last one that it was given
    # Locks that the transaction has given up or weakened, but that the manager still keeps for it, each with the mode
    # that is to remain. lock_manager.CROWD explains why.
    retained: dict[tuple[str, int], RowLock] = field(default_factory=dict)
    grants: int = 0  # how many of LockTable.grants went to this holder
    granted_at: int = 0  # the leader's last log index at its latest grant
    is_wanted: bool = False  # whether its locks have been in a request's way, or it has waited for a lock itself
    # Whether it has sent this leader a request other than a report. Until then its reported locks may be outdated:
    # it may have committed under an earlier leader, which then gave the rows to others.
    has_asked: bool = False
    # Its latest request
    number: int = 0  # a request with a lower number is outdated
    call: LockCall | None = None  # None once the request has its final answer
    answer: LockAnswer | None = None  # that answer, which is repeated if the request is sent again
    position: int = 0  # how many of the request's locks are granted so far
    wanted: RowLock | None = None  # the lock for which it waits
    active: float = 0.0  # when its request came, was granted, or began to wait
    has_waited: bool = False  # whether the request has had to wait for another transaction's lock
    place: int = 0  # a serial number of its wait; a higher one began later

    def __str__(self) -> str:
        owner = self.owner
        return f"transaction {self.id} (node {self.source}, process {owner.process}: {owner.statement})"

    @property
    def id(self) -> str:
        """The transaction's id, as operators see it."""
        return self.owner.name[:ID_LENGTH]

    def mode_of(self, table: str, key: int) -> int:
        """Return the mode in which this holder has a row, counting its lock on the whole table too. 0 means none."""
        keys = self.held.get(table)
        return keys.get(key, 0) | keys.get(WHOLE, 0) if keys else 0


@dataclass(slots=True)
class _Table:
    modes: dict[Holder, int] = field(default_factory=dict)  # for each holder, the union of its locks' modes
    index: dict[int, tuple[Holder, ...]] = field(default_factory=dict)  # the holders of each key
    # The holders that have locked the whole table, or more keys than INDEXED_KEYS
    unindexed: dict[Holder, None] = field(default_factory=dict)
    # For each key, the last log entry that wrote the row, and the last that referred to it by a foreign key. The
    # value is 0 if the row was locked in this term, but all its holders gave it up without a log entry.
    writes: dict[int, int] = field(default_factory=dict)
    references: dict[int, int] = field(default_factory=dict)
    newest: int = 0  # the last log entry that wrote or referred to any row of the table
    has_forgotten: bool = False  # whether `writes` and `references` may lack keys that were used in this term


class LockTable:
    """The held locks of one leader's term, which began at the log index ``first``. Owned by the loop thread.

    A lock's *floor* is the last log entry that may have written its row, or referred to it. Whoever gets the lock
    must see that entry. ``grants`` counts the locks that were added, and never decreases.
    """

    def __init__(self, first: int) -> None:
        self._first = first
        self._tables: dict[str, _Table] = {}
        self._everything = self._table("")
        self.holders: dict[Holder, None] = {}
        self.grants = 0

    def _table(self, name: str) -> _Table:
        return self._tables.get(name) or self._tables.setdefault(name, _Table())

    def blockers(self, lock: RowLock, asker: Holder | None) -> list[Holder]:
        """Return the holders, other than ``asker``, whose locks conflict with ``lock``."""
        name = lock.table
        key = lock.key
        if not name:
            found = list(self.holders)
        elif (table := self._tables.get(name)) is None or len(table.modes) == (asker in table.modes):
            found = []  # nobody but the asker has a lock in the table
        elif key == WHOLE:
            found = [holder for holder, modes in table.modes.items() if modes & conflicts(lock.mode)]
        else:
            excluded = conflicts(lock.mode)
            found = [
                each for each in (*table.index.get(key, ()), *table.unindexed) if each.mode_of(name, key) & excluded
            ]
        found += self._everything.modes
        return [each for each in found if each is not asker] if found else found

    def is_alone(self, asker: Holder | None) -> bool:
        """Return whether nobody but ``asker`` has any lock."""
        return len(self.holders) == (asker in self.holders)

    def add(self, holder: Holder, lock: RowLock, *, counted: bool = True) -> None:
        """Give a lock to a holder, in addition to the mode that it has."""
        name, key, mode = lock
        table = self._table(name)
        keys = holder.held.setdefault(name, {})
        if key == WHOLE or len(keys) >= INDEXED_KEYS:
            table.unindexed[holder] = None
        elif key not in keys:
            table.index[key] = (*table.index.get(key, ()), holder)
        keys[key] = keys.get(key, 0) | mode
        table.modes[holder] = table.modes.get(holder, 0) | mode
        self.holders[holder] = None
        self.grants += counted
        holder.grants += counted

    def grants_to_others(self, holder: Holder | None) -> int:
        """Return how many locks were granted in this term to anybody but ``holder``.

        If two calls return the same number, nobody else has locked a further row in between.
        """
        return self.grants - holder.grants if holder else self.grants

    def reduce(self, holder: Holder, lock: RowLock) -> None:
        """Weaken a holder's lock to the mode in ``lock``. The mode 0 frees the lock."""
        name, key, mode = lock
        if key not in (keys := holder.held.get(name, {})):
            return
        table = self._tables[name]
        keys[key] &= mode
        if not keys[key]:
            del keys[key]
            _unindex(table, holder, key)
            self._note(table, table.writes, key, 0)
        if not keys:
            self._leave(holder, name)
        elif len(keys) < 100:
            table.modes[holder] = reduce(or_, keys.values())

    def release(self, holder: Holder, entry: int) -> None:
        """Free all locks of a holder. ``entry`` is the log index of its COMMIT or its revocation, or else 0."""
        # Without an entry, the locks of a mere hint or report do not count as a use of the rows in this term.
        is_real = bool(entry) or holder.has_asked
        for name, keys in list(holder.held.items()):
            table = self._tables[name]
            for key, mode in islice(keys.items(), INDEXED_KEYS):
                _unindex(table, holder, key)
                if is_real:
                    self._note(table, table.writes if mode & LOCKED else table.references, key, entry)
            if holder in table.unindexed and is_real:
                self._note(table, table.writes, WHOLE, entry)
                table.has_forgotten = True
            self._leave(holder, name)

    def _leave(self, holder: Holder, name: str) -> None:
        table = self._tables[name]
        del holder.held[name], table.modes[holder]
        table.unindexed.pop(holder, None)
        if not holder.held:
            del self.holders[holder]

    def note_entry(self, lock: RowLock, entry: int) -> None:
        """Record that a log entry has written a row or table, or referred to it, without holding its lock."""
        table = self._table(lock.table)
        self._note(table, table.references if lock.mode == SHARED else table.writes, lock.key, entry)

    def _note(self, table: _Table, entries: dict[int, int], key: int, entry: int) -> None:
        entries[key] = entry or entries.get(key, 0)
        table.newest = entry or table.newest
        if len(table.writes) + len(table.references) > REMEMBERED_KEYS:
            table.writes = {WHOLE: table.newest}
            table.references = {}
            table.has_forgotten = True

    def floor(self, lock: RowLock) -> int:
        """Return the last log entry that may have written the lock's row, which the lock's next holder must see.

        For a lock with the KEY bit, entries that referred to the row count too.
        """
        floor = self._everything.newest or self._first
        table = self._tables.get(lock.table)
        if table is None:
            return floor
        if lock.key == WHOLE:
            return max(floor, table.newest)
        writes = table.writes
        references = table.references
        floor = max(floor, writes.get(lock.key, 0), writes.get(WHOLE, 0))
        return max(floor, references.get(lock.key, 0), references.get(WHOLE, 0)) if lock.mode & KEY else floor

    def last_write(self, lock: RowLock) -> int:
        """Return the last log entry that is recorded for exactly this row, or 0.

        Unlike :meth:`floor`, this ignores entries that are only known to have written somewhere in the table.
        """
        return self._table(lock.table).writes.get(lock.key, 0)

    def was_used(self, lock: RowLock, *, is_hinted: bool) -> bool:
        """Return whether anybody may have locked or written the row in this term, which rules out a report of it.

        ``is_hinted`` means that a hint has guarded the row since the term began. Writes that name only whole tables
        were refused meanwhile if they could reach it, so those that are in the log do not count.
        """
        table = self._table(lock.table)
        keys = [lock.key] if is_hinted else [lock.key, WHOLE]
        entries = [table.writes, table.references] if lock.mode & KEY else [table.writes]
        has_entry = any(entries) if lock.key == WHOLE else any(key in each for key in keys for each in entries)
        return has_entry or table.has_forgotten or (not is_hinted and bool(self._everything.writes))

    def summary(self, holder: Holder) -> dict[str, dict[int, int]]:
        """Return a holder's locks, with a lock on the table in place of many keys."""
        return {
            name: keys if len(keys) <= INDEXED_KEYS else {WHOLE: self._tables[name].modes[holder]}
            for name, keys in holder.held.items()
        }

    def list_others(self, asker: Holder | None) -> Iterator[RowLock]:
        """Yield the locks of all holders but ``asker``. Over INDEXED_KEYS in one table count as the whole table."""
        for name, table in self._tables.items():
            held = [holder.held[name] for holder in table.modes if holder is not asker]
            keys = [WHOLE] if sum(map(len, held)) > INDEXED_KEYS else [key for each in held for key in each]
            yield from (RowLock(name, key, LOCKED) for key in keys)


def _unindex(table: _Table, holder: Holder, key: int) -> None:
    holders = table.index.pop(key, ())
    if holders and holders != (holder,):
        table.index[key] = tuple(each for each in holders if each is not holder)
