"""The lock manager, which grants row locks and ids, and decides whether each write may enter the log.

This module has no threads, sockets or clock. ``docs/design/writes.md`` lists the rules that keep it safe.

A transaction is called an *owner* in messages, and the manager's record of it is a *holder*, even while it only
waits. Locks exist only in the leader's memory. So after an election, each owner *reports* its locks to the new
leader. Until then, a *hint* from the previous leader may keep others from those rows.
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
"""How long a transaction waits before it may be ended to break a deadlock, as PostgreSQL's ``deadlock_timeout``."""
SEARCH_SECONDS = 0.2
"""The time between two searches for deadlocks."""
CROWD = 8
"""If at least this many transactions wait for a row, a holder that gives it up for another row *retains* its lock.

Suppose that ten transactions each want the first unsold ticket:

1. A locks ticket 1, sells it and commits. The other nine have been waiting for that row.
2. B gets the lock, runs its statement again, and finds the ticket sold. It gives up ticket 1 and asks for ticket 2.
3. If ticket 1 were freed now, the other eight would each run again, only to queue behind B for ticket 2.

So they keep waiting for ticket 1. A retained lock is freed when its holder ends, sends a request that only gives up
locks, or is part of a deadlock.
"""
CATCH_UP_SECONDS = 1.0
"""The longest delay of the write lease's next grant, for the sake of transactions that waited for its last holder.

They get no new row locks while the lease is in use, so they need some time between two holders. The delay is as long
as the first of them has waited, up to this limit.
"""
IDLE_SECONDS = 0.1
"""The time without a request or a grant after which one of those transactions no longer delays the write lease."""
REMEMBERED = 2000
"""How many ended owners are remembered at least, so that their late requests are refused. At most twice as many."""

TAKEN = "the leader changed, and another writer may have had its rows before it could report its locks"


