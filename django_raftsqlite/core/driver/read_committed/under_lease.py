"""The runner of a read committed transaction that has escalated to the write lease."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import Enum, auto
from functools import partial
from itertools import pairwise
from math import inf

from ...common.clock import monotonic
from ...exceptions import HostLost
from ...node.api import LeaseLost, Moved, WriteSession
from ...sqlite.dry_run.views import CommittedState
from ...sqlite.entry import Fence, Result, Statement
from ...sqlite.errors import StatementError
from ...sqlite.tables import read_base
from ..errors import borrowed, rolled_back
from ..locking.owner import RowLocked
from ..locking.statements import LockingStatement, dry_run
from ..locking.write_set import Write
from ..waiting.lease_client import not_in_time
from .writing import Writing


class Stage(Enum):
    """What the speculative connection has of the transaction."""

    NOTHING = auto()
    """The session has just begun."""
    REPLAYED = auto()
    """It has exactly the write set and the savepoints."""
    STALE = auto()
    """It was rolled back, or has a write that lacks its locks."""


class LeaseRunner:
    """Runs the statements on the speculative connection, for one holding of the write lease.

    Meanwhile the transaction locks free rows without asking. So after the session has ended, nothing else may run
    until :meth:`release` has succeeded.
    """

    def __init__(self, writing: Writing, on_idle: Callable[[], object]) -> None:
        self._writing = writing
        self._stage = Stage.NOTHING
        self._has_run = False  # whether there may be locks that only the transaction knows
        self.applied = 0  # the log index of the state on which the write set was replayed
        _, activity, deadline, lease, _, locks, _ = writing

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

        Raises RowLocked if it would have to wait, and the errors that :meth:`recover` takes.
        """
        _, _, deadline, lease, write_set, locks, pace = self._writing
        self._replay()
        began = monotonic()
        self._stage = Stage.STALE if writes else Stage.REPLAYED
        run.run(partial(dry_run, self._session, locks.contended))
        deadline.postpone(run.free_seconds)
        run.check_outcome(in_transaction=self._session.in_transaction)
        if isinstance(run.outcome, StatementError):
            lease.confirm_failure(self._session, run.statement.sql, run.outcome)
        if not run.lock(self.applied):
            return None
        write = run.as_write(changes_rows=writes)
        self._stage = Stage.REPLAYED
        if isinstance(result := run.outcome, Result):
            pace.answered(awaited=result.awaited)
            if write.access_set.escalated:
                pace.escalated(monotonic() - began)
            write.ran = write.statement if writes else None
            write.ids = write_set.note_own_ids(run.statement, result)
        return write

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
        session = self._session
        stage, self._stage = self._stage, Stage.STALE
        if stage is not Stage.NOTHING:
            session.resume()
        began = monotonic()
        is_same = session.base == write_set.base
        if self._has_run and not is_same:
            raise LeaseLost("another transaction was committed first")
        with self._committed_state() as committed:
            if read_base(committed.reader) != session.base:
                raise Moved
            self._writing.note_state(committed)
        write_set.merge()
        execute = partial(dry_run, session, [""] if all_rows else locks.contended)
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

    @contextmanager
    def _committed_state(self) -> Iterator[CommittedState]:
        with borrowed(self._writing.node.readers) as reader:
            reader.execute("BEGIN")
            yield self._writing.node.views.state_of(reader)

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
                    self._session.yield_lock()
            self._report_locks(knows_tables=knows_tables)
        finally:
            self.close()
        self._writing.verify_locks()

    def _report_locks(self, *, knows_tables: bool) -> None:
        """Ask for the locks that were taken under the lease. If it was lost, nobody may have had their rows since.

        The committed state ``knows_tables`` unless the transaction has changed the schema.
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
                raise rolled_back("it lost the write lease, and another writer may have changed its rows")
            highest = write_set.complete(committed if knows_tables else None)
        locks.report_ids(highest)

    def commit(self, fences: Sequence[Fence]) -> None:
        """Send the writes as they have run. Raises RowLocked, and like the session's COMMIT."""
        _, _, deadline, _, write_set, locks, _ = self._writing
        self._replay()
        if locks.contended:
            locks.acquire(write_set.parents())
        if locks.is_listed:  # a new leader would refuse the COMMIT, which ends the lease
            locks.flush()
            with self._committed_state() as committed:
                if read_base(committed.reader) == write_set.base:  # such a leader's first entry changes no row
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
        if lease.session is not None:
            self._session.rollback()
            lease.session = None
            locks.end_lease()
            node.watcher.forget(activity.id)
