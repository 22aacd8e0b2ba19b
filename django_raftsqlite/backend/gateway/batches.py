"""A process's queue of writes, which take effect in order and are combined into few requests to the cluster.

In this package, a *batch* is a list of statements that a caller queues with one call.
"""

from __future__ import annotations

import logging
import multiprocessing
import os
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from itertools import islice
from multiprocessing.util import Finalize
from typing import Any, NamedTuple, Protocol, cast

from ...core.common.clock import monotonic
from ...core.common.interruptions import Condition, Event, Future, is_done, raise_if_interruption
from ...core.common.shortages import outlives_shortages, start_thread
from ...core.driver import reading
from ...core.driver.connection import Connection
from ...core.driver.errors import from_statement
from ...core.exceptions import (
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
from ...core.node.api import LeaseLost, NeedsDryRun, Node
from ...core.node.messages.locks import Access
from ...core.node.registry import open_node
from ...core.sqlite.entry import Column, Counts, Fence, Result, Statement
from ...core.sqlite.errors import StatementError
from ...core.sqlite.sql.direct_writes import Schema
from ...core.sqlite.text import CONTROL, traits

logger = logging.getLogger("django_raftsqlite.batches")

Asked = tuple[str, Any]
"""A statement's SQL and parameters."""
Answer = Result | Exception
"""The outcome of a statement: its result, or the exception that a connection would have raised."""

MOST_WAITING = 1024
MOST_BYTES = 16 * 1024 * 1024
"""The limits of the queue: the number of batches, and the total bytes of their SQL and parameters."""

TOGETHER = 1000
TOGETHER_BYTES = 256 * 1024
"""The limits for combining batches into one request: the number of statements, and their total bytes."""

GRACE_SECONDS = 0.5
"""The seconds beyond a batch's deadline for which a caller still waits for the outcome."""
MIN_WAIT_SECONDS = 0.1
"""The shortest timeout, in seconds, that a request or a statement gets, however near its batch's deadline is."""
STALLED_SECONDS = 0.5
"""Seconds without progress after which the queue counts as stalled, as by a lost leader or a long transaction."""
TOLD_EVERY = 10.0
"""The minimum number of seconds between two log messages about dropped writes."""

THREAD = "raftsqlite-batches"
_REFUSED = CONTROL | {"SAVEPOINT", "RELEASE"}
OUTAGES = (Unavailable, LeaseTimeout, CommitOutcomeUnknown, HostLost)
"""The errors that are caused by the state of the cluster, not by the statement."""


class Limit(NamedTuple):
    """A time limit for the statements whose SQL is in ``texts``.

    Such a statement runs in a transaction, inside ``with within(connection)``, which may abort the transaction.
    """

    texts: frozenset[str]
    within: Callable[[Connection], AbstractContextManager[object]]


class Batch(NamedTuple):
    """A list of queued statements. ``groups`` are the sizes of its parts, each of which succeeds or fails as a whole.

    ``deadline`` is the monotonic time by which the batch must be sent. Cancelling the future ``answers`` withdraws an
    unsent batch. ``fences`` are the locks that must still be held when the batch is applied. ``counts`` are what
    `changes()` and related functions give before its first statement. ``size`` is what the batch counts towards
    MOST_BYTES.
    """

    statements: Sequence[Asked]
    groups: Sequence[int]
    deadline: float
    size: int
    answers: Future[list[Answer]]
    limit: Limit | None = None
    fences: tuple[Fence, ...] = ()
    counts: Counts | None = None
    atomic: bool = False


def check(statements: Sequence[Asked]) -> None:
    """Raise ProgrammingError if a batch is empty, or contains transaction control such as BEGIN or SAVEPOINT."""
    if not statements:
        raise ProgrammingError("there are no statements in the batch")
    for sql, _ in statements:
        if (verb := traits(sql).verb) in _REFUSED:
            raise ProgrammingError(f"{verb} is not allowed in a batch: an atomic batch is already a transaction")


def require_results(answers: list[Answer]) -> list[Result]:
    """Return the results of a batch, or raise its first error."""
    for answer in answers:
        if isinstance(answer, Exception):
            raise answer
    return cast("list[Result]", answers)


class Sender:
    """A queue that sends one process's batches to one node, in order.

    A background thread sends one request at a time, and combines the batches that arrive meanwhile into the next
    request. Ordering and backpressure therefore need no coordination with other processes. A batch that contains more
    than direct writes runs separately, at its place in the order.

    Any thread may call the public methods. ``_changed`` guards the queue. All other state belongs to the background
    thread, which starts with the first batch and ends with :meth:`close`.
    """

    def __init__(self, node: Node, timeout: float) -> None:
        self.node = node
        self._ordered = node.ordered()
        self._timeout = timeout
        self._changed = Condition()
        self._waiting: deque[Batch] = deque()
        self._bytes = 0
        # The batches that the background thread has taken from the queue, and is executing.
        self._at_work: list[Batch] = []
        # The monotonic time of the queue's last progress, from which STALLED_SECONDS count.
        self._moved = 0.0
        # Whether the last combined request ended in Unavailable or CommitOutcomeUnknown.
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
        groups: Sequence[int] = (),
        limit: Limit | None = None,
        fences: tuple[Fence, ...] = (),
        counts: Counts | None = None,
    ) -> Future[list[Answer]]:
        """Queue a batch, and return a future of each statement's result or error.

        An atomic batch's answers end at the first error. If the whole request fails, the future raises that error.
        The future's callbacks must not wait for another batch. A batch that is not sent within ``timeout`` seconds
        (default: the node's timeout) is not executed.

        If the queue is full, a ``patient`` call waits up to the timeout for space, and a ``paced`` call waits as long
        as the queue makes progress. Raise Unavailable if the queue is still full, or is closed.
        """
        check(statements)
        seconds = self._timeout if timeout is None else timeout
        deadline = monotonic() + seconds
        groups = [len(statements)] if atomic else groups or [1] * len(statements)
        batch = Batch(tuple(statements), groups, deadline, _size(statements), Future(), limit, fences, counts, atomic)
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
        counts: Counts | None = None,
    ) -> list[Answer]:
        """Queue a batch as :meth:`send` does, and wait for each statement's result or error.

        Raise Unavailable or LeaseTimeout if the batch was certainly not executed, or else CommitOutcomeUnknown.
        """
        seconds = self._timeout if timeout is None else timeout
        answers = self.send(statements, atomic=atomic, timeout=seconds, fences=fences, counts=counts)
        if is_done(answers, seconds + GRACE_SECONDS):
            return answers.result()
        if answers.cancel():
            raise _too_late()
        raise CommitOutcomeUnknown("no answer in time: the write may or may not have been committed")

    def flush(self, timeout: float | None = None) -> bool:
        """Wait until the batches queued so far have finished. Return False after ``timeout`` seconds."""
        with self._changed:
            earlier = {batch.answers for batch in (*self._at_work, *self._waiting)}
            return self._changed.wait_for(
                lambda: not (left := self._at_work or self._waiting) or left[0].answers not in earlier,
                self._timeout if timeout is None else timeout,
            )

    def flush_fenced(self, fence: Fence) -> None:
        """Wait until the batches that require the lock ``fence`` have finished, or their deadlines have passed."""
        with self._changed:
            fenced = [batch for batch in (*self._at_work, *self._waiting) if fence in batch.fences]
        deadline = max([monotonic(), *(batch.deadline for batch in fenced)]) + GRACE_SECONDS
        for batch in fenced:
            is_done(batch.answers, deadline - monotonic())

    def close(self) -> None:
        """Wait up to the timeout for queued batches, fail the unsent ones, and end the thread. Idempotent."""
        with self._changed:
            self.closed = True
        self.flush()
        with self._changed:
            left, self._waiting = self._waiting, deque()
            self._changed.notify_all()
        for batch in left:
            if batch.answers.set_running_or_notify_cancel():
                batch.answers.set_exception(Unavailable("the write was not sent: this process ended", "too slow"))

    # ---- the background thread

    def _has_room(self, batch: Batch) -> bool:
        """Return whether ``batch`` fits into the queue. An empty queue accepts even an oversized batch."""
        full = len(self._waiting) >= MOST_WAITING or self._bytes + batch.size > MOST_BYTES
        return self.closed or not full or not self._waiting

    def _start(self) -> None:
        thread = threading.Thread(target=self._work, name=THREAD, daemon=True)
        start_thread(thread)
        self._thread = thread
        if multiprocessing.parent_process() is not None:
            Finalize(self, self.close, exitpriority=1)  # A multiprocessing child does not run atexit handlers.

    @outlives_shortages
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
        """Wait for batches, and dequeue as many as fit into one request. Return [] when the thread must end."""
        taken: list[Batch] = []
        statements = size = 0
        with self._changed:
            self._at_work = []
            while not taken:
                self._changed.notify_all()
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
            self._moved = monotonic()
            self._at_work = taken
            self._changed.notify_all()
        return taken

    def _settle(self, connection: Connection, batches: list[Batch]) -> None:
        """Execute ``batches`` in order, combining neighbours where possible, and resolve their futures."""
        rest = deque(batches)
        while rest:
            if monotonic() >= rest[0].deadline:
                rest.popleft().answers.set_exception(_too_late())
                continue
            schema = connection.schema()
            together = self._combinable(connection, rest, schema)
            if not together:
                self._run_alone(rest.popleft())
            elif self._send_together(connection, together, schema):
                for _ in together:
                    rest.popleft()

    def _combinable(
        self, connection: Connection, rest: deque[Batch], schema: Schema
    ) -> list[tuple[Batch, list[Statement]]]:
        """Return the first batches of ``rest`` that can share one request, each with its direct writes."""
        together: list[tuple[Batch, list[Statement]]] = []
        for batch in rest:
            if batch.limit or batch.fences != rest[0].fences:
                break  # Fences apply to the whole request.
            if self._in_outage and abs(batch.deadline - rest[0].deadline) > GRACE_SECONDS / 4:
                break  # Each caller must learn by its own deadline that its batch was not sent.
            statements = [connection.batchable_statement(*asked, schema) for asked in batch.statements]
            plain = [statement for statement in statements if statement is not None]
            if len(plain) != len(statements):
                break
            together.append((batch, plain))
        return together

    def _send_together(
        self, connection: Connection, together: list[tuple[Batch, list[Statement]]], schema: Schema
    ) -> bool:
        """Send batches of direct writes in one request, and resolve their futures.

        Return False, with nothing executed, if the ``schema`` has changed.
        """
        batches = [batch for batch, _ in together]
        try:
            groups = self._submit(connection, together, schema)
        except LeaseLost:
            connection.forget_schema()
            return False
        except (StatementError, NeedsDryRun):
            # A statement rolled back the request (ON CONFLICT ROLLBACK), or may meet a row lock. Nothing was kept.
            for batch in batches:
                self._run_alone(batch)
            return True
        except Error as error:
            self._fail_together(batches, error)
            return True
        self._in_outage = False
        for batch in batches:
            answers = [answer for _ in batch.groups for answer in next(groups)]
            batch.answers.set_result([from_statement(a) if isinstance(a, StatementError) else a for a in answers])
        return True

    def _submit(
        self, connection: Connection, together: list[tuple[Batch, list[Statement]]], schema: Schema
    ) -> Iterator[Sequence[Answer]]:
        """Send one request, and return the answers of each group of statements, in order."""
        batches = [batch for batch, _ in together]
        statements = [statement for _, of_batch in together for statement in of_batch]
        texts = {statement.sql for statement in statements}
        groups = self._ordered.submit_groups(
            statements,
            [size for batch in batches for size in batch.groups],
            timeout=max(max(batch.deadline for batch in batches) - monotonic(), MIN_WAIT_SECONDS),
            definitions=schema.definitions,
            access=Access(sorted({lock for sql in texts for lock in connection.table_locks(sql, schema)})),
            fences=batches[0].fences,
        )
        return iter(groups)

    def _fail_together(self, batches: list[Batch], error: Error) -> None:
        """Fail each batch with the ``error`` of their shared request.

        After WriteAborted, which one batch may have caused for all, each runs again alone if its deadline allows.
        """
        self._in_outage = isinstance(error, Unavailable | CommitOutcomeUnknown)
        for batch in batches:
            if isinstance(error, WriteAborted) and len(batches) > 1 and monotonic() < batch.deadline:
                self._run_alone(_tried_first(batch))  # Any of the batches may have caused the abort.
            else:
                batch.answers.set_exception(error)

    def _run_alone(self, batch: Batch) -> None:
        """Run one batch on a new connection, so that no connection state carries over to later batches."""
        try:
            with closing(Connection(self._ordered, timeout=self._timeout, patient=False)) as connection:
                connection.fences = batch.fences
                connection._counting.continue_from(batch.counts or Counts(0, 0, 0))
                is_one = batch.groups[0] == len(batch.statements) > 1
                answers = (_run_all if is_one else _run_each)(connection, batch)
        except Exception as error:
            batch.answers.set_exception(error)
        else:
            self._moved = monotonic()  # progress: a long series of lone batches must not look like a stall
            batch.answers.set_result(answers)


