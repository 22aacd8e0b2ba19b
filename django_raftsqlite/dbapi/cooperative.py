"""Yielding: how a serializable transaction releases the write lock before its COMMIT, and keeps its new ids."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

from ..common.clock import monotonic
from ..exceptions import CommitOutcomeUnknown, HostLost
from ..node.api import Conflict, LeaseLost, Moved, Urgency, WriteSession
from ..node.messages.locks import ANY_TABLE, Action, Reply
from ..sqlite.dry_run.commands import Command
from ..sqlite.entry import Parameters, Result, RowLock, Statement
from ..sqlite.errors import StatementError
from ..sqlite.lock_modes import EVERYTHING, SHARED
from ..sqlite.replay.write_sets import reservation
from .locking.owner import NEWEST, RowLocked, RowLocks, still_locked
from .locking.statements import LockingStatement, dry_run
from .locking.write_set import TOO_LARGE
from .pinning import Pins
from .script import Step
from .serializable import Phase, SerializableTransaction

UNSEEN_SECONDS = 0.1
"""The longest time for which a transaction reads locally, without learning whether it still has the write lock."""


class CooperativeTransaction(SerializableTransaction):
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
        self, *arguments: Any, patient: bool = True, must_stay: Callable[[], bool] = lambda: False, **options: Any
    ) -> None:
        super().__init__(*arguments, **options)
        self._patient = patient
        self._must_stay = must_stay
        self._answered = -inf  # when the host last answered a statement, if local reads may follow
        self._was_awaited = False  # by that answer
        self._read_locally_at = -inf  # if the host has not been called since
        self._own_locks: RowLocks | None = None
        self._parents: dict[RowLock, None] = {}
        self._checks_locks = self._awaits_all_locks = False  # in the present session

    def _request_write_lock(self, timeout: float, **options: Any) -> WriteSession:
        session = self.lease.request(self._yield_if_idle, timeout, **options)
        self._checks_locks = session.meets_locks or self.policy.locks_rows
        try:
            if self._checks_locks or self._own_locks is not None:
                self._begin_locking(session)
        except BaseException:
            session.rollback()
            raise
        return session

    def _begin_locking(self, session: WriteSession) -> None:
        if (lost := self._locks.lost) is not None and lost.reply is Reply.LOST:
            self._release_locks()  # the revalidation compares all results, and takes the locks again
        self.activity.note_thread()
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
        try:
            super()._leave(undo=undo)
        finally:
            if self._own_locks is not None:
                self._own_locks.release()

    # ---- row locks

    @property
    def _locks(self) -> RowLocks:
        if self._own_locks is None:
            self._own_locks = RowLocks(self._node, self.activity, self.deadline)
        return self._own_locks

    def _release_locks(self) -> None:
        """Release all locks. Later ones get another owner."""
        self._locks.release()
        self._own_locks = None

    def leader_epoch(self) -> tuple[int, bytes | None]:
        """Return the leader's term and the lineage, for a comparison with those of :meth:`given_ids`."""
        return self._locks.confirm().term, self.activity.lineage

    def _repeat(self, session: WriteSession, commands: list[Command]) -> list[Result | StatementError]:
        if not self._checks_locks:
            return session.repeat(commands)
        if self._awaits_all_locks:
            raise RowLocked([EVERYTHING], "another transaction")
        return [self._run_with_locks(session, command) for command in commands]

    def _run_with_locks(self, session: WriteSession, command: Command) -> Result | StatementError:
        if not isinstance(command, Statement):
            return session.repeat([command])[0]
        run = LockingStatement(command, self._locks, frees=False)
        while True:  # only SKIP LOCKED runs again, on the same state
            run.run(partial(dry_run, session, self._locks.contended))
            if run.lock(NEWEST):
                references = run.access_set.references if run.access_set else ()
                self._parents |= {RowLock(table, key, SHARED): None for *_, table, key in references if key}
                return run.outcome

    def _wait_for_row(self, session: WriteSession, blocked: RowLocked) -> None:
        if monotonic() >= self.deadline.for_rows():
            raise still_locked(blocked.by)
        keeps_rows = self.policy.locks_rows or self.activity.statement == "COMMIT"
        with suppress(LeaseLost, HostLost):
            session.yield_lock()
            self._end_write_lock(session, self._pins(session, locked=keeps_rows), keeps_rows=keeps_rows)
        session.rollback()
        self._locks.end_lease()
        self._locks.drop_unreported()
        if not keeps_rows:
            self._locks.reduce(0, blocked.locks)
        if all(lock.mode == SHARED for lock in blocked.locks):
            self._locks.acquire_parents(blocked.locks)
            return
        backs_off = self.policy.exclusive or not self.policy.locks_rows
        self._locks.acquire(blocked.locks, Action.WAIT_WITH_BACKOFF if backs_off else Action.WAIT)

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
        unseen = min(self.lease.timeouts_for_host().pause / 2 if self._was_awaited else inf, UNSEEN_SECONDS)
        if monotonic() >= self._answered + unseen:
            return None
        statement = Statement(sql, parameters, *self.activity.time_and_seed())
        if (result := self._local_reads.read(statement, self.session.base)) is not None:
            self.activity.statement, self._read_locally_at = sql, monotonic()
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
        if monotonic() - self._read_locally_at >= min(self.lease.timeouts.pause, UNSEEN_SECONDS):
            super()._yield_if_idle()

    def _yield_lock(self, session: WriteSession, urgency: Urgency) -> None:
        if urgency is Urgency.NOW or not (why := self._why_not_repeatable()):
            pins = self._pins(session, locked=self.policy.locks_rows)
            if pins.complete or urgency is Urgency.NOW:
                self._end_write_lock(session, pins, keeps_rows=self.policy.locks_rows)
                return
            why = "the ids of its rows cannot be reserved"
        self.activity.stays_because = why
        if self.lease.yields_soon or self.policy.locks_rows:
            self.lock()
        else:
            self.lease.follow(self.policy.staying(), self.lease.timeouts)

    def _why_not_repeatable(self) -> str:
        """Return the reason why the transaction cannot continue after other writers have passed, or ""."""
        if self._depends_on_schema_change:
            return "it has changed the schema"
        if not self._script.repeatable:
            return f"{TOO_LARGE}, or it has used a table or function of one connection"
        return "it runs in a test case" if self._must_stay() else ""

    def _pins(self, session: WriteSession, *, locked: bool) -> Pins:
        # If the script itself was blocked, its ids were given on an older state, and may be in use by now.
        return self.new_rows.pins(locked=locked) if session.base == self._script_base else Pins()

    def _end_write_lock(self, session: WriteSession, pins: Pins, *, keeps_rows: bool) -> None:
        """Report the row locks if the transaction ``keeps_rows``, reserve the ids, and release the write lock."""
        self._ended_session = session
        if self.lease.yields_soon:
            self.lease.idle_longer()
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
        """Undo the transaction's writes, and commit ``writes`` on the same base. Return whether that is certain."""
        statements = [Statement(*each, *self.activity.time_and_seed()) for each in writes]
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
