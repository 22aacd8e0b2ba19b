"""A client of either database: a thread that runs a program, one SQL statement for each message on its pipe."""

from __future__ import annotations

import logging
import re
import threading
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property, partial
from multiprocessing.connection import Connection
from typing import Any

import django
from django.conf import settings
from django.core.exceptions import ObjectDoesNotExist
from django.db import Error, IntegrityError, connection, connections, transaction

from django_raftsqlite import LeaseTimeout, TransactionConflict
from django_raftsqlite.core import exceptions
from django_raftsqlite.core.driver.executor import Executor
from django_raftsqlite.core.driver.locking.owner import RowLocks
from django_raftsqlite.core.driver.locking.statements import LockingStatement
from django_raftsqlite.core.sqlite import lock_modes
from tests.support.row_locks import ask_manager

from . import imitations
from .imitations import FoundRows, Imitation, send

DEADLOCK = "deadlock"
LOCKED = "lock not available"
RETRY = "RETRY"
"""The verb with which a client pauses before it repeats a statement within the same step."""
RESTART = "restart"
"""The message that tells a client to repeat the statement that is about to be cancelled."""
LOOK = "look"
"""The message that tells a paused client to look for the rows of its next statement."""
_LABELS = "SELECT coalesce(group_concat(label), -1) FROM {} WHERE id IN ({})"
_TABLES_OF_SEVERAL_LOCKS = [f"oracle_{each}" for each in ("order", "product", "customer", "ticket", "invoice")]
"""The tables in which a statement can have one row while it waits for another."""


@dataclass(frozen=True)
class Report:
    """The answers that a client has got since its last pause, and the verb of its next statement, if it has one."""

    answers: list[str]
    verb: str
    in_transaction: bool
    sql: str = field(compare=False)
    times: tuple[float, ...] = field(compare=False)  # when the last statement began, and when each run had its locks
    retried: float | None = field(default=None, compare=False)  # when a deadlock last made it start over


_latest = threading.local()


