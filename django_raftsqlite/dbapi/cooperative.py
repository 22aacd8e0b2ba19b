"""Yielding: how a transaction releases the write lock before its COMMIT, and keeps the ids of its new rows."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

import apsw

from ..common.clock import monotonic
from ..exceptions import CommitOutcomeUnknown, Error, HostLost
from ..node.api import MAX_PAUSE_SECONDS, Author, Conflict, LeaseLost, Moved, Node, Urgency, WriteSession, Yields
from ..node.messages.locks import ANY_TABLE, Action, Owner, Reply
from ..node.start.greenlets import who_replaced_threads
from ..sqlite.dry_run.locking import RECORD_ALL_ROWS
from ..sqlite.entry import Parameters, Result, RowLock, Statement
from ..sqlite.errors import StatementError
from ..sqlite.lock_modes import EVERYTHING, SHARED
from ..sqlite.replay.write_sets import reservation
from ..sqlite.text import shortened, traits
from .locking.owner import RowLocked, RowLocks, still_locked
from .locking.statements import NEWEST, LockingStatement
from .locking.upgrade import begin_without_old_locks, is_locked_by
from .locking.write_set import TOO_LARGE
from .pinning import Pins
from .reading import Readers
from .script import Step
from .transaction import Phase, Transaction
from .waiting.deadline import Deadline
from .waiting.local_reads import LocalReads

FIRST_PAUSE_SECONDS = 0.003
"""The idle time after which a concurrent transaction first yields. It doubles up to MAX_PAUSE_SECONDS."""
UNSEEN_SECONDS = 0.1
"""The longest time for which a transaction reads locally, without learning whether it still has the write lock."""
WORK_UNIT = 100
"""The work by which transactions must differ to be told apart in a deadlock. A row counts 1, and a statement 10."""
JOB_WORK = 1000
"""The work from which a transaction counts as large."""
_STATEMENT_WORK = 10


class CooperativeTransaction(Transaction):
    """A transaction that yields (releases its write lock) when the host asks, or to wait for a row lock.

    The host asks when the transaction has been idle while other writers wait, and before the host exits. A
    concurrent transaction may be idle for milliseconds, and any other for ``lease_timeout``. A transaction that takes
    locks is also asked after a longer pause if nobody waits.

    The next statement revalidates the transaction, which must then return the same ids for its new rows. So it
    yields with a COMMIT that only raises the AUTOINCREMENT counters, and the INSERTs in the script are rewritten
    to name their ids.

    If other transactions have row locks, each statement's access set is compared with them. If the policy
    ``locks_rows``, the transaction reports its own locks before it yields, so that other writers wait for them.

    The transaction keeps the write lock for as long as the host allows if it has changed the schema, cannot be
    repeated or has ids that cannot be reserved, or if ``must_stay()`` is true. A ``patient`` transaction in an
    exclusive mode waits for all row locks before it begins.

    :meth:`yield_lock` runs in a thread of the node's watcher. All methods run under the Connection's lock.
    """

    def __init__(
        self,
        node: Node,
        readers: Readers,
        deadline: Deadline,
        *,
        has_lock_manager: Callable[[], bool],
        patient: bool = True,
        must_stay: Callable[[], bool] = lambda: False,
        **options: Any,
    ) -> None:
        super().__init__(node, readers, deadline, **options)
        yields = self.policy.yields
        late = node.config.lease_timeout if yields is Yields.LATE else None
        pause = FIRST_PAUSE_SECONDS if yields >= Yields.SOON else late
        patience = deadline.limits.patience
        self._timeouts = self._timeouts._replace(pause=pause or inf, patience=patience)
        self._patient = patient
        self._must_stay = must_stay
        self._has_lock_manager = has_lock_manager
        self._local_reads = LocalReads(node.readers)
        self._answered = -inf  # when the host last answered a statement, if local reads may follow
        self._was_awaited = False  # by that answer
        self._read_locally_at = -inf  # if the host has not been called since
        self._thread = "", 0  # the one that last ran a statement
        self._work = self._pending_work = 0  # of the finished statements, and of the one that asks for locks
        self._own_locks: RowLocks | None = None
        self._parents: dict[RowLock, None] = {}
        self._checks_locks = self._awaits_all_locks = False  # in the present session
        self._old_jobs: list[Any] = []  # the records of the jobs that members of release 0.8.0 run
        self._met_old_job = False

    @property
    def _yields_soon(self) -> bool:
        return self.policy.yields >= Yields.SOON

    def _author(self) -> Author:
        watcher = self._node.watcher
        watcher.watch(self._id, self._yield_if_idle, at_once=self._yields_soon)
        return super()._author()._replace(watcher=watcher.id, takes_locks=self.policy.locks_rows)

    def _request_write_lock(self, timeout: float, *, nowait: bool = False) -> WriteSession:
        begin = partial(super()._request_write_lock, timeout, nowait=nowait)
        if self._has_lock_manager():
            session, self._old_jobs = begin(), []
        else:
            owner, until, passes = self._describe(self._id), self.deadline.for_rows(), not self._met_old_job
            session, self._old_jobs = begin_without_old_locks(
                self._node, begin, owner, until, passes_jobs=passes and not (self.policy.exclusive and self._patient)
            )
        self._checks_locks = session.meets_locks or self.policy.locks_rows or bool(self._old_jobs)
        try:
            if self._checks_locks or self._own_locks is not None:
                self._begin_locking(session)
        except BaseException:
            session.rollback()
            raise
        return session

    def _begin_locking(self, session: WriteSession) -> None:
        lost = self._locks.lost
        if not self.has_write_set and lost is not None and lost.reply is Reply.LOST:
            self._release_locks()  # the revalidation compares all results, and takes the locks again
        self._note_thread()
        self._locks.drop_unreported()
        self._locks.begin_lease(session, is_new=self.policy.locks_rows and not self._locks)
        is_exclusive = self.policy.exclusive and self._patient
        self._awaits_all_locks = is_exclusive and bool(self._locks.contended and self._locks.missing([EVERYTHING]))

    def _saw_the_newest(self) -> bool:
        # After yielding, the session's base belongs to the reservation of ids, not to the script.
        has_locks = self._own_locks is not None and self._locks.are_granted
        return self.state is not Phase.YIELDED and not has_locks and super()._saw_the_newest()

    def _send_commit(self, session: WriteSession, statements: list[Statement]) -> None:
        if self.state is Phase.YIELDED:
            raise LeaseLost("the transaction has yielded the write lock")
        if self._own_locks is None:
            session.commit(statements, timeout=self._timeout, fences=self._fences)
            return
        self._locks.acquire(self._parents)
        try:
            session.commit(statements, timeout=self._timeout, fences=self._fences, access=self._locks.access())
        except Conflict:
            self._release_locks()
            raise
        self._locks.committed()

    def _leave(self, *, undo: bool) -> None:
        self._node.watcher.forget(self._id)
        try:
            super()._leave(undo=undo)
        finally:
            if self._own_locks is not None:
                self._own_locks.release()

    # ---- row locks

    @property
    def _locks(self) -> RowLocks:
        if self._own_locks is None:
            self._own_locks = RowLocks(self._node, self._id, self.deadline, self._describe, self._interrupt)
        return self._own_locks

    def _release_locks(self) -> None:
        """Release all locks. Later ones get another owner."""
        self._locks.release()
        self._own_locks = None

    def _interrupt(self) -> None:
        self._node.views.interrupt(self)

    def _note_thread(self) -> None:
        if threading.get_ident() != self._thread[1]:
            self._thread = threading.current_thread().name, threading.get_ident()

    def _describe(self, name: str) -> Owner:
        age, work = monotonic() - self._began, (self._work + self._pending_work) // WORK_UNIT
        statement, has_greenlets = shortened(self._latest), who_replaced_threads() is not None
        return Owner(name, os.getpid(), *self._thread, age, work, statement, self._lineage or b"", has_greenlets)

    def _add_work(self, rows: int) -> None:
        self._work, self._pending_work = self._work + _STATEMENT_WORK + rows, 0

    def leader_epoch(self) -> tuple[int, bytes | None]:
        """Return the leader's term and the lineage, for a comparison with those of :meth:`given_ids`."""
        return self._locks.confirm().term, self._lineage

    def _repeat(self, session: WriteSession, statements: list[Statement]) -> list[Result | StatementError]:
        if not self._checks_locks:
            return session.repeat(statements)
        if self._awaits_all_locks:
            raise RowLocked([EVERYTHING], "another transaction")
        return [self._run_with_locks(session, statement) for statement in statements]

    def _run_with_locks(self, session: WriteSession, statement: Statement) -> Result | StatementError:
        run = LockingStatement(statement, self._locks, frees=False)
        while True:
            run.run(partial(self._dry_run, session))
            if run.lock(NEWEST):
                references = run.access_set.references if run.access_set else ()
                self._parents |= {RowLock(table, key, SHARED): None for *_, table, key in references if key}
                if any(is_locked_by(job, lock) for job in self._old_jobs for lock in (*run.needed, *self._parents)):
                    self._met_old_job = True
                    raise RowLocked((), "a member of an older release")
                return run.outcome

    def _dry_run(self, session: WriteSession, statement: Statement, *, all_rows: bool = False) -> Result:
        """Run a statement speculatively. A large one locks single rows if it may meet others' locks."""
        tables = [""] if all_rows else self._locks.contended
        if not tables or not traits(statement.sql).dml:
            return session.execute(statement)
        *_, outcome = session.repeat([Statement(RECORD_ALL_ROWS, tables, 0, 0), statement])
        if isinstance(outcome, StatementError):
            raise outcome
        return outcome

    def _wait_for_row(self, session: WriteSession, blocked: RowLocked) -> None:
        if monotonic() >= self.deadline.for_rows():
            raise still_locked(blocked.by)
        keeps_rows = (self.policy.locks_rows or self._latest == "COMMIT") and not self._old_jobs
        with suppress(LeaseLost, HostLost):
            session.yield_lock()
            self._end_write_lock(session, self._pins(session, locked=keeps_rows), keeps_rows=keeps_rows)
        session.rollback()
        self._locks.end_lease()
        self._locks.drop_unreported()
        if not keeps_rows:
            self._locks.reduce(0, blocked.locks)
        drains = self.policy.exclusive or not self.policy.locks_rows
        self._locks.acquire(blocked.locks, Action.DRAIN if drains else Action.WAIT)

    # ---- statements

    def execute(self, sql: str, parameters: Parameters, *, writes: bool, **options: Any) -> Result:
        if writes:
            self._local_reads.note_write(sql)
        self._answered = self._read_locally_at = -inf
        result = super().execute(sql, parameters, writes=writes, **options)
        self._answered, self._was_awaited = monotonic(), result.awaited
        return result

    def read_locally(self, sql: str, parameters: Parameters) -> Result | None:
        if self.session is None or self.state is not Phase.HAS_WRITE_LOCK:
            return None
        # The host takes local reads for idleness, so they end before it would ask the transaction to yield.
        unseen = min(self._timeouts_for_host().pause / 2 if self._was_awaited else inf, UNSEEN_SECONDS)
        if monotonic() >= self._answered + unseen:
            return None
        statement = Statement(sql, parameters, *self._time_and_seed())
        if (result := self._local_reads.read(statement, self.session.base)) is not None:
            self._latest, self._read_locally_at = sql, monotonic()
            self._record_read(statement, result)
        return result

    def _record_write(self, step: Step, outcome: Result | StatementError) -> None:
        if isinstance(outcome, StatementError) and self.policy.locks_rows:
            self._script.add(step)  # the speculative connection has undone the whole statement, even with OR FAIL
        else:
            super()._record_write(step, outcome)

    # ---- a pause

    def _yield_if_idle(self) -> None:
        self._answered = -inf  # the next statement shows the host that the transaction is busy
        if self._mutex.acquire(blocking=False):
            try:
                if monotonic() - self._read_locally_at >= min(self._timeouts.pause, UNSEEN_SECONDS):
                    self.yield_lock()
            finally:
                self._mutex.release()

    def yield_lock(self, at_least: Urgency = Urgency.NONE) -> None:
        """Release the write lock if the host wants that.

        Errors are suppressed here. If one has harmed the transaction, the revalidation at the next statement fails.
        """
        with self._mutex:
            session = self.session
            if session is not None and self.state is Phase.HAS_WRITE_LOCK:
                with suppress(Error, LeaseLost, apsw.Error):
                    self.deadline.restart()
                    self._yield_lock(session, max(session.yield_lock(), at_least))

    def _yield_lock(self, session: WriteSession, urgency: Urgency) -> None:
        if urgency is Urgency.NONE:
            session.allow(self._timeouts_for_host())
            return
        if urgency is Urgency.NOW or not (why := self._why_not_repeatable()):
            pins = self._pins(session, locked=self.policy.locks_rows)
            if pins.complete or urgency is Urgency.NOW:
                self._end_write_lock(session, pins, keeps_rows=self.policy.locks_rows and self._has_lock_manager())
                return
            why = "the ids of its rows cannot be reserved"
        self._stays_because = why
        if self._yields_soon or self.policy.locks_rows:
            self.lock()
        else:
            self._follow(self.policy.staying(), self._timeouts)

    def _why_not_repeatable(self) -> str:
        """Return the reason why the transaction cannot continue after other writers have passed, or ""."""
        if self._depends_on_schema_change:
            return "it has changed the schema"
        if not self._script.repeatable:
            return f"{TOO_LARGE}, or it has used a table or function of one connection"
        if self.policy.locks_rows and not (self._yields_soon or self._has_lock_manager()):
            return "a member still runs an older release"
        return "it runs in a test case" if self._must_stay() else ""

    def _pins(self, session: WriteSession, *, locked: bool) -> Pins:
        # If the script itself was blocked, its ids were given on an older state, and may be in use by now.
        return self.new_rows.pins(locked=locked) if session.base == self._script_base else Pins()

    def _end_write_lock(self, session: WriteSession, pins: Pins, *, keeps_rows: bool) -> None:
        """Report the row locks if the transaction ``keeps_rows``, reserve the ids, and release the write lock."""
        self._ended_session = session
        if self._yields_soon:
            self._timeouts = self._timeouts._replace(pause=min(2 * self._timeouts.pause, MAX_PAUSE_SECONDS))
        try:
            if keeps_rows:
                with suppress(RowLocked):  # the revalidation waits for that row
                    self._locks.flush()
            writes = [each for table, highest in pins.highest().items() for each in reservation(table, highest)]
            if writes and self._commit_instead(session, writes):
                pins.rewrite()
        finally:
            session.rollback()

    def _commit_instead(self, session: WriteSession, writes: Sequence[tuple[str, Parameters]]) -> bool:
        """Undo the transaction's dry run, and commit ``writes`` on the same base. Return whether that is certain."""
        statements = [Statement(*each, *self._time_and_seed()) for each in writes]
        access = ANY_TABLE if self._own_locks is None else self._locks.access(releases=False)
        base, deadline = session.base, monotonic() + self._timeout
        while True:
            try:
                session.resume()
                if session.base != base:
                    return False  # Another transaction may have used the same ids.
                if any(isinstance(outcome, StatementError) for outcome in session.repeat(statements)):
                    return False
                session.commit(statements, timeout=self._timeout, access=access)
            except Moved:
                if monotonic() >= deadline:
                    return False
            except (StatementError, CommitOutcomeUnknown):  # the application's own COMMIT was not sent
                return False
            else:
                return True