def _tried_first(batch: Batch) -> Batch:
    """Return a copy of ``batch`` whose statements are all dry-run before they enter the log."""
    seconds = batch.deadline - monotonic()
    texts = frozenset(sql for sql, _ in batch.statements)
    return batch._replace(limit=Limit(texts, lambda connection: ended_after(connection, seconds, "its timeout")))


def _too_late() -> Unavailable:
    return Unavailable("the write was not sent: this process's earlier writes took too long", "too slow")


def _run_each(connection: Connection, batch: Batch) -> list[Answer]:
    answers: list[Answer] = []
    left = iter(batch.statements)
    for group in ([*islice(left, size)] for size in batch.groups):
        if answers and (isinstance(answers[-1], OUTAGES) or monotonic() >= batch.deadline):
            answers.append(_too_late())
            continue
        try:
            connection.timeout = max(batch.deadline - monotonic(), MIN_WAIT_SECONDS)
            # A write keeps its rows if it fails only at returning them, as for text that is not UTF-8.
            is_atomic = len(group) > 1 or (batch.atomic and traits(group[0][0]).dml)
            if is_atomic or (batch.limit and group[0][0] in batch.limit.texts):
                answers += _run_all(connection, batch._replace(statements=group))
            else:
                answers.append(run(connection, group[0]))
        except Exception as error:
            raise_if_interruption(error)
            if isinstance(error, OUTAGES) and not answers:
                raise
            answers.append(error)
    return answers


