"""Where the cache's table is: on this machine's node."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any, Protocol

from ..consistency import AliasUsage
from ..exceptions import Error, Unavailable
from ..gateway import LOCAL, Gateway
from ..gateway.batches import Answer
from .statements import ENTRIES, Asked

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
        """Return the rows of a SELECT, or none if there is no table. Raises PEP 249's exceptions."""

    def time(self) -> int:
        """Return the log time as of now. Raises PEP 249's exceptions."""

    def catch_up(self) -> None:
        """Return when what the user of this request has seen can be read."""

    def wrote(self) -> None:
        """The user of this request is to read what was written, wherever the next request arrives."""

    def has_protocol(self) -> bool:
        """Return whether the group uses a protocol that has the cache. Raises PEP 249's exceptions."""

    def awaits_protocol(self) -> bool:
        """Return whether the group is about to use the protocol that it lacks."""

    def note(self, what: str, count: int = 1) -> None:
        """Count something for the metrics."""


class NodeStore:
    """The table on this machine's node, read without a Django connection: no transaction has a part in it."""

    def __init__(self, alias: str, node: Gateway) -> None:
        self._alias = alias
        self._node = node
        self._usage = AliasUsage(alias, LOCAL, node.config)
        self._trouble: tuple[Any, ...] | None = None
        self._again = 0.0
        self.batches: Batches = node.batches

    @property
    def closed(self) -> bool:
        return self._node.closed

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        """See Store. While the node cannot be read, nobody waits for it again and again."""
        if self._trouble is not None and time.monotonic() < self._again:
            raise Unavailable(*self._trouble)
        try:
            rows = self._node.rows(sql, values)
        except Unavailable as error:
            if self._trouble is None:
                logger.warning("the cache in database %r cannot be read: %s", self._alias, error)
            self._trouble = str(error), error.reason
            self._again = time.monotonic() + PAUSE
            raise
        except Error as error:
            if not ENTRIES.is_missing(error):
                raise
            rows = []
        self._trouble = None
        return rows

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
        self._node.catch_up(freshness, self._node.config.timeout)

    def wrote(self) -> None:
        """See Store."""
        self._usage.wrote()

    def has_protocol(self) -> bool:
        """See Store."""
        return self._node.has_log_time()

    def awaits_protocol(self) -> bool:
        """See Store."""
        return self._node.expects_log_time()

    def note(self, what: str, count: int = 1) -> None:
        """See Store."""
        self._node.note(what, count)
