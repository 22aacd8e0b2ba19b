"""Writes that a process hands over: they take effect in that order, several of them in one request."""

from __future__ import annotations

import logging
import multiprocessing
import os
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from multiprocessing.util import Finalize
from typing import Any, NamedTuple, Protocol

from ..common.clock import monotonic
from ..dbapi import reading
from ..dbapi.connection import Connection
from ..dbapi.errors import from_statement
from ..exceptions import (
    CommitOutcomeUnknown,
    Error,
    HostLost,
    LeaseTimeout,
    LockLost,
    ProgrammingError,
    TransactionConflict,
    Unavailable,
    WriteAborted,
)
from ..node.api import LeaseLost, Node
from ..node.registry import open_node
from ..sqlite.entry import Column, Fence, Result, Statement
from ..sqlite.errors import StatementError
from ..sqlite.text import CONTROL, traits

logger = logging.getLogger("django_raftsqlite.batches")

Asked = tuple[str, Any]
"""A statement's text, and its parameters."""
Answer = Result | Exception
"""What a statement gave: its result, or the error that it raises on a connection."""

MOST_WAITING = 1024
MOST_BYTES = 16 * 1024 * 1024
"""How much may wait to be sent: batches, and bytes of their texts and parameters."""

TOGETHER = 1000
TOGETHER_BYTES = 256 * 1024
"""What one request takes of it: statements, and bytes."""

GRACE_SECONDS = 0.5
MIN_WAIT_SECONDS = 0.1
STALLED_SECONDS = 0.5
"""Seconds after which a request counts as stalled: there is no leader, or a transaction is in its way."""
TOLD_EVERY = 10.0
"""Seconds from one line in the log about writes that were dropped to the next."""

_REFUSED = CONTROL | {"SAVEPOINT", "RELEASE"}
OUTAGES = (Unavailable, LeaseTimeout, CommitOutcomeUnknown, HostLost)
"""The errors that are not a statement's own."""


class Limit(NamedTuple):
    """Statements with one of these ``texts`` run in a transaction, and ``within`` a block that may end it."""

    texts: frozenset[str]
    within: Callable[[Connection], AbstractContextManager[object]]


class Batch(NamedTuple):
    """Statements that were handed over. ``atomic``: all are kept, or none; otherwise each is for itself.

    ``deadline`` is a monotonic time; ``answers`` are cancelled where nobody wants it to be sent any more.
    ``fences`` are the locks that must be held when it is applied.
    """

    statements: Sequence[Asked]
    atomic: bool
    deadline: float
    size: int
    answers: Future[list[Answer]]
    limit: Limit | None = None
    fences: tuple[Fence, ...] = ()

    @property
    def groups(self) -> list[int]:
        """The numbers of statements that are kept together."""
        return [len(self.statements)] if self.atomic else [1] * len(self.statements)


def check(statements: Sequence[Asked]) -> None:
    """Raise ProgrammingError for what no batch can have."""
    if not statements:
        raise ProgrammingError("there are no statements in the batch")
    for sql, _ in statements:
        if (verb := traits(sql).verb) in _REFUSED:
            raise ProgrammingError(f"{verb} is not allowed in a batch: an atomic batch is already a transaction")


