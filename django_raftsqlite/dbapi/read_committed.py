"""The transaction of the isolation level READ COMMITTED."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from itertools import pairwise
from math import inf
from typing import Any

import apsw

from ..common.clock import monotonic
from ..common.interruptions import is_interruption
from ..exceptions import HostLost, IntegrityError, LeaseTimeout, OperationalError, TransactionConflict, Unavailable
from ..node.api import (
    MAX_PAUSE_SECONDS,
    Author,
    Conflict,
    LeaseLost,
    Moved,
    NeedsDryRun,
    Urgency,
    WriteSession,
    Yields,
)
from ..node.messages.locks import MAX_LOCKS
from ..sqlite.dry_run.touched_rows import LargeWrite
from ..sqlite.dry_run.views import CommittedState, NoView, View
from ..sqlite.entry import AccessSet, NewIds, Parameters, Result, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.lock_modes import LOCKED
from ..sqlite.tables import read_base
from ..sqlite.text import traits
from .cooperative import JOB_WORK, CooperativeTransaction
from .counting import Inserted
from .errors import borrowed, from_reader, from_statement
from .locking import write_set
from .locking.owner import RowLocked, rolled_back
from .locking.pace import JobPace
from .locking.statements import LockingStatement
from .locking.upgrade import JOB_SECONDS
from .locking.write_set import Write, WriteSet
from .pinning import has_automatic_ids
from .transaction import not_in_time, savepoint_statement
from .waiting.deadline import wait_for_write_lock
from .waiting.warning import caller

_NO_ROWS = AccessSet(doubt="it has changed more than rows")


class _NeedsLease(Exception):
    """A statement cannot be part of a write set that is replayed on private views."""


class ReadCommittedTransaction(CooperativeTransaction):
    """A transaction that holds nothing but its row locks, and whose statements each see the newest state.

    Each statement runs on a private view, on which the write set is replayed if others have committed. COMMIT sends
    the write set. The transaction *escalates* to the write lease and the speculative connection if it cannot pin a
    write, outgrows its view, or is so long that its replays take much of its time. It yields the lease when it idles
    or must wait.

    Until its first write, it is just its base class. So it stays if it keeps the lease from that write on: after
    ``keep_turn()``, in a test case, and while the cluster has no lock manager. In the last case, a long job
    goes on as a serializable concurrent transaction.

    The watcher's thread may yield the lease while a SELECT runs on a reader. So the write set has its own mutex.
    """

    def __init__(self, *arguments: Any, freshen: Callable[..., object], **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._freshen = freshen
        self._has_write_set = False
        self._write_set = WriteSet()
        self._pace = JobPace()
        self._view: View | None = None
        self._content = object()  # the name by which a view with the whole write set is found
        self._has_no_view = self._may_violate = False
        self._given: dict[NewIds, object] = {}
        # What has run on the speculative connection since the locks were last reported
        self._is_replayed = self._is_unreported = False
        self._applied = 0
        self._yields_from = inf

    @property
    def has_write_set(self) -> bool:
        return self._has_write_set

    @property
    def has_written(self) -> bool:
        return any(write.changes_rows for write in self._write_set.writes) or super().has_written

    def given_ids(self) -> Mapping[NewIds, object]:
        return self._given or super().given_ids()

    def write(self, pragmas: Mapping[str, int], **options: Any) -> None:
        if self.is_writing:
            return
        if not self.runs_side_by_side:
            would_yield = self._yields_soon and not self._must_stay()
            self.lock()
            super().write(pragmas, **options)
            self._yields_from = monotonic() + JOB_SECONDS if would_yield else inf
            return
        self._close_snapshot()
        self._pragmas, self._reason, self._caller = dict(pragmas), options["reason"], caller()
        self._notable, self._mutex, self._has_write_set = (self._reason, self._caller), threading.RLock(), True
        if self.defer_foreign_keys:
            self._pragmas["defer_foreign_keys"] = 1

    @property
    def runs_side_by_side(self) -> bool:
        if self.is_writing:
            return self._has_write_set
        return self._yields_soon and self._has_lock_manager() and not self._must_stay()

    def is_unaffected(self, sql: str) -> bool:
        """Return whether a SELECT cannot depend on the write set, and if so, wait until it may run on a reader."""
        if self._local_reads.candidate(sql) is None:
            return False
        self._freshen(locks=False)
        return self._local_reads.is_unaffected(sql, self._readers.idle().connection, self._lineage)

    def check(self) -> None:
        super().check()
        try:
            if self._has_write_set:
                self._locks.check()
        except OperationalError as error:
            self._lose(error)
            raise

    # ---- a statement

    def execute(self, sql: str, parameters: Parameters, *, writes: bool, **options: Any) -> Result:
        if not self._has_write_set:
            if monotonic() > self._yields_from and not self.policy.exclusive:
                self._yields_from = inf
                self._follow(self.policy._replace(yields=Yields.SOON), self._timeouts)
            return super().execute(sql, parameters, writes=writes, **options)
        counts, nowait = options.get("counts"), options.get("nowait", False)
        with self._mutex:
            super().check()
            self._latest, self.inserted, began, waited = sql, None, monotonic(), self._waited + self._locks.waited
            run = LockingStatement(
                Statement(sql, parameters, *self._time_and_seed(), counts=counts), self._locks, nowait=nowait
            )
            if writes:
                self._local_reads.note_write(sql)
            try:
                self._run_until_locked(run, writes=writes, undone=options.get("undone", True), nowait=nowait)
            except BaseException as error:
                self._fail(error, may_go_on=nowait)
                raise
            finally:
                self._node.admission.leave(self._id)
            self._note_duration(sql, monotonic() - began - (self._waited + self._locks.waited - waited))
            if isinstance(run.outcome, StatementError):
                raise from_statement(run.outcome) from run.outcome
            self.inserted = None if run.outcome.lastrowid is None else Inserted(run.outcome.lastrowid)
            return run.outcome

    def _fail(self, error: BaseException, *, may_go_on: bool) -> None:
        """Roll the transaction back after a statement's failure, unless that has only ended a wait."""
        is_wait = isinstance(error, LeaseTimeout | Unavailable) and not is_interruption(error)
        if is_wait and not self._write_set.writes and self.session is None:
            self._leave(undo=True)
            self._own_locks, self._has_write_set = None, False
        elif is_wait and may_go_on and isinstance(error, LeaseTimeout):
            self._locks.reduce(self._locks.statement_mark)
            self._locks.confirm()  # which withdraws the request
        elif isinstance(error, apsw.Error):
            self._lose(failure := from_reader(error))
            raise failure from error
        else:
            self._lose(error)

    def _run_until_locked(self, run: LockingStatement, *, writes: bool, undone: bool, nowait: bool) -> None:
        arrived = monotonic()
        self._node.admission.enter(self._id, is_new=self.session is None and not self._locks)
        self._waited += monotonic() - arrived
        self._begin_statement()
        if self.session is not None and self._pace.is_due:
            self._yield_if_certain()
        self._locks.begin_statement()
        needs_lease, write = writes and not traits(run.statement.sql).dml, None
        while write is None:
            try:
                under_lease = needs_lease or self._needs_lease()
                write = self._under_lease(run, writes) if under_lease else self._on_view(run, writes)
            except (_NeedsLease, LargeWrite, NoView) as cause:
                needs_lease, self._has_no_view = True, isinstance(cause, NoView)
            except RowLocked as blocked:
                if nowait:
                    raise LeaseTimeout(f"database is locked (NOWAIT): {blocked}") from None
                self._yield_to_wait(blocked)
                run.wait_for(blocked.locks, self._applied)
            except (Moved, LeaseLost, HostLost) as cause:
                self._recover(cause)
        if isinstance(run.outcome, Result) and (writes or run.needed):
            write.undone = undone
            self._write_set.add(write)
            self._add_work(max(len(run.needed), run.outcome.rowcount))
        if not self.over:
            run.finish()

    def _needs_lease(self) -> bool:
        if self.session is not None or self._has_no_view or not self._yields_soon:
            return True
        is_slow = self._work >= JOB_WORK and self._pace.wants_lease and bool(self.deadline.limits.patience)
        return is_slow or bool(self._write_set.doubt) or self._write_set.size > write_set.MAX_BYTES

    def _write_of(self, run: LockingStatement, writes: bool) -> Write:
        statement = run.statement
        if writes and isinstance(run.outcome, Result):
            statement = statement._replace(expect=result_digest(0, run.outcome))
        return Write(statement, run.access_set or _NO_ROWS, self._locks.statement_mark, changes_rows=writes)

    def _has_ended(self, run: LockingStatement, *, in_transaction: bool) -> bool:
        """End the transaction if SQLite has, as for OR ROLLBACK. Raise the error of an interrupted statement."""
        if isinstance(error := run.outcome, StatementError):
            if error.code & 0xFF == apsw.SQLITE_INTERRUPT:
                self._locks.check()
                raise from_statement(error) from error
            if not in_transaction:
                self._end()
        return self.over

    # ---- on a private view

    def _on_view(self, run: LockingStatement, writes: bool) -> Write | None:
        """Run a statement once, and take its locks. Return None if it must run again."""
        waited, barrier, run.needs_barrier = self._locks.waited, run.needs_barrier, False
        with self._borrowed_view(barrier=barrier) as view:
            applied = view.committed.applied
            if not writes:
                run.run(view.execute)
            elif not self._write_on(view, run):
                return None
            if run.lacked_barrier(view.committed):
                self._forget_view()
                return None
            if self._has_ended(run, in_transaction=view.in_transaction):
                return self._write_of(run, writes)
            rows = run.access_set.rows if run.access_set else ()
            before = self._write_set.read_before(rows, view.committed)
        self._pending_work = len(run.needed)
        if not run.lock(applied, self._make_room if self._node.admission.is_crowded else None):
            if writes:
                self._forget_view()
            return None
        self._pace.asked(self._locks.waited - waited)
        write = self._write_of(run, writes)
        if write.access_set.rows is not rows:  # SKIP LOCKED has chosen among them
            before = [*map(dict(zip(rows, before, strict=True)).__getitem__, write.access_set.rows)]
        write.before = before
        return write

    def _write_on(self, view: View, run: LockingStatement) -> bool:
        """Run a write, with ids from the lock manager. Return False if it needs a newer view."""
        view.content = None
        view.mark()
        while True:
            if run.ids is not None:
                view.continue_ids_from(*run.ids[:2])
            run.run(view.execute)
            if isinstance(run.outcome, StatementError):
                if view.in_transaction:
                    view.undo()
                break
            used = run.provisional_ids()
            is_automatic = used is not None and has_automatic_ids(run.statement, used)
            if (run.access_set or _NO_ROWS).doubt or is_automatic is None:
                raise _NeedsLease
            if used is None or not is_automatic:
                break
            if not run.lock_with_ids(used, view.committed.applied, self._make_room) or self._view is None:
                return False
            if run.provisional_ids() is None:
                break
            view.undo()
        if run.ids is not None and isinstance(run.outcome, Result) and run.outcome.new_ids is not None:
            self._given[run.outcome.new_ids] = run.term, self._lineage
        elif isinstance(run.outcome, Result):
            self._note_own_ids(run.statement, run.outcome)
        self._may_violate = self._may_violate or view.violates_foreign_keys
        view.content = self._content
        return True

    @contextmanager
    def _borrowed_view(self, *, barrier: bool = True) -> Iterator[View]:
        """Lend a view of the newest state with the write set."""
        self._report_locks()
        wait_for_write_lock(
            lambda _: self._freshen(barrier=barrier), self.deadline.limits, self.deadline.for_write_lock()
        )
        try:
            view = self._view = self._node.views.borrow(self, self._content, self._pragmas)
            if view.content is not self._content:
                self._note_state(view.committed)
                if self._write_set.writes:
                    began = monotonic()
                    self._merge()
                    self._write_set.replay(view.execute, self._write_set.writes, is_same_state=False)
                    self._pace.replayed_on_view(monotonic() - began)
                view.content = self._content
            yield view
        except BaseException as error:
            if not isinstance(error, _NeedsLease | LargeWrite):
                self._view = None
                self._node.views.discard(self)
            raise
        finally:
            self._give_back()

    def _make_room(self) -> None:
        """Give up what other transactions could use, before a long wait."""
        self._give_back()
        self._node.admission.leave(self._id)

    def _give_back(self) -> None:
        view, self._view = self._view, None
        if view is not None:
            self._node.views.give_back(view)

    def _forget_view(self) -> None:
        content, self._content = self._content, object()
        self._node.views.forget(content)

    def _note_state(self, committed: CommittedState) -> None:
        self._check_lineage(committed.catalog.lineage)
        self._lineage = committed.catalog.lineage
        self._write_set.begin(committed)

    def _merge(self) -> None:
        marks = self._write_set.merge([savepoint.mark for savepoint in self._savepoints])
        self._savepoints = [each._replace(mark=mark) for each, mark in zip(self._savepoints, marks, strict=True)]

    def _note_own_ids(self, statement: Statement, result: Result) -> NewIds | None:
        """Record the ids that SQLite has chosen without the lock manager. Return those that its counter must pass."""
        if (ids := result.new_ids) is None or (is_automatic := has_automatic_ids(statement, ids)) is False:
            return None
        self._given[ids] = False
        return ids if is_automatic and ids.reservable else None

    # ---- on the speculative connection

    def _author(self) -> Author:
        return super()._author()._replace(needs_committed=self._has_write_set)

    def _under_lease(self, run: LockingStatement, writes: bool) -> Write | None:
        """Run a statement once under the write lease, and take its locks. Return None if it must run again."""
        session, began = self._replayed_session(), monotonic()
        self._is_replayed = not writes
        run.run(partial(self._dry_run, session))
        self.deadline.postpone(monotonic() - began)
        if not (self._has_ended(run, in_transaction=session.in_transaction) or run.lock(self._applied)):
            return None
        self._is_replayed, write = True, self._write_of(run, writes)
        if isinstance(result := run.outcome, Result):
            self._pace.answered(awaited=result.awaited)
            if write.access_set.escalated:
                self._pace.escalated(monotonic() - began)
            write.ran = write.statement if writes else None
            write.ids = self._note_own_ids(run.statement, result)
        return write

    def _replayed_session(self, *, all_rows: bool = False) -> WriteSession:
        """Return a session in which the speculative connection has the write set and the savepoints."""
        if (session := self.session) is None:
            self._report_locks()
            self._forget_view()
            if self._work >= JOB_WORK:
                self._timeouts = self._timeouts._replace(pause=MAX_PAUSE_SECONDS)
            began = monotonic()
            session = self.session = self._begin(self.deadline.for_write_lock())
            self._waited += monotonic() - began
        elif self._is_replayed and not all_rows:
            return session
        else:
            session.resume()
        self._is_replayed, began, is_same = False, monotonic(), session.base == self._script_base
        if self._is_unreported and not is_same:
            raise LeaseLost("another transaction was committed first")
        with self._committed_state() as committed:
            if read_base(committed.reader) != session.base:
                raise Moved
            self._note_state(committed)
        self._merge()
        writes, execute = self._write_set.writes, partial(self._dry_run, session, all_rows=all_rows)
        marks = [0, *(savepoint.mark for savepoint in self._savepoints), len(writes)]
        for level, (start, end) in enumerate(pairwise(marks)):
            if level:
                session.execute(savepoint_statement(self._savepoints[level - 1].name))
            self._write_set.replay(execute, writes[start:end], is_same_state=is_same, renews=all_rows)
        self._script_base, self._applied = session.base, committed.applied
        self._is_replayed = self._is_unreported = True
        self._pace.replayed_under_lease(monotonic() - began)
        self.deadline.postpone(monotonic() - began)
        return session

    @contextmanager
    def _committed_state(self) -> Iterator[CommittedState]:
        with borrowed(self._node.readers) as reader:
            reader.execute("BEGIN")
            yield self._node.views.state_of(reader)

    def _recover(self, cause: Exception) -> None:
        """Prepare another attempt after the session was rolled back or lost."""
        if self.session is None:
            raise cause
        if monotonic() >= self.deadline.for_statement():
            raise not_in_time(cause) from cause
        self._node.note("rebases")
        self._is_replayed = False
        if not isinstance(cause, Moved):
            self._end_session()

    def _end_session(self) -> None:
        if self.session is not None:
            self.session.rollback()
            self.session = None
            self._locks.end_lease()
            self._node.watcher.forget(self._id)

    def _report_locks(self) -> None:
        """Ask for the locks that were taken under the lease. If it was lost, nobody may have had their rows since."""
        if not self._is_unreported:
            return
        try:
            self._locks.flush()
        except RowLocked as blocked:
            raise rolled_back(f"one of its rows is now locked by {blocked.by}") from None
        with self._committed_state() as committed:
            self._note_state(committed)
            if self._locks.flushed_floor > self._applied and read_base(committed.reader) != self._script_base:
                raise rolled_back("it lost the write lease, and another writer may have changed its rows")
            highest = self._write_set.complete(None if self._depends_on_schema_change else committed)
        self._locks.report_ids(highest)
        self._is_unreported = False

    # ---- yielding the write lease

    def _yield_lock(self, session: WriteSession, urgency: Urgency) -> None:
        if not self._has_write_set or urgency is Urgency.NONE:
            super()._yield_lock(session, urgency)
            return
        try:
            # A short transaction lets others pass whenever it idles, since it would lose little by a conflict.
            why = self._why_not_repeatable() or (self._doubt() if self._work >= JOB_WORK else "")
            if why and urgency is not Urgency.NOW:
                self._stays_because = why
                self.lock()
            else:
                self._record_all_rows()
                self._yield(is_busy=False)
        except TransactionConflict as conflict:
            self._lose(conflict)

    def _yield_if_certain(self) -> None:
        """Let waiting writers pass, unless the transaction could then fail for a reason that PostgreSQL lacks."""
        self._pace.stayed()
        if self._yields_soon and self.deadline.limits.patience:
            is_awaited = self._pace.is_awaited
            self._stays_because = self._why_not_repeatable() or self._doubt()
            if not self._stays_because:
                self._yield(is_busy=True)
                if is_awaited:
                    self._pace.let_writers_finish(self._node)

    def _yield_to_wait(self, blocked: RowLocked) -> None:
        self._pending_work = len(blocked.locks)
        self._record_all_rows()
        self._yield(is_busy=True)

    def _doubt(self) -> str:
        """Return the reason why the transaction cannot be sure to continue after others have passed, or ""."""
        if all(write.access_set.escalated for write in self._write_set.irregular if _is_doubtful(write)):
            self._record_all_rows()
        return next((write.access_set.doubt for write in self._write_set.irregular if _is_doubtful(write)), "")

    def _record_all_rows(self) -> None:
        """Run the large statements again, so that they lock their rows instead of their tables."""
        if self.session is None or not any(write.access_set.escalated for write in self._write_set.irregular):
            return
        try:
            self._replayed_session(all_rows=True)
        except (Moved, LeaseLost, HostLost) as cause:
            self._recover(cause)
        else:
            self._locks.drop_unreported(only_tables=True)
            for write in self._write_set.adopt_renewed():
                write.lock_mark = self._locks.begin_statement()
                self._locks.acquire(lock for lock in write.access_set.locks if lock.mode & LOCKED)
            self._locks.begin_statement()

    def _yield(self, *, is_busy: bool) -> None:
        began = monotonic()
        try:
            if self.session is not None:
                with suppress(LeaseLost, HostLost):
                    self.session.yield_lock()
            self._report_locks()
        finally:
            self._end_session()
        self._timeouts = self._timeouts._replace(pause=min(2 * self._timeouts.pause, MAX_PAUSE_SECONDS))
        self._pace.paused(monotonic() - began, is_busy=is_busy)

    def _begin_statement(self) -> None:
        self._note_thread()
        limits, own_seconds = self.deadline.limits, monotonic() - self._began - self._waited - self._locks.waited
        if self._work >= JOB_WORK and limits.patience and not limits.outwaits and own_seconds > self._timeout:
            self.deadline.limits = limits._replace(outwaits=True)

    # ---- savepoints

    @property
    def _write_count(self) -> int:
        return len(self._write_set.writes) or super()._write_count

    def _control(self, sql: str) -> None:
        if not self._has_write_set:
            super()._control(sql)
        elif self.session is not None and self._is_replayed:
            try:
                self.session.execute(Statement(sql, None, 0, 0))
            except (Moved, LeaseLost, HostLost) as cause:
                self._recover(cause)
            except BaseException as error:
                self._lose(error)
                raise

    def rollback_to(self, name: str) -> None:
        with self._mutex:
            super().rollback_to(name)
            if removed := self._write_set.truncate(self._savepoints[-1].mark):
                self._forget_view()
                self._locks.reduce(removed[0].lock_mark)
                for pragma in (write for write in removed if not write.undone):
                    pragma.lock_mark = removed[0].lock_mark
                    self._write_set.add(pragma)
                with self._lost_on_error(), suppress(Unavailable, HostLost):  # the rows then stay locked
                    self._locks.send_reductions()

    # ---- the end

    def commit(self) -> None:
        with self._mutex:
            try:
                if self._may_violate and self.lost is None and not self._needs_lease():
                    self._check_foreign_keys()
                super().commit()
            except IntegrityError:
                if self._has_write_set and not self.over:  # a parent may be gone only because its lock was lost
                    with suppress(OperationalError):
                        self._locks.confirm()
                    self.check()
                raise

    def _check_foreign_keys(self) -> None:
        """Raise IntegrityError if a deferred foreign key is violated. The transaction stays open, as in SQLite."""
        with suppress(NoView, OperationalError), self._borrowed_view() as view:  # COMMIT meets the same trouble
            self._may_violate = view.violates_foreign_keys
            if not self._may_violate:
                return
            failure = StatementError(apsw.SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed")
            self._give_back()
            raise from_statement(failure)

    def _saw_the_newest(self) -> bool:
        return not self._locks if self._has_write_set else super()._saw_the_newest()

    def _commit(self) -> None:
        if not self._has_write_set:
            super()._commit()
            return
        self._node.admission.enter(self._id)
        self._begin_statement()
        if self.session is not None and self._yields_before_commit():
            self._yield_if_certain()
        while True:
            try:
                if self.session is not None or self._write_set.irregular:
                    self._commit_with_lease()
                else:
                    self._commit_write_set()
            except RowLocked as blocked:
                self._yield_to_wait(blocked)
                self._locks.acquire(blocked.locks)
            except NeedsDryRun:
                self._locks.confirm()
                self._check_foreign_keys()
                self._locks.acquire(self._write_set.parents())
            except (Moved, LeaseLost, HostLost) as cause:
                if isinstance(cause, Conflict) and (self._locks.are_granted or self.session is None):
                    raise rolled_back(str(cause)) from cause
                self._recover(cause)
            else:
                self._locks.committed()
                return

    def _yields_before_commit(self) -> bool:
        """Return whether a COMMIT takes so long that waiting writers should go first, or its writes be merged."""
        irregular = self._write_set.irregular
        if self._write_set.unmerged >= 5 * write_set.MERGE_AT:
            return not any(write.access_set.escalated for write in irregular)
        return self._work >= JOB_WORK and self._pace.is_awaited and not irregular

    def _commit_with_lease(self) -> None:
        session, writes, locks = self._replayed_session(), self._write_set, self._locks
        if locks.contended:
            locks.acquire(writes.parents())
        if locks.is_listed:  # a new leader would refuse the COMMIT, which ends the lease
            locks.flush()
            with self._committed_state() as committed:
                if read_base(committed.reader) == self._script_base:  # such a leader's first entry changes no row
                    self._applied = max(committed.applied, locks.flushed_floor)
        session.commit(
            writes.statements(as_run=True),
            timeout=self._timeout,
            fences=self._fences,
            access=locks.access(),
            preconditions=writes.preconditions(locks.name),
        )

    def _commit_write_set(self) -> None:
        self._report_locks()
        self._merge()
        writes, locks = self._write_set, self._locks
        if len(parents := writes.parents()) > MAX_LOCKS:
            locks.acquire(parents)
        send = partial(
            self._node.commit_write_set,
            writes.statements(as_run=False),
            self._pragmas,
            fences=self._fences,
            access=locks.access(parents),
            preconditions=writes.preconditions(locks.name),
        )
        wait_for_write_lock(
            lambda seconds: send(timeout=seconds), self.deadline.limits, self.deadline.for_write_lock()
        )

    def _leave(self, *, undo: bool) -> None:
        with self._mutex:
            try:
                if self._has_write_set:
                    self._node.admission.leave(self._id)
                    self._view = None
                    self._node.views.discard(self)
                    self._forget_view()
            finally:
                super()._leave(undo=undo)


def _is_doubtful(write: Write) -> bool:
    return bool(write.access_set.doubt) and write.access_set is not _NO_ROWS
