"""The cache of a test without a database: the same table, in this process's memory."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import apsw

from ..common.interruptions import Future
from ..gateway import Availability, Result, from_reader, memory_database
from .statements import Asked
from .store import Batches, wall_time


class MemoryStore:
    """An in-memory :class:`~.store.Store` for tests, which never touches the site's cache. Any thread may use it."""

    closed = False
    folder: Path | None = None
    timeout = 0.0
    alone = wall_clock = True

    def __init__(self) -> None:
        self.batches: Batches = self
        self._lock = threading.Lock()
        self._connection = memory_database(wall_time)

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        try:
            with self._lock:
                return self._connection.execute(sql, values).fetchall()
        except apsw.SQLError:  # there is no table yet
            return []

    def send(self, statements: Sequence[Asked], *, patient: bool = True) -> Future[list[Any]]:  # noqa: ARG002
        answers: Future[list[Any]] = Future()
        answers.set_result(self.execute(statements))
        return answers

    def execute(self, statements: Sequence[Asked]) -> list[Any]:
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
        return wall_time()

    def catch_up(self) -> None:
        pass

    def read_barrier(self, timeout: float) -> None:
        pass

    def availability(self) -> Availability:
        return "leader"

    def on_close(self, callback: Callable[[], object]) -> None:
        pass

    def wrote(self) -> None:
        pass

    def has_protocol(self) -> bool:
        return True

    def awaits_protocol(self) -> bool:
        return False

    def note(self, what: str, count: int = 1) -> None:
        pass