class Sender:
    """Sends the batches of one process to one node, in the order in which they were handed over.

    A thread has one request under way at a time, and puts what comes meanwhile into the next. So order, and how much
    may wait, need no agreement with anybody. Statements that are not :mod:`~..sqlite.sql.direct_writes` go in a
    transaction of their own, in their turn.

    Any thread may call it. ``_changed`` guards what waits; all else belongs to the thread, which begins with the
    first batch and ends with :meth:`close`.
    """

    def __init__(self, node: Node, timeout: float) -> None:
        self.node = node
        self._ordered = node.ordered()
        self._timeout = timeout
        self._changed = threading.Condition()
        self._waiting: deque[Batch] = deque()
        self._bytes = 0
        self._at_work: list[Batch] = []
        self._moved = 0.0
        self._in_outage = False
        self.closed = False
        self._thread: threading.Thread | None = None

    def send(
        self,
        statements: Sequence[Asked],
        *,
        atomic: bool = True,
        timeout: float | None = None,
        patient: bool = True,
        paced: bool = False,
        limit: Limit | None = None,
        fences: tuple[Fence, ...] = (),
    ) -> Future[list[Answer]]:
        """Hand statements over, and return at once. The future gets an answer for each, up to what undid them all.

        What is not sent within ``timeout`` seconds (default: the node's) is not executed. If too much waits already,
        this waits for room, or raises Unavailable at once if it is not ``patient``. A ``paced`` call waits for room
        only until the queue stalls. The future raises what ended the whole request; a callback of it is not to wait
        for another batch.
        """
        check(statements)
        seconds = self._timeout if timeout is None else timeout
        deadline = monotonic() + seconds
        batch = Batch(tuple(statements), atomic, deadline, _size(statements), Future(), limit, fences)
        with self._changed:
            while paced and not self._has_room(batch) and (left := self._moved + STALLED_SECONDS - monotonic()) > 0:
                self._changed.wait(left)
            if not self._has_room(batch) and not (
                patient and self._changed.wait_for(lambda: self._has_room(batch), seconds)
            ):
                raise Unavailable(
                    f"the write was not sent: {len(self._waiting)} batches are already waiting", "too slow"
                )
            if self.closed:
                raise Unavailable("the write was not sent: this process is about to end", "failed")
            if self._thread is None:
                self._start()
            if not self._waiting and not self._at_work:
                self._moved = monotonic()
            self._waiting.append(batch)
            self._bytes += batch.size
            self._changed.notify_all()
        return batch.answers

    def execute(
        self,
        statements: Sequence[Asked],
        *,
        atomic: bool = True,
        timeout: float | None = None,
        fences: tuple[Fence, ...] = (),
    ) -> list[Answer]:
        """Hand statements over and wait for their answers; see :meth:`send`.

        Raises Unavailable and LeaseTimeout (surely not executed), and CommitOutcomeUnknown.
        """
        seconds = self._timeout if timeout is None else timeout
        answers = self.send(statements, atomic=atomic, timeout=seconds, fences=fences)
        try:
            return answers.result(seconds + GRACE_SECONDS)
        except TimeoutError:
            if answers.cancel():
                raise _too_late() from None
            raise CommitOutcomeUnknown("no answer in time: the write may or may not have been committed") from None

    def flush(self, timeout: float | None = None) -> bool:
        """Return when all that was handed over is settled; False when that takes more than ``timeout`` seconds."""
        with self._changed:
            return self._changed.wait_for(
                lambda: not self._waiting and not self._at_work, self._timeout if timeout is None else timeout
            )

    def flush_earlier(self, timeout: float) -> bool:
        """Wait as :meth:`flush` does, but not for what is handed over meanwhile."""
        with self._changed:
            earlier = [batch.answers for batch in (*self._at_work, *self._waiting)]
        return not wait(earlier, timeout).not_done

    def flush_fenced(self, fence: Fence) -> None:
        """Return when the batches under a lock are settled, or their time is up."""
        with self._changed:
            fenced = [batch for batch in (*self._at_work, *self._waiting) if fence in batch.fences]
        if fenced:
            left = max(batch.deadline for batch in fenced) - monotonic()
            wait([batch.answers for batch in fenced], max(left, 0.0) + GRACE_SECONDS)

    @property
    def waiting(self) -> int:
        """How many batches are not sent yet."""
        return len(self._waiting)

    def close(self) -> None:
        """Settle what was handed over, as far as the timeout allows, and end the thread. Idempotent."""
        with self._changed:
            self.closed = True
        self.flush()
        with self._changed:
            left, self._waiting = self._waiting, deque()
            self._changed.notify_all()
        for batch in left:
            if batch.answers.set_running_or_notify_cancel():
                batch.answers.set_exception(Unavailable("the write was not sent: this process ended", "too slow"))

    # ---- the thread

    def _has_room(self, batch: Batch) -> bool:
        """Whether it may wait with the others; one that is larger than the limit waits alone."""
        full = len(self._waiting) >= MOST_WAITING or self._bytes + batch.size > MOST_BYTES
        return self.closed or not full or not self._waiting

    def _start(self) -> None:
        self._thread = threading.Thread(target=self._work, name="raftsqlite-batches", daemon=True)
        self._thread.start()
        if multiprocessing.parent_process() is not None:
            Finalize(self, self.close, exitpriority=1)  # such a process ends without what atexit knows

    def _work(self) -> None:
        connection: Connection | None = None
        while batches := self._next():
            try:
                connection = connection or Connection(self._ordered, timeout=self._timeout)
                self._settle(connection, batches)
            except Exception as error:
                for batch in batches:
                    if not batch.answers.done():
                        batch.answers.set_exception(error)
        if connection is not None:
            connection.close()

    def _next(self) -> list[Batch]:
        """Wait for batches, and take as many as go together; none when the thread is to end."""
        taken: list[Batch] = []
        statements = size = 0
        with self._changed:
            self._at_work = []
            self._changed.notify_all()
            while not taken:
                self._changed.wait_for(lambda: self._waiting or self.closed)
                if not self._waiting:
                    return []
                while self._waiting:
                    batch = self._waiting[0]
                    statements += len(batch.statements)
                    size += batch.size
                    if taken and (statements > TOGETHER or size > TOGETHER_BYTES):
                        break
                    self._waiting.popleft()
                    self._bytes -= batch.size
                    if batch.answers.set_running_or_notify_cancel():
                        taken.append(batch)
            self._at_work, self._moved = taken, monotonic()
            self._changed.notify_all()
        return taken

    def _settle(self, connection: Connection, batches: list[Batch]) -> None:
        """Give each batch its answers."""
        rest = deque(batches)
        while rest:
            if monotonic() >= rest[0].deadline:
                rest.popleft().answers.set_exception(_too_late())
                continue
            together: list[tuple[Batch, list[Statement]]] = []
            schema = connection.schema()
            for batch in rest:
                if batch.limit or batch.fences != rest[0].fences:  # fences belong to the whole request
                    break
                if self._in_outage and abs(batch.deadline - rest[0].deadline) > GRACE_SECONDS / 4:
                    break  # each author must hear in time that its batch was not sent
                statements = [connection.batchable_statement(*asked, schema) for asked in batch.statements]
                plain = [statement for statement in statements if statement is not None]
                if len(plain) != len(statements):
                    break
                together.append((batch, plain))
            if not together:
                self._run_alone(rest.popleft())
            elif self._send_together(connection, together, schema.definitions):
                for _ in together:
                    rest.popleft()

    def _send_together(
        self, connection: Connection, together: list[tuple[Batch, list[Statement]]], definitions: int | None
    ) -> bool:
        """Send plain batches in one request; False where the schema is another by now, and nothing was executed."""
        batches = [batch for batch, _ in together]
        try:
            groups = iter(
                self._ordered.submit_groups(
                    [statement for _, statements in together for statement in statements],
                    [size for batch in batches for size in batch.groups],
                    timeout=max(max(batch.deadline for batch in batches) - monotonic(), MIN_WAIT_SECONDS),
                    definitions=definitions,
                    fences=batches[0].fences,
                )
            )
        except LeaseLost:
            connection.forget_schema()
            return False
        except StatementError:
            # One of them ends the whole transaction (ON CONFLICT ROLLBACK), so nothing was kept.
            for batch in batches:
                self._run_alone(batch)
            return True
        except Error as error:
            self._in_outage = isinstance(error, Unavailable | CommitOutcomeUnknown)
            for batch in batches:
                if isinstance(error, WriteAborted) and len(batches) > 1 and monotonic() < batch.deadline:
                    self._run_alone(_tried_first(batch))  # nobody knows which of them is to blame
                else:
                    batch.answers.set_exception(error)
            return True
        self._in_outage = False
        for batch in batches:
            answers = [answer for _ in batch.groups for answer in next(groups)]
            batch.answers.set_result([from_statement(a) if isinstance(a, StatementError) else a for a in answers])
        return True

    def _run_alone(self, batch: Batch) -> None:
        """Run a batch on a connection of its own, of which nothing is left over."""
        run = _run_all if batch.atomic and len(batch.statements) > 1 else _run_each
        try:
            connection = Connection(self._ordered, timeout=self._timeout)
            try:
                connection.fences = batch.fences
                answers = run(connection, batch)
            finally:
                connection.close()
        except Exception as error:
            batch.answers.set_exception(error)
        else:
            batch.answers.set_result(answers)


