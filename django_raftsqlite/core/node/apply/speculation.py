"""The sharing of SQLite's single writer between the speculative connection and the applier, which has priority."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import NamedTuple

import apsw

from ...common.interruptions import Condition, is_interruption, on_interruption
from ...common.timing import PINNED_SHARE
from ...sqlite.dry_run.commands import Command, Replay, statement_of
from ...sqlite.dry_run.speculative import SpeculativeConnection
from ...sqlite.entry import Base, Outcome, RequestId, Result, SeenChanges, Status, decode_transaction, result_digest
from ...sqlite.errors import NodeFault, StatementError
from ..api import Ended, LeaseLost, Moved, Yields
from ..cluster.lease import WriteLockRequest
from ..requests import Request
from .overtime import Running

INTERRUPT_INTERVAL_SECONDS = 0.01
POLL_SECONDS = 0.1

MAX_PENDING_COMMITS = 24
"""The number of pending COMMITs (sent, but not applied yet) at which this node's next transaction must wait.

A new transaction runs on top of the pending COMMITs' changes. Whenever one COMMIT is applied, the speculative
connection must run all the others again, so the limit bounds that repeated work.
"""

MAX_WORK_SECONDS = 0.05
MAX_PENDING_BYTES = 64 * 1024
"""The limits of a pending COMMIT on top of which the next transaction may run: its working time and encoded size.

