"""The cache of a test without a database: the same table, in this process's memory."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

import apsw

from ..gateway import Result, from_reader, memory_database
from .statements import Asked
from .store import Batches


def _time() -> int:
    return int(time.monotonic() * 1000)


class MemoryStore:
    """An in-memory :class:`~.store.Store` for tests, which never touches the site's cache. Any thread may use it."""

    closed = False

    def __init__(self) -> None:
        self.batches: Batches = self
        self._lock = threading.Lock()
        self._connection = memory_database(_time)

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        """See Store."""
        try:
            with self._lock:
                return self._connection.execute(sql, values).fetchall()
        except apsw.SQLError:  # there is no table yet
            return []

    def send(self, statements: Sequence[Asked], *, patient: bool = True) -> Future[list[Any]]:  # noqa: ARG002
        """See Batches."""
        answers: Future[list[Any]] = Future()
        answers.set_result(self.execute(statements))
        return answers

    def execute(self, statements: Sequence[Asked]) -> list[Any]:
        """See Batches."""
        answers: list[Any] = []
        with self._lock:
            for sql, values in statements:
                try:
                    rows = self._connection.execute(sql, values).fetchall()
                except apsw.Error as error:
                    answers.append(from_reader(error))
                    break
                answers.append(Result(None, rows, self._connection.changes()))
        return answers

    def time(self) -> int:
        """See Store."""
        return _time()

    def catch_up(self) -> None:
        """See Store."""

    def wrote(self) -> None:
        """See Store."""

    def has_protocol(self) -> bool:
        """See Store."""
        return True

    def awaits_protocol(self) -> bool:
        """See Store."""
        return False

    def note(self, what: str, count: int = 1) -> None:
        """See Store."""
