"""A serializable transaction: a read snapshot that becomes a write session at its first write."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

import apsw

from ..common.clock import monotonic
from ..common.interruptions import on_interruption
from ..exceptions import CommitOutcomeUnknown, HostLost, LeaseTimeout, TransactionConflict, Unavailable
from ..node.api import Conflict, Ended, LeaseLost, Moved, Urgency, WriteSession
from ..node.messages.locks import ANY_TABLE, Access, Action, Reply
from ..node.rows.ids import SEQUENCES
from ..sqlite.dry_run.commands import Command
from ..sqlite.entry import Base, Counts, NewIds, Parameters, Result, RowLock, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.lock_modes import EVERYTHING, LOCKED, SHARED
from ..sqlite.replay.write_sets import reservation
from ..sqlite.sql.classify import FOR_UPDATE_SKIP_LOCKED, markers
from ..sqlite.tables import read_base
from .counting import Inserted
from .errors import from_statement, rolled_back
from .locking.owner import NEWEST, RowLocked, RowLocks, still_locked
from .locking.statements import LockingStatement, dry_run
from .locking.write_set import TOO_LARGE
from .pinning import NewRows, Pins
from .reading import Reader
from .script import Read, Script, Step
from .states import SERIALIZABLE, TransactionState
from .transaction import Transaction
from .waiting.deadline import is_outage
from .waiting.lease_client import not_in_time
from .waiting.modes import UNDER_WRITE_LOCK

UNSEEN_SECONDS = 0.1
"""The most seconds after the host's last answer for which a transaction runs SELECTs on a local reader.

Such reads do not tell the transaction whether it still has the write lock. So the next one goes to the host.
"""
MAX_NAMED_IDS = 1000
"""The most ids that are listed to the lock manager when a yielding transaction reserves its new rows' ids."""


