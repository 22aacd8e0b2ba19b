"""Batches of writes, sent as one request, with or without waiting for the results.

A process's batches take effect in the order of its calls. :mod:`~.gateway.batches` has the mechanism.
"""

from __future__ import annotations

import functools
import inspect
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from typing import Any, cast

from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.transaction import TransactionManagementError
from django.utils.asyncio import async_unsafe

from .backend.cached_tables import refuse_cached_tables
from .backend.configuration import configure
from .backend.consistency import AliasUsage, user_session
from .backend.gateway import Fence, Gateway, Result, adapt, batches, gateway, traits
from .backend.gateway.batches import OUTAGES, count_dropped
from .backend.gateway.connections import begun_by_test_case, has_node, in_own_transaction, send_after_commit
from .backend.placeholders import driver_style
from .backend.postgresql.agreement import check_queued, check_write
from .backend.postgresql.reader.series import prepare_all
from .backend.retrying import check_statement, note_commit
from .core import exceptions as driver
from .core.common.interruptions import raise_if_interruption

__all__ = [
    "SHOWN",
    "Answer",
    "Failed",
    "Result",
    "Statement",
    "code_of",
    "execute",
    "flush",
    "send",
]

logger = logging.getLogger("django_raftsqlite.batches")

Statement = str | tuple[str, Any]
"""A statement's text, alone or with its parameters, as for a Django cursor."""
Answer = Result | Exception
"""A statement's result (``columns``, ``rows``, ``rowcount`` and ``lastrowid``), or its ``django.db`` error."""
Failed = Callable[[Exception], object]

SHOWN = 200
"""The most characters of a statement that are logged. Parameters are never logged."""


@async_unsafe
def execute(
    statements: Sequence[Statement],
    *,
    atomic: bool = True,
    using: str = DEFAULT_DB_ALIAS,
    timeout: float | None = None,
) -> list[Answer]:
    """Run several statements in one request, and return their results.

    With ``atomic``, either all statements take effect, or none does and the first error is raised. Otherwise each
    succeeds or fails separately, and an error takes the place of its result. ``timeout`` (seconds) defaults to
    ``OPTIONS["timeout"]``.

    Raises django.db's exceptions, and TransactionManagementError within ``atomic()``.

    Any statement for ``cursor.execute()`` works, but only a plain INSERT, UPDATE or DELETE fits in one request. A
    batch with a subquery, or for a table with triggers, keeps its place but runs as an ordinary transaction. Without
    ``atomic``, it then runs one statement at a time. After a timeout or an outage, the rest fail with Unavailable.
    The results hold values as SQLite stores them, or in the PostgreSQL setup as a cursor gives them.
    """
    connection: Any = connections[using]
    if not _reads_sql(connection):
        return _execute(connection, statements, atomic, timeout)
    prepared = prepare_all(_pairs(statements), connection)
    readable = [each for each in prepared if not isinstance(each, Exception)]
    if atomic:
        _raise_first(prepared)
    if prepared and not readable:
        return cast(list[Answer], prepared)
    answers = iter(_execute(connection, [each[:2] for each in readable], atomic, timeout))
    return [each if isinstance(each, Exception) else _typed(next(answers), each, connection) for each in prepared]


def _execute(connection: Any, statements: Sequence[Statement], atomic: bool, timeout: float | None) -> list[Answer]:
    using = connection.alias
    asked = _asked(connection, statements)
    _refuse_within_a_transaction(connection, "execute")
    if connection.in_atomic_block:
        answers = _run_in_test(connection, asked, atomic)
    else:
        configuration = configure(using, connection.settings_dict)
        usage = AliasUsage(using, configuration.reads, configuration.node)
        with connection.wrap_database_errors:
            node = _gateway(connection)
            if not all(traits(sql).dml for sql, _ in asked):  # the queue's own connections read the local file
                node.catch_up(usage.freshness(), node.config.timeout if timeout is None else timeout)
                for sql, _ in asked:
                    check_write(connection, sql)  # a database's first table gives it its setup
            try:
                converted = [driver_style(*each) for each in asked]
                answers = node.batches.execute(converted, atomic=atomic, timeout=timeout, fences=connection._fences)
            except BaseException as error:
                if isinstance(error, driver.CommitOutcomeUnknown) or not isinstance(error, driver.Error):
                    usage.committed()
                raise
        if not (atomic and isinstance(answers[-1], Exception)):
            usage.committed()
    answers = [_as_django(connection, each) if isinstance(each, Exception) else each for each in answers]
    if atomic:
        _raise_first(answers)
    return answers