Beyond either, the next transaction waits until the COMMIT is applied, which is quicker than running it again.
"""

Ran = Result | StatementError


class Committing(NamedTuple):
    """A transaction whose COMMIT was sent but is not applied yet. If ``alone``, the next transaction must wait."""

    request: RequestId
    payload: bytes
    alone: bool


class WriterArbiter:
    """The coordinator that lets the speculative connection and the applier share SQLite's single writer.

    A transaction need not wait for this node's pending COMMITs, which were sent but are not applied yet. The
    speculative connection keeps the changes of those COMMITs, and the transaction runs on top of the changes.

    A transaction's statements run in the transaction's own thread under the mutex, so that a long statement does not
    block the node's loop. Before writing, the applier interrupts the statement and rolls the speculative connection
    back. The current transaction is then marked as ``moved``. To continue, the transaction's thread calls
    :meth:`enter`, which runs the pending COMMITs again. The thread then repeats the transaction's own statements.

    No change on the speculative connection is ever kept: the applier runs each transaction from the log. Invariants:

    - While ``_applying`` is true, the speculative connection is not in a transaction, and no thread holds the mutex
      for longer than a moment (applying may take minutes).
    - ``_committing`` lists, in order, this node's COMMITs that were sent and are not applied yet. When the
      speculative connection is in a transaction, that transaction contains every listed COMMIT.
    """

    def __init__(self, speculative: SpeculativeConnection) -> None:
        self._speculative = speculative
        # An RLock knows its owner. So after an interruption, _unlock() cannot release another thread's hold on it.
        self._mutex = threading.RLock()
        self._settled = Condition(self._mutex)
        self._write_lock: WriteLockRequest | None = None
        self._applying = False
        self._committing: list[Committing] = []
        self._pragmas: Mapping[str, int] = {}
        self._running: Running | None = None

    @property
    def write_lock(self) -> WriteLockRequest | None:
        """The request of the transaction that is now on the speculative connection, or None. Any thread."""
        return self._write_lock

    def is_idle(self, write_lock: WriteLockRequest) -> bool:
        """Return whether the holder's transaction is open, and between two statements. Any thread."""
        return self._write_lock is write_lock and not write_lock.timer.busy

    def enter(self, write_lock: WriteLockRequest, pragmas: Mapping[str, int], left: Callable[[], float]) -> Base:
        """Begin or restart a transaction on the speculative connection, and return its base.

        That state includes all applied entries and this node's pending COMMITs. The call may have to wait for the
        applier, or for a COMMIT that must be applied first. ``left()`` returns the seconds that remain for the wait.

        Raises LeaseLost if the lease is lost or the time runs out. May raise NodeFault.
        """
        with self._mutex_in_time(write_lock, left):
            self._check_lease(write_lock)
            if self._write_lock is not None:
                if self._write_lock is not write_lock:
                    self._write_lock.lost = (
                        self._write_lock.lost or "another transaction of this node got the write lock"
                    )
                self._roll_back()
            self._write_lock = write_lock
            write_lock.timer.enter_speculation()
            write_lock.timer.begin_work()
            try:
                while True:
                    write_lock.moved = False
                    base = None if self._applying else self._stack_unless_interrupted(write_lock, pragmas)
                    if base is not None:
                        return base
                    self._speculative.rollback()
                    if (seconds := left()) <= 0:
                        raise LeaseLost("the previous transaction is still being committed or applied")
                    self._settled.wait(seconds)
                    self._check_lease(write_lock)
            finally:
                write_lock.timer.end_work(replayed=0.0)

    def execute(self, write_lock: WriteLockRequest, commands: Sequence[Command]) -> tuple[list[Ran], bool]:
        """Run statements speculatively, and return the results and whether the transaction is still open.

        The results stop at a statement that ended the transaction. Raises Moved if the applier rolled the speculative
        connection back, and LeaseLost; in both cases, none of the transaction's changes remain on the speculative
        connection.
        """
        results: list[Ran] = []
        with self._mutex, _Working(self, write_lock) as work:
            for command in commands:
                running = self._running = Running(statement_of(command).sql, meant=self._speculative.does_upkeep)
                try:
                    result = self._speculative.execute(command)
                    if running.stopped is not None:  # the interrupt came during the statement's last step
                        raise StatementError(apsw.SQLITE_INTERRUPT, running.stopped)
                    results.append(result)
                except StatementError as error:
                    interrupted = error.code & 0xFF == apsw.SQLITE_INTERRUPT
                    if interrupted or running.stopped is not None:
                        self._roll_back()
                    if running.stopped is not None:  # even if a function failed before SQLite could stop
                        why = running.stopped if interrupted else error.message
                        results.append(StatementError(apsw.SQLITE_INTERRUPT, why))
                        break
                    if self._committing and error.code & 0xFF == apsw.SQLITE_CONSTRAINT:
                        # The conflicting row may belong to a pending COMMIT: no read can find it yet, and it may
                        # never be committed. So run the transaction again once those COMMITs are applied.
                        write_lock.needs_committed = True
                        self._roll_back()
                    if write_lock.lost is not None or write_lock.moved:
                        self._check(write_lock)
                    results.append(error)
                    if not self._speculative.in_transaction:
                        break
                finally:
                    self._running = None
            if write_lock.timer.timeouts.yields == Yields.BUSY and _is_cheap_to_replay(commands, results):
                work.replayed = PINNED_SHARE
            return results, self._speculative.in_transaction

    def limit(self, *, wanted: bool) -> str | None:
        """Interrupt the running statement if it has exceeded a time limit. Never waits. Loop thread.

        ``wanted`` means that other writers are waiting for the write lease. Return None, unless the statement ignores
        the interrupt, as happens inside a SQL function. The speculative connection is then unusable, and the result
        says why the statement was interrupted.
        """
        running = self._running
        write_lock = self._write_lock
        if running is not None and write_lock is not None:
            if write_lock.ended is not None:
                self._speculative.interrupt()  # again: the statement may have begun just after the first interrupt
                return None
            running.stopped = running.stopped or running.overtime(write_lock, wanted=wanted)
            if running.stopped is not None:
                self._speculative.interrupt()
                return running.stopped if running.ignores_interrupt() else None
        return None

    def open_foreign_keys(self, write_lock: WriteLockRequest) -> bool:
        """Return whether a deferred foreign key is violated, so that COMMIT would fail. Raises Moved or LeaseLost."""
        with self._mutex, _Working(self, write_lock):
            return bool(self._speculative.deferred_violations())

    def leave(self, write_lock: WriteLockRequest) -> None:
        """Roll the holder's transaction back if it is open. Never raises. Call from the transaction's thread."""
        if self._write_lock is not write_lock:
            # Skip the mutex, which others may hold for long. The check is safe without it, because only this thread
            # can put the transaction on the speculative connection.
            return
        with self._mutex:
            if self._write_lock is write_lock:
                self._speculative.undo()
                self._write_lock = None

    def seen(self, write_lock: WriteLockRequest) -> SeenChanges | None:
        """Return a digest of the changes that the transaction has made, or None if none is available.

        The applier later uses the digest to check that applying the log entry makes the same changes. Raises Moved or
        LeaseLost.
        """
        with self._mutex, _Working(self, write_lock):
            return self._speculative.seen()

    def commits(self, write_lock: WriteLockRequest, request: Request) -> None:
        """Record that the transaction's COMMIT is about to be sent, so that the next transaction sees the changes.

        The changes normally stay on the speculative connection. If running them again would be too slow or unsafe,
        the next transaction waits until the COMMIT is applied. Raises Moved or LeaseLost.
        """
        with self._mutex, _Working(self, write_lock):
            request.seen = self._speculative.seen()
            alone = request.solo or self._speculative.changed_schema or write_lock.timer.worked > MAX_WORK_SECONDS
            alone = alone or len(request.payload) > MAX_PENDING_BYTES
            if alone:
                self._speculative.rollback()
            else:
                self._speculative.keep()
            self._committing.append(Committing(request.id, request.payload, alone))
            self._write_lock = None

    def commits_alone(self, write_lock: WriteLockRequest, request: Request) -> None:
        """Record that a COMMIT is about to be sent for a transaction that was already rolled back.

        The next transaction cannot see the changes there, and so waits until this COMMIT is applied. Raises
        LeaseLost.
        """
        with self._mutex:
            self._check_lease(write_lock)
            self._committing.append(Committing(request.id, b"", alone=True))

    def forget(self, request: RequestId) -> None:
        """Stop building on this node's pending (sent, but unapplied) COMMITs if ``request`` is one of them.

        ``request`` has failed or was abandoned, so later transactions must not see its changes on the speculative
        connection.
        """
        if any(committing.request == request for committing in self._committing):
            with self._preempting():
                self._settled.notify_all()  # also wakes a transaction that was interrupted needlessly
                if any(committing.request == request for committing in self._committing):
                    self._committing = []

    def interrupt(self, write_lock: WriteLockRequest) -> None:
        """Interrupt the running statement of a transaction that has lost the write lease. Never waits. Any thread."""
        if self._write_lock is write_lock and write_lock.timer.busy:
            self._speculative.interrupt()

    @contextmanager
    def apply(self) -> Iterator[Callable[[Iterable[tuple[RequestId, Outcome]]], None]]:
        """Roll the speculative connection back, and block all transactions while the applier writes in the block.

        Yield a callback, which the applier calls with the outcomes of the applied requests. The callback removes
        those requests from the pending COMMITs.
        """
        with self._preempting():
            self._applying = True
        try:
            yield self._applied
        finally:
            with self._mutex:
                self._applying = False
                self._settled.notify_all()

    def reserve(self) -> bool:
        """Reserve SQLite's writer for the applier if it is idle, and return whether that succeeded. Never waits.

        After a success, no transaction can begin, and the caller must enter :meth:`apply`, which then need not wait.
        """
        if not self._mutex.acquire(blocking=False):
            return False
        try:
            self._applying = self._write_lock is None and not self._speculative.in_transaction
            return self._applying
        finally:
            self._mutex.release()

    def replaced(self) -> None:
        """Forget this node's unapplied COMMITs, whose outcomes will never arrive because the content was replaced.

        Call within :meth:`apply`.
        """
        with self._mutex:
            self._committing = []

    @contextmanager
    def without_speculation(self) -> Iterator[None]:
        """Keep the speculative connection closed while the database file is replaced. Call within :meth:`apply`."""
        with self._mutex:
            self._committing = []
            self._speculative.close()
        try:
            yield
        finally:
            with self._mutex:
                self._speculative.open()

    def close(self) -> None:
        """Roll back and close the speculative connection."""
        with self.apply():
            self._speculative.close()

    @contextmanager
    def _preempting(self) -> Iterator[None]:
        """Hold the mutex with the speculative connection rolled back, interrupting any running statement."""
        on_interruption(self._unlock)
        while not self._mutex.acquire(timeout=INTERRUPT_INTERVAL_SECONDS):
            write_lock = self._write_lock
            if write_lock is not None and write_lock.timer.busy:
                write_lock.moved = True
                self._speculative.interrupt()
        try:
            self._roll_back()
            yield
        finally:
            self._mutex.release()

    def _applied(self, outcomes: Iterable[tuple[RequestId, Outcome]]) -> None:
        with self._mutex:
            if not self._committing:
                return
            decided = dict(outcomes)
            kept = [committing for committing in self._committing if committing.request not in decided]
            if len(kept) == len(self._committing):
                return
            if any(decided[c.request].status is not Status.DONE for c in self._committing if c.request in decided):
                kept = []  # transactions that ran on top of a failed one have a wrong base, and will fail too
            self._committing = kept

    @contextmanager
    def _mutex_in_time(self, write_lock: WriteLockRequest, left: Callable[[], float]) -> Iterator[None]:
        on_interruption(self._unlock)
        while not self._mutex.acquire(timeout=POLL_SECONDS):
            self._check_lease(write_lock)
            if left() <= 0:
                raise LeaseLost("a statement of another transaction cannot be interrupted")
        try:
            yield
        finally:
            self._mutex.release()

    def _unlock(self) -> None:
        with suppress(RuntimeError):  # this thread does not hold it
            self._mutex.release()

    # Under the mutex --------------------------------------------------------------------------------------

    def _stack_unless_interrupted(self, write_lock: WriteLockRequest, pragmas: Mapping[str, int]) -> Base | None:
        # The interrupting thread is waiting for the mutex, gets the mutex next, and notifies _settled when done.
        try:
            return self._stack(write_lock, pragmas)
        except BaseException as error:
            if is_interruption(error):
                self._speculative.recover(error)
            elif isinstance(error.__cause__ if isinstance(error, NodeFault) else error, apsw.InterruptError):
                return None
            raise

    def _stack(self, write_lock: WriteLockRequest, pragmas: Mapping[str, int]) -> Base | None:
        """Begin a new transaction on top of the pending COMMITs, and return the transaction's base.

        The COMMITs are run again if the speculative connection was rolled back. Return None if the transaction must
        wait until some of the COMMITs are applied.
        """
        speculative = self._speculative
        below = self._committing
        if len(below) >= MAX_PENDING_COMMITS or any(
            committing.alone or write_lock.needs_committed for committing in below
        ):
            return None
        if not speculative.in_transaction:
            base: Base = speculative.begin(pragmas)
            self._pragmas = dict(pragmas)
            for committing in below:
                if not self._again(committing):
                    return None
        else:
            assert speculative.base is not None
            base = speculative.base
        if below:
            if self._pragmas.get("foreign_keys", 1) != pragmas.get("foreign_keys", 1):
                return None  # SQLite ignores the pragma within a transaction
            speculative.begin_on_top(pragmas)
            base = Base(base.lineage, base.version + len(below), below[-1].request.to_bytes())
        speculative.record(takes_locks=write_lock.author.takes_locks, meets_locks=write_lock.meets_locks)
        return base

    def _again(self, committing: Committing) -> bool:
        """Run a pending COMMIT's statements again. Return False if that does not reproduce their results."""
        transaction = decode_transaction(committing.payload)
        if transaction.pragmas.get("foreign_keys", 1) != self._pragmas.get("foreign_keys", 1):
            return False
        self._speculative.begin_on_top(transaction.pragmas)
        for statement in transaction.statements:
            try:
                digest = result_digest(0, self._speculative.execute(statement))
            except StatementError as error:
                digest = result_digest(error.applied_code, None)
            if statement.expect is not None and digest != statement.expect:
                return False
        self._speculative.keep()
        return True

    def _roll_back(self) -> None:
        if self._write_lock is not None:
            self._write_lock.moved = True
        self._speculative.rollback()

    def _check_lease(self, write_lock: WriteLockRequest) -> None:
        if write_lock.ended is not None:
            raise Ended(write_lock.ended)
        if write_lock.lost is not None:
            raise LeaseLost(write_lock.lost)

    def _check(self, write_lock: WriteLockRequest) -> None:
        self._check_lease(write_lock)
        if write_lock.moved and self._write_lock is write_lock:
            raise Moved

    def _check_place(self, write_lock: WriteLockRequest) -> None:
        if self._write_lock is not write_lock:
            write_lock.lost = write_lock.lost or "another transaction of this node took its place"
        self._check(write_lock)