def _tried_first(batch: Batch) -> Batch:
    """Return the batch with its statements in transactions, so that none goes into the log untried."""
    seconds = batch.deadline - monotonic()
    texts = frozenset(sql for sql, _ in batch.statements)
    return batch._replace(limit=Limit(texts, lambda connection: ended_after(connection, seconds, "its timeout")))


def _too_late() -> Unavailable:
    return Unavailable("the write was not sent: this process's earlier writes took too long", "too slow")


def _run_each(connection: Connection, batch: Batch) -> list[Answer]:
    answers: list[Answer] = []
    for asked in batch.statements:
        if answers and (isinstance(answers[-1], OUTAGES) or monotonic() >= batch.deadline):
            answers.append(_too_late())
            continue
        try:
            connection.timeout = max(batch.deadline - monotonic(), MIN_WAIT_SECONDS)
            if batch.limit and asked[0] in batch.limit.texts:
                answers += _run_all(connection, batch._replace(statements=[asked]))
            else:
                answers.append(run(connection, asked))
        except OUTAGES as error:
            if not answers:
                raise
            answers.append(error)
        except Exception as error:
            answers.append(error)
    return answers


def _run_all(connection: Connection, batch: Batch) -> list[Answer]:
    answers: list[reading.Answer] = []

    def work() -> None:
        answers.clear()
        with batch.limit.within(connection) if batch.limit else nullcontext():
            for asked in batch.statements:
                connection.timeout = max(batch.deadline - monotonic(), MIN_WAIT_SECONDS)
                answers.append(_run(connection, asked))

    try:
        run_together(connection, work, batch.deadline)
    except (TransactionConflict, WriteAborted, LockLost, *OUTAGES):  # of the whole batch, not of a statement
        raise
    except Exception as error:
        # An open foreign key is found by COMMIT, when all have answered.
        return [*map(_result, answers[: len(batch.statements) - 1]), error]
    return [*map(_result, answers)]