def _raise_first(answers: Sequence[object]) -> None:
    for number, answer in enumerate(answers, start=1):
        if isinstance(answer, Exception):
            answer.add_note(f"The whole batch was rolled back. The error is in statement {number}.")
            raise answer


def send(
    statements: Sequence[Statement],
    *,
    atomic: bool = True,
    using: str = DEFAULT_DB_ALIAS,
    timeout: float | None = None,
    failed: Failed | None = None,
) -> None:
    """Queue statements, and do not wait for them. Within ``atomic()`` they are sent after its COMMIT, or never.

    A caller that is faster than the cluster waits for room in the queue. Statements are dropped if that stands
    still for half a second, or after ``timeout`` seconds (default: ``OPTIONS["timeout"]``). ``failed`` is called
    with each error in place of the log, and must not wait for another batch.

    Raises ProgrammingError for a statement that is not allowed in a batch, but never an error from the cluster.
    """
    sent = _Sent(using, atomic, timeout, failed, paced=True)
    if _reads_sql(connections[using]) and (pairs := _pairs(statements)):
        prepared: list[Any] = prepare_all(pairs, connections[using])
        _raise_first(prepared)
        sent.shown = pairs[0][0]
        statements = [each[:2] for each in prepared]
    sent.send(statements)


@async_unsafe
def flush(*, using: str = DEFAULT_DB_ALIAS, timeout: float | None = None) -> bool:
    """Wait until this process's earlier writes have succeeded or failed. Return False after ``timeout`` seconds."""
    connection = connections[using]
    _refuse_within_a_transaction(connection, "flush")
    with connection.wrap_database_errors:
        return connection.in_atomic_block or _gateway(connection).batches.flush(timeout)


def _reads_sql(connection: Any) -> bool:
    """Return whether an alias reads a project's statements as PostgreSQL's."""
    return getattr(connection, "_prepare", None) is not None


def _pairs(statements: Sequence[Statement]) -> list[tuple[str, Any]]:
    if isinstance(statements, str):
        raise TypeError("a batch is a list of statements: write [sql], or [(sql, parameters), ...]")
    return [(each[0], each[1]) if isinstance(each, tuple | list) else (each, None) for each in statements]


def _typed(answer: Answer, prepared: Any, connection: Any) -> Answer:
    """Return an answer with psycopg's values."""
    if isinstance(answer, Exception) or prepared.description is None:
        return answer
    return replace(answer, rows=list(prepared.converted(answer.rows, connection)))


def _asked(connection: Any, statements: Sequence[Statement]) -> list[tuple[str, Any]]:
    asked = [(sql, _copied(parameters)) for sql, parameters in _pairs(statements)]
    with connection.wrap_database_errors:
        batches.check(asked)
        if has_node(connection) and connection.connection is not None:
            for each in asked:
                check_statement(connection.connection, *each)
    refuse_cached_tables(connection.alias, (sql for sql, _ in asked))
    if has_node(connection):
        node = _gateway(connection)  # a test that must not use the database is told so first
        with connection.wrap_database_errors:
            node.require_writable("a batch or a queued write")
        check_queued(connection)
    return asked


def _copied(parameters: Any) -> Any:
    """Copy parameters, because the caller may change them before the statement is sent."""
    if isinstance(parameters, Mapping):
        return {name: _frozen(value) for name, value in parameters.items()}
    return [*map(_frozen, parameters)] if hasattr(parameters, "__getitem__") else parameters


def _frozen(value: Any) -> Any:
    """Return the value that SQLite would get now. One that cannot be bound stays, and fails with its statement."""
    try:
        return adapt(value)
    except Exception as error:
        raise_if_interruption(error)
        return value


