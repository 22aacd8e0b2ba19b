"""The runner of a read committed transaction that has escalated to the write lease."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import Enum, auto
from functools import partial
from itertools import pairwise
from math import inf

import apsw

from ...common.clock import monotonic
from ...common.timing import PINNED_SHARE
from ...exceptions import HostLost
from ...node.api import LeaseLost, Moved, WriteSession
from ...sqlite.determinism.connections import TimeLimit
from ...sqlite.dry_run.views import CommittedState, View
from ...sqlite.entry import Fence, Result, Statement
from ...sqlite.errors import StatementError
from ...sqlite.lock_modes import WHOLE
from ...sqlite.tables import read_base
from ..errors import borrowed, rolled_back
from ..locking.owner import RowLocked
from ..locking.pace import ESCALATED_FACTOR
from ..locking.statements import LockingStatement, dry_run
from ..locking.write_set import Write
from ..waiting.lease_client import not_in_time
from .own_view import NeedsSpeculation, OwnView
from .writing import Writing

SIGN_OF_LIFE_SECONDS = 0.02
"""The seconds between a job's messages to the host, while the job has the lease and runs on its own view.

The host sees none of the job's statements then. Each message shows that the job is busy, and the answer says whether
other writers wait.
"""
VIEW_STATEMENT_SECONDS = 0.1
"""The most seconds that a statement runs on that view, before it starts over on the speculative connection.

