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
"""The most keys of one holder in a table's index. The others are looked up in the holder, so a release is quick."""
REMEMBERED_KEYS = 20_000
"""The most keys of a table whose last entries are known. Forgetting them raises the table's floor."""
LONG_AGO = -inf
"""When a holder began that got its locks elsewhere: from an earlier leader, or under the write lease."""


class HolderState(Enum):
    """A holder's state. A new transaction is ACTIVE. One from an earlier term is REPORTING, and then ACTIVE."""

    HINTED = auto()  # it stands in for a transaction that has not reported yet, and makes no requests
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
    held: dict[str, dict[int, int]] = field(default_factory=dict)  # the modes, by table and key
    ids: dict[str, int] = field(default_factory=dict)  # the next id after its own, by table
    retained: dict[tuple[str, int], RowLock] = field(default_factory=dict)  # the reductions that are put off
    grants: int = 0  # its share of the table's
    granted_at: int = 0
    is_wanted: bool = False  # whether its locks have been in a request's way
    has_asked: bool = False  # in this term; until then, it may have committed and passed its locks on
    # Its latest request
    number: int = 0
    call: LockCall | None = None  # until the final answer
    answer: LockAnswer | None = None
    position: int = 0  # the number of the request's locks that are granted
    wanted: RowLock | None = None  # the lock that another transaction keeps from it
    active: float = 0.0  # when its request came, was granted, or began to wait
    has_waited: bool = False
    place: int = 0  # in the order in which the waits began

    def __str__(self) -> str:
        owner = self.owner
        return f"transaction {self.id} (node {self.source}, process {owner.process}: {owner.statement})"

    @property
    def id(self) -> str:
        """The transaction's id, as operators see it."""
        return self.owner.name[:ID_LENGTH]

    def mode_of(self, table: str, key: int) -> int:
        """Return the mode in which a key is held, by itself or with its table."""
        keys = self.held.get(table)
        return keys.get(key, 0) | keys.get(WHOLE, 0) if keys else 0


@dataclass(slots=True)
class _Table:
    modes: dict[Holder, int] = field(default_factory=dict)  # the bits of all locks of each holder
    index: dict[int, tuple[Holder, ...]] = field(default_factory=dict)
    unindexed: dict[Holder, None] = field(default_factory=dict)
    # The last entry that wrote or referred to each key, or 0 if its only holders have rolled back
    writes: dict[int, int] = field(default_factory=dict)
    references: dict[int, int] = field(default_factory=dict)
    newest: int = 0
    has_forgotten: bool = False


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
        """Return the others whose locks exclude a request."""
        name = lock.table
        key = lock.key
        if not name:
            found = list(self.holders)
        elif (table := self._tables.get(name)) is None or len(table.modes) == (asker in table.modes):
            found = []  # no other has a lock in the table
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
        """Return whether no other has any lock."""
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
        """Return how many locks all others have got so far. While that stays the same, they get no new one."""
        return self.grants - holder.grants if holder else self.grants

    def reduce(self, holder: Holder, lock: RowLock) -> None:
        """Leave a holder only this mode of a lock, which may be 0."""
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
        """Return the floor of a lock."""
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
        """Return the last entry that is known to have had this very row."""
        return self._table(lock.table).writes.get(lock.key, 0)

    def was_used(self, lock: RowLock, *, is_hinted: bool) -> bool:
        """Return whether anybody may have had a lock in this term. A hint has kept out those who take no locks."""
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
        """Yield the keys that all other holders have, or their tables."""
        for name, table in self._tables.items():
            held = [holder.held[name] for holder in table.modes if holder is not asker]
            keys = [WHOLE] if sum(map(len, held)) > INDEXED_KEYS else [key for each in held for key in each]
            yield from (RowLock(name, key, LOCKED) for key in keys)


def _unindex(table: _Table, holder: Holder, key: int) -> None:
    holders = table.index.pop(key, ())
    if holders and holders != (holder,):
        table.index[key] = tuple(each for each in holders if each is not holder)