def _timed(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        result = method(*arguments, **options)
        _latest.times = (*getattr(_latest, "times", ()), time.monotonic())
        return result

    return call


def _noting_retries(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        try:
            return method(*arguments, **options)
        except exceptions.TransactionConflict as error:
            if "deadlock detected" in str(error):
                _latest.retried = time.monotonic()
            raise

    return call


class RolledBack(Exception):
    """The application's reason to leave an ``atomic()`` block."""


def serve(database: dict[str, Any], pipes: dict[str, Connection], compatibility: bool) -> None:
    """Run a process with one named client for each pipe, until the pipes are closed.

    With ``compatibility``, the programs also use what needs `"compatibility": "postgresql"`.
    """
    settings.configure(
        SECRET_KEY="oracle",
        COMPATIBILITY=compatibility,
        DATABASES={"default": database},
        INSTALLED_APPS=["tests.oracle"],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    )
    django.setup()
    LockingStatement.lock, RowLocks.access = _timed(LockingStatement.lock), _timed(RowLocks.access)
    Executor._try = _noting_retries(Executor._try)  # one attempt at a write outside a transaction
    logging.getLogger("django_raftsqlite.statements").disabled = True  # the schedules keep writers waiting on purpose
    threads = [threading.Thread(target=Client(pipe).serve, name=name) for name, pipe in pipes.items()]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


class Client:
    """The owner of one connection. Its methods run in one thread."""

    def __init__(self, pipe: Connection) -> None:
        self._pipe = pipe
        self._answers: list[str] = []
        self._imitations: tuple[Imitation, ...] = ()
        self._found: FoundRows | None = None
        self._has_looked = False

    @cached_property
    def _outsider(self) -> Any:
        return connections.create_connection("default")

    def serve(self) -> None:
        """Answer requests, each of which names a method, or a function of :mod:`.models` or :mod:`.busy`."""
        from . import busy, models

        try:
            while True:
                name, *arguments = self._pipe.recv()
                (function,) = [getattr(each, name) for each in (self, models, busy) if hasattr(each, name)]
                self._pipe.send(function(*arguments))
        except Exception:
            traceback.print_exc()
            self._pipe.close()

    def query(self, sql: str) -> Any:
        with connection.cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchone()[0]

    def wait_for_graph(self) -> dict[str, list[str]] | None:
        """Return for whom each client with locks or a request waits, if this process hosts the leader."""

        def graph(manager: Any) -> Any:
            holders = [*manager._holders.values(), *manager.revoked]
            waits = {each.owner.thread: [b.owner.thread for b in manager.queues.blockers(each)] for each in holders}
            return waits if manager.term and len(waits) == len(holders) and not manager.revoked else None

        connection.cursor().close()
        return ask_manager(connection.connection.node.backend(), graph)

    def locks_of_waiters(self, asker: str) -> list[str]:
        """Return PostgreSQL's statements that take the locks of all waiters, if this process hosts the leader.

        PostgreSQL's replay has not run the waiting statements yet, so NOWAIT and SKIP LOCKED would miss their rows.
        The locks of those who have waited in a crowd count too, since the manual lets them keep the awaited row.
        """

        def held(manager: Any) -> Any:
            others = (each for each in manager._holders.values() if each.owner.thread != asker)
            tables = (each for other in others if other.call or other.retained for each in other.held.items())
            return [(table, *lock) for table, locks in tables for lock in locks.items()]

        connection.cursor().close()
        locks = ask_manager(connection.connection.node.backend(), held)
        return [
            f"SELECT FROM {table} WHERE label IN ({self.query(_LABELS.format(table, ', '.join(keys)))}) "
            f"FOR {strength} SKIP LOCKED"
            for table in _TABLES_OF_SEVERAL_LOCKS
            for strength, bit in (("NO KEY UPDATE", lock_modes.LOCKED), ("KEY SHARE", lock_modes.SHARED))
            if (keys := [str(key) for name, key, mode in locks if name == table and mode & bit])
        ]

    def run(self, seed: int, number: int, imitated: tuple[Imitation, ...], busy: bool) -> Report:
        """Run a program, and return the last report."""
        from .operations import program

        self._imitations = imitated
        connection.commit = partial(self._commit, connection.commit)
        yields = busy and connection.vendor != "postgresql"
        with connection.execute_wrapper(self._execute_and_yield_lock if yields else self._execute):
            for part in program(seed, number, busy=busy):
                self._try(part)
        del connection.commit
        return self._report("")

    def _try(self, part: Any) -> None:
        try:
            if isinstance(part, partial):
                self._call(part)
            else:
                self._atomic(part)
        except RolledBack:
            pass
        except Error as error:
            nested = connection.in_atomic_block
            if nested and (
                isinstance(error, TransactionConflict)
                or (_kind(error) == DEADLOCK and Imitation.DEADLOCK_ENDS_ALL in self._imitations)
            ):
                raise
            self._answers.append(_kind(error))

    def _atomic(self, block: Any) -> None:
        with transaction.atomic():
            for part in block.body:
                (self._call if isinstance(part, partial) else self._try)(part)
            if block.rolls_back:
                self._pause("ROLLBACK TO" if connection.savepoint_ids else "ROLLBACK")
                raise RolledBack

    def _call(self, call: partial[Any]) -> None:
        try:
            answer = call()
        except ObjectDoesNotExist:
            answer = "does not exist"
        self._answers.append(f"{call.func.__name__}: {answer}")

    def _commit(self, commit: Callable[[], None]) -> None:
        self._pause("COMMIT")
        if Imitation.ORPHAN_FAILS_AT_ONCE in self._imitations and imitations.has_orphans():
            raise IntegrityError("foreign key")
        self._await_parents()
        commit()

    def _await_parents(self) -> None:
        if Imitation.PARENTS_STAY_FREE in self._imitations:
            imitations.await_parents(self._outsider)

    def _execute_and_yield_lock(self, *arguments: Any) -> Any:
        from .busy import may_yield_lock

        try:
            return self._execute(*arguments)
        finally:
            may_yield_lock()

    def _execute(self, execute: Callable[..., Any], sql: str, parameters: Any, *more: Any) -> Any:
        if sql.startswith("RELEASE") and connection.vendor == "postgresql":
            # After a RELEASE, a session that already waits would not notice that an outer ROLLBACK TO frees its row.
            return None
        if not sql.startswith(("SELECT", "INSERT", "UPDATE", "DELETE")):
            return execute(sql, parameters, *more)
        shown, checks_anew = sql % tuple(map(repr, parameters)), Imitation.CHECKS_ANEW in self._imitations
        may_wait = connection.vendor == "postgresql" and self._imitations and imitations.waits_for_found_rows(sql)
        composed = connection.ops.compose_sql(sql, parameters) if may_wait else ""
        self._pause(shown, composed)
        run = partial(execute, sql, parameters, *more)
        if self._found and (checks_anew or self._has_looked):
            run = partial(self._on_found_rows, execute, *more)
        if Imitation.KEPT_KEY_IS_NOT_CHECKED in self._imitations and imitations.keeps_its_product(sql, parameters):
            run = partial(imitations.without_key_checks, run)
        if Imitation.SKIPPED_JOIN_LOCKS_NOTHING in self._imitations and re.search(" JOIN .* SKIP LOCKED", sql):
            run = partial(imitations.undone_if_empty, run, more[-1]["cursor"])
        retries = Imitation.AUTOCOMMIT_RETRIES in self._imitations and connection.get_autocommit()
        while True:
            try:
                return self._without_a_wait(run) if checks_anew else run()
            except Error as error:
                if not retries or _kind(error) != DEADLOCK:
                    raise
            self._pause(RETRY, composed)

    def _on_found_rows(self, execute: Callable[..., Any], *more: Any) -> Any:
        self._found.look()
        return execute(self._found.statement(), None, *more)

    def _without_a_wait(self, run: Callable[[], Any]) -> Any:
        """Undo and repeat a statement on PostgreSQL until it has run without waiting."""
        alone = connection.get_autocommit()
        while True:
            send("BEGIN" if alone else "SAVEPOINT attempt")
            try:
                result = run()
                if self._pipe.poll():
                    raise RolledBack
                if alone:
                    self._await_parents()
                    send("COMMIT")
                return result
            except (RolledBack, Error) as error:
                send("ROLLBACK" if alone else "ROLLBACK TO attempt")
                messages = self._take_messages()
                if RESTART in messages:
                    self._pipe.send(self._report(RETRY))
                    self._pipe.recv()
                elif not (isinstance(error, RolledBack | IntegrityError) and messages):
                    raise

    def _take_messages(self) -> list[str]:
        """Take the messages that arrived during a statement. Each says that the statement was seen waiting."""
        return [self._pipe.recv() for _ in iter(self._pipe.poll, False)]

    def _pause(self, sql: str, composed: str = "") -> None:
        """Wait for the turn of a new statement. It is ``composed`` with its parameters if its rows may matter."""
        self._found, self._has_looked = FoundRows(composed) if composed else None, False
        self._pipe.send(self._report(sql))
        while (message := self._pipe.recv()) == LOOK:
            if self._found:
                self._found.look()
            self._has_looked = True
            self._pipe.send(None)
        _latest.times, _latest.retried = (time.monotonic(),), None
        if message == DEADLOCK:
            raise TransactionConflict("deadlock detected")

    def _report(self, sql: str) -> Report:
        self._take_messages()
        answers, self._answers = self._answers, []
        times, retried = getattr(_latest, "times", ()), getattr(_latest, "retried", None)
        return Report(answers, sql.partition(" ")[0], not connection.get_autocommit(), sql, times, retried)


def _kind(error: Error) -> str:
    """Name an error in the same way for both databases."""
    state = getattr(error.__cause__, "sqlstate", None)
    if state == "57014" or (isinstance(error, TransactionConflict) and "deadlock detected" in str(error)):
        return DEADLOCK
    if state == "55P03" or isinstance(error, LeaseTimeout):
        return LOCKED
    if isinstance(error, IntegrityError):
        text = str(error).lower().replace("-", " ")
        return f"IntegrityError: {next(kind for kind in ('unique', 'foreign key', 'not null', text) if kind in text)}"
    return f"{type(error).__name__}: {error}"
