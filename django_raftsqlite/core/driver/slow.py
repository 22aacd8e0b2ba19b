"""The log of slow statements, which shows what each statement waited for.

Only connections that enable the log use this module's wrappers, so other connections have no overhead.
"""

from __future__ import annotations

import logging
import reprlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, cast

from ..common.clock import monotonic
from ..node.api import Node
from ..sqlite.entry import Row
from .executor import Executor
from .reading import Answer, Readers, Stream

logger = logging.getLogger("django_raftsqlite.statements")

MAX_LOGGED_LENGTH = 1000
"""The maximum number of characters of a statement that are logged."""

_NODE_WAITS = {
    "begin": "waiting for the write lock",
    "submit": "replicating",
    "commit_write_set": "replicating",
    "read_barrier": "asking the leader",
    "await_current": "asking the leader",
    "limit_staleness": "asking the leader",
    "reach": "waiting for newer writes",
    "wait_for_entry": "letting other writers pass",
    "lock_rows": "waiting for a row lock",
}
_SESSION_WAITS = {"commit": "replicating"}

_shortened = reprlib.Repr()
_shortened.maxtuple = _shortened.maxlist = _shortened.maxdict = 50
_shortened.maxstring = _shortened.maxother = 100


class WatchedExecutor(Executor):
    """An Executor that logs each statement, including COMMIT, that takes longer than ``limit`` seconds.

    The time spent fetching rows counts, but the application's time between two fetches does not. Parameters are
    logged on a separate line, at DEBUG level.
    """

    def __init__(self, limit: float, node: Node, readers: Readers, **options: Any) -> None:
        self._limit = limit
        self._watched: _Watched | None = None
        super().__init__(cast("Node", _Waits(node, _NODE_WAITS, self._waited)), readers, **options)

    def run(self, sql: str, parameters: Any) -> Answer:
        if self._watched is not None:  # A nested statement, run by a SQL function of the current statement.
            return super().run(sql, parameters)
        with self._watch(sql, parameters) as watched:
            answer = super().run(sql, parameters)
            if answer.stream is not None:
                watched.goes_on = True
                answer.stream = cast("Stream", _Fetching(answer.stream, watched, self._log_if_slow))
        return answer

    def finish(self, action: Callable[[], None]) -> None:
        if self._watched is not None:
            super().finish(action)
            return
        with self._watch("COMMIT" if action == self._opened.commit else "ROLLBACK", None):
            super().finish(action)

    @contextmanager
    def _watch(self, sql: str, parameters: Any) -> Iterator[_Watched]:
        watched = _Watched(sql, parameters)
        self._watched = watched
        try:
            with watched.at_work():
                yield watched
        finally:
            self._watched = None
            if not watched.goes_on:
                self._log_if_slow(watched)

    def _waited(self, label: str, seconds: float) -> None:
        if self._watched is not None:
            self._watched.waits[label] += seconds

    def _log_if_slow(self, watched: _Watched) -> None:
        if watched.seconds < self._limit:
            return
        waits = [f"{seconds:.2f} s {label}" for label, seconds in watched.waits.items() if seconds >= 0.01]
        sql = " ".join(str(watched.sql).split())
        logger.warning(
            "%.2f s%s: %s%s",
            watched.seconds,
            f" ({', '.join(waits)})" if waits else "",
            sql[:MAX_LOGGED_LENGTH],
            "..." if len(sql) > MAX_LOGGED_LENGTH else "",
        )
        if watched.parameters:
            logger.debug("with the parameters %s", _shortened.repr(watched.parameters))


@dataclass
class _Watched:
    """The timing of one statement.

    ``seconds`` is the time taken so far, and ``waits`` holds the seconds spent waiting, by reason. ``goes_on`` is
    true while rows remain to be fetched.
    """

    sql: str
    parameters: Any
    seconds: float = 0.0
    waits: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
    goes_on: bool = False

    @contextmanager
    def at_work(self) -> Iterator[None]:
        began = monotonic()
        try:
            yield
        finally:
            self.seconds += monotonic() - began


class _Waits:
    """A proxy for a node or write session that calls ``waited(methods[name], seconds)`` after each listed method."""

    def __init__(self, target: object, methods: Mapping[str, str], waited: Callable[[str, float], None]) -> None:
        self._target = target
        self._methods = methods
        self._waited = waited

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._target, name)
        label = self._methods.get(name)
        if label is None:
            return attribute

        def timed(*arguments: Any, **options: Any) -> Any:
            began = monotonic()
            try:
                result = attribute(*arguments, **options)
            finally:
                self._waited(label, monotonic() - began)
            return _Waits(result, _SESSION_WAITS, self._waited) if name == "begin" else result

        return timed


class _Fetching:
    """A wrapper for a Stream that times the fetches, and logs a slow statement once the stream ends or is closed."""

    def __init__(self, stream: Stream, watched: _Watched, log_if_slow: Callable[[_Watched], None]) -> None:
        self._stream = stream
        self._watched = watched
        self._log_if_slow = log_if_slow

    def __iter__(self) -> Iterator[list[Row]]:
        batches = iter(self._stream)
        while True:
            with self._watched.at_work():
                rows = next(batches, None)
            if rows is None:
                break
            yield rows
        self._end()

    def close(self) -> None:
        """Close the stream, and log the statement if it was slow."""
        self._stream.close()
        self._end()

    def _end(self) -> None:
        if self._watched.goes_on:
            self._watched.goes_on = False
            self._log_if_slow(self._watched)
