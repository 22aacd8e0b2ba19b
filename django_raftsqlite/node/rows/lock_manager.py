"""The lock manager, which grants row locks and ids, and judges each write as it enters the log.

This module has no threads, sockets or clock. ``docs/design/writes.md`` lists the rules that keep it safe.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import count, islice
from typing import Any

from ...common.timing import ROW_LOCK_EXPIRY_SECONDS, UNWANTED_LOCK_EXPIRY_SECONDS
from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import CHANGED, KEY, LOCKED, PROBE, WHOLE
from ..messages.locks import EXPIRED, Access, Action, LockAnswer, LockCall, Owner, Reply, Wait
from .deadlocks import find_cycles
from .lock_table import Holder, LockTable

DEADLOCK_SECONDS = 1.0
"""The time after which a waiter may become a deadlock's victim, as with PostgreSQL's ``deadlock_timeout``."""
SEARCH_SECONDS = 0.2
"""The time between two searches for deadlocks."""
DRAIN_SECONDS = 1.0
"""The time for which a migration at first keeps new transactions out, so that the open ones can end."""
DRAIN_FACTOR = 3
"""The growth of that time whenever small transactions outlast it."""
JOB_WORK = 10
"""The work of an owner from which it counts as large."""
CROWD = 8
"""The number of waiters from which a lock counts as crowded."""
CATCH_UP_SECONDS = 1.0
"""The longest time for which transactions that have waited for the write lease may go on before its next grant."""
IDLE_SECONDS = 0.1
"""The time without a request after which such a transaction no longer delays that grant."""
REMEMBERED = 2000

TAKEN = "the leader changed, and another writer may have had its rows before it could report its locks"
SEQUENCES = RowLock("sqlite_sequence", WHOLE, LOCKED)

Hint = tuple[Owner, str, dict[str, dict[int, int]], dict[str, int]]
"""A holder's owner, node, locks and next ids."""


@dataclass(slots=True)
class _Drain:
    """A wait for a whole table, behind which new transactions queue unless some holders have outlasted it."""

    began: float
    seconds: float
    outlasting: list[Holder] = field(default_factory=list)