def _run_all(connection: Connection, batch: Batch) -> list[Answer]:
    answers: list[reading.Answer] = []
    counts = connection._counting.peek()

    def work() -> None:
        answers.clear()
        connection._counting.continue_from(counts)
        with batch.limit.within(connection) if batch.limit else nullcontext():
            for asked in batch.statements:
                connection.timeout = max(batch.deadline - monotonic(), MIN_WAIT_SECONDS)
                answers.append(_run(connection, asked))

    try:
        run_together(connection, work, batch.deadline)
    except (TransactionConflict, WriteAborted, LockLost, *OUTAGES):  # These concern the whole batch.
        raise
    except Exception as error:
        raise_if_interruption(error)
        # COMMIT finds a deferred foreign key violation after all statements ran. The error replaces the last result.
        return [*map(_result, answers[: len(batch.statements) - 1]), error]
    return [*map(_result, answers)]


def run_together(connection: Connection, work: Callable[[], object], deadline: float) -> None:
    """Call ``work`` in a transaction and commit. After a conflict, retry until ``deadline`` (a monotonic time).

    Errors of ``work`` and of COMMIT propagate. Nothing was then committed, unless the error is CommitOutcomeUnknown.
    """
    while True:
        try:
            connection.execute("BEGIN IMMEDIATE")
            work()
            connection.commit()
            return
        except BaseException as error:
            connection.rollback()
            if not isinstance(error, TransactionConflict) or monotonic() >= deadline:
                raise


