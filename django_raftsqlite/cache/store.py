"""Access to the cache's table: on this machine's node, or in memory for a test without a database."""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import apsw
from django.core.exceptions import ImproperlyConfigured

from ..backend.consistency import AliasUsage
from ..backend.gateway import NEWEST, Freshness, Gateway, Result, from_reader, memory_database
from ..backend.gateway.batches import Answer
from ..backend.gateway.connections import writing_alias
from ..core.exceptions import Error
from .statements import ENTRIES, Asked


class Store:
    """The storage of the cache's table. The defaults are those of a store without a node.

    ``folder`` is the node's folder. ``alone`` means that no other machine shares the table. ``wall_clock`` means that
    entries expire by `time.time()`, which a test may freeze or move in both directions. The methods raise PEP 249's
    exceptions.
    """

    folder: Path | None = None
    alone = wall_clock = True

    @property
    def closed(self) -> bool:
        return False

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        """Return the rows of a SELECT, or none if there is no table."""
        raise NotImplementedError

    def time(self) -> int:
        """Return the log time as of now."""
        return wall_time()

    def catch_up(self, *, session: bool = False) -> None:
        """Wait until the table is as fresh as the caller's read level requires.

        A ``session`` ignores a ``reads()`` block that does not name the cache's database.
        """

    def await_current(self, timeout: float | None = None) -> None:
        """Wait until every write that has returned on any machine can be read, whatever the read level is."""

    def may_lag(self) -> bool:
        """Return whether the caller's read level can miss a write that has returned."""
        return False

    def prepare_write(self) -> None:
        """Raise unless the caller can write."""

    def execute(self, statements: Sequence[Asked]) -> list[Answer]:
        """Commit all statements or none, and return their answers, which end at the first error."""
        raise NotImplementedError

    def send(self, statements: Sequence[Asked]) -> None:
        """Queue housekeeping that nobody waits for. It precedes this process's later writes."""
        self.execute(statements)

    def wrote(self, *, session: bool) -> None:
        """Record a write in the request, if it changed a ``session`` or the read level relies on the user's token."""

    def note(self, what: str, count: int = 1) -> None:
        """Add to a counter of the metrics."""


class NodeStore(Store):
    """The :class:`Store` on this machine's node. Reads use no Django connection, so are outside any transaction."""

    wall_clock = False

    def __init__(self, alias: str, node: Gateway, reads: Freshness) -> None:
        self.folder = node.config.folder
        self.alone = node.config.closed
        self._alias = alias
        self._node = node
        self._timeout = node.config.timeout
        self._usage = AliasUsage(alias, reads, node.config)
        self._has_content = False

    @property
    def closed(self) -> bool:
        return self._node.closed

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        try:
            if not self._has_content:
                self._node.require_content()
                self._has_content = True
            return self._node.rows(sql, values)
        except Error as error:
            if not ENTRIES.is_missing(error):
                raise
            return []

    def time(self) -> int:
        return self._node.log_time()

    def catch_up(self, *, session: bool = False) -> None:
        level = self._usage.level(by_name=session)
        if level == "current":
            self._node.await_current(timeout=self._timeout)
        elif level != "local":
            self._node.catch_up(self._usage.freshness(by_name=session), self._timeout)

    def await_current(self, timeout: float | None = None) -> None:
        if self._usage.level() == "leader":  # such a site does not rely on clocks
            self._node.read_barrier(timeout=timeout or self._timeout)
        else:
            self._node.await_current(timeout=timeout or self._timeout)

    def may_lag(self) -> bool:
        return not self.alone and self._usage.level() not in NEWEST

    def prepare_write(self) -> None:
        if (alias := writing_alias(self._node.config.folder)) is not None:
            raise ImproperlyConfigured(
                f"CACHES: this write to the cache would wait for your own transaction on database {alias!r}. Keep "
                f"nothing but the cache in database {self._alias!r}."
            )

    def execute(self, statements: Sequence[Asked]) -> list[Answer]:
        return self._node.batches.execute(statements)

    def send(self, statements: Sequence[Asked]) -> None:
        self._node.batches.send(statements, patient=False)

    def wrote(self, *, session: bool) -> None:
        if session or self._usage.level() in {"session", "bounded"}:
            self._usage.wrote()

    def note(self, what: str, count: int = 1) -> None:
        self._node.note(what, count)


def wall_time() -> int:
    """Return `time.time()` in milliseconds."""
    return int(time.time() * 1000)


class TestDatabaseStore(NodeStore):
    """The table in a test database, where the test's wall clock takes the place of the log time."""

    wall_clock = True

    def time(self) -> int:
        return wall_time()

    def execute(self, statements: Sequence[Asked]) -> list[Answer]:
        return super().execute(_at_wall_time(statements))

    def send(self, statements: Sequence[Asked]) -> None:
        super().send(_at_wall_time(statements))


def _at_wall_time(statements: Sequence[Asked]) -> list[Asked]:
    now = f"({wall_time()})"
    return [(sql.replace("raftsqlite_time()", now), values) for sql, values in statements]


class MemoryStore(Store):
    """An in-memory :class:`Store` for tests, which never touches the site's cache. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connection = memory_database(wall_time)

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        try:
            with self._lock:
                return self._connection.execute(sql, values).fetchall()
        except apsw.SQLError:  # there is no table yet
            return []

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