def _is_cheap_to_replay(commands: Sequence[Command], results: list[Ran]) -> bool:
    """Return whether the last command is a new statement that a read committed transaction can replay cheaply.

    Such a statement is either left out of a replay, or replaced by SQL that names its rows and their values.
    """
    if not results or isinstance(commands[-1], Replay) or statement_of(commands[-1]).expect is not None:
        return False
    access_set = None if isinstance(results[-1], StatementError) else results[-1].access_set
    return access_set is None or access_set.is_row_local


class _Working:
    """A context manager that reports a transaction's work to its timer. Use under WriterArbiter's mutex.

    Entering raises Moved or LeaseLost if the holder's transaction is no longer on the speculative connection.
    This is a class rather than a generator because a class is faster, and every statement uses one.
    """

    __slots__ = ("_arbiter", "_write_lock", "replayed")

    def __init__(self, arbiter: WriterArbiter, write_lock: WriteLockRequest) -> None:
        self._arbiter = arbiter
        self._write_lock = write_lock
        self.replayed = 1.0

    def __enter__(self) -> _Working:
        self._arbiter._check_place(self._write_lock)
        self._write_lock.timer.begin_work(statement=True)
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._write_lock.timer.end_work(replayed=self.replayed)
        if isinstance(exc_info[1], BaseException) and is_interruption(exc_info[1]):
            self._write_lock.moved = True
            self._arbiter._speculative.recover(exc_info[1])
            return
        if isinstance(exc_info[1], apsw.InterruptError):
            # Even if the interrupt was meant for the previous statement, the transaction is run again.
            self._arbiter._roll_back()
            self._arbiter._check(self._write_lock)