@contextmanager
def ended_after(connection: Connection, seconds: float, by: str) -> Iterator[Event]:
    """Abort the open transaction, even during a statement, if the ``with`` block takes longer than ``seconds``.

    Yield an event that is set when the time runs out. ``by`` names the cause in the transaction's error message.
    """
    transaction = connection.transaction
    assert transaction is not None
    done = Event()
    late = Event()

    def watch() -> None:
        while not done.wait(MIN_WAIT_SECONDS if late.is_set() else seconds):
            late.set()
            with suppress(Error):  # The node may not have registered the transaction yet.
                host = open_node(connection.node.config).backend()
                host.end_transaction(transaction.activity.id, by, timeout=connection.timeout)

    start_thread(threading.Thread(target=watch, name="raftsqlite-time-limit", daemon=True))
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
    """Convert ``answer`` to a Result. Call this after the transaction has ended, as a rerun can change the rowid."""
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
    """An object that counts events for the metrics: a node or a gateway."""

    def note(self, what: str, count: int = 1) -> None: ...


def count_dropped(node: _Counting, why: Exception) -> None:
    """Record in the metrics and the log that a background write was dropped because of the error ``why``."""
    _dropped.add(node, why)


class DropLog:
    """Counts dropped writes, and logs ``text`` now and then. Any thread may use it; a race only miscounts."""

    def __init__(self, log: logging.Logger, text: str) -> None:
        self._log = log
        self._text = text
        self._count = 0
        self._told = -TOLD_EVERY

    def add(self, node: _Counting, why: object) -> None:
        node.note("dropped")
        self.tell(why)

    def tell(self, why: object) -> None:
        """Log a failure that does not count for the metric."""
        self._count += 1
        now = monotonic()
        if now - self._told >= TOLD_EVERY:
            count, self._count, self._told = self._count, 0, now
            self._log.warning("%s (%d): %s", self._text, count, why)


_dropped = DropLog(logger, "writes that nobody waited for were dropped")

_mutex = threading.Lock()
_senders: dict[Node, Sender] = {}


def sender(node: Node, timeout: float) -> Sender:
    """Return this process's only Sender for ``node``. The Sender is closed automatically before the node closes."""
    with _mutex:
        if node not in _senders:
            _senders[node] = Sender(node, timeout)
            node.before_close.append(lambda: _close(node))
        return _senders[node]


def flush_fenced(node: Node, fence: Fence) -> None:
    """Wait for this process's queued batches that require the lock ``fence``, if there are any."""
    if (found := _senders.get(node)) is not None:
        found.flush_fenced(fence)


def _close(node: Node) -> None:
    with _mutex:
        found = _senders.pop(node, None)
    if found is not None:
        found.close()


def _forget_in_child() -> None:
    """Discard the inherited Senders in a forked child. The parent still sends the batches that it had queued."""
    global _mutex  # noqa: PLW0603 - it may be held by a thread that does not exist here
    _mutex = threading.Lock()
    _senders.clear()


os.register_at_fork(after_in_child=_forget_in_child)
