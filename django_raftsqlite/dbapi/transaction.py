"""A transaction from BEGIN to COMMIT: a read snapshot that becomes a write session at its first write.

These are the values of :class:`Phase`::

                 a read                  a write, or a locking read
    BEGIN ──► EMPTY ──────► SNAPSHOT ─────────────────────► HAS_WRITE_LOCK ◄───────┐
                │                                            ▲  │ │                │ revalidate
                └────────────────────────────────────────────┘  │ └► YIELDED ──────┤
                  a write, a locking read, or any statement     │    (idle)        │
                  in an immediate mode                          └► WAITS_FOR_ROW ──┘

    any state ── a failed revalidation, a deadlock, an interruption ──► LOST ── ROLLBACK ──► OVER
    any other state ── COMMIT, ROLLBACK, or a rollback by SQLite ──────────────────────► OVER

A read committed transaction opens a snapshot only for temporary tables, and otherwise stays EMPTY unless it
has the write lock.
"""

from __future__ import annotations

import os
import secrets
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from functools import partial
from math import inf
from typing import NamedTuple

import apsw

from ..common.clock import monotonic
from ..common.interruptions import on_interruption
from ..exceptions import Error, HostLost, LeaseTimeout, TransactionConflict, Unavailable
from ..node.api import Author, Ended, LeaseLost, LockTimeouts, Moved, Node, WriteSession, Yields
from ..sqlite.entry import Base, Counts, Fence, NewIds, Parameters, Result, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.service_tables import CREATES_NOTICES
from ..sqlite.tables import read_base
from ..sqlite.text import quoted
from .counting import Inserted
from .errors import from_statement, operational
from .locking.owner import RowLocked
from .pinning import NewRows
from .reading import Reader, Readers, moment
from .script import Read, Script, Step
from .waiting.deadline import Deadline, is_outage, wait_for_write_lock
from .waiting.modes import POLICIES, Mode, Policy
from .waiting.warning import WARN_AFTER_SECONDS, caller, warn_if_others_waited

_STEP = 0x1E3779B97F4A7C15  # The step is odd, so all 2**63 seeds occur before one repeats.
_LARGEST_SEED = 2**63 - 1
_NOTABLE_SECONDS = 0.25  # A warning names the slowest statement that took this long, or else the first write.


class Phase(Enum):
    """Where a transaction is between BEGIN and its end."""

    EMPTY = auto()
    """The transaction has neither a snapshot nor a write session."""
    SNAPSHOT = auto()
    """The transaction reads from a snapshot of this node's file."""
    HAS_WRITE_LOCK = auto()
    """The transaction runs speculatively. If the host has revoked the write lock, the next statement finds out."""
    YIELDED = auto()
    """The transaction has yielded the write lock, and its next statement revalidates it."""
    WAITS_FOR_ROW = auto()
    """A statement or COMMIT has met a row lock, and runs again when the row is free."""
    LOST = auto()
    """A failure has rolled the transaction back, and only ROLLBACK is accepted."""
    OVER = auto()
    """The lease is released, and the connection is in autocommit mode again."""


class Savepoint(NamedTuple):
    """An open savepoint. ``name`` is in lower case, and ``mark`` counts the transaction's writes that precede it."""

    name: str
    mark: int


