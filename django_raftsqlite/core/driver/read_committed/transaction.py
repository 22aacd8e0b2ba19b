"""The transaction of the isolation level READ COMMITTED.

These are the values of :class:`TransactionState`::

               a write or a lock            a statement that needs the lease, or a long job
    READING ─────────────────────► ON_VIEW ─────────────────────────────────────► UNDER_LEASE
                                      ▲                                                │ yields, or loses the lease
                                      └──────────────────── REPORTING ◄────────────────┘
                                        the lock manager has all its locks

    any state ── a lost lock, a deadlock, an interruption ──► LOST ── ROLLBACK ──► OVER
    any other state ── COMMIT, ROLLBACK, or a rollback by SQLite ────────────────► OVER
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import Enum, auto
from itertools import count
from typing import Any

import apsw

from ...common.clock import monotonic
from ...common.interruptions import is_interruption
from ...exceptions import HostLost, IntegrityError, LeaseTimeout, OperationalError, TransactionConflict, Unavailable
from ...node.api import Conflict, LeaseLost, Moved, NeedsDryRun, Urgency, WriteSession
from ...node.messages.locks import Action
from ...sqlite.dry_run.touched_rows import LargeWrite
from ...sqlite.dry_run.views import NoView
from ...sqlite.entry import Counts, NewIds, Parameters, Result, Statement
from ...sqlite.errors import StatementError
from ...sqlite.lock_modes import EVERYTHING
from ...sqlite.text import traits
from ..counting import Inserted
from ..errors import from_reader, from_statement, rolled_back
from ..locking import write_set
from ..locking.owner import RowLocked, RowLocks
from ..locking.pace import JobPace
from ..locking.statements import FREE_RUNS, LockingStatement, RolledBack
from ..locking.write_set import NOT_ROWS, Write, WriteSet
from ..transaction import Transaction
from .on_view import NeedsLease, ViewRunner
from .under_lease import LeaseRunner
from .writing import Writing


class TransactionState(Enum):
    """Where a read committed transaction is between BEGIN and its end."""

    READING = auto()
    """It has neither written nor locked anything."""
    ON_VIEW = auto()
    """It holds nothing but its row locks, and the lock manager has granted all of those."""
    UNDER_LEASE = auto()
    """It has the write lease, unless the host has revoked that, and may have locks that only it knows."""
    REPORTING = auto()
    """Its lease has ended, and it must report those locks before it does anything else."""
    LOST = auto()
    """A failure has rolled it back, and only ROLLBACK is accepted."""
    OVER = auto()


class ReadCommittedTransaction(Transaction):
    """A transaction whose statements each see the newest state, and which holds the locks of its write set.

    The class decides which runner has a statement. The transaction *escalates* to the write lease if it cannot pin a
    write, outgrows its view, or is so long that its replays take much of its time. It yields the lease when it idles,
    must wait for a row, or has kept others waiting. ``freshen`` waits for the read level.

    The watcher's thread may yield the lease while a SELECT runs on a reader. So the transaction has its own mutex.
    """

    def __init__(self, *arguments: Any, freshen: Callable[..., object], **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._mutex = threading.RLock()
        self._freshen = freshen
        self._write_set = WriteSet(self._savepoints)
        self._writing: Writing | None = None
        self._runner: ViewRunner | LeaseRunner | None = None
        self._has_no_view = False

    @property
    def state(self) -> TransactionState:
        """The transaction's state."""
        if self.over or self.lost is not None:
            return TransactionState.OVER if self.over else TransactionState.LOST
        if isinstance(self._runner, LeaseRunner):
            return TransactionState.REPORTING if self.session is None else TransactionState.UNDER_LEASE
        return TransactionState.READING if self._runner is None else TransactionState.ON_VIEW

    @property
    def is_writing(self) -> bool:
        return self._writing is not None

    @property
    def has_written(self) -> bool:
        return any(write.changes_rows for write in self._write_set.writes)

    @property
    def _parts(self) -> Writing:
        assert self._writing is not None
        return self._writing

    @property
    def _locks(self) -> RowLocks:
        return self._parts.locks

    def given_ids(self) -> Mapping[NewIds, object]:
        return self._write_set.given_ids

    def write(self, pragmas: Mapping[str, int], *, reason: str) -> None:
        if self._writing is None:
            self.close_snapshot()
            self.lease.pragmas = {**pragmas, "defer_foreign_keys": 1} if self.defer_foreign_keys else dict(pragmas)
            self.lease.reason = reason
            self.activity.note_first_write(reason)
            shared = self._node, self.activity, self.deadline
            self._writing = Writing(*shared, self.lease, self._write_set, RowLocks(*shared), JobPace())
            self._runner = ViewRunner(self._writing, self._freshen)

    def is_unaffected(self, sql: str) -> bool:
        """Return whether a SELECT cannot depend on the write set, and if so, wait until it may run on a reader."""
        if self._local_reads.candidate(sql) is None:
            return False
        self._freshen()
        return self._local_reads.is_unaffected(sql, self._readers.idle().connection, self.activity.lineage)

    def check(self) -> None:
        super().check()
        if self._writing is not None and self._writing.locks.lost is not None:
            with self._lost_on_error():
                self._writing.locks.check()

    # ---- a statement

    def execute(
        self,
        sql: str,
        parameters: Parameters,
        *,
        writes: bool,
        undone: bool = True,
        counts: Counts | None = None,
        nowait: bool = False,
    ) -> Result:
        with self._mutex:
            super().check()
            activity, locks = self.activity, self._locks
            activity.statement, self.inserted, began = sql, None, monotonic() - activity.waited - locks.waited
            statement = Statement(sql, parameters, *activity.time_and_seed(), counts=counts)
            run = LockingStatement(statement, locks, nowait=nowait)
            if writes:
                self._local_reads.note_write(sql)
            try:
                self._run_until_locked(run, writes=writes, undone=undone)
            except RolledBack:
                self._end()
            except BaseException as error:
                self._fail(error, may_go_on=nowait)
                raise
            finally:
                self._node.admission.leave(activity.id)
            activity.note_duration(sql, monotonic() - activity.waited - locks.waited - began)
            if isinstance(run.outcome, StatementError):
                raise from_statement(run.outcome) from run.outcome
            return run.outcome

    def _fail(self, error: BaseException, *, may_go_on: bool) -> None:
        """Roll the transaction back after a statement's failure, unless that has only ended a wait."""
        is_wait = isinstance(error, LeaseTimeout | Unavailable) and not is_interruption(error)
        if is_wait and not self._write_set.writes and self.session is None:
            self._leave(undo=True)
            self._writing = self._runner = None
        elif is_wait and may_go_on and isinstance(error, LeaseTimeout):
            locks = self._locks
            locks.reduce(locks.statement_mark)
            locks.confirm()  # which withdraws the request
        elif isinstance(error, apsw.Error):
            self._lose(failure := from_reader(error))
            raise failure from error
        else:
            self._lose(error)

    def _run_until_locked(self, run: LockingStatement, *, writes: bool, undone: bool) -> None:
        locks, needs_lease = self._locks, writes and not traits(run.statement.sql).dml
        locks.begin_statement()
        self._enter(is_new=self.session is None and not locks, nowait=run.nowait)
        if self.policy.exclusive and locks.missing([EVERYTHING]):
            self._lock_everything()
        elif self.session is not None and self._parts.pace.is_due:
            self._yield_if_certain()
        attempts, write = count(), None
        while write is None:
            self._check_deadline(next(attempts))
            runner = self._choose_runner(under_lease=needs_lease or self._needs_lease())
            try:
                write = runner.run(run, writes=writes)
            except (NeedsLease, LargeWrite, NoView) as cause:
                needs_lease, self._has_no_view = True, isinstance(cause, NoView)
            except RowLocked as blocked:
                if run.nowait or not isinstance(runner, LeaseRunner):
                    raise blocked.as_timeout() from None
                self._yield_to_wait(runner, blocked)
                run.wait_for(blocked.locks, runner.applied)
            except (Moved, LeaseLost, HostLost) as cause:
                self._recover(cause)
        if isinstance(run.outcome, Result) and (writes or run.needed):
            write.undone = undone
            if (rowid := run.outcome.lastrowid) is not None:
                write.inserted = self.inserted = Inserted(rowid, may_change=write.access_set.hides_rowid)
            self._write_set.add(write)
            self.activity.add_work(max(len(run.needed), run.outcome.rowcount))
        run.finish()

    def _lock_everything(self) -> None:
        """Outwait all others' locks after ``keep_turn()``. A later wait for a row would let other writers pass."""
        locks = self._locks
        if isinstance(self._runner, LeaseRunner) and (locks.contended or self.session is None):
            self._yield(self._runner, is_busy=True)
        locks.acquire([EVERYTHING], Action.WAIT_WITH_BACKOFF)
        locks.begin_statement()  # which would free the lock at its end

    def _enter(self, *, is_new: bool = False, nowait: bool = False) -> None:
        """Begin a statement or COMMIT. A transaction that ``is_new`` may have to queue."""
        activity, deadline, arrived = self.activity, self.deadline, monotonic()
        if not is_new:
            self._node.admission.enter(activity.id)
        else:
            self._node.admission.admit(
                activity.id, deadline.limits.cluster if nowait else deadline.for_rows() - arrived
            )
            activity.waited += monotonic() - arrived
        activity.note_thread()
        if activity.is_job and (limits := deadline.limits).patience and not limits.outwaits:
            own_seconds = arrived - activity.began - activity.waited - self._locks.waited
            deadline.limits = limits._replace(outwaits=own_seconds > limits.cluster)

    def _check_deadline(self, attempt: int) -> None:
        if attempt >= FREE_RUNS and monotonic() >= self.deadline.for_rows():
            raise LeaseTimeout(
                f"database is locked: timed out after {attempt} attempts, which each met rows that others had locked "
                "or changed; `manage.py raft transactions` shows who waits for whom"
            )

    # ---- the choice of the runner

    def _needs_lease(self) -> bool:
        if self.session is not None or self._has_no_view or not self.lease.yields_soon:
            return True
        is_slow = self.activity.is_job and self._parts.pace.wants_lease and bool(self.deadline.limits.patience)
        return is_slow or bool(self._write_set.unrepeatable) or self._write_set.size > write_set.MAX_BYTES

    def _choose_runner(self, *, under_lease: bool) -> ViewRunner | LeaseRunner:
        if isinstance(self._runner, LeaseRunner) and self.session is None:
            self._leave_lease(self._runner)
        if isinstance(self._runner, ViewRunner) and under_lease:
            self._runner.forget_view()
            self._runner = LeaseRunner(self._parts, self._yield_if_idle)
        assert self._runner is not None
        return self._runner

    def _leave_lease(self, runner: LeaseRunner) -> None:
        """Go back to the views. This is the only way from the lease to another runner, and it verifies the locks."""
        runner.release(knows_tables=not self._depends_on_schema_change)
        self._runner = ViewRunner(self._parts, self._freshen)

    def _recover(self, cause: Exception) -> None:
        if not isinstance(self._runner, LeaseRunner) or self.session is None:
            raise cause
        self._runner.recover(cause)

    # ---- yielding the write lease

    def _yield_lock(self, _session: WriteSession, urgency: Urgency) -> None:
        runner = self._runner
        assert isinstance(runner, LeaseRunner)
        try:
            # A short transaction lets others pass whenever it idles, since it would lose little by a conflict.
            may_stay = self.activity.is_job or self._depends_on_schema_change
            why = self._why_not_repeatable(runner) if may_stay else ""
            if why and urgency is not Urgency.NOW:
                self.activity.stays_because = why
                self.lock()
            else:
                self._yield(runner, is_busy=False)
        except TransactionConflict as conflict:
            self._lose(conflict)

    def _yield_if_certain(self) -> None:
        """Let waiting writers pass, unless the transaction could then fail for a reason that PostgreSQL lacks."""
        runner, pace = self._runner, self._parts.pace
        pace.stayed()
        if isinstance(runner, LeaseRunner) and self.lease.yields_soon and self.deadline.limits.patience:
            is_awaited = pace.is_awaited
            self.activity.stays_because = self._why_not_repeatable(runner)
            if not self.activity.stays_because:
                self._yield(runner, is_busy=True)
                if is_awaited:
                    pace.let_writers_finish(self._node)

    def _yield_to_wait(self, runner: LeaseRunner, blocked: RowLocked) -> None:
        self.activity.pending_work = len(blocked.locks)
        self._yield(runner, is_busy=True)

    def _why_not_repeatable(self, runner: LeaseRunner) -> str:
        """Return the reason why the transaction cannot be sure to continue after others have passed, or ""."""
        if self._depends_on_schema_change:
            return "it has changed the schema"
        if all(write.access_set.escalated for write in self._unrepeatable_writes()):
            runner.record_all_rows()
        return next((write.access_set.unrepeatable for write in self._unrepeatable_writes()), "")

    def _unrepeatable_writes(self) -> list[Write]:
        writes = self._write_set.dependent
        return [write for write in writes if write.access_set.unrepeatable and write.access_set is not NOT_ROWS]

    def _yield(self, runner: LeaseRunner, *, is_busy: bool) -> None:
        runner.record_all_rows()
        began = monotonic()
        self._leave_lease(runner)
        self.lease.idle_longer()
        self._parts.pace.paused(monotonic() - began, is_busy=is_busy)

    # ---- savepoints

    def _count_writes(self) -> int:
        return len(self._write_set.writes)

    def _control(self, sql: str) -> None:
        if isinstance(self._runner, LeaseRunner):
            self._runner.control(sql)

    def _truncate_writes(self, mark: int) -> None:
        if removed := self._write_set.truncate(mark):
            if isinstance(self._runner, ViewRunner):
                self._runner.forget_view()
            self._locks.reduce(removed[0].lock_mark)
            for pragma in (write for write in removed if not write.undone):
                pragma.lock_mark = removed[0].lock_mark
                self._write_set.add(pragma)
            with suppress(Unavailable, HostLost):  # the rows then stay locked
                self._locks.send_reductions()

    # ---- the end

    def commit(self) -> None:
        with self._mutex:
            try:
                if self._write_set.may_violate_foreign_keys and self.lost is None and not self._needs_lease():
                    self._check_foreign_keys()
                super().commit()
            except IntegrityError:
                if not self.over:  # a parent may be gone only because its lock was lost
                    with suppress(OperationalError):
                        self._locks.confirm()
                    self.check()
                raise

    def _check_foreign_keys(self) -> None:
        """Raise IntegrityError if a deferred foreign key is violated. The transaction stays open, as in SQLite."""
        if isinstance(self._runner, ViewRunner) and self._runner.violates_foreign_keys():
            raise from_statement(StatementError(apsw.SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed"))

    def _saw_the_newest(self) -> bool:
        return self._writing is None or not self._writing.locks

    def _commit(self) -> None:
        locks = self._locks
        self._enter()
        if self.session is not None and self._yields_before_commit():
            self._yield_if_certain()
        for attempt in count():
            self._check_deadline(attempt)
            runner = self._choose_runner(under_lease=bool(self._write_set.dependent))
            try:
                runner.commit(self._fences)
            except RowLocked as blocked:
                assert isinstance(runner, LeaseRunner)
                self._yield_to_wait(runner, blocked)
                locks.acquire_parents(self._write_set.parents())
            except NeedsDryRun:
                locks.confirm()
                self._check_foreign_keys()
                locks.acquire_parents(self._write_set.parents())
            except (Moved, LeaseLost, HostLost) as cause:
                if isinstance(cause, Conflict) and (locks.are_granted or self.session is None):
                    raise rolled_back(str(cause)) from cause
                self._recover(cause)
            else:
                locks.committed()
                return

    def _yields_before_commit(self) -> bool:
        """Return whether a COMMIT takes so long that waiting writers should go first, or its writes be merged."""
        if self._write_set.unmerged >= 5 * write_set.MERGE_AT:
            return not self._write_set.has_escalated
        return self.activity.is_job and self._parts.pace.is_awaited and not self._write_set.dependent

    def _leave(self, *, undo: bool) -> None:
        with self._mutex:
            try:
                if isinstance(self._runner, ViewRunner):
                    self._runner.close()
                super()._leave(undo=undo)
            finally:
                if self._writing is not None:
                    self._node.admission.leave(self.activity.id)
                    self._writing.locks.release()