The job sends no message during a statement, so the host would take a longer one for idleness.
"""

_SIGN_OF_LIFE = Statement("SELECT 1 /* the job's statements run in its own process */", None, 0, 0)


class Stage(Enum):
    """What the speculative connection has of the transaction."""

    NOTHING = auto()
    """It has nothing: the session has just begun, or the statements run on a view."""
    REPLAYED = auto()
    """It has exactly the write set and the savepoints."""
    STALE = auto()
    """It was rolled back, or has a write that lacks its locks."""


class LeaseRunner:
    """Runs a transaction's statements from the moment at which it gets the write lease until it gives that up.

    Nobody else commits meanwhile. So a job can stay on its private view (``uses_view``), where its statements need
    neither a replay nor a request to the host. The write set moves to the speculative connection for a write that is
    not row-local, a statement that may be slow, a ROLLBACK TO that undoes writes, or a COMMIT under the lease. It
    stays there for the life of this runner.

    Under the lease, the transaction locks free rows without asking the lock manager. So after the session has ended,
    no statement may run until :meth:`release` has reported those locks.
    """

    def __init__(self, writing: Writing, on_idle: Callable[[], object]) -> None:
        self._writing = writing
        self._stage = Stage.NOTHING
        # Whether anything has run under this lease, so that there may be locks that the lock manager does not know.
        self._has_run = False
        self.applied = 0  # the log index of the state on which the write set was replayed
        _, activity, deadline, lease, write_set, locks, _ = writing
        self.view = OwnView(writing, self._note_replay_on_view)
        self.uses_view = activity.is_job and not write_set.dependent
        # The view's state, once it has been found equal to the session's base.
        self._confirmed: CommittedState | None = None
        self._sign_of_life_due = -inf

        def request(timeout: float, *, since: float) -> WriteSession:
            session = lease.request(on_idle, timeout, since=since)
            locks.begin_lease(session, is_new=not locks)
            return session

        if activity.is_job:
            lease.idle_longer(inf)
        began = monotonic()
        self._session = lease.wait(deadline.for_write_lock(), request)
        lease.session = self._session
        activity.waited += monotonic() - began

    def run(self, run: LockingStatement, *, writes: bool) -> Write | None:
        """Run a statement once, and take its locks. Return None if it must run again.

        Raises RowLocked if it would have to wait, and the errors that :meth:`recover` takes. If it ``uses_view``, it
        may raise like :meth:`~.on_view.ViewRunner.run`.
        """
        if self.uses_view:
            return self._run_on_view(run, writes=writes)
        _, _, _, lease, _, locks, pace = self._writing
        self._replay()
        began = monotonic()
        self._stage = Stage.STALE if writes else Stage.REPLAYED
        run.run(partial(dry_run, self._session, locks.contended))
        write = self._lock(run, writes=writes, in_transaction=self._session.in_transaction)
        if write is None:
            return None
        self._stage = Stage.REPLAYED
        if isinstance(run.outcome, Result):
            pace.answered(awaited=run.outcome.awaited)
            if write.access_set.escalated:
                cost = ESCALATED_FACTOR * (monotonic() - began)
                pace.escalated(cost)
                lease.replay_seconds += cost
                lease.report_replay_time()
            write.ran = write.statement if writes else None
            write.counted = ids if (ids := run.outcome.new_ids) and ids.reservable else None
        return write

    def _lock(self, run: LockingStatement, *, writes: bool, in_transaction: bool) -> Write | None:
        """Take the locks of a dry run. Return None if the statement must run again."""
        _, _, deadline, lease, write_set, _, _ = self._writing
        deadline.postpone(run.free_seconds)
        run.check_outcome(in_transaction=in_transaction)
        if isinstance(run.outcome, StatementError):
            lease.confirm_failure(self._session, run.statement.sql, run.outcome)
        if not run.lock(self.applied):
            return None
        write = run.as_write(changes_rows=writes)
        if isinstance(run.outcome, Result):
            write.ids = write_set.note_own_ids(run.statement, run.outcome)
        return write

    # ---- on the job's own view

    def _run_on_view(self, run: LockingStatement, *, writes: bool) -> Write | None:
        self._keep_session_alive()
        with self.view.borrowed(run) as view:
            if view.committed is not self._confirmed:
                self._confirm_state(view.committed)
            if writes:
                self.view.begin_write(view)
            self._try_on(view, run, writes=writes)
            if self.view.lacked_writes(run):
                return None
            write = self._lock(run, writes=writes, in_transaction=view.in_transaction)
            if writes and write is not None:
                self.view.end_write(view)
                self._writing.lease.replay_seconds += PINNED_SHARE * run.free_seconds
        return write

    def _try_on(self, view: View, run: LockingStatement, *, writes: bool) -> None:
        """Do a dry run. Raise NeedsSpeculation if it may be slow, or is a write that is not row-local."""
        if view.names_foreign_code(run.statement.sql):
            # The time limit could not stop a slow function, since it is checked only after many calls.
            raise NeedsSpeculation
        try:
            with TimeLimit(view.private.connection, VIEW_STATEMENT_SECONDS):
                run.run(view.execute)
        except apsw.InterruptError:
            self._writing.locks.check()
            raise NeedsSpeculation from None
        if isinstance(run.outcome, StatementError):
            if writes and view.in_transaction:
                view.undo()
        elif writes and not (run.access_set and run.access_set.is_row_local):
            raise NeedsSpeculation

    def _keep_session_alive(self) -> None:
        """Tell the host that the job is busy, if that is due. Raises the errors that :meth:`recover` takes."""
        if self._stage is Stage.STALE:
            self._session.resume()
            self._stage = Stage.NOTHING
            self._confirmed = None
            self._sign_of_life_due = -inf
            self._check_base()
        if monotonic() >= self._sign_of_life_due:
            self._writing.lease.report_replay_time()
            self._send_sign_of_life()
            self._sign_of_life_due = monotonic() + SIGN_OF_LIFE_SECONDS

    def _send_sign_of_life(self) -> None:
        self._writing.pace.answered(awaited=self._session.execute(_SIGN_OF_LIFE).awaited)

    def _confirm_state(self, committed: CommittedState) -> None:
        """Raise Moved unless a view's state is the one for which the transaction has the lease."""
        if read_base(committed.reader) != self._session.base:
            raise Moved
        self._confirmed = committed
        self._has_run = True
        self.applied = committed.applied
        self._writing.write_set.base = self._session.base
        # Start the working time, in case the view has needed no replay.
        self._writing.pace.replayed_under_lease(0.0)

    def _note_replay_on_view(self, seconds: float) -> None:
        _, _, deadline, lease, _, _, pace = self._writing
        lease.replay_seconds = seconds
        pace.replayed_under_lease(seconds)
        deadline.postpone(seconds)
        self._send_sign_of_life()
        # The host may have taken the replay for idleness, and asked the job to yield. This withdraws that request.
        self._session.allow(lease.timeouts_for_host())

    def forget_view(self) -> None:
        """Go on with the speculative connection, where a ROLLBACK TO needs no replay."""
        if self.uses_view:
            self.uses_view = False
            self.view.forget()

    # ---- on the speculative connection

    def control(self, sql: str) -> None:
        """Run a savepoint's statement, unless the next replay opens the savepoints anyway.

        Raises the errors that :meth:`recover` takes.
        """
        if self._stage is Stage.REPLAYED:
            self._session.execute(Statement(sql, None, 0, 0))

    def _replay(self, *, all_rows: bool = False) -> None:
        """Give the speculative connection the write set and the savepoints, unless it has them."""
        _, _, deadline, _, write_set, locks, pace = self._writing
        if self._stage is Stage.REPLAYED and not all_rows:
            return
        self.forget_view()
        session = self._session
        stage, self._stage = self._stage, Stage.STALE
        if stage is not Stage.NOTHING:
            session.resume()
        began = monotonic()
        is_same = session.base == write_set.base
        self._check_base()
        with self._committed_state() as committed:
            if read_base(committed.reader) != session.base:
                raise Moved
            self._writing.note_state(committed)
        write_set.merge()
        execute = partial(dry_run, session, {"": [WHOLE]} if all_rows else locks.contended)
        for level, (start, end) in enumerate(pairwise(write_set.marks())):
            if level:
                session.execute(write_set.savepoints[level - 1].statement)
            write_set.replay(execute, write_set.writes[start:end], is_same_state=is_same, renews=all_rows)
        self._stage = Stage.REPLAYED
        self._has_run = True
        self.applied = committed.applied
        write_set.base = session.base
        pace.replayed_under_lease(monotonic() - began)
        deadline.postpone(monotonic() - began)

    def _check_base(self) -> None:
        if self._has_run and self._session.base != self._writing.write_set.base:
            raise LeaseLost("another transaction was committed first")

    @contextmanager
    def _committed_state(self) -> Iterator[CommittedState]:
        with borrowed(self._writing.node.readers) as reader:
            reader.execute("BEGIN")
            yield self._writing.node.views.state_of(reader)

    # ---- the end

    def recover(self, cause: Exception) -> None:
        """Prepare another attempt after the host has rolled the session back (Moved), or the session was lost."""
        if monotonic() >= self._writing.deadline.for_statement():
            raise not_in_time(cause) from cause
        self._writing.node.note("rebases")
        self._stage = Stage.STALE

    def record_all_rows(self) -> None:
        """Run the large statements again, so that they lock their rows instead of their tables.

        Raises the errors that :meth:`recover` takes.
        """
        _, _, _, _, write_set, locks, _ = self._writing
        self._replay(all_rows=True)
        writes = write_set.adopt_renewed()
        marks = locks.retake(writes[0].lock_mark, (write.access_set.locks for write in writes))
        for write, mark in zip(writes, marks, strict=True):
            write.lock_mark = mark

    def release(self, *, knows_tables: bool) -> None:
        """Report the locks, and then let other writers pass."""
        try:
            if self._writing.lease.session is not None:
                with suppress(LeaseLost, HostLost):
                    self._writing.lease.begin_to_yield(self._session)
            self._report_locks(knows_tables=knows_tables)
        finally:
            self.close()
        self._writing.verify_locks()

    def _report_locks(self, *, knows_tables: bool) -> None:
        """Ask the lock manager for the locks that were taken under the lease, and tell it of the ids that were used.

        The lease may have been lost already. Raise TransactionConflict if another transaction has locked one of the
        rows since, or may have written one.

        ``knows_tables`` is false after a change of the schema, since the committed state may then lack the tables.
        """
        write_set = self._writing.write_set
        locks = self._writing.locks
        if not self._has_run:
            return
        try:
            locks.flush()
        except RowLocked as blocked:
            raise rolled_back(f"one of its rows is now locked by {blocked.by}") from None
        with self._committed_state() as committed:
            self._writing.note_state(committed)
            if locks.flushed_floor > self.applied and read_base(committed.reader) != write_set.base:
                raise rolled_back("it lost the write lock, and another writer may have changed its rows")
            highest = write_set.complete(committed if knows_tables else None)
        locks.report_ids(highest)

    def commit(self, fences: Sequence[Fence]) -> None:
        """Send the writes as they have run. Raises RowLocked, and like the session's COMMIT."""
        _, _, deadline, _, write_set, locks, _ = self._writing
        self._replay()
        if locks.contended:
            locks.acquire(write_set.parents())
        # A new leader would refuse this COMMIT, which ends the lease. So report the locks while it lasts.
        if locks.is_listed:
            locks.flush(passing=False)
            with self._committed_state() as committed:
                # A new leader's first entry changes no row, so the write set has seen all that matters.
                if read_base(committed.reader) == write_set.base:
                    self.applied = max(committed.applied, locks.flushed_floor)
        self._writing.verify_locks()
        self._session.commit(
            write_set.statements(as_run=True),
            timeout=deadline.limits.cluster,
            fences=fences,
            access=locks.access(),
            preconditions=write_set.preconditions(locks.name),
        )

    def close(self) -> None:
        """End the session, if it is still open."""
        node, activity, _, lease, _, locks, _ = self._writing
        self._stage = Stage.STALE
        self.forget_view()
        if lease.session is not None:
            self._session.rollback()
            lease.session = None
            locks.end_lease()
            node.watcher.forget(activity.id)