class SerializableTransaction(Transaction):
    """A transaction whose reads are all still true when it commits.

    If its session becomes invalid (the database, the leader or the host changed, or the lease was recalled), the
    transaction is *revalidated*: the script runs again on the newest state, and the transaction continues if all
    results are the same. The same happens at the next read or write if the node has ended a snapshot that is too old.

    The transaction *yields* (releases the write lock) to wait for a row lock. It also yields when the host asks,
    which the host does if the transaction idles while other writers wait, and before the host exits. The application
    may know the ids of the new rows by then, so those must not change:

    1. The transaction inserts a row, which gets the id 7, and then idles.
    2. It yields with a COMMIT that only raises the table's AUTOINCREMENT counter to 7. This *reserves* the id.
    3. The INSERT in the script is *pinned*: rewritten to name the id 7.
    4. Another writer's row gets the id 8, and the revalidation inserts the row 7 again.

    If the transaction could not go on after a yield, or if ``must_stay()`` is true, it keeps the write lock for as
    long as the host allows.

    If other transactions have row locks, each statement's access set is compared with them. If the policy
    ``locks_rows``, the transaction reports its own locks before it yields, so that other writers wait for them. A
    ``patient`` transaction in an exclusive mode waits for all row locks before it begins.

    Invariants: ``_script`` holds every result that the application saw, in order, also those that ROLLBACK TO has
    undone. ``_net`` holds the statements that COMMIT sends. ``new_rows`` has the ids that the transaction was given.
    """

    transitions = SERIALIZABLE

    def __init__(
        self, *arguments: Any, patient: bool = True, must_stay: Callable[[], bool] = lambda: False, **options: Any
    ) -> None:
        super().__init__(*arguments, **options)
        self._patient = patient
        self._must_stay = must_stay
        self._timeout = self.deadline.limits.cluster
        self._snapshot_lost: str | None = None  # why the node ended the snapshot
        self._script = Script()
        self._net: list[Step] = []
        self._script_base: Base | None = None  # the state on which the whole script last gave its results
        # When the host last answered a statement. At -inf, the next read must go to the host.
        self._answered = -inf
        # Whether that answer said that other writers wait for the write lock.
        self._was_awaited = False
        # When a SELECT last ran on a local reader, or -inf if a statement has gone to the host since.
        self._read_locally_at = -inf
        self._own_locks: RowLocks | None = None
        # The shared locks that COMMIT needs on the rows to which the transaction's writes refer.
        self._parents: dict[RowLock, None] = {}
        # Whether the present session's statements get access sets, which are compared with others' row locks.
        self._checks_locks = False
        # Whether the present session may run nothing until all other transactions' row locks are gone.
        self._awaits_all_locks = False
        self.new_rows = NewRows()

    @property
    def has_written(self) -> bool:
        return any(step.undone for step in self._net)

    def given_ids(self) -> Mapping[NewIds, object]:
        return self.new_rows.given()

    # ---- reads in the snapshot

    def _note_snapshot(self, reader: Reader, base: Base) -> None:
        """Raise TransactionConflict if the node has ended an earlier snapshot, and a result has changed since."""
        why = self._snapshot_lost
        is_same = base.lineage == self.activity.lineage
        try:
            if why is not None and not (is_same and self._script.holds_on(reader.connection)):
                raise rolled_back(why)
        except BaseException as error:
            self._lose(error)
            raise
        self.base = base
        self.activity.lineage = base.lineage

    def give_up(self, why: str, /) -> None:
        """Release the read snapshot. The next read opens another, and fails with ``why`` if a result has changed."""
        self._snapshot_lost = why
        super().give_up(why)

    def record(self, sql: str, parameters: Parameters, counts: Counts | None, /) -> Read:
        return self._script.read(Statement(sql, parameters, *self.activity.time_and_seed(), counts=counts))

    def record_unrepeatable(self, sql: str, why: str, /) -> None:
        self._script.unrepeatable(sql, f"{why}, and cannot be checked again")

    # ---- the write session

    def write(
        self, pragmas: Mapping[str, int], *, reason: str, nowait: bool = False, unless_empty: Statement | None = None
    ) -> None:
        """Take the write lease and begin a write session, if all earlier reads still give the same results.

        ``unless_empty`` is a SELECT. If it returns no rows once the write lock is held, the lease is released
        at once, and the transaction stays unchanged, without a session.

        If this raises TransactionConflict or Ended, the transaction was rolled back. After LeaseTimeout or
        Unavailable, the transaction continues unchanged.
        """
        if self.is_writing:
            return
        self._readers.drain()
        self.lease.pragmas = dict(pragmas)
        self.lease.reason = reason
        self.activity.statement = reason
        deadline = self.deadline.for_write_lock()
        try:
            if unless_empty is not None:
                session = self._begin_unless_empty(unless_empty, deadline)
            else:
                session = self._begin_at_once() if nowait else self._begin(deadline)
        except Ended as error:
            self._lose(error)
            raise
        if session is None:
            return
        session = self._carry_over(session, deadline)
        self.lease.session = session
        self.activity.note_first_write(reason)
        self._script_base = session.base
        self.seen = session.base
        self.close_snapshot()
        if self.defer_foreign_keys:
            self.execute("PRAGMA defer_foreign_keys = 1", None, writes=True, undone=False)

    def _carry_over(self, session: WriteSession, deadline: float) -> WriteSession:
        """Bring the reads and savepoints so far into the first session, and return the session that has them."""
        try:
            self.activity.lineage = self.activity.lineage or session.base.lineage
            if self.base is not None and session.base != self.base:
                session = self._run_again(session, deadline)
            elif self._savepoints:
                session = self._open_savepoints(session, deadline)
            self._move_to(TransactionState.HAS_WRITE_LOCK)
        except BaseException as error:
            session.rollback()
            if isinstance(error, TransactionConflict | Ended) or self.state is TransactionState.OVER:
                self._lose(error)
            else:
                self._move_to(TransactionState.READING)
            raise
        return session

    def _begin(self, deadline: float) -> WriteSession:
        return self.lease.wait(deadline, self._request_write_lock)

    def _begin_at_once(self) -> WriteSession:
        """Begin a session for a SELECT with NOWAIT, which concerns only rows if the transaction locks rows."""
        if not self.policy.locks_rows:
            return self._request_write_lock(self._timeout, nowait=True)
        try:
            return self._request_write_lock(self._timeout)
        except (LeaseTimeout, Unavailable) as error:
            if is_outage(error):
                raise
            why = str(error).removeprefix("database is locked: ")
            raise LeaseTimeout(f"database is locked (NOWAIT): {why}") from error

    def _request_write_lock(self, timeout: float, **options: Any) -> WriteSession:
        """Return a new session. The ``options`` are those of the lease client's request."""
        session = self.lease.request(self._yield_if_idle, timeout, **options)
        self._checks_locks = session.meets_locks or self.policy.locks_rows
        if self._checks_locks or self._own_locks is not None:
            on_interruption(session.rollback)
            self._begin_locking(session)
        return session

    def _begin_unless_empty(self, select: Statement, deadline: float) -> WriteSession | None:
        """Begin a session, and return it if ``select`` returns rows there. Otherwise roll back and return None."""
        while True:
            session = self._begin(deadline)
            try:
                empty = _is_empty(session, select, deadline)
            except (LeaseLost, HostLost):
                continue
            except BaseException:
                session.rollback()
                raise
            if not empty:
                return session
            session.rollback()
            return None

    def _open_savepoints(self, session: WriteSession, deadline: float) -> WriteSession:
        try:
            session.repeat([savepoint.statement for savepoint in self._savepoints])
        except (Moved, LeaseLost, HostLost) as error:
            return self._run_again(session, deadline, error)
        return session

    def _run_again(self, session: WriteSession, deadline: float, cause: Exception | None = None) -> WriteSession:
        """Revalidate the transaction, and return the write session on which the script ran again.

        ``cause`` is the error that invalidated ``session``, if any. Moved means that the node rolled the speculative
        connection back to apply log entries but kept the lease, so ``session`` is resumed. After any other error, a
        new session is begun, and after RowLocked the row is awaited first. Raise TransactionConflict if the results
        have changed, or if the wait for the lease times out.
        """
        self._node.note("rebases")
        while True:
            try:
                if isinstance(cause, RowLocked):
                    self._move_to(TransactionState.WAITS_FOR_ROW)
                    self._wait_for_row(session, cause)
                    deadline = self.deadline.for_write_lock()
                self._move_to(TransactionState.REVALIDATING)
                if isinstance(cause, Moved):
                    session.resume()
                elif cause is not None:
                    session.rollback()
                    session = self._begin(deadline)
                self.activity.note_lineage(session.base.lineage)
                self.seen = session.base
                began = monotonic()
                self._script.check(partial(self._repeat, session))
                self.deadline.postpone(monotonic() - began)
            except RowLocked as error:
                cause = error
                continue
            except (Moved, LeaseLost, HostLost) as error:
                cause = error
                if isinstance(error, HostLost):  # not even a long job waits for a host without a limit
                    deadline = min(deadline, monotonic() + self.deadline.limits.write_lock)
                if monotonic() < deadline:
                    continue
                session.rollback()
                raise not_in_time(error) from error
            except BaseException as error:
                session.rollback()
                if isinstance(error, LeaseTimeout) and self.state is not TransactionState.WAITS_FOR_ROW:
                    raise not_in_time(error) from error
                raise
            self._script_base = session.base
            return session

    def _revalidate(self, cause: Exception) -> None:
        """Run the script again on the newest state, after the error ``cause`` invalidated the write session.

        If that fails for any reason, the transaction is rolled back and accepts only ROLLBACK.
        """
        assert self.session is not None
        on_interruption(self.session.rollback)
        self._move_to(TransactionState.REVALIDATING)
        session = self.session
        self.lease.session = None
        try:
            if not isinstance(cause, RowLocked) and monotonic() >= self.deadline.for_statement():
                session.rollback()
                raise not_in_time(cause) from cause
            self.lease.session = self._run_again(session, self.deadline.for_write_lock(), cause)
            self._move_to(TransactionState.HAS_WRITE_LOCK)
        except BaseException as error:
            self._lose(error)
            raise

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
        """Run a statement on the speculative connection, and record it in the script with its result or error.

        A SELECT with SKIP LOCKED that has found nothing is not recorded. So it causes no conflict if rows have
        appeared by the time of a revalidation.
        """
        statement = Statement(sql, parameters, *self.activity.time_and_seed(), counts=counts)
        self.activity.statement = sql
        self.inserted = None
        self._answered = -inf
        self._read_locally_at = -inf
        if writes:
            self._local_reads.note_write(sql)
        try:
            result = self._run(statement, nowait=nowait)
        except StatementError as error:
            if writes:
                expected = statement._replace(expect=result_digest(error.applied_code, None))
                self._record_write(Step(expected, undone=undone), error)
            else:
                self._record_read(statement, error)
            assert self.session is not None
            failure = from_statement(error)
            if error.code & 0xFF == apsw.SQLITE_INTERRUPT:
                self._lose(failure)  # Later statements of the same block must not commit without this one.
            elif not self.session.in_transaction:
                self._end()
            raise failure from error
        self._answered = monotonic()
        self._was_awaited = result.awaited
        if result.lastrowid is not None:
            self.inserted = Inserted(result.lastrowid)
        # In a TestCase, refuse the same reads of provisional rowids as a read committed transaction would.
        if self.policy == UNDER_WRITE_LOCK and result.access_set is not None:
            self.provisional_rowids.update(result.access_set.provisional)
            if self.inserted is not None:
                self.inserted.is_provisional = result.access_set.hides_rowid
        if writes:
            expected = statement._replace(expect=result_digest(0, result))
            self._record_write(Step(expected, self.inserted, undone=undone, columns=result.columns), result)
        elif result.rows or FOR_UPDATE_SKIP_LOCKED not in markers(sql).values():
            self._record_read(statement, result)
        return result

    def read_locally(self, sql: str, parameters: Parameters) -> Result | None:
        """Run a plain SELECT as :meth:`execute` would, but on a reader. Return None if the host must run it."""
        if self.state is not TransactionState.HAS_WRITE_LOCK:
            return None
        assert self.session is not None
        # The host does not see local reads, and takes that time for idleness. If writers wait, local reads therefore
        # stop after half of the idle time at which the host would ask the transaction to yield.
        unseen = min(self.lease.timeouts_for_host().pause / 2 if self._was_awaited else inf, UNSEEN_SECONDS)
        if monotonic() >= self._answered + unseen:
            return None
        statement = Statement(sql, parameters, *self.activity.time_and_seed())
        if (result := self._local_reads.read(statement, self.session.base)) is not None:
            self.activity.statement = sql
            self._read_locally_at = monotonic()
            self._record_read(statement, result)
        return result

    def _record_write(self, step: Step, outcome: Result | StatementError) -> None:
        self._script.add(step)
        if isinstance(outcome, Result):
            self.new_rows.wrote(step, outcome)
        # With row locks, the speculative connection has undone the whole of a failed statement.
        if isinstance(outcome, Result) or (outcome.keeps and not self.policy.locks_rows):
            self._net.append(step)

    def _record_read(self, statement: Statement, outcome: Result | StatementError) -> None:
        if isinstance(outcome, Result):
            self.new_rows.read(statement.sql, outcome)
        self._script.read(statement).end(outcome)

    def _run(self, statement: Statement, *, nowait: bool) -> Result:
        while True:
            try:
                return self._timed(statement)
            except StatementError:
                raise
            except RowLocked as blocked:
                if nowait:
                    raise blocked.as_timeout() from blocked
                self._revalidate(blocked)
            except (Moved, LeaseLost, HostLost) as error:
                self._revalidate(error)
            except BaseException as error:
                # The statement may or may not have run.
                self._lose(error)
                raise

    def _timed(self, statement: Statement) -> Result:
        assert self.session is not None
        began = monotonic()
        try:
            (outcome,) = self._repeat(self.session, [statement])
        finally:
            seconds = monotonic() - began
            self.deadline.postpone(seconds)
            self.activity.note_duration(statement.sql, seconds)
        if isinstance(outcome, StatementError):
            self.lease.confirm_failure(self.session, statement.sql, outcome)
            raise outcome
        return outcome

    # ---- row locks

    @property
    def _locks(self) -> RowLocks:
        if self._own_locks is None:
            self._own_locks = RowLocks(self._node, self.activity, self.deadline)
        return self._own_locks

    def _release_locks(self) -> None:
        """Release all row locks. Any later ones are taken under a new owner name, since a name is never reused."""
        self._locks.release()
        self._own_locks = None

    def _begin_locking(self, session: WriteSession) -> None:
        if (lost := self._locks.lost) is not None and lost.reply is Reply.LOST:
            self._release_locks()  # the revalidation compares all results, and takes the locks again
        self.activity.note_thread()
        self._locks.drop_unreported()
        self._locks.begin_lease(session, is_new=self.policy.locks_rows and not self._locks)
        is_exclusive = self.policy.exclusive and self._patient
        self._awaits_all_locks = is_exclusive and bool(self._locks.contended and self._locks.missing([EVERYTHING]))

    def leader_epoch(self) -> tuple[int, bytes | None]:
        """Return the leader's term and the lineage, for a comparison with those of :meth:`given_ids`."""
        return self._locks.confirm().term, self.activity.lineage

    def _repeat(self, session: WriteSession, commands: list[Command]) -> list[Result | StatementError]:
        """Run commands speculatively, and return their outcomes. Raise RowLocked if one of them must wait."""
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
        """Release the write lock, and wait until the statement that met a row lock should run again."""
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

    # ---- yielding

    def _yield_if_idle(self) -> None:
        """Yield if the host wants that, unless a recent local read shows that the transaction is not really idle."""
        # Send the next statement to the host, so that the host sees that the transaction is busy.
        self._answered = -inf
        if monotonic() - self._read_locally_at >= min(self.lease.timeouts.pause, UNSEEN_SECONDS):
            super()._yield_if_idle()

    def _yield_lock(self, session: WriteSession, urgency: Urgency) -> None:
        if urgency is Urgency.NOW or not (why := self._why_not_repeatable()):
            pins = self._pins(session, locked=self.policy.locks_rows)
            if pins.complete or urgency is Urgency.NOW:
                self._move_to(TransactionState.YIELDED)
                self._end_write_lock(session, pins, keeps_rows=self.policy.locks_rows)
                return
            why = "the ids of its rows cannot be reserved"
        self.activity.stays_because = why
        if self.policy.locks_rows:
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
        """Return the ids to reserve and the INSERTs to pin before ``session`` gives up the write lock."""
        # If the script has not run to its end on this base, its ids date from an older state, and may be in use.
        return self.new_rows.pins(locked=locked) if session.base == self._script_base else Pins()

    def _end_write_lock(self, session: WriteSession, pins: Pins, *, keeps_rows: bool) -> None:
        """Report the row locks if the transaction ``keeps_rows``, reserve the ids, and release the write lock."""
        try:
            if keeps_rows:
                with suppress(RowLocked):  # the revalidation waits for that row
                    self._locks.flush()
            writes = [each for table, highest in pins.highest().items() for each in reservation(table, highest)]
            if writes and self._commit_instead(session, writes, self._access_to_reserve(pins.ids())):
                pins.rewrite()
        finally:
            session.rollback()

    def _access_to_reserve(self, ids: Sequence[NewIds]) -> Access:
        """Return what the COMMIT that reserves ``ids`` must tell the lock manager.

        Normally a write under the lease names the list of others' locks that it has respected. A new leader does not
        know that list, and so refuses the write while anybody has a row lock. Up to MAX_NAMED_IDS ids are therefore
        named as row locks instead, which any leader can check.
        """
        access = ANY_TABLE if self._own_locks is None else self._locks.access(releases=False)
        if sum(each.last - each.first + 1 for each in ids) > MAX_NAMED_IDS:
            return access
        rows = [RowLock(each.table, key, LOCKED) for each in ids for key in range(each.first, each.last + 1)]
        return Access((SEQUENCES, *rows), access.owner)

    def _commit_instead(
        self, session: WriteSession, writes: Sequence[tuple[str, Parameters]], access: Access
    ) -> bool:
        """Undo the transaction's writes, and commit ``writes`` on the same base. Return whether that is certain."""
        statements = [Statement(*each, *self.activity.time_and_seed()) for each in writes]
        base = session.base
        deadline = monotonic() + self._timeout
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

    # ---- savepoints

    def _count_writes(self) -> int:
        return len(self._net)

    def _truncate_writes(self, mark: int) -> None:
        self._net[mark:] = [write for write in self._net[mark:] if not write.undone]

    def _control(self, sql: str) -> None:
        if self.is_writing:
            self.execute(sql, None, writes=False)
        else:
            self.record(sql, None, None).end(Result())

    # ---- the end

    def _saw_the_newest(self) -> bool:
        """Return whether the state on which the transaction has run is committed, and is still the newest.

        The state may include earlier COMMITs that are still being replicated, and those may yet fail. A partitioned
        node may also have lost the lease to another node. The transaction would then have read data that is never
        committed, or that is out of date.
        """
        if self.state is TransactionState.YIELDED or (self._own_locks is not None and self._locks.are_granted):
            return False  # After yielding, the session's base belongs to the reservation of ids, not to the script.
        if self.state is TransactionState.READING:
            return True
        assert self.session is not None
        try:
            self._node.read_barrier(timeout=self._timeout)
        except HostLost:
            return False
        return self.session.base == read_base(self._readers.idle().connection)

    def _commit(self) -> None:
        while True:
            assert self.session is not None
            try:
                self._send_commit(self.session, [step.statement for step in self._net])
            except (RowLocked, Moved, LeaseLost, HostLost) as cause:
                self._revalidate(cause)
            else:
                self.seen = None
                return

    def _send_commit(self, session: WriteSession, statements: list[Statement]) -> None:
        if self.state is TransactionState.YIELDED:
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

    def _survives_interruption(self) -> bool:
        may_be_unchecked = self.reader is not None and self._snapshot_lost is not None
        return not (self.seen or may_be_unchecked) and super()._survives_interruption()


def _is_empty(session: WriteSession, select: Statement, deadline: float) -> bool:
    """Run a SELECT on ``session``, and return whether the result has no rows.

    On a SQL error, return False. The caller then runs the SELECT normally, which raises the error to the application.
    Raise LeaseLost, HostLost or LeaseTimeout.
    """
    while True:
        try:
            (outcome,) = session.repeat([select])
        except Moved:
            if monotonic() >= deadline:
                raise LeaseTimeout("database is locked: other transactions repeatedly committed first") from None
            session.resume()
        else:
            return isinstance(outcome, Result) and not outcome.rows