class LockManager:
    """The row locks and id counters of one leader's ``term``. Owned by the loop thread.

    The caller has these duties:

    - Advance ``now`` (seconds), and keep ``last_index`` at the end of the leader's log.
    - Send the messages that appear in ``answers``.
    - If ``revoked`` is not empty, propose an entry with the result of :meth:`take_revoked`.

    :class:`Recovery` explains ``oldest_term``.
    """

    def __init__(self, term: int, last_index: int, oldest_term: int) -> None:
        self.term = term
        self.last_index = last_index
        self.now = 0.0
        self.answers: list[tuple[str, str, LockAnswer]] = []  # the node's address, the owner's name, and the answer
        self.revoked: list[Holder] = []  # they keep their locks until their revocation enters the log
        self.table = LockTable(last_index)
        self.queues = LockQueues(self.table)
        self.counters = IdCounters()
        self.recovery = Recovery(self.table, self.counters, term, oldest_term)
        self._holders: dict[str, Holder] = {}  # by the owner's name; each is REPORTING or ACTIVE
        # The owners that have ended, oldest first, each with the reason. The reason is "" if the owner itself
        # committed or released its locks.
        self._ended: dict[str, str] = {}
        # _knows_all: the leader no longer waits for reports. _is_open: moreover, the write lease is not in use, so
        # that anybody may get new locks.
        self._is_open = self._knows_all = False
        self._lease: bytes | None = None  # the id of the write lease, while a node holds it
        self._catching_up: list[Holder] = []  # the holders whose requests were waiting when _is_open became true
        # Until when those may delay the write lease, and when deadlocks were last searched for.
        self._catches_up_until = self._searched = 0.0
        self._last_report = LONG_AGO  # when an owner last completed its report

    def __len__(self) -> int:
        return len(self._holders) + len(self.recovery.hinted) + len(self.revoked)

    def knows(self, name: str) -> bool:
        """Return whether the owner ``name`` has nothing left to report: all its locks are known, or it has ended."""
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
            # The owner has ended, or it has had locks from this leader, which no longer has a record of them.
            self._send(holder, Reply.LOST, call.number, text=self._ended.get(name) or EXPIRED)
        elif call.leader == self.term:
            self._take_over(holder, call)
        elif call.leader or (call.term and holder.state is REPORTING):
            # This is a report that was meant for another leader, or the owner has yet to report its earlier locks.
            self._send(holder, Reply.UNKNOWN, call.number)
        elif call.number > holder.number:
            self._begin(holder, call)
        elif call.number == holder.number and holder.call is not None:
            # The request was sent again while it waits. The next branch is for one that was already answered.
            self._send_notice(holder)
        elif call.number == holder.number and holder.answer is not None:
            self.answers.append((source, name, holder.answer))

    def _begin(self, holder: Holder, call: LockCall) -> None:
        """Begin a new request: first weaken or free the locks that it gives up, then try to grant the new ones."""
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
        # Every lock that is given up counts as retained until _reduce() carries that out. If the request asks for
        # other locks, the rows with many waiters stay retained (see CROWD). If it only gives locks up, the rows that
        # were retained earlier are freed too.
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
        """Weaken or free a holder's locks on ``rows``, as it has asked. Return the rows whose waiters may go on."""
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
        """Answer the write lease's holder with the locks that others hold or wait for, once all of them are known."""
        # The lease's holder takes its ids from the database, so the id counters must enter the log first.
        if not self._knows_all or (call.lease == self._lease and self.counters):
            self._wait(holder, None, self.queues.deferred)
            return
        awaited = (RowLock(*row, LOCKED) for row in self.queues.rows)
        locks = [*self.table.list_others(holder), *awaited]
        locks += [each.wanted for each in self.queues.table_waits if each.wanted and call.is_new]
        if not holder.held:
            # Forget a holder without locks, so that it need not send a release. admits() will then count its earlier
            # grants as grants to others, so the count in this answer must include them too.
            del self._holders[holder.owner.name]
            holder.grants = 0
        self._grant(holder, [SEQUENCES], locks=locks)

    def _lock_in_order(self, holder: Holder, call: LockCall) -> None:
        """Grant the request's locks in their order, and then its ids. Wait at the first lock that is not free.

        There is one exception. If a row that is already granted was written after the state on which the statement
        ran (``call.applied``), the answer comes at once, and lists only the locks up to that point. The statement
        must run again anyway, and may then no longer need the lock for which it would have waited.
        """
        is_alone = self.table.is_alone(holder)
        for lock in islice(call.locks, holder.position, None):
            if not is_alone and self._first_obstacle(holder, [lock]) and not self.queues.has_outwaited(holder, lock):
                # A probe takes no lock, but waits for the writer of a row with which the statement has collided. That
                # row counts too, because a write to it since the statement ran may have removed the collision.
                probes_row = lock.mode == PROBE and lock.key != WHOLE
                had = call.locks[: holder.position + probes_row]
                written = map(self.table.floor if holder.has_waited or probes_row else self.table.last_write, had)
                if 0 < call.applied < max(written, default=0):
                    self._grant(holder, had, locks=had)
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
                # Another transaction has locked some of these ids. If the requester has not seen the newest stored
                # counter, the ids may be used up already. It then gets none, and must catch up instead of waiting.
                if call.applied < self.table.floor(SEQUENCES):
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
        """Serve SKIP LOCKED: grant the first ``call.limit`` groups of locks that are entirely free, without waiting.

        A group is also skipped if one of its rows was written after ``call.applied``. For each skipped group, the
        answer names the row or table that was in the way.
        """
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
        """Return the first of ``locks`` that others keep from ``holder``, or None. Mark those others as wanted."""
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
        """Answer that the request is granted, with the log index (``floor``) that the owner must apply first."""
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
        """Whether nobody has any lock, and the leader awaits no report that could bring one."""
        return self._knows_all and not self.table.holders

    # ---- waits

    def _wait_for(self, holder: Holder, lock: RowLock) -> None:
        if self.queues.add_for(holder, lock, self.now):
            self._send_notice(holder)

    def _wait(self, holder: Holder, wanted: RowLock | None, queue: dict[Holder, None]) -> None:
        if self.queues.add(holder, wanted, queue, self.now):
            self._send_notice(holder)

    def _send_notice(self, holder: Holder, reply: Reply = Reply.WAITING) -> None:
        """Tell a waiting owner what it waits for: the blocker that has done the most work, or else the lease."""
        if blockers := self.queues.blockers(holder):
            largest = max(blockers, key=lambda each: (each.owner.work, -each.began))
            self._send(holder, reply, holder.number, text=str(largest))
        else:
            self._send(holder, Reply.DEFERRED, holder.number)

    def _wake(self, rows: Iterable[tuple[str, int]]) -> None:
        """Serve the waiters of the freed ``rows`` in order of arrival, and then the waiters for whole tables."""
        queues = self.queues
        for row in rows:
            writer: Holder | None = None  # the waiter that has just got this row exclusively
            # Probes go first. They take no lock, so they need not wait for the row's next holder.
            for waiter in sorted(queues.rows.get(row, ()), key=_takes_a_lock):
                lock = waiter.wanted
                call = waiter.call
                assert lock is not None and call is not None
                if (writer and lock.mode & LOCKED) or self.table.blockers(lock, waiter):
                    continue
                self.queues.remove(waiter)
                if waiter.position < len(call.locks):
                    # The row may change hands even while the write lease is in use, and this counts as no new grant.
                    # The list of locks that the lease's holder got (_list_locks) already had the row.
                    self._add(waiter, lock, counted=False)
                    waiter.position += 1
                    writer = waiter if lock.mode & LOCKED else writer
                self._advance(waiter)
        for waiter in sorted(queues.tables, key=lambda each: each not in queues.table_waits) if queues.tables else ():
            if not (queues.has_own_wait(waiter) and queues.blockers(waiter)):
                self._advance(waiter)

    # ---- the write lease

    def set_lease(self, lease: bytes | None, *, is_open: bool, knows_all: bool = True) -> None:
        """Record the state of the write lease, and serve the requests that a change lets go on.

        ``lease`` is the id of the lease that a node holds, or None. ``is_open`` means that no transaction uses the
        lease, and ``knows_all`` that the leader no longer waits for reports. If both are true, anybody may get new
        locks. Otherwise only the lease's holder may.
        """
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
        """Whether the write lease's next grant should wait for transactions that had to wait for its last holder.

        A transaction counts while it has locks, waits for none, and keeps making requests. See CATCH_UP_SECONDS.
        """
        return self.now < self._catches_up_until and any(
            each.held and not each.wanted and self.now - each.active < IDLE_SECONDS for each in self._catching_up
        )

    # ---- log entries

    def admits(self, access: Access) -> bool:
        """Return whether a write could enter the log now."""
        holder = self._holders.get(access.owner)
        # A write with a number is the COMMIT of an owner with locks. Refuse it if the owner has lost them or has not
        # reported them all, or if the number is outdated, as in a copy of a COMMIT that was refused before.
        if access.number and (holder is None or holder.state is not ACTIVE or access.number <= holder.number):
            return False
        # While reports are outstanding, refuse a write that relies only on what an earlier leader has granted. Its
        # rows would count as used in this term, and the report of another owner of those rows would be rejected.
        if not self._knows_all and (access.term not in {0, self.term} or (holder and not holder.has_asked)):
            return False
        # The write lease's holder has avoided the locks on a list (_list_locks), which came with the number of locks
        # granted to others so far. If that number is unchanged, the others have no lock that the list lacks.
        others = self.table.grants_to_others(holder)
        if not self.table.holders or (access.term, access.others) == (self.term, others):
            return True
        return not any(self.table.blockers(lock, holder) for lock in access.locks)

    def refuse(self, access: Access) -> None:
        """Record that a write was refused, so that :meth:`admits` also refuses any resent copy of it.

        The owner keeps its locks and may go on. A copy that entered the log later would free them.
        """
        if (holder := self._holders.get(access.owner)) is not None and access.number > holder.number:
            self.queues.remove(holder)
            holder.number = access.number
            holder.call = None
            holder.answer = None

    def enter(self, access: Access) -> None:
        """Note that a write is in the entry at ``last_index``, and free its owner's locks."""
        for lock in access.locks:
            self.table.note_entry(lock, self.last_index)
        # The holder may be gone by now: take_counters() can answer a waiting LIST, which forgets one without locks.
        if access.number and (holder := self._holders.get(access.owner)):
            self._end(holder, entry=self.last_index)

    def take_counters(self, locks: Iterable[RowLock]) -> dict[str, int]:
        """Remove and return the id counters that a write with these ``locks`` could use: the highest id by table.

        The caller must store them in the entry at ``last_index``, before the write. The write takes new ids from the
        database, and could otherwise take one that the lock manager has given to a transaction.
        """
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
        """End a transaction and free its locks.

        If there is a reason ``why``, the owner is told. ``entry`` is the log index of its COMMIT, if it has one. With
        ``is_revoked``, the locks stay held until :meth:`take_revoked` puts the revocation into the log.
        """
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
        """Revoke the locks of all owners on the node ``source`` except ``names``, the ones that it still knows.

        The others have ended, but their releases never reached this leader.
        """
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
            # Under gevent, a process cannot renew its locks during a statement. So its locks last longer, as long as
            # they have been in nobody's way, it has no open request, and nobody waits for a table.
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
        """Break a deadlock in the cheapest way that applies.

        1. If a transaction in the cycle only retains some rows (see CROWD), free those.
        2. If one only queues behind another's wait for a whole table, let it go ahead.
        3. Otherwise revoke the locks of the victim, which is the first in ``cycle``.
        """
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
        """Return a cycle of waiting holders that should be broken now, or an empty list.

        Its victim must have waited for DEADLOCK_SECONDS, unless a holder in the cycle has retained rows to free.
        """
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
        """Handle one message of an owner's report of the locks that an earlier leader has granted it.

        The locks are accepted only if nobody else can have had them since. Otherwise the transaction ends. The last
        message has the action CONFIRM, after which the owner may ask for more locks and commit.
        """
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
        """Whether the reports to this leader may still be under way. Any thread.

        This is so while an owner from the previous leader's hint has not reported. It is also so for RECLAIM_SECONDS
        after the last report, because the answer to that may not have reached the owner yet.
        """
        may_lack_answer = bool(self._holders) and self.now - self._last_report < RECLAIM_SECONDS
        return may_lack_answer or bool(self.recovery.hinted)

    def hints(self, age: float, source: str = "") -> list[Hint]:
        """Return the hints for the next leader.

        They cover each holder that has had locks for at least ``age`` seconds, and every holder on node ``source``.
        """
        holders = (each for each in self.table.holders if self.now - each.began >= age or each.source == source)
        return [(each.owner, each.source, self.table.summary(each), each.ids) for each in holders]

    def _drop_hint(self, name: str) -> None:
        """Free the locks that a hint has kept for the owner ``name``, if there are any."""
        if (hint := self.recovery.hinted.pop(name, None)) is not None:
            self._release(hint, 0)


def _takes_a_lock(waiter: Holder) -> bool:
    return waiter.wanted is None or waiter.wanted.mode != PROBE
