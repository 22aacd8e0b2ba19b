"""The lock manager, which grants row locks and ids, and judges each write as it enters the log.

This module has no threads, sockets or clock. ``docs/design/writes.md`` lists the rules that keep it safe.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import islice
from typing import Any

from ...common.timing import RECLAIM_SECONDS, ROW_LOCK_EXPIRY_SECONDS, UNWANTED_LOCK_EXPIRY_SECONDS
from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import CHANGED, LOCKED, PROBE, WHOLE
from ..messages.locks import EXPIRED, Access, Action, LockAnswer, LockCall, Reply, Wait
from .deadlocks import find_cycles
from .hints import Hint
from .ids import SEQUENCES, IdCounters
from .lock_queues import LockQueues
from .lock_table import ACTIVE, LONG_AGO, REPORTING, REVOKED, Holder, LockTable
from .recovery import Recovery

DEADLOCK_SECONDS = 1.0
"""The time after which a waiter may become a deadlock's victim, as with PostgreSQL's ``deadlock_timeout``."""
SEARCH_SECONDS = 0.2
"""The time between two searches for deadlocks."""
CROWD = 8
"""The number of waiters from which a transaction retains a row that it gives up for another.

If a crowd wants the first free ticket, all of it would otherwise run again, only to queue for the next one.
"""
CATCH_UP_SECONDS = 1.0
"""The longest time for which transactions that have waited for the write lease may go on before its next grant."""
IDLE_SECONDS = 0.1
"""The time without a request after which such a transaction no longer delays that grant."""
REMEMBERED = 2000

TAKEN = "the leader changed, and another writer may have had its rows before it could report its locks"


class LockManager:
    """The row locks and id counters of one leader's ``term``. Owned by the loop thread.

    The caller keeps ``now`` and ``last_index`` up to date, sends what appears in ``answers``, and proposes an entry
    for the ``revoked`` holders. :class:`Recovery` explains ``oldest_term``.
    """

    def __init__(self, term: int, last_index: int, oldest_term: int) -> None:
        self.term = term
        self.last_index = last_index
        self.now = 0.0
        self.answers: list[tuple[str, str, LockAnswer]] = []  # with the node and the owner's name
        self.revoked: list[Holder] = []
        self.table = LockTable(last_index)
        self.queues = LockQueues(self.table)
        self.counters = IdCounters()
        self.recovery = Recovery(self.table, self.counters, term, oldest_term)
        self._holders: dict[str, Holder] = {}  # those that are REPORTING or ACTIVE
        self._ended: dict[str, str] = {}  # with the reason, if the owner does not know
        self._is_open = self._knows_all = False
        self._lease: bytes | None = None
        self._catching_up: list[Holder] = []
        self._catches_up_until = self._searched = 0.0
        self._last_report = LONG_AGO

    def __len__(self) -> int:
        return len(self._holders) + len(self.recovery.hinted) + len(self.revoked)

    def knows(self, name: str) -> bool:
        """Return whether an owner has nothing left to report."""
        return name in self._ended or (name in self._holders and self._holders[name].state is ACTIVE)

    # ---- requests

    def request(self, source: str, call: LockCall) -> None:
        """Handle a request from the node ``source``."""
        name = call.owner.name
        holder = self._holders.get(name) or Holder(call.owner, source, self.now, REPORTING if call.term else ACTIVE)
        holder.renewed = self.now
        if call.action is Action.RELEASE:
            self._end(holder)
            self._send(holder, Reply.GRANTED, call.number)
        elif name in self._ended or (name not in self._holders and call.term == self.term):
            self._send(holder, Reply.LOST, call.number, text=self._ended.get(name) or EXPIRED)
        elif call.leader == self.term:
            self._take_over(holder, call)
        elif call.leader or (call.term and holder.state is REPORTING):
            self._send(holder, Reply.UNKNOWN, call.number)
        elif call.number > holder.number:
            self._begin(holder, call)
        elif call.number == holder.number and holder.call is not None:
            self._send_notice(holder)
        elif call.number == holder.number and holder.answer is not None:
            self.answers.append((source, name, holder.answer))

    def _begin(self, holder: Holder, call: LockCall) -> None:
        self._holders[call.owner.name] = holder
        if self.recovery.hinted:
            self._drop_hint(call.owner.name)
        wanted_table = holder in self.queues.table_waits
        if holder.call is not None:  # the owner has given that request up
            self.queues.remove(holder)
        holder.owner = call.owner
        holder.number = call.number
        holder.call = call
        holder.state = ACTIVE
        holder.position = 0
        holder.active = self.now
        holder.has_waited = False
        holder.has_asked = True
        if call.lease and call.locks:
            holder.began = LONG_AGO
        for lock in call.reduced:
            holder.retained[lock[:2]] = lock
        rows = list(dict.fromkeys(lock[:2] for lock in call.reduced))
        if call.locks:
            rows = [row for row in rows if len(self.queues.rows.get(row, ())) < CROWD]
        freed = self._reduce(holder, rows if call.locks or not rows else list(holder.retained))
        self._advance(holder)
        if freed or wanted_table:
            self._wake(freed)

    def _reduce(self, holder: Holder, rows: list[tuple[str, int]]) -> list[tuple[str, int]]:
        """Carry out some of a holder's reductions. Return the rows whose waiters may go on."""
        for row in rows:
            self.table.reduce(holder, holder.retained.pop(row))
        tables = {table for table, key in rows if key == WHOLE}
        return [*rows, *(row for row in self.queues.rows if row[0] in tables)] if tables else rows

    def _advance(self, holder: Holder) -> None:
        """Grant as much of a holder's request as is free, and answer it or let it wait."""
        call = holder.call
        assert call is not None
        asks_for_more = holder.position < len(call.locks) or bool(call.ids)
        may_lock = self._is_open or call.lease == self._lease
        if call.action is Action.LIST:
            self._list_locks(holder, call)
        elif self.queues.table_waits and (ahead := self.queues.ahead_of(holder)):
            if call.action is Action.NOWAIT:
                self._answer(holder, Reply.LOCKED, text=str(ahead[0]))
            else:
                self._wait(holder, ahead[0].wanted, self.queues.tables)
        elif asks_for_more and not may_lock:
            self._wait(holder, None, self.queues.deferred)
        elif call.action is Action.SKIP:
            self._skip_locked(holder, call)
        elif call.action is Action.NOWAIT and (found := self._first_obstacle(holder, call.locks)):
            self._answer(holder, Reply.LOCKED, text=str(self.table.blockers(found, holder)[0]))
        else:
            self._lock_in_order(holder, call)

    def _list_locks(self, holder: Holder, call: LockCall) -> None:
        """Answer with the locks that others hold or await, as soon as all of them are known."""
        if not self._knows_all or (call.lease == self._lease and self.counters):  # those must be stored first
            self._wait(holder, None, self.queues.deferred)
            return
        awaited = (RowLock(*row, LOCKED) for row in self.queues.rows)
        locks = [*self.table.list_others(holder), *awaited]
        locks += [each.wanted for each in self.queues.table_waits if each.wanted and call.is_new]
        if not holder.held:  # it need not release anything, and its earlier grants now count as others'
            del self._holders[holder.owner.name]
            holder.grants = 0
        self._grant(holder, [SEQUENCES], locks=locks)

    def _lock_in_order(self, holder: Holder, call: LockCall) -> None:
        is_alone = self.table.is_alone(holder)
        for lock in islice(call.locks, holder.position, None):
            if not is_alone and self._first_obstacle(holder, [lock]) and not self.queues.has_outwaited(holder, lock):
                probes_row = lock.mode == PROBE and lock.key != WHOLE  # its last writer may have ended the collision
                had = call.locks[: holder.position + probes_row]
                written = map(self.table.floor if holder.has_waited or probes_row else self.table.last_write, had)
                if 0 < call.applied < max(written, default=0):
                    self._grant(holder, had, locks=had)  # the statement may no longer need the others
                else:
                    self._wait_for(holder, lock)
                return
            self._add(holder, lock)
            holder.position += 1
        granted = [*call.locks]
        first = 0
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
            self.counters.advance(holder, table, first + size)
            granted += [*rows, SEQUENCES]
        self._grant(holder, granted, first_id=first)

    def _skip_locked(self, holder: Holder, call: LockCall) -> None:
        locks = iter(call.locks)
        granted = list[RowLock]()
        obstacles = list[RowLock]()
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
        for lock in () if self.table.is_alone(holder) else locks:
            if blockers := self.table.blockers(lock, holder):
                for each in blockers:
                    each.is_wanted = True
                return lock
        return None

    def _add(self, holder: Holder, lock: RowLock, *, counted: bool = True) -> None:
        if lock.mode != PROBE:
            holder.began = min(holder.began, self.now)
            if holder.retained:
                holder.retained.pop(lock[:2], None)
            self.table.add(holder, lock, counted=counted)

    def _grant(self, holder: Holder, granted: Collection[RowLock], **fields: Any) -> None:
        holder.granted_at = self.last_index
        holder.active = self.now
        self._answer(
            holder,
            Reply.GRANTED,
            floor=self.last_index if holder.has_waited else max(map(self.table.floor, granted), default=0),
            last_index=self.last_index,
            others=self.table.grants_to_others(holder),
            **fields,
        )

    def _answer(self, holder: Holder, reply: Reply, **fields: Any) -> None:
        if holder.wanted or self.queues.deferred:
            self.queues.remove(holder)
        holder.answer = self._send(holder, reply, holder.number, **fields)
        holder.call = None

    def _send(self, holder: Holder, reply: Reply, number: int, **fields: Any) -> LockAnswer:
        answer = LockAnswer(reply, number, self.term, **fields)
        self.answers.append((holder.source, holder.owner.name, answer))
        return answer

    @property
    def is_idle(self) -> bool:
        """Whether nobody has any lock."""
        return self._knows_all and not self.table.holders

    # ---- waits

    def _wait_for(self, holder: Holder, lock: RowLock) -> None:
        if self.queues.add_for(holder, lock, self.now):
            self._send_notice(holder)

    def _wait(self, holder: Holder, wanted: RowLock | None, queue: dict[Holder, None]) -> None:
        if self.queues.add(holder, wanted, queue, self.now):
            self._send_notice(holder)

    def _send_notice(self, holder: Holder, reply: Reply = Reply.WAITING) -> None:
        if blockers := self.queues.blockers(holder):
            largest = max(blockers, key=lambda each: (each.owner.work, -each.began))
            self._send(holder, reply, holder.number, text=str(largest))
        else:
            self._send(holder, Reply.DEFERRED, holder.number)

    def _wake(self, rows: Iterable[tuple[str, int]]) -> None:
        """Serve those who wait for some rows that were freed, in their order, and then those who wait for tables."""
        queues = self.queues
        for row in rows:
            writer: Holder | None = None
            for waiter in sorted(queues.rows.get(row, ()), key=_takes_a_lock):  # a probe need not wait for the others
                lock = waiter.wanted
                call = waiter.call
                assert lock is not None and call is not None
                if (writer and lock.mode & LOCKED) or self.table.blockers(lock, waiter):
                    continue
                self.queues.remove(waiter)
                if waiter.position < len(call.locks):  # even now the lease's holder knows that the row is locked
                    self._add(waiter, lock, counted=False)
                    waiter.position += 1
                    writer = waiter if lock.mode & LOCKED else writer
                self._advance(waiter)
        for waiter in sorted(queues.tables, key=lambda each: each not in queues.table_waits) if queues.tables else ():
            if not (queues.has_own_wait(waiter) and queues.blockers(waiter)):
                self._advance(waiter)

    # ---- the write lease

    def set_lease(self, lease: bytes | None, *, is_open: bool, knows_all: bool = True) -> None:
        """Grant new locks to everybody once the leader ``knows_all`` reports, or only to the write lease's holder."""
        is_open = is_open and knows_all
        if (lease, is_open, knows_all) != (self._lease, self._is_open, self._knows_all):
            if is_open and self.queues.deferred:
                self._catching_up = list(self.queues.deferred)
                self._catches_up_until = self.now + min(self.now - self._catching_up[0].active, CATCH_UP_SECONDS)
            self._lease = lease
            self._is_open = is_open
            self._knows_all = knows_all
            self._resume()

    def _resume(self) -> None:
        for holder in list(self.queues.deferred):
            self._advance(holder)
        self._wake(())

    @property
    def awaits_lease(self) -> bool:
        """Whether a request waits for the end of the write lease."""
        return any(holder.call and holder.call.lease != self._lease for holder in self.queues.deferred)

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
        if access.number and (holder is None or holder.state is not ACTIVE or access.number <= holder.number):
            return False
        if not self._knows_all and (access.term not in {0, self.term} or (holder and not holder.has_asked)):
            return False  # it would count as having had the rows that are about to be reported
        # The write lease's holder has respected a list of all others' locks, which came with the count of their
        # grants. If that count is still the same, they have no lock that the list lacks.
        others = self.table.grants_to_others(holder)
        if not self.table.holders or (access.term, access.others) == (self.term, others):
            return True
        return not any(self.table.blockers(lock, holder) for lock in access.locks)

    def refuse(self, access: Access) -> None:
        """Note that a write was refused, so that no copy of it frees the locks with which its owner goes on."""
        if (holder := self._holders.get(access.owner)) is not None and access.number > holder.number:
            self.queues.remove(holder)
            holder.number = access.number
            holder.call = None
            holder.answer = None

    def enter(self, access: Access) -> None:
        """Note that a write is in the entry at ``last_index``, and free its owner's locks."""
        for lock in access.locks:
            self.table.note_entry(lock, self.last_index)
        if access.number and (holder := self._holders.get(access.owner)):  # a late LIST forgets one without locks
            self._end(holder, entry=self.last_index)

    def take_counters(self, locks: Iterable[RowLock]) -> dict[str, int]:
        """Return the counters that the entry at ``last_index`` must store, since its write picks its own ids."""
        if highest := self.counters.take(locks):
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
        self.queues.remove(holder)
        holder.call = None
        self._ended.setdefault(name, why)
        if len(self._ended) > 2 * REMEMBERED:
            self._ended = dict(islice(self._ended.items(), REMEMBERED, None))
        if why:
            self._send(holder, Reply.LOST, 0, text=why)
        if is_revoked and holder.held:
            holder.state = REVOKED
            self.revoked.append(holder)
            self._wake(())
        else:
            self._release(holder, entry)
        self._drop_hint(name)

    def _release(self, holder: Holder, entry: int) -> None:
        rows = [row for row in self.queues.rows if holder.mode_of(*row) or "" in holder.held]
        self.table.release(holder, entry)
        if rows or self.queues.tables:
            self._wake(rows)

    def revoke(self, name: str, why: str = EXPIRED) -> None:
        """Take the locks from a transaction that may be alive. Nobody gets them before :meth:`take_revoked`."""
        if (holder := self._holders.get(name)) is not None:
            self._end(holder, why, is_revoked=True)
        self._drop_hint(name)

    def renew(self, source: str, names: Iterable[str]) -> None:
        """Note that some owners are alive, and tell them if they have lost their locks."""
        for name in names:
            if (holder := self._holders.get(name) or self.recovery.hinted.get(name)) is not None:
                holder.renewed = self.now
            elif why := self._ended.get(name):
                self.answers.append((source, name, LockAnswer(Reply.LOST, text=why)))

    def keep_only(self, source: str, names: Collection[str]) -> None:
        """Revoke the locks of a node's other owners, whose releases were lost."""
        for name, holder in (*self._holders.items(), *self.recovery.hinted.items()):
            if holder.source == source and name not in names:
                self.revoke(name)

    def end_lineage(self, lineage: bytes) -> None:
        """End the transactions that began before a restore. Apply refuses them by their lineage."""
        self.counters.clear()
        holders = [
            each
            for each in (*self._holders.values(), *self.recovery.hinted.values())
            if each.owner.lineage == lineage
        ]
        for holder in holders:
            self.queues.remove(holder)
        for holder in holders:
            self._end(holder, "the database was restored while it was open")

    def tick(self) -> None:
        """End silent transactions and deadlocks, and let newcomers pass a wait for a table that takes too long."""
        for name, each in (self.recovery.hinted | self._holders).items():
            is_spared = each.owner.has_greenlets and not (each.is_wanted or each.call or self.queues.tables)
            if self.now - each.renewed > (UNWANTED_LOCK_EXPIRY_SECONDS if is_spared else ROW_LOCK_EXPIRY_SECONDS):
                self.revoke(name)
        for holder in self.queues.back_off(self.now):
            if holder.call is not None and holder.call.action is Action.WAIT_WITH_BACKOFF:
                self._send_notice(holder, Reply.OUTLASTED)
            self._wake(())
        if self.now >= self._searched + SEARCH_SECONDS:
            self._searched = self.now
            while cycle := self._find_deadlock():
                self._break(cycle)

    def _break(self, cycle: list[Holder]) -> None:
        """End a deadlock. It costs a transaction only if no retained row and no order of arrival is part of it."""
        if retainer := next((each for each in cycle if each.retained), None):
            self._wake(self._reduce(retainer, list(retainer.retained)))
        elif queued := next(filter(self.queues.is_behind_table_wait, cycle), None):
            self.queues.let_pass(queued)
            self._advance(queued)
        else:
            waits = ", which waits for ".join(map(str, cycle[1:]))
            why = f"deadlock detected: {cycle[0]} waits for {waits}, which waits for transaction {cycle[0].id}"
            self.revoke(cycle[0].owner.name, why)

    def _blockers_of(self, waiters: list[Holder]) -> dict[Holder, list[Holder]]:
        """Map each blocked waiter to the holders that it waits for, except those that are already revoked."""
        graph = {one: [each for each in self.queues.blockers(one) if each.state is not REVOKED] for one in waiters}
        return {waiter: blockers for waiter, blockers in graph.items() if blockers}

    def _find_deadlock(self) -> list[Holder]:
        waiters = [holder for holder in self._holders.values() if holder.wanted]
        due = {holder for holder in waiters if self.now - holder.active >= DEADLOCK_SECONDS}
        if not due and not any(holder.retained for holder in waiters):
            return []
        cycles = find_cycles(self._blockers_of(waiters))
        return next((cycle for cycle in cycles if cycle[0] in due or any(each.retained for each in cycle)), [])

    def waits(self) -> Iterator[Wait]:
        """Yield the edges of the wait-for graph."""
        for holder in self._holders.values():
            if holder.wanted is not None:
                yield from (Wait(holder.id, each.id, *holder.wanted[:2]) for each in self.queues.blockers(holder))
        yield from (Wait(holder.id, "", "", WHOLE) for holder in self.queues.deferred)

    # ---- a change of leader

    def _take_over(self, holder: Holder, call: LockCall) -> None:
        """Accept reported locks, if nobody can have had them since they were granted."""
        self._holders[call.owner.name] = holder
        if holder.state is REPORTING:
            holder.granted_at = call.granted_at
            if (rivals := self.recovery.find_rivals(holder, call)) is None:
                self._end(holder, TAKEN)
                return
            for lock in call.locks:
                self._add(holder, lock)
            for rival in rivals:
                self.revoke(rival.owner.name, TAKEN)
            for table, next_id, _ in call.ids:
                self.counters.advance(holder, table, next_id)
            if call.action is Action.CONFIRM:
                holder.state = ACTIVE
                holder.began = LONG_AGO
                self._last_report = self.now
                self._drop_hint(call.owner.name)
        self._send(holder, Reply.GRANTED, call.number)

    @property
    def is_taking_over(self) -> bool:
        """Whether a hinted owner has not reported, or one that has may still lack the answer. Any thread."""
        may_lack_answer = bool(self._holders) and self.now - self._last_report < RECLAIM_SECONDS
        return may_lack_answer or bool(self.recovery.hinted)

    def hints(self, age: float, source: str = "") -> list[Hint]:
        """Return the locks of the holders of at least this ``age``, and of all on the node ``source``."""
        holders = (each for each in self.table.holders if self.now - each.began >= age or each.source == source)
        return [(each.owner, each.source, self.table.summary(each), each.ids) for each in holders]

    def _drop_hint(self, name: str) -> None:
        if (hint := self.recovery.hinted.pop(name, None)) is not None:
            self._release(hint, 0)


def _takes_a_lock(waiter: Holder) -> bool:
    return waiter.wanted is None or waiter.wanted.mode != PROBE
