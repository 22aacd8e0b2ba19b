"""Where the cache's table is: on this machine's node."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any, Protocol

import apsw

from ..consistency import AliasUsage
from ..dbapi.errors import from_reader
from ..dbapi.freshness import LOCAL, ensure
from ..dbapi.reading import Readers
from ..exceptions import Error, Unavailable
from ..gateway.batches import Answer, sender
from ..node.api import NodeConfig
from ..node.process import ProcessNode
from ..node.registry import open_node
from ..sqlite.entry import GROUPS_SINCE
from .statements import TABLE, Asked

logger = logging.getLogger("django_raftsqlite.cache")

PAUSE = 1.0
"""Seconds until a node that could not be read is tried again."""


class Batches(Protocol):
    """See :class:`~..gateway.batches.Sender`."""

    def send(self, statements: Sequence[Asked], *, patient: bool = True) -> Future[list[Answer]]: ...

    def execute(self, statements: Sequence[Asked]) -> list[Answer]: ...


class Store(Protocol):
    """Where the table is."""

    batches: Batches

    @property
    def closed(self) -> bool: ...

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        """The rows of a SELECT; none where there is no table. Raises PEP 249's exceptions."""

    def time(self) -> int:
        """The log time, about now. Raises PEP 249's exceptions."""

    def catch_up(self) -> None:
        """Return when what the user of this request has seen can be read."""

    def wrote(self) -> None:
        """The user of this request is to read what was written, wherever the next request arrives."""

    def awaits_protocol(self) -> bool:
        """Whether the group is about to use the protocol that it lacks."""

    def note(self, what: str, count: int = 1) -> None:
        """Count something for the metrics."""


class NodeStore:
    """The table on this machine's node, read without a Django connection: no transaction has a part in it."""

    def __init__(self, alias: str, config: NodeConfig) -> None:
        self._alias = alias
        self._node: ProcessNode = open_node(config)
        self._config = self._node.config
        self._usage = AliasUsage(alias, LOCAL, config)
        self._trouble: tuple[Any, ...] | None = None
        self._again = 0.0
        self.batches: Batches = sender(self._node, config.timeout)

    @property
    def closed(self) -> bool:
        return self._node.closed

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        """See Store. While the node cannot be read, nobody waits for it again and again."""
        if self._trouble is not None and time.monotonic() < self._again:
            raise Unavailable(*self._trouble)
        try:
            pool = self._node.readers
            connection = pool.acquire()
        except (Error, apsw.Error) as error:
            if self._trouble is None:
                logger.warning("the cache in database %r cannot be read: %s", self._alias, error)
            self._trouble = str(error), getattr(error, "reason", "failed")
            self._again = time.monotonic() + PAUSE
            raise Unavailable(*self._trouble) from error
        self._trouble = None
        try:
            return connection.execute(sql, values).fetchall()
        except apsw.Error as error:
            if lacks_table(error):
                return []
            raise from_reader(error) from error
        finally:
            pool.release(connection)

    def time(self) -> int:
        """See Store."""
        return self._node.log_time()

    def catch_up(self) -> None:
        """See Store."""
        freshness = self._usage.freshness()
        seen = freshness.seen
        if freshness.level == "local" or (
            freshness.level == "session" and (seen is None or seen.reached is not None)
        ):
            return
        readers = Readers(self._node.readers)
        try:
            ensure(freshness, self._node, readers, self._config.timeout)
        finally:
            readers.close()

    def wrote(self) -> None:
        """See Store."""
        self._usage.wrote()

    def awaits_protocol(self) -> bool:
        """See Store. A member that is alone need not wait for others to speak it."""
        return self._config.closed and self._config.protocols[1] >= GROUPS_SINCE

    def note(self, what: str, count: int = 1) -> None:
        """See Store."""
        self._node.note(what, count)


def lacks_table(error: BaseException) -> bool:
    """Whether that is what is wrong."""
    return f"no such table: {TABLE}" in str(error)
