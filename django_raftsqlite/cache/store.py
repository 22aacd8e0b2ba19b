"""Access to the cache's table: on this machine's node, or in memory for a test without a database."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Protocol, TypeVar

import apsw

from ..common import interruptions
from ..consistency import AliasUsage
from ..exceptions import Error, Unavailable
from ..gateway import LOCAL, Availability, Gateway, Result, from_reader, memory_database, uptime
from ..gateway.batches import Answer
from .statements import ENTRIES, Asked

logger = logging.getLogger("django_raftsqlite.cache")

PAUSE_MS = 1000
"""Milliseconds until a node that could not be read is tried again."""

T = TypeVar("T")


class Batches(Protocol):
    """See :class:`~..gateway.batches.Sender`."""

    def send(self, statements: Sequence[Asked], *, patient: bool = True) -> Future[list[Answer]]: ...

    def execute(self, statements: Sequence[Asked]) -> list[Answer]: ...


class Store:
    """The storage of the cache's table. The defaults are those of a store without a node.

    ``folder`` is the node's. ``alone``: no other machine shares the table. ``wall_clock``: entries expire by
    `time.time()`, which a test may freeze or move in both directions. Reads raise PEP 249's exceptions.
    """

    batches: Batches
    folder: Path | None = None
    timeout = 0.0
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

    def catch_up(self) -> None:
        """Wait until this node has all writes that this request's user has seen."""

    def read_barrier(self, timeout: float) -> None:
        """Return when every write that has returned on any machine can be read."""

    def availability(self) -> Availability:
        """Return whether the node can write."""
        return "leader"

    def on_close(self, callback: Callable[[], object]) -> None:
        """Call a function when the store is closed."""

    def wrote(self) -> None:
        """Record a write in the user's session token, so that their next request sees it on any node."""

    def has_protocol(self) -> bool:
        """Return whether the cluster uses a protocol that has the cache."""
        return True

    def awaits_protocol(self) -> bool:
        """Return whether the cluster is about to use the protocol that it lacks."""
        return False

    def note(self, what: str, count: int = 1) -> None:
        """Add to a counter of the metrics."""


class NodeStore(Store):
    """The :class:`Store` on this machine's node. Reads use no Django connection, so are outside any transaction."""

    wall_clock = False

    def __init__(self, alias: str, node: Gateway) -> None:
        self.folder = node.config.folder
        self.timeout = node.config.timeout
        self.alone = node.config.closed
        self._alias = alias
        self._node = node
        self._usage = AliasUsage(alias, LOCAL, node.config)
        self._trouble: tuple[Any, ...] | None = None
        self._again = 0
        self._has_content = False
        self.batches = node.batches

    @property
    def closed(self) -> bool:
        return self._node.closed

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        try:
            return self._read(self._node.rows, sql, values)
        except Error as error:
            if not ENTRIES.is_missing(error):
                raise
            return []

    def time(self) -> int:
        return self._read(self._node.log_time)

    def _read(self, read: Callable[..., T], *arguments: object) -> T:
        """Read the node's file. After a failure, reads fail at once for a while, instead of each waiting."""
        if self._trouble is not None and uptime() < self._again:
            raise Unavailable(*self._trouble)
        try:
            if not self._has_content:  # which spares each hit two calls
                self._node.require_content()
                self._has_content = True
            result = read(*arguments)
        except Unavailable as error:
            if self._trouble is None:
                logger.warning("the cache in database %r cannot be read: %s", self._alias, error)
            self._trouble = str(error), error.reason
            self._again = uptime() + PAUSE_MS
            raise
        self._trouble = None
        return result

    def catch_up(self) -> None:
        freshness = self._usage.freshness()
        has_seen_more = freshness.seen is not None and freshness.seen.reached is None
        if freshness.level != "local" and (freshness.level != "session" or has_seen_more):
            self._node.catch_up(freshness, self._node.config.timeout)

    def read_barrier(self, timeout: float) -> None:
        self._node.read_barrier(timeout=timeout)

    def availability(self) -> Availability:
        return self._node.availability()

    def on_close(self, callback: Callable[[], object]) -> None:
        self._node.on_close(callback)

    def wrote(self) -> None:
        self._usage.wrote()

    def has_protocol(self) -> bool:
        return self._node.has_log_time()

    def awaits_protocol(self) -> bool:
        return self._node.expects_log_time()

    def note(self, what: str, count: int = 1) -> None:
        self._node.note(what, count)


def wall_time() -> int:
    """Return `time.time()` in milliseconds."""
    return int(time.time() * 1000)


class TestDatabaseStore(NodeStore):
    """The table in a test database, where the test's wall clock takes the place of the log time."""

    wall_clock = True

    def __init__(self, alias: str, node: Gateway) -> None:
        super().__init__(alias, node)
        self.batches = self

    def time(self) -> int:
        return wall_time()

    def send(self, statements: Sequence[Asked], *, patient: bool = True) -> Future[list[Answer]]:
        return self._node.batches.send(_at_wall_time(statements), patient=patient)

    def execute(self, statements: Sequence[Asked]) -> list[Answer]:
        return self._node.batches.execute(_at_wall_time(statements))


def _at_wall_time(statements: Sequence[Asked]) -> list[Asked]:
    now = f"({wall_time()})"
    return [(sql.replace("raftsqlite_time()", now), values) for sql, values in statements]


class MemoryStore(Store):
    """An in-memory :class:`Store` for tests, which never touches the site's cache. Any thread may use it."""

    def __init__(self) -> None:
        self.batches = self
        self._lock = threading.Lock()
        self._connection = memory_database(wall_time)

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        try:
            with self._lock:
                return self._connection.execute(sql, values).fetchall()
        except apsw.SQLError:  # there is no table yet
            return []

    def send(self, statements: Sequence[Asked], *, patient: bool = True) -> Future[list[Any]]:  # noqa: ARG002
        answers: Future[list[Any]] = interruptions.Future()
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
