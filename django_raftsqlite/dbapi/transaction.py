"""A transaction from BEGIN to COMMIT: a read snapshot that becomes a write session at its first write."""

from __future__ import annotations

import os
import secrets
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import NamedTuple

import apsw

from ..common.clock import monotonic
from ..exceptions import HostLost, LeaseTimeout, TransactionConflict
from ..node.api import Allowance, Author, Ended, LeaseLost, Moved, Node, WriteSession
from ..sqlite.entry import Base, Counts, Fence, Parameters, Result, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.tables import read_base
from ..sqlite.text import quoted
from .counting import Inserted
from .errors import from_statement, operational
from .reading import Reader, Readers, moment
from .script import Read, Script, Step

_STEP = 0x1E3779B97F4A7C15  # odd, so that all 2**63 seeds come before one comes again
_LARGEST_SEED = 2**63 - 1


class NetWrite(NamedTuple):
    """A statement that COMMIT sends. ``undone`` is false for a state pragma, which ROLLBACK TO does not undo."""

    statement: Statement
    undone: bool


class Savepoint(NamedTuple):
    """An open savepoint: its name in lower case, and how many net writes there were when it was set."""

    name: str
    mark: int


class Transaction:
    """One transaction of one Connection, used under its lock.

    It goes from *nothing happened* to a read *snapshot* (``reader`` set, ``base`` its identity) to a *write session*
    (``session`` set; ``reader`` no longer in a transaction), and may skip the second. If the session loses its place
    (the state, the leader or the host changed, or the lease was recalled), the transaction is *rebased*: its script
    is run again on the newest state, and if all answers are the same, it continues.

    Invariants: ``script`` holds everything that the application saw, in order. ``net`` holds what COMMIT sends, and
    never a write that was rolled back. After ``lost`` was set, only a rollback is accepted. After ``over`` became
    true, the Connection is in autocommit again and the lease is free. ``committed``: it changed the database;
    ``defines``: it would change the schema.

    A snapshot may be ended for its age. The next read then fails, a write is rebased, and COMMIT ends the transaction
    normally.

    ``implicit``: SAVEPOINT outside of a transaction began it, so the RELEASE of that savepoint commits it.
    ``immediate``: its first read or write takes the lease (BEGIN IMMEDIATE and EXCLUSIVE). ``allowance`` limits how
    long its session keeps others waiting. ``fences`` are the locks that must be held when it is committed. The
    functions in ``at_end`` are called once it is committed or rolled back, and must not raise.
    """

    def __init__(
        self,
        node: Node,
        readers: Readers,
        timeout: float,
        *,
        implicit: bool = False,
        immediate: bool = False,
        allowance: Allowance | None = None,
        fences: Sequence[Fence] = (),
    ) -> None:
        self._node = node
        self._timeout = timeout
        self._readers = readers
        self._implicit = implicit
        self._allowance = Allowance(wanted=timeout) if allowance is None else allowance
        self._seed = secrets.randbits(63)
        self._id = f"{self._seed & 0xFFFFFFFF:08x}"
        self._began = monotonic()
        self.immediate = immediate
        self._fences = fences
        self.reader: Reader | None = None
        self.base: Base | None = None
        self.session: WriteSession | None = None
        self.lost: BaseException | None = None
        self.over = False
        self.committed = False
        self.inserted: Inserted | None = None
        self.at_end: list[Callable[[], object]] = []
        self.defines = False
        self.defer_foreign_keys = False
        self._given_up: str | None = None
        self._lineage: bytes | None = None
        self._script = Script()
        self._pragmas: dict[str, int] = {}
        self._reason = ""
        self._net: list[NetWrite] = []
        self._savepoints: list[Savepoint] = []
        if immediate:
            self.lock()

    def _moment(self) -> tuple[int, int]:
        """Clock and seed of the next statement; one draw of the system's randomness is enough for a transaction."""
        self._seed = (self._seed + _STEP) & _LARGEST_SEED
        return time.time_ns() // 1_000_000, self._seed

    def check(self) -> None:
        """Raises TransactionConflict when the transaction was lost earlier, Ended when somebody has ended it."""
        if isinstance(self.lost, Ended):
            raise Ended(str(self.lost)) from self.lost
        if self.lost is not None:
            why = str(self.lost) or type(self.lost).__name__
            raise TransactionConflict(
                f"this transaction has already been rolled back ({why}); end it with ROLLBACK and retry it as a whole"
            ) from self.lost

    def keep_turn(self) -> None:
        """Take the write lease at the next statement, and keep it until the end, however long that takes."""
        self.immediate = True
        self._allow(Allowance(idle=inf))

    def lock(self) -> None:
        """Keep the write lease through pauses, because the application has asked for a lock and will not retry."""
        config = self._node.config
        idle = 0.0 if config.fixed_lease_timeout else self._timeout + config.apply_timeout
        self._allow(self._allowance._replace(idle=max(idle, self._allowance.idle), step_aside=inf))

    def _allow(self, allowance: Allowance) -> None:
        if allowance == self._allowance:
            return
        self._allowance = allowance
        if self.session is None:
            return
        try:
            self.session.allow(allowance)
        except (LeaseLost, HostLost):
            pass  # the next statement begins another session, with this allowance
        except BaseException as error:
            self._lose(error)
            raise

    # ---- reads in the snapshot

    def open_snapshot(self, reader: Reader) -> None:
        """Begin reading at this node's newest state, on a reader without open statements.

        Raises TransactionConflict where the snapshot in which it read before was given up.
        """
        if self._given_up is not None:
            conflict = TransactionConflict(
                f"the transaction was rolled back: {self._given_up}; it can be retried as a whole"
            )
            self._lose(conflict)
            raise conflict
        reader.reads("a transaction that has not written")
        reader.connection.execute("BEGIN")
        # As a half-read SELECT does: what is not part of the transaction must run elsewhere.
        reader.open += 1
        self.reader = reader
        self._readers.holds(self)
        self.base = read_base(reader.connection)
        self._lineage = self.base.lineage

    def give_up(self, why: str) -> None:
        """See Holder."""
        self._given_up = why
        self._close_snapshot(undo=True)

    def record(self, sql: str, parameters: Parameters, counts: Counts | None) -> Read:
        """The next read of the snapshot, as an item of the script."""
        return self._script.read(Statement(sql, parameters, *self._moment(), counts=counts))

    def record_unrepeatable(self, sql: str, why: str) -> None:
        """Record a read that no other connection can run."""
        self._script.unrepeatable(sql, f"{why}, and cannot be checked again")

    def _close_snapshot(self, *, undo: bool = False) -> None:
        reader, self.reader = self.reader, None
        if reader is None:
            return
        self._readers.holds(None)
        # SQLite may have ended it already. COMMIT, not ROLLBACK: SELECTs that are still being read continue.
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
        """Take the write lease and continue, provided that everything read so far is still true.

        ``unless_empty`` is a SELECT: if it returns no rows when the turn comes, the lease is returned at once, and
        the transaction stays as it was, without a session.

        Raises TransactionConflict and Ended (the transaction is lost), or LeaseTimeout and Unavailable (it continues
        as it was).
        """
        if self.session is not None:
            return
        self._readers.drain()
        self._pragmas, self._reason = dict(pragmas), reason
        deadline = monotonic() + self._timeout
        if unless_empty is None:
            session = self._begin(deadline, nowait=nowait)
        else:
            found = self._begin_unless_empty(unless_empty, deadline)
            if found is None:
                return
            session = found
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
        self.session = session
        for place, savepoint in enumerate(self._savepoints):
            self._savepoints[place] = savepoint._replace(mark=len(self._net))
        self._close_snapshot()
        if self.defer_foreign_keys:
            self.execute("PRAGMA defer_foreign_keys = 1", None, writes=True, undone=False)

    def _begin(self, deadline: float, *, nowait: bool = False) -> WriteSession:
        timeout, author = max(deadline - monotonic(), 0.0), self._author()
        while True:
            try:
                return self._node.begin(
                    self._pragmas,
                    reason=self._reason,
                    timeout=timeout,
                    nowait=nowait,
                    allowance=self._allowance,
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
        return Author(self._id, os.getpid(), threading.current_thread().name, monotonic() - self._began)

    def _begin_unless_empty(self, select: Statement, deadline: float) -> WriteSession | None:
        """Begin a session, and keep it only if the SELECT gives rows there."""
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
            session.repeat([_savepoint(savepoint.name) for savepoint in self._savepoints])
        except (Moved, LeaseLost, HostLost) as error:
            return self._run_again(session, deadline, error)
        return session

    def _run_again(self, session: WriteSession, deadline: float, cause: Exception | None = None) -> WriteSession:
        """Run the script on the session, or on a new one if that has lost its place (``cause``).

        Raises TransactionConflict if the answers have changed, or if the lease does not come in time.
        """
        self._node.note("rebases")
        while True:
            try:
                if isinstance(cause, Moved):
                    session.resume()
                elif cause is not None:
                    session.rollback()
                    session = self._begin(deadline)
                self._check_lineage(session.base)
                self._script.check(session)
            except (Moved, LeaseLost, HostLost) as error:
                cause = error
                if monotonic() < deadline:
                    continue
                session.rollback()
                raise _not_in_time(error) from error
            except BaseException as error:
                session.rollback()
                if isinstance(error, LeaseTimeout):
                    raise _not_in_time(error) from error
                raise
            return session

    def _check_lineage(self, base: Base) -> None:
        """Refuse to continue across a restore, even if the answers look the same."""
        if self._lineage not in (None, base.lineage):
            raise TransactionConflict(
                "the transaction was rolled back: the database was restored while it was open; nothing of it was "
                "committed and it can be retried as a whole"
            )

    def _rebase(self, cause: Exception) -> None:
        """The session lost its place. Raises what ends the transaction."""
        assert self.session is not None
        session, self.session = self.session, None
        try:
            self.session = self._run_again(session, monotonic() + self._timeout, cause)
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
    ) -> Result:
        """Run a statement on the session. Raises PEP 249's exceptions; see ``over`` and ``lost`` afterwards, and
        ``inserted``.

        ``skip_locked``: if it gives no rows, that need not be so when the transaction is run again.
        """
        statement = Statement(sql, parameters, *self._moment(), counts=counts)
        result: Result | None = None
        error: StatementError | None = None
        try:
            result = self._run(statement)
        except StatementError as raised:
            error = raised
        expected = statement._replace(expect=result_digest(error.applied_code if error else 0, result))
        rowid = None if result is None else result.lastrowid
        self.inserted = None if rowid is None else Inserted(rowid)
        if writes:
            self._wrote(self._script.step(expected, self.inserted), result)
            if error is None or error.keeps:
                self._net.append(NetWrite(expected, undone))
        elif not skip_locked or result is None or result.rows:
            self._script.read(statement).end(result, error)
        if result is None:
            assert error is not None
            assert self.session is not None
            failure = from_statement(error)
            if error.code & 0xFF == apsw.SQLITE_INTERRUPT:
                self._lose(failure)  # what follows in the same block must not be committed without it
            elif not self.session.in_transaction:
                self._end()
            raise failure from error
        return result

    def _wrote(self, step: Step, result: Result | None) -> None:
        """Let a subclass see each write that enters the script."""

    def _run(self, statement: Statement) -> Result:
        while True:
            assert self.session is not None
            try:
                return self.session.execute(statement)
            except StatementError:
                raise
            except (Moved, LeaseLost, HostLost) as error:
                self._rebase(error)
            except BaseException as error:
                # It may or may not have been executed (KeyboardInterrupt, a timeout's signal): what COMMIT would send
                # need not be what the application saw.
                self._lose(error)
                raise

    # ---- savepoints

    @property
    def in_savepoint(self) -> bool:
        """Whether a savepoint is open."""
        return bool(self._savepoints)

    def savepoint(self, name: str) -> None:
        """SAVEPOINT; virtual until there is a session."""
        self._control(f"SAVEPOINT {quoted(name)}")
        self._savepoints.append(Savepoint(name.lower(), len(self._net)))

    def release(self, name: str) -> None:
        """RELEASE: its writes become the enclosing one's, or are committed."""
        place = self._place(name)
        if self._implicit and place == 0:
            self.commit()
            return
        self._control(f"RELEASE {quoted(name)}")
        del self._savepoints[place:]

    def rollback_to(self, name: str) -> None:
        """ROLLBACK TO: its net writes are dropped, its reads stay in the script; it remains open."""
        place = self._place(name)
        self._control(f"ROLLBACK TO {quoted(name)}")
        mark = self._savepoints[place].mark
        self._net[mark:] = [write for write in self._net[mark:] if not write.undone]
        del self._savepoints[place + 1 :]

    def _control(self, sql: str) -> None:
        if self.session is not None:
            self.execute(sql, None, writes=False)
        else:
            self._script.read(Statement(sql, None, *self._moment())).end(Result(), None)

    def _place(self, name: str) -> int:
        folded = name.lower()
        for place in range(len(self._savepoints) - 1, -1, -1):
            if self._savepoints[place].name == folded:
                return place
        raise operational(f"no such savepoint: {name}")

    # ---- the end

    def commit(self) -> None:
        """COMMIT. The transaction is over, except after the IntegrityError of an open deferred foreign key."""
        self.check()
        changed = any(write.undone for write in self._net)
        try:
            if changed or not self._saw_the_newest():
                self._commit([write.statement for write in self._net])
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
        """Whether what it saw on scratch is committed, and still is all that is committed anywhere.

        What lay below it may be lost yet, and the lease of a node that was cut off may be another's by now: then it
        has shown what may never be, or what is true no longer.
        """
        if self.session is None:
            return True
        try:
            self._node.read_barrier(timeout=self._timeout)
        except HostLost:
            return False
        return self.session.base == read_base(self._readers.idle().connection)

    def _commit(self, statements: list[Statement]) -> None:
        deadline = monotonic() + self._timeout
        while True:
            assert self.session is not None
            try:
                self.session.commit(statements, timeout=self._timeout, fences=self._fences)
            except (Moved, LeaseLost, HostLost) as error:
                if monotonic() >= deadline:
                    raise _not_in_time(error) from error
                self._rebase(error)
            else:
                return

    def rollback(self) -> None:
        """ROLLBACK, which always works."""
        self._end(undo=True)

    def _lose(self, error: BaseException) -> None:
        self._note_conflict(error)
        self.lost = error
        self._leave(undo=True)

    def _note_conflict(self, error: BaseException) -> None:
        if isinstance(error, TransactionConflict) and self.lost is None:
            self._node.note("conflicts")

    def _end(self, *, undo: bool = False) -> None:
        self.over = True
        try:
            self._leave(undo=undo)
        finally:
            while self.at_end:
                self.at_end.pop()()

    def _leave(self, *, undo: bool) -> None:
        try:
            if self.session is not None:
                self.session.rollback()
        finally:
            self._close_snapshot(undo=undo)


def _is_empty(session: WriteSession, select: Statement, deadline: float) -> bool:
    """Tell whether a SELECT gives no rows; its error is left for when the transaction runs it.

    Raises LeaseLost, HostLost and LeaseTimeout.
    """
    while True:
        try:
            (found,) = session.repeat([select])
        except Moved:
            if monotonic() >= deadline:
                raise LeaseTimeout("database is locked: other transactions repeatedly committed first") from None
            session.resume()
        else:
            return isinstance(found, Result) and not found.rows


def _savepoint(name: str) -> Statement:
    return Statement(f"SAVEPOINT {quoted(name)}", None, *moment())


def _not_in_time(error: Exception) -> TransactionConflict:
    return TransactionConflict(
        f"the transaction was rolled back: it lost the write lease ({error}) and did not get it back in time; "
        "nothing of it was committed and it can be retried as a whole"
    )
