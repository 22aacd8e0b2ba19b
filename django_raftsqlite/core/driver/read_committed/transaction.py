"""The transaction of the isolation level READ COMMITTED."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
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
from ..states import READ_COMMITTED, TransactionState
from ..transaction import Transaction
from .on_view import ViewRunner
from .own_view import NeedsSpeculation
from .under_lease import LeaseRunner
from .writing import Writing

_ESCALATED = frozenset({TransactionState.UNDER_LEASE, TransactionState.REPORTING})
"""The states whose runner is a LeaseRunner."""
_LOCKING = _ESCALATED | {TransactionState.ON_VIEW}
"""The states in which the transaction has a runner, and may hold row locks."""


class ReadCommittedTransaction(Transaction):
    """A transaction whose statements each see the newest state, and which holds the locks of its write set.

    The class chooses the *runner* of each statement. A ViewRunner uses a private view, while other transactions write
    too. A LeaseRunner has the write lease, so that all other writers wait.

    The transaction begins with a ViewRunner. It *escalates* to a LeaseRunner if a write cannot be repeated reliably
    after others have committed, if it outgrows its view, or if replays and lock requests take much of its time. It
    *yields* the lease, and returns to a ViewRunner, when it idles, must wait for a row, or has kept others waiting.

    ``freshen`` is a function that waits until the node satisfies the connection's read level.

    The watcher's thread yields the lease for an idle transaction. It may do so while a SELECT runs on a reader, and
    holds the Connection's lock. So the transaction has a mutex of its own.
    """

    transitions = READ_COMMITTED

    def __init__(self, *arguments: Any, freshen: Callable[..., object], **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._mutex = threading.RLock()
        self._freshen = freshen
        self._write_set = WriteSet(self._savepoints)
        self._writing: Writing | None = None
        self._runner: ViewRunner | LeaseRunner | None = None
        self._has_no_view = False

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

    @property
    def _view_runner(self) -> ViewRunner:
        assert isinstance(self._runner, ViewRunner)
        return self._runner

    @property
    def _lease_runner(self) -> LeaseRunner:
        assert isinstance(self._runner, LeaseRunner)
        return self._runner

    def given_ids(self) -> Mapping[NewIds, object]:
        return self._write_set.given_ids

    def write(self, pragmas: Mapping[str, int], *, reason: str) -> None:
        if self.state is TransactionState.READING:
            self.close_snapshot()
            self.lease.pragmas = {**pragmas, "defer_foreign_keys": 1} if self.defer_foreign_keys else dict(pragmas)
            self.lease.reason = reason
            self.activity.note_first_write(reason)
            shared = self._node, self.activity, self.deadline
            self._writing = Writing(*shared, self.lease, self._write_set, RowLocks(*shared), JobPace())
            self._runner = ViewRunner(self._writing, self._freshen)
            self._move_to(TransactionState.ON_VIEW)

    def is_unaffected(self, sql: str) -> bool:
        """Return whether a SELECT cannot depend on the write set, and if so, wait until it may run on a reader."""
        if self._local_reads.candidate(sql) is None:
            return False
        self._freshen()
        return self._local_reads.is_unaffected(sql, self._readers.idle().connection, self.activity.lineage)

    def check(self) -> None:
        super().check()
        if self.state in _LOCKING and self._locks.lost is not None:
            with self._lost_on_error():
                self._locks.check()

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
            activity = self.activity
            activity.statement = sql
            self.inserted = None
            locks = self._locks
            began = monotonic() - activity.waited - locks.waited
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
        """Handle an ``error`` that has ended a statement. The transaction survives it only in two cases:

        1. A wait failed, the write set is empty, and the lease is not held. The transaction returns to READING.
        2. A wait timed out, and the statement ``may_go_on`` (it has NOWAIT). Only that statement's locks are freed.

        Otherwise the transaction is rolled back.
        """
        is_wait = isinstance(error, LeaseTimeout | Unavailable) and not is_interruption(error)
        has_no_lease = self.state in {TransactionState.ON_VIEW, TransactionState.REPORTING}
        if is_wait and has_no_lease and not self._write_set.writes:
            self._leave(undo=True)
            self._writing = None
            self._runner = None
            self._move_to(TransactionState.READING)
        elif is_wait and may_go_on and isinstance(error, LeaseTimeout):
            locks = self._locks
            locks.reduce(locks.statement_mark)
            # This new request replaces the one that may still be waiting in the lock manager.
            locks.confirm()
        elif isinstance(error, apsw.Error):
            failure = from_reader(error)
            self._lose(failure)
            raise failure from error
        else:
            self._lose(error)

    def _run_until_locked(self, run: LockingStatement, *, writes: bool, undone: bool) -> None:
        """Repeat a statement until it holds the locks of its last run, and then add it to the write set."""
        needs_speculation = writes and not traits(run.statement.sql).dml
        self._begin_statement(nowait=run.nowait)
        attempts = count()
        write = None
        while write is None:
            self._check_deadline(next(attempts))
            runner = self._choose_runner(
                speculates=needs_speculation or self._needs_speculation(), wants_lease=self._wants_lease()
            )
            try:
                write = runner.run(run, writes=writes)
            except (NeedsSpeculation, LargeWrite, NoView) as cause:
                needs_speculation = True
                self._has_no_view = isinstance(cause, NoView)
            except RowLocked as blocked:
                if run.nowait or self.state not in _ESCALATED:
                    raise blocked.as_timeout() from None
                applied = self._lease_runner.applied
                self._yield_to_wait(blocked)
                run.wait_for(blocked.locks, applied)
            except (Moved, LeaseLost, HostLost) as cause:
                self._recover(cause)
        if isinstance(run.outcome, Result) and (writes or run.needed):
            write.undone = undone
            self._keep(write, run.outcome, locked=len(run.needed))
        elif writes:
            self.activity.add_work(0)
        run.finish()

    def _begin_statement(self, *, nowait: bool) -> None:
        """Wait for admission, and then lock everything or let waiting writers pass, if either is due."""
        locks = self._locks
        locks.begin_statement()
        has_lease = self.state is TransactionState.UNDER_LEASE
        self._enter(is_new=not has_lease and not locks, nowait=nowait)
        if self.policy.exclusive and locks.missing([EVERYTHING]):
            self._lock_everything()
        elif has_lease and self._parts.pace.is_due:
            self._yield_if_certain()

    def _keep(self, write: Write, result: Result, *, locked: int) -> None:
        """Add a statement to the write set. ``locked`` is the number of its locks, which counts as work."""
        if result.lastrowid is not None:
            self.inserted = Inserted(result.lastrowid, is_provisional=write.access_set.hides_rowid)
            write.inserted = self.inserted
        if (ids := result.new_ids) is not None and ids.reservable:
            self._write_set.last_ids[ids.table] = ids.last
        self.provisional_rowids.update(write.access_set.provisional)
        self._write_set.add(write)
        self.activity.add_work(max(locked, result.rowcount))

    def _lock_everything(self) -> None:
        """After ``keep_turn()``, lock the whole database, which waits until no other transaction has a row lock.

        Otherwise a later statement might have to yield the lease to wait for a row, and other writers would pass.
        """
        locks = self._locks
        if self.state is TransactionState.REPORTING or (
            self.state is TransactionState.UNDER_LEASE and locks.contended
        ):
            self._yield(is_busy=True)
        locks.acquire([EVERYTHING], Action.WAIT_WITH_BACKOFF)
        # Move the mark behind this lock, since the end of the statement would otherwise free it.
        locks.begin_statement()

    def _enter(self, *, is_new: bool = False, nowait: bool = False) -> None:
        """Register a statement or COMMIT with admission control. A transaction that ``is_new`` may have to queue.

        A job that has worked for longer than the connection's timeout would lose too much by timing out. So, if the
        connection is patient, its waits for other writers have no deadline from then on.
        """
        activity = self.activity
        deadline = self.deadline
        arrived = monotonic()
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

    def _needs_speculation(self) -> bool:
        """Return whether the transaction's state forces every statement onto the speculative connection."""
        if self._has_no_view or not self.lease.yields_soon:
            return True
        return bool(self._write_set.unrepeatable) or self._write_set.size > write_set.MAX_BYTES

    def _wants_lease(self) -> bool:
        """Return whether the transaction is a job that would be much quicker with the write lease."""
        return self.activity.is_job and self._parts.pace.wants_lease and bool(self.deadline.limits.patience)

    def _choose_runner(self, *, speculates: bool, wants_lease: bool = False) -> ViewRunner | LeaseRunner:
        """Return the runner for the next statement or COMMIT, and take the write lease first if that is called for.

        ``speculates`` means that the speculative connection is required. ``wants_lease`` takes the lease only for
        speed, so that a job can stay on its own view.
        """
        if self.state is TransactionState.REPORTING:
            self._leave_lease()
        if self.state is TransactionState.ON_VIEW and (speculates or wants_lease):
            self._escalate()
        super().check()
        assert self._runner is not None
        if speculates:
            self._lease_runner.forget_view()
        return self._runner

    def _escalate(self) -> None:
        """Wait for the write lease. If that fails, the transaction stays on the views."""
        self._view_runner.forget_view()
        self._runner = LeaseRunner(self._parts, self._yield_if_idle)
        self._move_to(TransactionState.UNDER_LEASE)

    def _leave_lease(self) -> None:
        """Report the locks, give up the lease, and return to a ViewRunner.

        Every change from a LeaseRunner to another runner goes through here. So the check that the transaction still
        has all locks of its write set is never skipped.
        """
        self._move_to(TransactionState.REPORTING)
        self._lease_runner.release(knows_tables=not self._depends_on_schema_change)
        self._runner = ViewRunner(self._parts, self._freshen)
        self._move_to(TransactionState.ON_VIEW)

    def _recover(self, cause: Exception) -> None:
        """Prepare another attempt after the write session was rolled back (Moved) or lost.

        Raise ``cause`` if the transaction is not under the lease.
        """
        super().check()
        if self.state is not TransactionState.UNDER_LEASE:
            raise cause
        self._lease_runner.recover(cause)
        if not isinstance(cause, Moved):
            self._lease_runner.close()
            self._move_to(TransactionState.REPORTING)

    # ---- yielding the write lease

    def _yield_lock(self, _session: WriteSession, urgency: Urgency) -> None:
        try:
            # Only a job or a change of the schema is worth keeping the lease for. Any other transaction yields
            # whenever it idles, since it would lose little by a conflict.
            may_stay = self.activity.is_job or self._depends_on_schema_change
            why = self._why_not_repeatable() if may_stay else ""
            if why and urgency is not Urgency.NOW:
                self.activity.stays_because = why
                self.lock()
            else:
                self._yield(is_busy=False)
        except TransactionConflict as conflict:
            self._lose(conflict)

    def _yield_if_certain(self) -> None:
        """Let waiting writers pass, but only if the write set can certainly be replayed after their commits.

        Otherwise keep the lease, since the replay could fail with a conflict that PostgreSQL would not have.
        """
        pace = self._parts.pace
        pace.stayed()
        if self.lease.yields_soon and self.deadline.limits.patience:
            is_awaited = pace.is_awaited
            self.activity.stays_because = self._why_not_repeatable()
            if not self.activity.stays_because:
                self._yield(is_busy=True)
                if is_awaited:
                    pace.let_writers_finish(self._node)

    def _yield_to_wait(self, blocked: RowLocked) -> None:
        self.activity.pending_work = len(blocked.locks)
        self._yield(is_busy=True)

    def _why_not_repeatable(self) -> str:
        """Return why the write set might fail in a replay after others have committed, or "" if it cannot.

        If the only obstacle is that large statements have locked whole tables, they first run again to lock rows.
        """
        if self._depends_on_schema_change:
            return "it has changed the schema"
        if all(write.access_set.escalated for write in self._unrepeatable_writes()):
            self._record_all_rows()
        return next((write.access_set.unrepeatable for write in self._unrepeatable_writes()), "")

    def _record_all_rows(self) -> None:
        """Let the large statements lock their rows instead of their tables, if the lease still allows that."""
        if self.state is TransactionState.UNDER_LEASE and self._write_set.has_escalated:
            try:
                self._lease_runner.record_all_rows()
            except (Moved, LeaseLost, HostLost) as cause:
                self._recover(cause)

    def _unrepeatable_writes(self) -> list[Write]:
        writes = self._write_set.dependent
        return [write for write in writes if write.access_set.unrepeatable and write.access_set is not NOT_ROWS]

    def _yield(self, *, is_busy: bool) -> None:
        self._record_all_rows()
        began = monotonic()
        self._leave_lease()
        self.lease.idle_longer()
        self._parts.pace.paused(monotonic() - began, is_busy=is_busy)

    # ---- savepoints

    def _count_writes(self) -> int:
        return len(self._write_set.writes)

    def _control(self, sql: str) -> None:
        if self.state is TransactionState.UNDER_LEASE:
            try:
                self._lease_runner.control(sql)
            except (Moved, LeaseLost, HostLost) as cause:
                self._recover(cause)

    def _truncate_writes(self, mark: int) -> None:
        if removed := self._write_set.truncate(mark):
            assert self._runner is not None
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
                may_violate = self.state is TransactionState.ON_VIEW and self._write_set.may_violate_foreign_keys
                if may_violate and not (self._needs_speculation() or self._wants_lease()):
                    self._check_foreign_keys()
                super().commit()
            except IntegrityError:
                if self.state is not TransactionState.OVER:  # a parent may be gone only because its lock was lost
                    with suppress(OperationalError):
                        self._locks.confirm()
                    self.check()
                raise

    def _check_foreign_keys(self) -> None:
        """Raise IntegrityError if a deferred foreign key is violated. The transaction stays open, as in SQLite."""
        if self.state is TransactionState.ON_VIEW and self._view_runner.violates_foreign_keys():
            raise from_statement(StatementError(apsw.SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed"))

    def _saw_the_newest(self) -> bool:
        return self.state not in _LOCKING or not self._locks

    def _commit(self) -> None:
        locks = self._locks
        self._enter()
        if self.state is TransactionState.UNDER_LEASE and self._yields_before_commit():
            self._yield_if_certain()
        for attempt in count():
            self._check_deadline(attempt)
            runner = self._choose_runner(speculates=bool(self._write_set.dependent))
            try:
                runner.commit(self._fences)
            except RowLocked as blocked:
                self._yield_to_wait(blocked)
                locks.acquire_parents(self._write_set.parents())
            except NeedsDryRun:
                locks.confirm()
                self._check_foreign_keys()
                locks.acquire_parents(self._write_set.parents())
            except (Moved, LeaseLost, HostLost) as cause:
                if isinstance(cause, Conflict) and (
                    locks.are_granted or self.state is not TransactionState.UNDER_LEASE
                ):
                    raise rolled_back(str(cause)) from cause
                self._recover(cause)
            else:
                locks.committed()
                return

    def _yields_before_commit(self) -> bool:
        """Return whether to give up the lease before COMMIT, for speed or to let waiting writers go first."""
        # Under the lease, COMMIT would send these many writes one by one, as they ran. Without it, they are merged.
        if self._write_set.unmerged >= 5 * write_set.MERGE_AT and not self._lease_runner.uses_view:
            return not self._write_set.has_escalated
        # A COMMIT under the lease first replays the write set on the speculative connection. For a job on its own
        # view, that is worth the time only if it may find a violated foreign key.
        is_quicker = self._lease_runner.uses_view and not self._write_set.may_violate_foreign_keys
        return self.activity.is_job and (is_quicker or self._parts.pace.is_awaited) and not self._write_set.dependent

    def _leave(self, *, undo: bool) -> None:
        with self._mutex:
            try:
                if self._runner is not None:
                    self._runner.view.close()
                super()._leave(undo=undo)
            finally:
                if self._writing is not None:
                    self._node.admission.leave(self.activity.id)
                    self._writing.locks.release()
