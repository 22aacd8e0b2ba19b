"""The cache of a test without a database: the same table, in this process's memory."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

import apsw

from ..common.unhooked import UnhookedConnection
from ..dbapi.errors import from_reader
from ..sqlite.entry import GROUPS_SINCE, Result
from .statements import Asked
from .store import Batches

_GROUP = f"""
CREATE VIEW _raftsqlite_state AS SELECT raftsqlite_time() AS time;
CREATE VIEW _raftsqlite_protocol AS SELECT {GROUPS_SINCE} AS version;
"""


def _time(*_: Any) -> int:
    return int(time.monotonic() * 1000)


class MemoryStore:
    """A :class:`~.process.Store` that everybody else is spared. Any thread; gone with the process."""

    closed = False

    def __init__(self) -> None:
        self.batches: Batches = self
        self._lock = threading.Lock()
        self._connection = UnhookedConnection(":memory:")
        self._connection.create_scalar_function("raftsqlite_time", _time, 0)
        self._connection.execute(_GROUP)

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

    def awaits_protocol(self) -> bool:
        """See Store."""
        return False

    def note(self, what: str, count: int = 1) -> None:
        """See Store."""