def run_together(connection: Connection, work: Callable[[], object], deadline: float) -> None:
    """Do ``work`` in one transaction, and again where another one came first, until ``deadline`` (monotonic).

    Raises what it raises, and what COMMIT does: then nothing of it was kept, unless that is CommitOutcomeUnknown.
    """
    while True:
        try:
            connection.execute("BEGIN IMMEDIATE")
            work()
            connection.commit()
        except TransactionConflict:
            connection.rollback()
            if monotonic() >= deadline:
                raise
        except BaseException:
            connection.rollback()
            raise
        else:
            return


@contextmanager
def ended_after(connection: Connection, seconds: float, by: str) -> Iterator[threading.Event]:
    """End the open transaction, even within a statement, if the block takes longer; the event is set then."""
    transaction = connection._executor.transaction
    assert transaction is not None
    done, late = threading.Event(), threading.Event()

    def watch() -> None:
        while not done.wait(MIN_WAIT_SECONDS if late.is_set() else seconds):
            late.set()
            with suppress(Error):  # the node may not know it yet
                host = open_node(connection.node.config).backend()
                host.end_transaction(transaction._id, by, timeout=connection.timeout)

    threading.Thread(target=watch, name="raftsqlite-time-limit", daemon=True).start()
    try:
        yield late
    finally:
        done.set()


def run(connection: Connection, asked: Asked) -> Result:
    """Run one statement on a connection, as part of its transaction if it has one."""
    return _result(_run(connection, asked))


def _run(connection: Connection, asked: Asked) -> reading.Answer:
    with connection.lock:
        answer = connection.run(*asked)
        if answer.stream is not None:
            answer.rows = [row for rows in answer.stream for row in rows]
    return answer


def _result(answer: reading.Answer) -> Result:
    """Return the answer as a result; the transaction must be over, since it may have given another rowid."""
    lastrowid = None if answer.inserted is None else answer.inserted.observe()
    columns = tuple(Column(*column) for column in answer.columns)
    return Result(columns or None, answer.rows, answer.rowcount, lastrowid)


def _size(statements: Sequence[Asked]) -> int:
    size = 0
    for sql, parameters in statements:
        values = parameters.values() if isinstance(parameters, Mapping) else parameters or ()
        size += len(sql) + sum(len(value) if isinstance(value, str | bytes) else 8 for value in values)
    return size


class _Counting(Protocol):
    """A node or its gateway."""

    def note(self, what: str, count: int = 1) -> None: ...


def count_dropped(node: _Counting, why: Exception) -> None:
    """Record in the metrics and the log that the cluster did not take a write which nobody waited for."""
    node.note("dropped")
    _dropped.add(why)


class _Dropped:
    """Says in the log how many writes were dropped, every few seconds. Any thread; a race costs a number."""

    def __init__(self) -> None:
        self._count = 0
        self._told = -TOLD_EVERY

    def add(self, why: Exception) -> None:
        """One more."""
        self._count += 1
        now = monotonic()
        if now - self._told >= TOLD_EVERY:
            count, self._count, self._told = self._count, 0, now
            logger.warning("writes that nobody waited for were dropped (%d): %s", count, why)


_dropped = _Dropped()

_mutex = threading.Lock()
_senders: dict[Node, Sender] = {}


def sender(node: Node, timeout: float) -> Sender:
    """The one Sender of this process for a node; closed before the node is."""
    with _mutex:
        found = _senders.get(node)
        if found is None:
            found = _senders[node] = Sender(node, timeout)
            node.before_close.append(lambda: _close(node))
        return found


def flush_fenced(node: Node, fence: Fence) -> None:
    """Wait for this process's batches under a lock, if it has any."""
    if (found := _senders.get(node)) is not None:
        found.flush_fenced(fence)


def _close(node: Node) -> None:
    with _mutex:
        found = _senders.pop(node, None)
    if found is not None:
        found.close()


def _forget_in_child() -> None:
    """A forked child has other nodes; what its parent has handed over, the parent sends."""
    global _mutex  # noqa: PLW0603 - it may be held by a thread that does not exist here
    _mutex = threading.Lock()
    _senders.clear()


os.register_at_fork(after_in_child=_forget_in_child)
