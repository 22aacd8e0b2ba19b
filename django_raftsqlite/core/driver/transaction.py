"""What all transactions share from BEGIN to their end: savepoints, a read snapshot, and the ways to end."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from math import inf
from typing import ClassVar, NamedTuple

import apsw

from ..common.interruptions import on_interruption
from ..exceptions import (
    Error,
    HostLost,
    InternalError,
    NotSupportedError,
    ProgrammingError,
    TransactionConflict,
    Unavailable,
)
from ..node.api import Ended, LeaseLost, LockTimeouts, Node, Urgency, WriteSession
from ..sqlite.entry import Base, Counts, Fence, NewIds, Parameters, Result, Statement
from ..sqlite.errors import StatementError
from ..sqlite.service_tables import CREATES_NOTICES
from ..sqlite.sql.classify import may_count
from ..sqlite.tables import read_base
from ..sqlite.text import names, quoted
from .activity import Activity
from .counting import Inserted
from .errors import from_statement, operational
from .reading import Answer, Reader, Readers, moment
from .script import Read
from .states import ENDED, TransactionState, Transitions
from .waiting.deadline import Deadline
from .waiting.lease_client import LeaseClient
from .waiting.local_reads import LocalReads
from .waiting.modes import POLICIES, Mode, Policy


class Savepoint(NamedTuple):
    """An open savepoint. ``name`` is in lower case, and ``mark`` counts the transaction's writes that precede it.

    ``callbacks`` counts the functions in ``at_commit`` that precede it.
    """

    name: str
    mark: int
    callbacks: int = 0

    @property
    def statement(self) -> Statement:
        """The statement that opens the savepoint."""
        return Statement(f"SAVEPOINT {quoted(self.name)}", None, *moment())


class Transaction(ABC):
    """One transaction of one Connection, used under the Connection's lock.

    - ``state`` changes only along the class's ``transitions``. While the watcher's thread could yield the write lock,
      a change of ``state`` needs ``_mutex``.
    - ``reader`` holds a snapshot, which ``base`` identifies, until the first write. ``reads`` counts the SELECTs.
    - ``schema_words`` has the names and keywords in the statements by which the transaction has changed the schema.
    - ``inserted`` is the rowid that the transaction's last statement has inserted.
    - ``seen`` is the newest state on which the transaction has run, if that state may not be committed yet.
    - ``deadline`` ends the waits of the current statement, and the executor restarts it for the next.
    - ``at_end`` has functions to call after the commit or rollback. They must not raise.
    - ``at_commit`` has functions to call only after a commit. They must not raise either. ROLLBACK TO removes the
      functions that were added since its savepoint.
    - ``successor`` is the transaction that has taken this one's place, by :meth:`hand_over`.

    ``implicit`` means that a SAVEPOINT began the transaction, so the RELEASE of that savepoint commits. ``timeouts``
    limits how long the transaction keeps other writers waiting. ``fences`` are the named locks that COMMIT requires.
    """

    transitions: ClassVar[Transitions]
    _failure: BaseException  # why the transaction is LOST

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
        activity: Activity | None = None,
    ) -> None:
        self._node = node
        self._readers = readers
        self._mutex = readers.lock  # which keeps the watcher's thread from releasing the write lock
        self._implicit = implicit
        self._fences = fences
        self._restore_temporary: Callable[[], object] | None = None
        self._savepoints: list[Savepoint] = []
        self._local_reads = LocalReads(node.readers)
        self._depends_on_schema_change = False
        self.state = TransactionState.READING
        self.deadline = deadline
        self.activity = activity or Activity()
        self.lease = LeaseClient(node, self.activity, deadline, policy, timeouts)
        self.reader: Reader | None = None
        self.base: Base | None = None
        self.seen: Base | None = None
        self.reads = 0
        self.defer_foreign_keys = False
        self.schema_words: set[str] = set()
        self.defines_counting = False  # whether its own definitions may read `changes()` or a related function
        self.provisional_rowids: set[str] = set()  # the tables whose new rows may get other rowids at COMMIT
        self.inserted: Inserted | None = None
        self.at_end: list[Callable[[], object]] = []
        self.at_commit: list[Callable[[], object]] = []
        self.successor: Transaction | None = None

    @property
    def policy(self) -> Policy:
        """The transaction's mode."""
        return self.lease.policy

    @property
    def session(self) -> WriteSession | None:
        """The transaction's session on the speculative connection, if it has one."""
        return self.lease.session

    @property
    def committed(self) -> bool:
        """Whether the transaction has committed a change."""
        return self.activity.committed

    @property
    @abstractmethod
    def has_written(self) -> bool:
        """Whether COMMIT would change the database."""

    @property
    def is_writing(self) -> bool:
        """Whether the transaction has begun to write or to lock rows, so that others may be waiting for it.

        This stays true in the state LOST, after a failure has rolled the transaction back. The watcher's thread can
        cause that at any time, and the transaction must not then be taken for one that has only read.
        """
        return self.state is not TransactionState.READING

    @abstractmethod
    def given_ids(self) -> Mapping[NewIds, object]:
        """Return the automatic ids that the application may know, each with whether it was reserved.

        For ids from the lock manager, the value is the leader's term and the lineage instead. Such ids stay reserved
        as long as neither of the two changes.
        """

    def check(self) -> None:
        """Raise an error if the transaction has already been rolled back because of a failure.

        The error is Ended if an operator or a time limit ended the transaction, and TransactionConflict otherwise.
        """
        if self.state not in ENDED:
            return
        if self.state is TransactionState.OVER:
            raise ProgrammingError(
                "This transaction was ended in the middle of a statement. A signal handler or finalizer must not use"
                " the connection: let the handler set a flag, or raise an exception."
            )
        failure = self._failure
        if isinstance(failure, Ended):
            raise Ended(str(failure)) from failure
        why = str(failure) or type(failure).__name__
        raise TransactionConflict(
            f"this transaction has already been rolled back ({why}); end it with ROLLBACK and retry it as a whole"
        ) from failure

    def _move_to(self, state: TransactionState) -> None:
        """Change the state. Raise InternalError if ``transitions`` does not allow that.

        If the transaction has already ended, raise the error of :meth:`check` instead.
        """
        if state is not self.state and state not in self.transitions[self.state]:
            if self.state in ENDED:
                self.check()
            raise InternalError(
                f"a transaction cannot go from {self.state.name} to {state.name} (please report this bug)"
            )
        self.state = state

    def note_schema_change(self, sql: str) -> None:
        """Record that a statement has changed the schema."""
        self.schema_words |= names(sql)
        self.defines_counting |= may_count(sql)
        self._depends_on_schema_change |= not sql.startswith(CREATES_NOTICES)

    def hand_over(self, successor: Transaction) -> Transaction:
        """Let ``successor``, a transaction of another class, take this one's place. Return ``successor``.

        This transaction must not have begun to write.
        """
        self.close_snapshot()
        successor._implicit = self._implicit
        successor._fences = self._fences
        successor.at_end = self.at_end
        successor.at_commit = self.at_commit
        successor._restore_temporary = self._restore_temporary
        successor.reads = self.reads
        successor.defer_foreign_keys = self.defer_foreign_keys
        for savepoint in self._savepoints:
            successor._open_savepoint(savepoint.name, savepoint.callbacks)
        self.successor = successor
        return successor

    # ---- reads in the snapshot

    def open_snapshot(self, reader: Reader) -> None:
        """Open a snapshot of this node's newest state, on a reader without open statements."""
        reader.reads("a transaction that has not written")
        reader.connection.execute("BEGIN")
        # Count the snapshot like a half-read SELECT, so that statements outside the transaction use another reader.
        reader.open += 1
        self.reader = reader
        self._readers.holds(self)
        self._note_snapshot(reader, read_base(reader.connection))

    def _note_snapshot(self, _reader: Reader, base: Base) -> None:
        self.base = base

    def give_up(self, _why: str, /) -> None:
        """Release the transaction's snapshot, which is too old and prevents a reset of the WAL."""
        self.close_snapshot(undo=True)

    def record(self, _sql: str, _parameters: Parameters, _counts: Counts | None, /) -> Read | None:
        """Note a read from the snapshot. Return the item in which to record its result, if that is checked later."""
        return None

    def record_unrepeatable(self, _sql: str, _why: str, /) -> None:  # noqa: B027
        """Note a read from the snapshot that the host could not repeat."""

    def close_snapshot(self, *, undo: bool = False) -> None:
        """End the read snapshot, if there is one. Its writes to temporary tables can still be rolled back."""
        if (reader := self.reader) is None:
            return
        has_written = reader.connection.txn_state() == apsw.SQLITE_TXN_WRITE
        if has_written and not (undo or self.state is TransactionState.OVER or self._restore_temporary):
            self._readers.drain()
            self._restore_temporary = reader.commit_revocably()
        self.reader = None
        self._readers.holds(None)
        # SQLite may already have ended the transaction. COMMIT, unlike ROLLBACK, lets half-read SELECTs continue.
        if reader.connection.in_transaction:
            reader.connection.execute("ROLLBACK" if undo else "COMMIT")
        reader.open -= 1
        reader.ended()
        self._readers.finished(reader)

    # ---- writes and locking reads

    @abstractmethod
    def write(self, pragmas: Mapping[str, int], *, reason: str) -> None:
        """Prepare for :meth:`execute`, unless that is done. ``reason`` is the statement that needs it."""

    @abstractmethod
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
        """Run a statement that sees the transaction's writes. A failure may roll back the whole transaction.

        Raise PEP 249's exceptions. With ``nowait``, a locked row raises LeaseTimeout at once. If ``undone`` is false,
        the write survives a later ROLLBACK TO.
        """

    # ---- the write lease

    def keep_turn(self) -> None:
        """Take the write lease at the next statement, and keep it until the end, however long that takes."""
        with self._mutex, self._lost_on_error():
            self.lease.follow(self.policy.keeping_write_lock(has_begun=self.is_writing), LockTimeouts(idle=inf))

    def lock(self) -> None:
        """Let the transaction keep the write lease while idle, instead of yielding to waiting writers."""
        with self._lost_on_error():
            self.lease.stay()

    def yield_lock(self, at_least: Urgency = Urgency.NONE) -> None:
        """Release the write lock if the host wants that. The watcher's thread calls this when the transaction idles.

        Errors are suppressed here. If one has harmed the transaction, its next statement fails.
        """
        with self._mutex, suppress(Error, LeaseLost, apsw.Error):
            if (session := self._active_session()) is not None:
                self.deadline.restart()
                if (urgency := max(session.yield_lock(), at_least)) is Urgency.NONE:
                    session.allow(self.lease.timeouts_for_host())
                else:
                    self._yield_lock(session, urgency)

    def _yield_if_idle(self) -> None:
        if self._mutex.acquire(blocking=False):
            try:
                self.yield_lock()
            finally:
                self._mutex.release()

    def _active_session(self) -> WriteSession | None:
        return self.session if self.state in {TransactionState.HAS_WRITE_LOCK, TransactionState.UNDER_LEASE} else None

    @abstractmethod
    def _yield_lock(self, session: WriteSession, urgency: Urgency) -> None:
        """Release the write lock, or stay if the transaction could not go on and the ``urgency`` allows that."""

    # ---- savepoints

    @property
    def savepoint_depth(self) -> int:
        """The number of open savepoints."""
        return len(self._savepoints)

    def savepoint(self, name: str) -> None:
        """Run SAVEPOINT."""
        self._open_savepoint(name, len(self.at_commit))

    def _open_savepoint(self, name: str, callbacks: int) -> None:
        with self._mutex, self._lost_on_error():
            self._control(f"SAVEPOINT {quoted(name)}")
            self._savepoints.append(Savepoint(name.lower(), self._count_writes(), callbacks))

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
        """Run ROLLBACK TO, so that COMMIT will not send the writes made since the savepoint, which stays open."""
        place = self._place(name)
        with self._mutex, self._lost_on_error():
            self._control(f"ROLLBACK TO {quoted(name)}")
            del self._savepoints[place + 1 :]
            self._truncate_writes(self._savepoints[place].mark)
            del self.at_commit[self._savepoints[place].callbacks :]

    @abstractmethod
    def _control(self, sql: str) -> None:
        """Run a savepoint's statement wherever the transaction's writes are."""

    @abstractmethod
    def _count_writes(self) -> int:
        """Return the mark of a savepoint that opens now."""

    @abstractmethod
    def _truncate_writes(self, mark: int) -> None:
        """Forget the writes since a savepoint's mark."""

    @contextmanager
    def _lost_on_error(self) -> Iterator[None]:
        """Roll the transaction back if the block fails.

        Django hides the error of a savepoint's statement. The state LOST makes the later COMMIT raise an error too.
        """
        try:
            yield
        except Exception as error:
            if self.state not in ENDED:
                self._lose(error)
            raise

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
        self.activity.statement = "COMMIT"
        if not self.lease.timeouts.autocommit:  # the COMMIT of an autocommit write is part of that statement
            self.deadline.restart()
        try:
            may_leave = self.schema_words & {"temp", "temporary"}  # objects that every writer would then share
            if may_leave and (left := self.execute("SELECT name FROM sqlite_temp_schema", None, writes=False).rows):
                listed = ", ".join(repr(name) for (name,) in left)
                raise NotSupportedError(f"The transaction was rolled back: drop the temporary {listed} first.")
            if (changed := self.has_written) or not self._saw_the_newest():
                self._commit()
                self.activity.committed = changed
        except StatementError as error:
            if self.session is None or not self.session.in_transaction:
                self._end()
            raise from_statement(error) from error
        except BaseException as error:
            self._note_conflict(error)
            self._end()
            raise
        self._restore_temporary = None
        self._end()
        for callback in self.at_commit:
            callback()

    @abstractmethod
    def _saw_the_newest(self) -> bool:
        """Return whether a transaction without writes can end without asking the cluster if its reads were valid."""

    @abstractmethod
    def _commit(self) -> None:
        """Commit the transaction through the log."""

    def rollback(self) -> None:
        """Run ROLLBACK, which always succeeds."""
        self._end(undo=True)

    def interrupted(self, interruption: BaseException) -> None:
        """Roll back after an interruption, unless the transaction has only read from this node's file.

        The interrupted statement may or may not have run and been recorded. So a COMMIT could send other writes than
        those whose results the application has seen.
        """
        if self.state is TransactionState.LOST:
            self._leave(undo=True)
        elif self.state is not TransactionState.OVER and not self._survives_interruption():
            self._lose(interruption)

    def _survives_interruption(self) -> bool:
        return self.state is TransactionState.READING and (self.reader is None or self.base is not None)

    def _lose(self, error: BaseException) -> None:
        """Roll back after a failure. A transaction that a signal handler has ended meanwhile stays OVER."""
        self._note_conflict(error)
        with self._mutex:
            self._failure = error
            if self.state is not TransactionState.OVER:
                self._move_to(TransactionState.LOST)
        self._leave(undo=True)

    def _note_conflict(self, error: BaseException) -> None:
        if isinstance(error, TransactionConflict) and self.state is not TransactionState.LOST:
            self._node.note("conflicts")

    def _end(self, *, undo: bool = False) -> None:
        on_interruption(self.rollback)
        with self._mutex:
            self._move_to(TransactionState.OVER)
        try:
            self._leave(undo=undo)
            restore, self._restore_temporary = self._restore_temporary, None
            if restore is not None:
                self._readers.drain()
                restore()
        finally:
            while self.at_end:
                self.at_end.pop()()
        self.activity.warn_if_others_waited(self._node)

    def _leave(self, *, undo: bool) -> None:
        """Give up all that others may wait for. This may be repeated, and works in any state."""
        self._node.watcher.forget(self.activity.id)
        try:
            if self.session is not None:
                self.session.rollback()
        finally:
            self.close_snapshot(undo=undo)


def read_from_file(
    transaction: Transaction, node: Node, readers: Readers, select: Callable[[Reader], Answer]
) -> Answer | None:
    """Run ``select`` on a reader that sees the state of the write session. Return None if there is no such reader.

    The write session would return all rows at once. Until the transaction's first write, a reader of the node's file
    gives the same rows, and can spool a large result to keep it out of memory.
    """
    for _ in range(3):
        transaction.execute("SELECT 1", None, writes=False)  # revalidates the transaction if its session is outdated
        assert transaction.session is not None
        base = transaction.session.base
        try:  # The speculative connection may show COMMITs that are still under way.
            if read_base(readers.idle().connection) != base:
                node.reach(base.lineage, base.version, timeout=node.config.timeout)
        except (Unavailable, HostLost):
            return None
        reader = readers.idle()
        reader.connection.execute("BEGIN")
        try:
            if read_base(reader.connection) == base:
                answer = select(reader)
                readers.drain()  # a revalidation must compare all rows
                return answer
        finally:
            if reader.connection.in_transaction:
                reader.connection.execute("COMMIT")
    return None
