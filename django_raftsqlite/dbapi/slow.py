"""A log of slow statements, which says what each of them waited for. Connections without one pay nothing for it."""

from __future__ import annotations

import logging
import reprlib
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, cast

from ..common.clock import monotonic
from ..node.api import Node
from ..sqlite.entry import Row
from .executor import Executor
from .reading import Answer, Readers, Stream

logger = logging.getLogger("django_raftsqlite.statements")

LONGEST = 1000
"""Characters of a statement that are logged."""

_NODE_WAITS = {
    "begin": "waiting for the write lease",
    "submit": "replicating",
    "read_barrier": "asking the leader",
    "limit_staleness": "asking the leader",
    "reach": "waiting for newer writes",
}
_SESSION_WAITS = {"commit": "replicating"}

_shortened = reprlib.Repr()
_shortened.maxtuple = _shortened.maxlist = _shortened.maxdict = 50
_shortened.maxstring = _shortened.maxother = 100


class WatchedExecutor(Executor):
    """An Executor that logs each statement, COMMIT included, that took longer than ``limit`` seconds.

    The time in which rows are fetched counts, but not what the application does between two fetches. Parameters have
    a line of their own, at the level DEBUG.
    """

    def __init__(self, limit: float, node: Node, readers: Readers, **options: Any) -> None:
        self._limit = limit
        self._watched: _Watched | None = None
        super().__init__(cast("Node", _Waits(node, _NODE_WAITS, self._waited)), readers, **options)

    def run(self, sql: str, parameters: Any) -> Answer:
        """See Executor."""
        if self._watched is not None:  # a function of the statement at work runs one of its own
            return super().run(sql, parameters)
        with self._watch(sql, parameters) as watched:
            answer = super().run(sql, parameters)
            if answer.stream is not None:
                watched.goes_on = True
                answer.stream = cast("Stream", _Fetching(answer.stream, watched, self._log_if_slow))
        return answer

    def finish(self, action: Callable[[], None]) -> None:
        """See Executor."""
        if self._watched is not None:
            super().finish(action)
            return
        with self._watch("COMMIT" if action == self._opened.commit else "ROLLBACK", None):
            super().finish(action)

    @contextmanager
    def _watch(self, sql: str, parameters: Any) -> Iterator[_Watched]:
        watched = self._watched = _Watched(sql, parameters)
        try:
            with watched.at_work():
                yield watched
        finally:
            self._watched = None
            if not watched.goes_on:
                self._log_if_slow(watched)

    def _waited(self, what: str, seconds: float) -> None:
        if self._watched is not None:
            self._watched.waits[what] += seconds

    def _log_if_slow(self, watched: _Watched) -> None:
        if watched.seconds < self._limit:
            return
        waits = [f"{seconds:.2f} s {what}" for what, seconds in watched.waits.items() if seconds >= 0.01]
        sql = " ".join(str(watched.sql).split())
        logger.warning(
            "%.2f s%s: %s%s",
            watched.seconds,
            f" ({', '.join(waits)})" if waits else "",
            sql[:LONGEST],
            "..." if len(sql) > LONGEST else "",
        )
        if watched.parameters:
            logger.debug("with the parameters %s", _shortened.repr(watched.parameters))


class _Watched:
    """A statement, the seconds that it took until now, and those of them in which it waited, by what for.

    ``goes_on``: it has rows that are yet to be read.
    """

    def __init__(self, sql: str, parameters: Any) -> None:
        self.sql = sql
        self.parameters = parameters
        self.seconds = 0.0
        self.waits: defaultdict[str, float] = defaultdict(float)
        self.goes_on = False

    @contextmanager
    def at_work(self) -> Iterator[None]:
        began = monotonic()
        try:
            yield
        finally:
            self.seconds += monotonic() - began


class _Waits:
    """A node, or a session of it, of which some methods are timed. ``waited`` is told what was waited for."""

    def __init__(self, target: object, methods: Mapping[str, str], waited: Callable[[str, float], None]) -> None:
        self._target = target
        self._methods = methods
        self._waited = waited

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._target, name)
        what = self._methods.get(name)
        if what is None:
            return found

        def timed(*arguments: Any, **options: Any) -> Any:
            began = monotonic()
            try:
                result = found(*arguments, **options)
            finally:
                self._waited(what, monotonic() - began)
            return _Waits(result, _SESSION_WAITS, self._waited) if name == "begin" else result

        return timed


class _Fetching:
    """The rows of a statement that are still to be read; it is told when they were, or are not wanted any more."""

    def __init__(self, stream: Stream, watched: _Watched, tell: Callable[[_Watched], None]) -> None:
        self._stream = stream
        self._watched = watched
        self._log_if_slow = tell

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
        """See Stream."""
        self._stream.close()
        self._end()

    def _end(self) -> None:
        if self._watched.goes_on:
            self._watched.goes_on = False
            self._log_if_slow(self._watched)