class Transaction(ABC):
    """One transaction of one Connection, used under the Connection's lock.

    ``reader`` holds the snapshot, which ``base`` identifies, until the write ``session`` replaces it. If the session
    becomes invalid (the database, the leader or the host changed, or the lease was recalled), the transaction is
    *revalidated*: the script runs again on the newest state, and the transaction continues if all results are the
    same.

    Invariants: ``_script`` holds every result that the application saw, in order. ``_net`` holds the statements that
    COMMIT sends, and never a write that was rolled back. ``lost`` is the failure that led to the state LOST.
    ``committed`` is true if the transaction has committed a change, and ``defines`` if it has run a schema change.

    The node may end a snapshot that is too old. The next read or write then revalidates the transaction, and COMMIT
    ends the transaction normally.

    ``policy`` is the only record of the transaction's mode.

    ``implicit`` means that a SAVEPOINT began the transaction, so the RELEASE of that savepoint commits. ``timeouts``
    limits how long the session keeps other writers waiting. ``fences`` are the named locks that COMMIT requires. The
    functions in ``at_end`` are called after the commit or rollback, and must not raise. ``seen`` is the newest state
    on which a statement ran on the speculative connection, and ``new_rows`` has the ids that the transaction was
    given. ``deadline`` ends the waits of the current statement, and the executor restarts it for the next.
    """

    def __init__(
        self,
        node: Node,
        readers: Readers,
        deadline: Deadline,
        *,
        policy: Policy = POLICIES[Mode.DEFERRED],
        implicit: bool = False,
        timeouts: LockTimeouts | None = None,
        fences: Sequence[Fence] = (),
    ) -> None:
        self._node = node
        self.deadline = deadline
        self._timeout = deadline.limits.cluster
        self._readers = readers
        self._mutex = readers.lock  # which keeps the watcher's thread from releasing the write lock
        self._implicit = implicit
        self._timeouts = LockTimeouts(wanted=self._timeout) if timeouts is None else timeouts
        self._seed = secrets.randbits(63)
        self._id = f"{self._seed & 0xFFFFFFFF:08x}"
        self._began = monotonic()
        self.policy = policy
        self._fences = fences
        self.reader: Reader | None = None
        self.base: Base | None = None
        self.session: WriteSession | None = None
        self.lost: BaseException | None = None
        self.over = False
        self.committed = False
        self.has_read = False  # without a snapshot, as at read committed
        self._waited = 0.0  # the seconds spent in waits for other writers, and in revalidations
        self._queued: float | None = None  # when the present wait for the write lock began
        self.inserted: Inserted | None = None
        self.at_end: list[Callable[[], object]] = []
        self.defines = self._depends_on_schema_change = False
        self.defer_foreign_keys = False
        self._snapshot_lost: str | None = None  # why the node ended the snapshot
        self._ended_session: WriteSession | None = None  # the session that ended when the transaction yielded
        self._lineage: bytes | None = None
        self._script = Script()
        self._pragmas: dict[str, int] = {}
        self._reason = self._latest = self._caller = ""
        self._notable: tuple[str, str] | None = None  # the SQL and the caller that a warning would name
        self._slowest = _NOTABLE_SECONDS
        self._stays_because = ""  # why the transaction last kept the write lock against its policy
        self._net: list[Step] = []
        self._script_base: Base | None = None  # the state on which the whole script last gave its results
        self._waits_for_row = False
        self.seen: Base | None = None
        self.new_rows = NewRows()
        self._savepoints: list[Savepoint] = []
        if self.policy.reads_take_lock:
            self._timeouts = self._idling_longer()

    @property
    def state(self) -> Phase:
        """The transaction's state."""
        if self.over:
            return Phase.OVER
        if self.lost is not None:
            return Phase.LOST
        if self._waits_for_row:
            return Phase.WAITS_FOR_ROW
        if self.session is not None:
            return Phase.YIELDED if self.session is self._ended_session else Phase.HAS_WRITE_LOCK
        return Phase.EMPTY if self.reader is None else Phase.SNAPSHOT

    @property
    def has_written(self) -> bool:
        """Whether COMMIT would change the database."""
        return any(step.undone for step in self._net)

    @property
    def has_write_set(self) -> bool:
        """Whether the transaction has begun to write or to lock rows, and can do so without the write lease."""
        return False

    @property
    def runs_side_by_side(self) -> bool:
        """Whether the transaction has a write set, or would get one at its first write."""
        return False

    @property
    def is_writing(self) -> bool:
        """Whether the transaction has begun to write or to lock rows, so that others may be waiting for it."""
        return self.session is not None or self.has_write_set

    @property
    def _write_count(self) -> int:
        return len(self._net)

    def given_ids(self) -> Mapping[NewIds, object]:
        """Return the automatic ids that the application may know, each with whether it was reserved.

        An id from the lock manager has that leader's term and the lineage instead. It is reserved while those last.
        """
        return self.new_rows.given()

    def _time_and_seed(self) -> tuple[int, int]:
        """Return the current time in milliseconds and a random seed, which make the next statement repeatable.

        Only the transaction's first seed is drawn at random. Each later seed is computed from the previous one.
        """
        self._seed = (self._seed + _STEP) & _LARGEST_SEED
        return time.time_ns() // 1_000_000, self._seed

    def check(self) -> None:
        """Raise an error if the transaction has already been rolled back because of a failure.

        The error is Ended if an operator or a time limit ended the transaction, and TransactionConflict otherwise.
        """
        if isinstance(self.lost, Ended):
            raise Ended(str(self.lost)) from self.lost
        if self.lost is not None:
            why = str(self.lost) or type(self.lost).__name__
            raise TransactionConflict(
                f"this transaction has already been rolled back ({why}); end it with ROLLBACK and retry it as a whole"
            ) from self.lost

    def note_schema_change(self, sql: str) -> None:
        """Record that a statement has changed the schema."""
        self.defines = True
        self._depends_on_schema_change |= not sql.startswith(CREATES_NOTICES)

    def keep_turn(self) -> None:
        """Take the write lease at the next statement, and keep it until the end, however long that takes."""
        with self._mutex:
            self._follow(self.policy.keeping_write_lock(has_begun=self.is_writing), LockTimeouts(idle=inf))

    def lock(self) -> None:
        """Let the transaction keep the write lease while idle, instead of yielding to waiting writers.

        The application has requested a lock, as with ``select_for_update()``, and so does not expect to have to
        retry.
        """
        self._follow(self.policy.staying(), self._idling_longer())

    def _idling_longer(self) -> LockTimeouts:
        idle = 0.0 if self._node.config.fixed_lease_timeout else self.deadline.limits.statement
        return self._timeouts._replace(idle=max(idle, self._timeouts.idle))

    def _timeouts_for_host(self) -> LockTimeouts:
        if self.policy.yields is Yields.NEVER:
            return self._timeouts.staying()
        return self._timeouts._replace(yields=self.policy.yields)

    def _follow(self, policy: Policy, timeouts: LockTimeouts) -> None:
        """Change the policy and the time limits, and tell the host."""
        if (policy, timeouts) == (self.policy, self._timeouts):
            return
        self.policy, self._timeouts = policy, timeouts
        if self.session is None:
            return
        try:
            self.session.allow(self._timeouts_for_host())
        except (LeaseLost, HostLost):
            pass  # The next statement begins another session, with these timeouts.
        except BaseException as error:
            self._lose(error)
            raise

    # ---- reads in the snapshot

    def open_snapshot(self, reader: Reader) -> None:
        """Open a snapshot of this node's newest state, on a reader without open statements.

        Raise TransactionConflict if the node has ended an earlier snapshot, and a result has changed since.
        """
        reader.reads("a transaction that has not written")
        reader.connection.execute("BEGIN")
        # Count the snapshot like a half-read SELECT, so that statements outside the transaction use another reader.
        reader.open += 1
        self.reader = reader
        self._readers.holds(self)
        base, why = read_base(reader.connection), self._snapshot_lost
        try:
            if why is not None and not (base.lineage == self._lineage and self._script.holds_on(reader.connection)):
                raise TransactionConflict(f"the transaction was rolled back: {why}; it can be retried as a whole")
        except BaseException as error:
            self._lose(error)
            raise
        self.base, self._lineage = base, base.lineage

    def give_up(self, why: str) -> None:
        """Release the transaction's snapshot, which is too old and prevents a reset of the WAL.

        The next read opens a new snapshot, and fails with the reason ``why`` if an earlier result has changed.
        """
        self._snapshot_lost = why
        self._close_snapshot(undo=True)

    def record(self, sql: str, parameters: Parameters, counts: Counts | None) -> Read:
        """Append a read from the snapshot to the script, and return the script's item."""
        return self._script.read(Statement(sql, parameters, *self._time_and_seed(), counts=counts))

    def record_unrepeatable(self, sql: str, why: str) -> None:
        """Record a read that the host could not repeat, so that a revalidation fails with the reason ``why``."""
        self._script.unrepeatable(sql, f"{why}, and cannot be checked again")

    def _close_snapshot(self, *, undo: bool = False) -> None:
        reader, self.reader = self.reader, None
        if reader is None:
            return
        self._readers.holds(None)
        # SQLite may already have ended the transaction. COMMIT, unlike ROLLBACK, lets half-read SELECTs continue.
        if reader.connection.in_transaction:
            reader.connection.execute("ROLLBACK" if undo else "COMMIT")
        reader.open -= 1
        reader.ended()
        self._readers.finished(reader)

    # ---- the write session

    def write(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        nowait: bool = False,
        unless_empty: Statement | None = None,
    ) -> None:
        """Take the write lease and begin a write session, if all earlier reads still give the same results.

        ``unless_empty`` is a SELECT. If it returns no rows once the write lock is held, the lease is released
        at once, and the transaction stays unchanged, without a session.

        If this raises TransactionConflict or Ended, the transaction was rolled back. After LeaseTimeout or
        Unavailable, the transaction continues unchanged.
        """
        if self.session is not None:
            return
        self._readers.drain()
        self._pragmas, self._reason, self._latest = dict(pragmas), reason, reason
        self._caller = caller()
        deadline = self.deadline.for_write_lock()
        if unless_empty is None:
            session = self._begin_at_once() if nowait else self._begin(deadline)
        else:
            begun = self._begin_unless_empty(unless_empty, deadline)
            if begun is None:
                return
            session = begun
        try:
            if self._lineage is None:
                self._lineage = session.base.lineage
            if self.base is not None and session.base != self.base:
                session = self._run_again(session, deadline)
            elif self._savepoints:
                session = self._open_savepoints(session, deadline)
        except BaseException as error:
            session.rollback()
            if isinstance(error, TransactionConflict | Ended):
                self._lose(error)
            raise
        self.session, self._notable = session, (reason, self._caller)
        self._script_base = self.seen = session.base
        for place, savepoint in enumerate(self._savepoints):
            self._savepoints[place] = savepoint._replace(mark=len(self._net))
        self._close_snapshot()
        if self.defer_foreign_keys:
            self.execute("PRAGMA defer_foreign_keys = 1", None, writes=True, undone=False)

    def _begin(self, deadline: float) -> WriteSession:
        self._queued = monotonic()
        try:
            return wait_for_write_lock(self._request_write_lock, self.deadline.limits, deadline)
        finally:
            self._queued = None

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

    def _request_write_lock(self, timeout: float, *, nowait: bool = False) -> WriteSession:
        deadline, author = monotonic() + timeout, self._author()
        while True:
            try:
                return self._node.begin(
                    self._pragmas,
                    reason=self._reason,
                    timeout=timeout,
                    nowait=nowait,
                    allowance=self._timeouts_for_host(),
                    author=author,
                )
            except Ended as error:
                self._lose(error)
                raise
            except LeaseLost:
                if monotonic() >= deadline:
                    raise LeaseTimeout(
                        "database is locked: the transaction repeatedly lost the write lease"
                    ) from None

    def _author(self) -> Author:
        now = monotonic()
        waited = 0.0 if self._queued is None else now - self._queued
        return Author(self._id, os.getpid(), threading.current_thread().name, now - self._began, waited=waited)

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
            session.repeat([savepoint_statement(savepoint.name) for savepoint in self._savepoints])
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
                    self._waits_for_row = True
                    self._wait_for_row(session, cause)
                    self._waits_for_row = False
                    deadline = self.deadline.for_write_lock()
                if isinstance(cause, Moved):
                    session.resume()
                elif cause is not None:
                    session.rollback()
                    session = self._begin(deadline)
                self._check_lineage(session.base.lineage)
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
                if isinstance(error, LeaseTimeout) and self.state is not Phase.WAITS_FOR_ROW:
                    raise not_in_time(error) from error
                raise
            finally:
                self._waits_for_row = False
            self._script_base = session.base
            return session

    @abstractmethod
    def _wait_for_row(self, session: WriteSession, blocked: RowLocked) -> None:
        """Release the write lock, and wait until the statement that met a row lock should run again."""

    @abstractmethod
    def _repeat(self, session: WriteSession, statements: list[Statement]) -> list[Result | StatementError]:
        """Run statements speculatively, and return their outcomes. Raise RowLocked if one of them must wait."""

    def _check_lineage(self, lineage: bytes) -> None:
        """Raise TransactionConflict if the database was restored while the transaction was open.

        A transaction must not continue after a restore, even if the script would give the same results.
        """
        if self._lineage not in (None, lineage):
            raise TransactionConflict(
                "the transaction was rolled back: the database was restored while it was open; nothing of it was "
                "committed and it can be retried as a whole"
            )

    def _revalidate(self, cause: Exception) -> None:
        """Run the script again on the newest state, after the error ``cause`` invalidated the write session.

        If that fails for any reason, the transaction is rolled back and accepts only ROLLBACK.
        """
        assert self.session is not None
        on_interruption(self.session.rollback)
        session, self.session, began = self.session, None, monotonic()
        try:
            self.session = self._run_again(session, self.deadline.for_write_lock(), cause)
            self._waited += monotonic() - began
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
        skip_locked: bool = False,
        nowait: bool = False,
    ) -> Result:
        """Run a statement on the write session, and record the statement in the script.

        Raise PEP 249's exceptions. ``inserted`` is set to the new rowid, if any. A failure may roll back the whole
        transaction. With ``skip_locked``, an empty result is not recorded, so a revalidation may find rows without a
        conflict. With ``nowait``, a locked row raises LeaseTimeout at once.
        """
        statement = Statement(sql, parameters, *self._time_and_seed(), counts=counts)
        self._latest, self.inserted = sql, None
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
        if result.lastrowid is not None:
            self.inserted = Inserted(result.lastrowid)
        if writes:
            expected = statement._replace(expect=result_digest(0, result))
            self._record_write(Step(expected, self.inserted, undone=undone), result)
        elif result.rows or not skip_locked:
            self._record_read(statement, result)
        return result

    @abstractmethod
    def read_locally(self, sql: str, parameters: Parameters) -> Result | None:
        """Run a plain SELECT as :meth:`execute` would, but on a reader. Return None if the host must run it."""

    def _record_write(self, step: Step, outcome: Result | StatementError) -> None:
        self._script.add(step)
        if isinstance(outcome, Result):
            self.new_rows.wrote(step, outcome)
        if isinstance(outcome, Result) or outcome.keeps:
            self._net.append(step)

    def _record_read(self, statement: Statement, outcome: Result | StatementError) -> None:
        if isinstance(outcome, Result):
            self.new_rows.read(statement.sql, outcome)
            self._script.read(statement).end(outcome, None)
        else:
            self._script.read(statement).end(None, outcome)

    def _run(self, statement: Statement, *, nowait: bool) -> Result:
        while True:
            try:
                return self._timed(statement)
            except StatementError:
                raise
            except RowLocked as blocked:
                if nowait:
                    raise LeaseTimeout(f"database is locked (NOWAIT): a row is locked by {blocked.by}") from None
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
            self.deadline.postpone(seconds := monotonic() - began)
            self._note_duration(statement.sql, seconds)
        if isinstance(outcome, StatementError):
            raise outcome
        return outcome

    def _note_duration(self, sql: str, seconds: float) -> None:
        if seconds > self._slowest:
            self._slowest, self._notable = seconds, (sql, caller())

    # ---- savepoints

    @property
    def in_savepoint(self) -> bool:
        """Whether a savepoint is open."""
        return bool(self._savepoints)

    def savepoint(self, name: str) -> None:
        """Run SAVEPOINT. Until there is a write session, the savepoint is only recorded."""
        with self._mutex, self._lost_on_error():
            self._control(f"SAVEPOINT {quoted(name)}")
            self._savepoints.append(Savepoint(name.lower(), self._write_count))

    def release(self, name: str) -> None:
        """Run RELEASE, which closes the savepoint and keeps its writes.

        If this savepoint began the transaction (there was no BEGIN), the transaction is committed.
        """
        place = self._place(name)
        if self._implicit and place == 0:
            self.commit()
            return
        with self._mutex, self._lost_on_error():
            self._control(f"RELEASE {quoted(name)}")
            del self._savepoints[place:]

    def rollback_to(self, name: str) -> None:
        """Run ROLLBACK TO, so that COMMIT will not send the writes made since the savepoint.

        The savepoint stays open. The script keeps the undone statements, because the application saw their results.
        """
        place = self._place(name)
        with self._lost_on_error():
            self._control(f"ROLLBACK TO {quoted(name)}")
        mark = self._savepoints[place].mark
        self._net[mark:] = [write for write in self._net[mark:] if not write.undone]
        del self._savepoints[place + 1 :]

    @contextmanager
    def _lost_on_error(self) -> Iterator[None]:
        """Roll back if a savepoint's statement fails. Django hides that error, so COMMIT must raise one too."""
        try:
            yield
        except Error as error:
            if self.lost is None and not self.over:
                self._lose(error)
            raise

    def _control(self, sql: str) -> None:
        if self.session is not None:
            self.execute(sql, None, writes=False)
        else:
            self._script.read(Statement(sql, None, *self._time_and_seed())).end(Result(), None)

    def _place(self, name: str) -> int:
        folded = name.lower()
        for place in range(len(self._savepoints) - 1, -1, -1):
            if self._savepoints[place].name == folded:
                return place
        raise operational(f"no such savepoint: {name}")

    # ---- the end

    def commit(self) -> None:
        """Run COMMIT. This ends the transaction, unless a deferred foreign key violation raises IntegrityError."""
        self.check()
        self._latest = "COMMIT"
        if not self._timeouts.autocommit:  # the COMMIT of an autocommit write is part of that statement
            self.deadline.restart()
        changed = self.has_written
        try:
            if changed or not self._saw_the_newest():
                self._commit()
                self.committed = changed
        except StatementError as error:
            if self.session is None or not self.session.in_transaction:
                self._end()
            raise from_statement(error) from error
        except BaseException as error:
            self._note_conflict(error)
            self._end()
            raise
        self._end()

    def _saw_the_newest(self) -> bool:
        """Return whether the state that the transaction read in the dry run is committed, and is still the newest.

        The state may include earlier COMMITs that are still being replicated, and those may yet fail. A partitioned
        node may also have lost the lease to another node. The transaction would then have read data that is never
        committed, or that is out of date.
        """
        if self.session is None:
            return True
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
            except RowLocked as blocked:
                self._revalidate(blocked)
            except (Moved, LeaseLost, HostLost) as error:
                if monotonic() >= self.deadline.for_statement():
                    raise not_in_time(error) from error
                self._revalidate(error)
            else:
                self.seen = None
                return

    @abstractmethod
    def _send_commit(self, session: WriteSession, statements: list[Statement]) -> None:
        """Commit the transaction's writes."""

    def rollback(self) -> None:
        """Run ROLLBACK, which always succeeds."""
        self._end(undo=True)

    def interrupted(self, interruption: BaseException) -> None:
        """Roll back after an interruption, unless the transaction has only read from this node's file.

        The statement may or may not have run and been recorded. COMMIT could then send other writes than were seen.
        """
        had_write_lock = self.is_writing or self._ended_session or self.seen
        may_lack_base = self.reader is not None and (self.base is None or self._snapshot_lost is not None)
        if not self.over and (had_write_lock or may_lack_base or self.lost is not None):
            self._lose(interruption if self.lost is None else self.lost)

    def _lose(self, error: BaseException) -> None:
        self._note_conflict(error)
        self.lost = error
        self._leave(undo=True)

    def _note_conflict(self, error: BaseException) -> None:
        if isinstance(error, TransactionConflict) and self.lost is None:
            self._node.note("conflicts")

    def _end(self, *, undo: bool = False) -> None:
        on_interruption(self.rollback)
        self.over = True
        try:
            self._leave(undo=undo)
        finally:
            while self.at_end:
                self.at_end.pop()()
        notable, self._notable = self._notable, None
        if notable is not None and monotonic() - self._began > WARN_AFTER_SECONDS:
            warn_if_others_waited(
                self._node, *notable, transaction=self._id, sent=self.committed, why=self._stays_because
            )

    def _leave(self, *, undo: bool) -> None:
        try:
            if self.session is not None:
                self.session.rollback()
        finally:
            self._close_snapshot(undo=undo)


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


def savepoint_statement(name: str) -> Statement:
    """Return the statement that opens a savepoint."""
    return Statement(f"SAVEPOINT {quoted(name)}", None, *moment())


def not_in_time(error: Exception) -> TransactionConflict:
    """Return the error for a transaction that has lost the write lease for good."""
    return TransactionConflict(
        f"the transaction was rolled back: it lost the write lease ({error}) and did not get it back in time; "
        "nothing of it was committed and it can be retried as a whole"
    )