class LockManager:
    """The row locks and id counters of one leader's ``term``. Owned by the loop thread.

    ``oldest_term`` is the term of the last write before this one. Locks from an earlier term may have been given to
    others since. The caller keeps ``now`` and ``last_index`` up to date, sends what appears in ``answers``, and
    proposes an entry for the ``revoked`` holders.
    """

    def __init__(self, term: int, last_index: int, oldest_term: int) -> None:
        self.term = term
        self.last_index = last_index
        self.now = 0.0
        self.answers: list[tuple[str, str, LockAnswer]] = []  # with the node and the owner's name
        self.revoked: list[Holder] = []
        self.counters: dict[str, int] = {}  # the next id of each table whose stored counter may be lower
        self.table = LockTable(last_index)
        self._oldest_term = oldest_term
        self._holders: dict[str, Holder] = {}
        self._hints: dict[str, Holder] = {}
        self._ended: dict[str, str] = {}  # with the reason, if the owner does not know
        self._queues: dict[tuple[str, int], dict[Holder, None]] = {}  # the waiters for each row
        self._others: dict[Holder, None] = {}  # those that wait for a table, or behind such a wait
        self._deferred: dict[Holder, None] = {}
        self._drains: dict[Holder, _Drain] = {}
        self._places = count()
        self._is_open = self._knows_all = False
        self._lease: bytes | None = None
        self._catching_up: list[Holder] = []
        self._catches_up_until = self._searched = 0.0

    def __len__(self) -> int:
        return len(self._holders) + len(self._hints) + len(self.revoked)

    def knows(self, name: str) -> bool:
        """Return whether an owner has nothing left to report."""
        return name in self._ended or (name in self._holders and self._holders[name].is_confirmed)

    # ---- requests

    def request(self, source: str, call: LockCall) -> None:
        """Handle a request from the node ``source``."""
        name = call.owner.name
        holder = self._holders.get(name) or Holder(call.owner, source, self.now, is_confirmed=not call.term)
        holder.renewed = self.now
        if call.action is Action.RELEASE:
            self._end(holder)
            self._send(holder, Reply.GRANTED, call.number)
        elif name in self._ended or (name not in self._holders and call.term == self.term):
            self._send(holder, Reply.LOST, call.number, text=self._ended.get(name) or EXPIRED)
        elif call.leader == self.term:
            self._take_over(holder, call)
        elif call.leader or (not holder.is_confirmed and call.term):
            self._send(holder, Reply.UNKNOWN, call.number)
        elif call.number > holder.number:
            self._begin(holder, call)
        elif call.number == holder.number and holder.call is not None:
            self._send_notice(holder)
        elif call.number == holder.number and holder.answer is not None:
            self.answers.append((source, name, holder.answer))

    def _begin(self, holder: Holder, call: LockCall) -> None:
        self._holders[call.owner.name] = holder
        self._drop_hint(call.owner.name)
        was_draining = holder in self._drains
        self._stop_waiting(holder)
        holder.owner, holder.number, holder.call, holder.is_confirmed = call.owner, call.number, call, True
        holder.position, holder.active, holder.has_waited = 0, self.now, False
        if call.lease and call.locks:  # which it may have held for long
            holder.began = -ROW_LOCK_EXPIRY_SECONDS
        for lock in call.reduced:
            self.table.reduce(holder, lock)
        self._advance(holder)
        if call.reduced or was_draining:
            tables = {lock.table for lock in call.reduced if lock.key == WHOLE}
            self._wake([*(lock[:2] for lock in call.reduced), *(row for row in self._queues if row[0] in tables)])

    def _advance(self, holder: Holder) -> None:
        """Grant as much of a holder's request as is free, and answer it or let it wait."""
        call = holder.call
        assert call is not None
        asks_for_more = holder.position < len(call.locks) or bool(call.ids)
        may_lock = self._is_open or call.lease == self._lease
        if call.action is Action.LIST:
            if not self._knows_all or (call.lease == self._lease and self.counters):  # those must be stored first
                self._wait(holder, None, self._deferred)
            else:
                awaited = (RowLock(*row, LOCKED) for row in self._queues)
                locks = [*self.table.list_others(holder), *awaited]
                locks += [each.wanted for each in self._drains if each.wanted and call.is_new]
                self._grant(holder, [SEQUENCES], locks=locks)
        elif self._drains and (drainers := self._drainers(holder)):
            if call.action is Action.NOWAIT:
                self._answer(holder, Reply.LOCKED, text=str(drainers[0]))
            else:
                self._wait(holder, drainers[0].wanted, self._others)
        elif asks_for_more and not may_lock:
            self._wait(holder, None, self._deferred)
        elif call.action is Action.SKIP:
            self._skip_locked(holder, call)
        elif call.action is Action.NOWAIT and (found := self._first_obstacle(holder, call.locks)):
            self._answer(holder, Reply.LOCKED, text=str(self.table.blockers(found, holder)[0]))
        else:
            self._lock_in_order(holder, call)

    def _lock_in_order(self, holder: Holder, call: LockCall) -> None:
        for lock in islice(call.locks, holder.position, None):
            if self._first_obstacle(holder, [lock]):
                had = call.locks[: holder.position]
                written = map(self.table.floor if holder.has_waited else self.table.last_write, had)
                if 0 < call.applied < max(written, default=0):
                    self._grant(holder, had, locks=had)  # the statement may no longer need the others
                else:
                    self._wait_for(holder, lock)
                return
            self._add(holder, lock)
            holder.position += 1
        granted, first = [*call.locks], 0
        for table, lowest, size in call.ids:
            first = max(lowest, self.counters.get(table, 0))
            rows = [RowLock(table, key, LOCKED | CHANGED) for key in range(first, first + size)]
            if found := self._first_obstacle(holder, rows):
                if call.applied < self.table.floor(SEQUENCES):  # the stored counter may have passed these ids
                    self._grant(holder, [*granted, SEQUENCES])
                else:
                    self._wait_for(holder, found)
                return
            for lock in rows:
                self._add(holder, lock)
            self.counters[table] = holder.ids[table] = first + size
            granted += [*rows, SEQUENCES]
        self._grant(holder, granted, first_id=first)

    def _skip_locked(self, holder: Holder, call: LockCall) -> None:
        locks, granted, obstacles = iter(call.locks), list[RowLock](), list[RowLock]()
        for number, size in enumerate(call.groups):
            if number - len(obstacles) == call.limit:
                break
            group = list(islice(locks, size))
            outdated = (lock for lock in group if self.table.last_write(lock) > call.applied)
            if found := self._first_obstacle(holder, group) or next(outdated, None):
                is_whole = any(each.mode_of(found.table, WHOLE) for each in self.table.blockers(found, holder))
                obstacles.append(found._replace(key=WHOLE) if is_whole else found)
            else:
                granted += group
        for lock in granted:
            self._add(holder, lock)
        self._grant(holder, granted, locks=obstacles)

    def _first_obstacle(self, holder: Holder | None, locks: Iterable[RowLock]) -> RowLock | None:
        for lock in locks:
            if blockers := self.table.blockers(lock, holder):
                for each in blockers:
                    each.is_wanted = True
                return lock
        return None

    def _add(self, holder: Holder, lock: RowLock, *, counted: bool = True) -> None:
        if lock.mode != PROBE:
            holder.began = min(holder.began, self.now)
            self.table.add(holder, lock, counted=counted)

    def _grant(self, holder: Holder, granted: Collection[RowLock], **fields: Any) -> None:
        holder.granted_at, holder.active = self.last_index, self.now
        self._answer(
            holder,
            Reply.GRANTED,
            floor=self.last_index if holder.has_waited else max(map(self.table.floor, granted), default=0),
            last_index=self.last_index,
            others=self.table.grants - holder.grants,
            is_crowded=bool(self._queues) and any(len(self._queues.get(each[:2], ())) >= CROWD for each in granted),
            **fields,
        )

    def _answer(self, holder: Holder, reply: Reply, **fields: Any) -> None:
        assert holder.call is not None
        if holder.call.action is Action.LIST and not holder.held:
            del self._holders[holder.owner.name]  # it need not release anything
            fields["others"] = self.table.grants
        self._stop_waiting(holder)
        holder.call, holder.answer = None, self._send(holder, reply, holder.number, **fields)

    def _send(self, holder: Holder, reply: Reply, number: int, **fields: Any) -> LockAnswer:
        is_idle = self._knows_all and not (self.table.holders or self._queues)  # a waiter is about to get its row
        answer = LockAnswer(reply, number, self.term, is_idle=is_idle, **fields)
        self.answers.append((holder.source, holder.owner.name, answer))
        return answer

    # ---- waits

    def _wait_for(self, holder: Holder, lock: RowLock) -> None:
        if holder.wanted == lock and holder in self._drains:
            return
        self._stop_waiting(holder)
        holder.has_waited = holder.is_wanted = True  # others may queue behind it
        self._wait(holder, lock, self._others if lock.key == WHOLE else self._queues.setdefault(lock[:2], {}))
        if lock.key == WHOLE and lock.mode & LOCKED:
            self._drains[holder] = _Drain(self.now, DRAIN_SECONDS)

    def _wait(self, holder: Holder, wanted: RowLock | None, queue: dict[Holder, None]) -> None:
        if holder not in queue:
            self._stop_waiting(holder)
            queue[holder] = None
            holder.wanted, holder.active, holder.place = wanted, self.now, next(self._places)
            self._send_notice(holder)

    def _send_notice(self, holder: Holder, reply: Reply = Reply.WAITING) -> None:
        if blockers := self._blockers(holder):
            largest = max(blockers, key=lambda each: (each.owner.work, -each.began))
            self._send(holder, reply, holder.number, text=str(largest))
        else:
            self._send(holder, Reply.DEFERRED, holder.number)

    def _stop_waiting(self, holder: Holder) -> None:
        self._deferred.pop(holder, None)
        if holder.wanted is not None:
            row, holder.wanted = holder.wanted[:2], None
            self._others.pop(holder, None)
            self._drains.pop(holder, None)
            if (queue := self._queues.get(row)) is not None:
                del queue[holder]
                if not queue:
                    del self._queues[row]

    def _drainers(self, holder: Holder) -> list[Holder]:
        """Return the waiters for whole tables behind which a transaction without locks must queue."""
        call = holder.call
        if call is None or holder.held or not call.is_new or holder in self._drains:
            return []
        if not (tables := {each.table for each in call.locks[holder.position :]} | {each.table for each in call.ids}):
            return []
        waiters = (waiter for waiter, drain in self._drains.items() if not drain.outlasting)
        return [each for each in waiters if each.wanted and each.wanted.table in {"", *tables}]

    def _blockers(self, holder: Holder) -> list[Holder]:
        if holder.wanted is None:
            return []
        return (self._drainers(holder) if holder in self._others else []) or self.table.blockers(
            holder.wanted, holder
        )

    def _wake(self, rows: Iterable[tuple[str, int]]) -> None:
        """Serve those who wait for some rows that were freed, in their order, and then those who wait for tables."""
        for row in rows:
            writer: Holder | None = None
            for waiter in list(self._queues.get(row, ())):
                lock, call = waiter.wanted, waiter.call
                assert lock is not None and call is not None
                if (writer and lock.mode & LOCKED) or self.table.blockers(lock, waiter):
                    continue
                self._stop_waiting(waiter)
                if waiter.position < len(call.locks):  # even now the lease's holder knows that the row is locked
                    self._add(waiter, lock, counted=False)
                    waiter.position += 1
                    writer = waiter if lock.mode & LOCKED else writer
                self._advance(waiter)
        for waiter in sorted(self._others, key=lambda each: each not in self._drains):
            if waiter not in self._drains or not self._blockers(waiter):
                self._advance(waiter)

    # ---- the write lease

    def set_lease(self, lease: bytes | None, *, is_open: bool, knows_all: bool = True) -> None:
        """Grant new locks to everybody once the leader ``knows_all`` reports, or only to the write lease's holder."""
        is_open = is_open and knows_all
        if (lease, is_open, knows_all) != (self._lease, self._is_open, self._knows_all):
            if is_open and self._deferred:
                self._catching_up = list(self._deferred)
                self._catches_up_until = self.now + min(self.now - self._catching_up[0].active, CATCH_UP_SECONDS)
            self._lease, self._is_open, self._knows_all = lease, is_open, knows_all
            self._resume()

    def _resume(self) -> None:
        for holder in list(self._deferred):
            self._advance(holder)
        self._wake(())

    @property
    def awaits_lease(self) -> bool:
        """Whether a request waits for the end of the write lease."""
        return any(holder.call and holder.call.lease != self._lease for holder in self._deferred)

    @property
    def is_catching_up(self) -> bool:
        """Whether a transaction is still at work that has waited for the last holder of the write lease."""
        return self.now < self._catches_up_until and any(
            each.held and not each.wanted and self.now - each.active < IDLE_SECONDS for each in self._catching_up
        )

    # ---- log entries

    def admits(self, access: Access) -> bool:
        """Return whether a write could enter the log now."""
        holder = self._holders.get(access.owner)
        if access.number and (holder is None or not holder.is_confirmed or access.number <= holder.number):
            return False
        if not self._knows_all and access.term not in {0, self.term}:
            return False  # it would count as having had the rows that are about to be reported
        others = self.table.grants - (holder.grants if holder else 0)
        if not self.table.holders or (access.term, access.others) == (self.term, others):
            return True
        return not any(self.table.blockers(lock, holder) for lock in access.locks)

    def refuse(self, access: Access) -> None:
        """Note that a write was refused, so that no copy of it frees the locks with which its owner goes on."""
        if (holder := self._holders.get(access.owner)) is not None and access.number > holder.number:
            self._stop_waiting(holder)
            holder.number, holder.call, holder.answer = access.number, None, None

    def enter(self, access: Access) -> None:
        """Note that a write is in the entry at ``last_index``, and free its owner's locks."""
        for lock in access.locks:
            self.table.note_entry(lock, self.last_index)
        if access.number:
            self._end(self._holders[access.owner], entry=self.last_index)

    def take_counters(self, locks: Iterable[RowLock]) -> dict[str, int]:
        """Forget the counters that a write with these locks could use, and return the highest id of each.

        The entry at ``last_index`` must store them, since that write gets its ids from the database.
        """
        tables = {lock.table for lock in locks if lock.mode & LOCKED}
        if not tables.isdisjoint(["", SEQUENCES.table]):
            tables = set(self.counters)
        highest = {table: self.counters.pop(table) - 1 for table in sorted(tables & self.counters.keys())}
        if highest:
            self.table.note_entry(SEQUENCES, self.last_index)
            self._resume()
        return highest

    def take_revoked(self) -> list[str]:
        """Free the locks of the revoked holders, and return their names for the entry at ``last_index``."""
        revoked, self.revoked = self.revoked, []
        for holder in revoked:
            self._release(holder, self.last_index)
        return [holder.owner.name for holder in revoked]

    # ---- the end of locks

    def _end(self, holder: Holder, why: str = "", *, entry: int = 0, is_revoked: bool = False) -> None:
        name = holder.owner.name
        self._holders.pop(name, None)
        self._stop_waiting(holder)
        holder.call = None
        self._ended.setdefault(name, why)
        if len(self._ended) > 2 * REMEMBERED:
            self._ended = dict(islice(self._ended.items(), REMEMBERED, None))
        if why:
            self._send(holder, Reply.LOST, 0, text=why)
        if is_revoked and holder.held:
            self.revoked.append(holder)
            self._wake(())
        else:
            self._release(holder, entry)
        self._drop_hint(name)

    def _release(self, holder: Holder, entry: int) -> None:
        rows = [row for row in self._queues if holder.mode_of(*row) or "" in holder.held]
        self.table.release(holder, entry)
        self._wake(rows)

    def revoke(self, name: str, why: str = EXPIRED) -> None:
        """Take the locks from a transaction that may be alive. Nobody gets them before :meth:`take_revoked`."""
        if (holder := self._holders.get(name)) is not None:
            self._end(holder, why, is_revoked=True)
        self._drop_hint(name)

    def renew(self, source: str, names: Iterable[str]) -> None:
        """Note that some owners are alive, and tell them if they have lost their locks."""
        for name in names:
            if (holder := self._holders.get(name) or self._hints.get(name)) is not None:
                holder.renewed = self.now
            elif why := self._ended.get(name):
                self.answers.append((source, name, LockAnswer(Reply.LOST, text=why)))

    def keep_only(self, source: str, names: Collection[str]) -> None:
        """Revoke the locks of a node's other owners, whose releases were lost."""
        for name, holder in (*self._holders.items(), *self._hints.items()):
            if holder.source == source and name not in names:
                self.revoke(name)

    def end_lineage(self, lineage: bytes) -> None:
        """End the transactions that began before a restore. Apply refuses them by their lineage."""
        self.counters.clear()
        holders = [each for each in (*self._holders.values(), *self._hints.values()) if each.owner.lineage == lineage]
        for holder in holders:
            self._stop_waiting(holder)
        for holder in holders:
            self._end(holder, "the database was restored while it was open")

    def tick(self) -> None:
        """End silent transactions, deadlocks, and drains that take too long."""
        for name, each in (self._hints | self._holders).items():
            is_spared = each.owner.has_greenlets and not (each.is_wanted or each.call or self._others)
            if self.now - each.renewed > (UNWANTED_LOCK_EXPIRY_SECONDS if is_spared else ROW_LOCK_EXPIRY_SECONDS):
                self.revoke(name)
        for holder, drain in list(self._drains.items()):
            if holder.call is not None and holder.call.action is Action.DRAIN:
                self._follow_drain(holder, drain)
        if self.now >= self._searched + SEARCH_SECONDS:
            self._searched = self.now
            while cycle := self._find_deadlock():
                waits = ", which waits for ".join(map(str, cycle[1:]))
                why = f"deadlock detected: {cycle[0]} waits for {waits}, which waits for transaction {cycle[0].id}"
                self.revoke(cycle[0].owner.name, why)

    def _follow_drain(self, holder: Holder, drain: _Drain) -> None:
        blockers = self._blockers(holder)
        if drain.outlasting:
            drain.began, drain.outlasting = self.now, [each for each in drain.outlasting if each in blockers]
        elif blockers and self.now >= drain.began + drain.seconds:
            drain.outlasting = blockers
            drain.seconds *= DRAIN_FACTOR if all(each.owner.work < JOB_WORK for each in blockers) else 1
            self._send_notice(holder, Reply.OUTLASTED)
            self._wake(())

    def _find_deadlock(self) -> list[Holder]:
        waiters = [holder for holder in self._holders.values() if holder.wanted]
        if not (due := {holder for holder in waiters if self.now - holder.active >= DEADLOCK_SECONDS}):
            return []
        graph = {waiter: [each for each in self._blockers(waiter) if each not in self.revoked] for waiter in waiters}
        cycles = find_cycles({waiter: blockers for waiter, blockers in graph.items() if blockers})
        return next((cycle for cycle in cycles if cycle[0] in due), [])

    def waits(self) -> Iterator[Wait]:
        """Yield the edges of the wait-for graph."""
        for holder in self._holders.values():
            if holder.wanted is not None:
                yield from (Wait(holder.id, each.id, *holder.wanted[:2]) for each in self._blockers(holder))
        yield from (Wait(holder.id, "", "", WHOLE) for holder in self._deferred)

    # ---- a change of leader

    def _take_over(self, holder: Holder, call: LockCall) -> None:
        """Accept reported locks, if nobody can have had them since they were granted."""
        name = call.owner.name
        self._holders[name] = holder
        if not holder.is_confirmed:
            holder.granted_at = call.granted_at
            rivals = [each for lock in call.locks for each in self.table.blockers(lock, holder) if not each.is_hint]
            # A rival with an earlier grant has committed or lost the lock, and did not know when it reported.
            if any(each.granted_at >= call.granted_at or each.number for each in rivals) or self._was_used(call):
                self._end(holder, TAKEN)
                return
            for lock in call.locks:
                self._add(holder, lock)
            for rival in rivals:
                self.revoke(rival.owner.name, TAKEN)
            self._raise_counters(holder, {table: first for table, first, _ in call.ids})
            if call.action is Action.CONFIRM:
                holder.is_confirmed, holder.began = True, -ROW_LOCK_EXPIRY_SECONDS
                self._drop_hint(name)
        self._send(holder, Reply.GRANTED, call.number)

    def _was_used(self, call: LockCall) -> bool:
        hint = self._hints.get(call.owner.name)
        return not self._oldest_term <= call.term < self.term or any(
            self.table.was_used(lock, is_hinted=hint is not None and _covers(hint, lock)) for lock in call.locks
        )

    def _raise_counters(self, holder: Holder, ids: Mapping[str, int]) -> None:
        holder.ids |= ids
        self.counters |= {table: max(first, self.counters.get(table, 0)) for table, first in ids.items()}

    def hints(self, age: float, source: str = "") -> list[Hint]:
        """Return the locks of the holders of at least this ``age``, and of all on the node ``source``."""
        holders = (each for each in self.table.holders if self.now - each.began >= age or each.source == source)
        return [(each.owner, each.source, self.table.summary(each), each.ids) for each in holders]

    def assume(self, term: int, hints: Iterable[Hint]) -> None:
        """Keep others from the locks that the leader of ``term`` has hinted at. Call this before anything else."""
        for owner, source, held, ids in hints if term >= self._oldest_term else ():
            hint = self._hints.setdefault(owner.name, Holder(owner, source, self.now, is_hint=True))
            hint.began = -ROW_LOCK_EXPIRY_SECONDS
            self._raise_counters(hint, ids)
            for table, keys in held.items():
                for key, mode in keys.items():
                    self.table.add(hint, RowLock(table, key, mode))

    def _drop_hint(self, name: str) -> None:
        if (hint := self._hints.pop(name, None)) is not None:
            self._release(hint, 0)


def _covers(holder: Holder, lock: RowLock) -> bool:
    mode = holder.mode_of(lock.table, lock.key)
    return bool(mode) and not lock.mode & (LOCKED | KEY) & ~mode