def _gateway(connection: Any) -> Gateway:
    if not inspect.ismethod(connection.connect):
        connection.connect()  # says that this test must not use the database
    return gateway(connection.alias)


def _refuse_within_a_transaction(connection: Any, name: str) -> None:
    if in_own_transaction(connection):
        raise TransactionManagementError(
            f"batches.{name}() within a transaction of database {connection.alias!r} would wait for that transaction "
            "to end: call it before or after the atomic() block, or use batches.send(), which goes out after the "
            "COMMIT. (With ATOMIC_REQUESTS, each view is such a block, unless it has "
            "@transaction.non_atomic_requests.)"
        )


@dataclass
class _Sent:
    """One call of :func:`send`. Unless it is ``paced``, a full queue drops the statements at once.

    ``shown`` is the first statement as the caller wrote it, if SQLite gets another text.
    """

    using: str
    atomic: bool
    timeout: float | None
    failed: Failed | None
    paced: bool
    shown: str = ""
    asked: list[tuple[str, Any]] = field(init=False)
    fences: tuple[Fence, ...] = field(init=False)

    def send(self, statements: Sequence[Statement]) -> None:
        connection = connections[self.using]
        self.asked = _asked(connection, statements)
        self.fences = getattr(connection, "_fences", ())
        if in_own_transaction(connection):
            send_after_commit(connection, self.deliver, timeout=self.timeout or 0.0)
        else:
            self.deliver()

    def deliver(self) -> None:
        """Queue the batch now. Cluster errors are reported, not raised."""
        connection = connections[self.using]
        if begun_by_test_case(connection.atomic_blocks):
            self._tell(_run_in_test(connection, self.asked, self.atomic))
            return
        node = _gateway(connection)
        asked = [driver_style(*each) for each in self.asked]
        try:
            answers = node.batches.send(
                asked, atomic=self.atomic, timeout=self.timeout, patient=False, paced=self.paced, fences=self.fences
            )
        except driver.Unavailable as error:
            self._tell([error], node)
        else:
            note_commit()
            if (session := user_session()) is not None:
                session.queued = True
            answers.add_done_callback(functools.partial(self._settled, node))

    def _settled(self, node: Gateway, answers: Future[list[Answer]]) -> None:
        error = answers.exception()
        self._tell(answers.result() if error is None else [error], node)

    def _tell(self, answers: Iterable[Answer | BaseException], node: Gateway | None = None) -> None:
        for answer in answers:
            if not isinstance(answer, Exception):
                continue
            error = _as_django(connections[self.using], answer)
            if node is not None and isinstance(answer, OUTAGES):
                count_dropped(node, error)
            elif self.failed is None:
                text = (self.shown or self.asked[0][0])[:SHOWN]
                logger.error("a write from batches.send() failed with %s: %s", code_of(error), text)
            if self.failed is not None:
                try:
                    self.failed(error)
                except Exception:
                    logger.exception("the failed= callback of a batch raised an exception")


def _run_in_test(connection: Any, asked: list[tuple[str, Any]], atomic: bool) -> list[Answer]:
    """Run statements inside a TestCase's transaction, so that they are rolled back with the test."""
    answers: list[Answer] = []
    with transaction.atomic(using=connection.alias):
        for each in asked:
            try:
                with transaction.atomic(using=connection.alias), connection.wrap_database_errors:
                    answers.append(batches.run(connection.connection, driver_style(*each)))
            except Exception as error:
                raise_if_interruption(error)
                answers.append(error)
                if atomic:
                    transaction.set_rollback(True, using=connection.alias)
                    break
    return answers


def _as_django(connection: Any, error: Exception) -> Exception:
    """Return the exception of django.db that reaches the application."""
    try:
        with connection.wrap_database_errors:
            raise error
    except Exception as converted:
        return converted


def code_of(error: Exception) -> str:
    """Return SQLite's name for the error, or the exception's. Neither contains any of the user's values."""
    return str(getattr(error.__cause__, "sqlite_errorname", None) or type(error).__name__)
