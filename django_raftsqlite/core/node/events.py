"""The events of a node, and their delivery to the application, in order and outside the consensus threads."""

from __future__ import annotations

import logging
import queue
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from ..common.clock import monotonic
from ..common.shortages import outlives_shortages, start_thread

logger = logging.getLogger("django_raftsqlite.node")

MAX_QUEUED = 1000
"""The most events that may be queued for the observers. Further events are dropped with a warning."""


@dataclass(frozen=True, slots=True)
class LeaderChanged:
    """The event that ``node`` has learned of a new leader in ``term``.

    ``node``, ``leader`` and ``previous`` are addresses, and ``previous`` may be None.
    """

    node: str
    leader: str
    previous: str | None
    term: int


@dataclass(frozen=True, slots=True)
class NodeReady:
    """The event that ``node`` is ready, having applied everything that was committed before the node started."""

    node: str
    leader: str
    index: int


@dataclass(frozen=True, slots=True)
class MemberChanged:
    """The event that the membership of ``member`` changed at log index ``index``.

    ``change`` is "added", "promoted" (to a voter), "learner" (no longer a voter), "readmitted" (with another disk, as
    a newcomer), or "removed".
    """

    node: str
    member: str
    change: str
    index: int


Observer = Callable[[object], object]


class Events:
    """A queue that delivers each event to the observers, in order, on a thread that starts with the first event.

    A slow or failing observer never blocks the node. Any thread may call :meth:`emit`.
    """

    def __init__(self, observers: Sequence[Observer], *, name: str) -> None:
        self._observers = tuple(observers)
        self._name = name
        self._mutex = threading.Lock()
        self._queue: queue.SimpleQueue[object] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        self._closed = False

    def emit(self, event: object) -> None:
        """Queue an event for the observers. Never waits or raises."""
        if not self._observers or self._closed:
            return
        if self._queue.qsize() >= MAX_QUEUED:
            logger.warning("the event observers of %s are too slow: dropped %r", self._name, event)
            return
        self._queue.put(event)
        if self._thread is None:
            # If no thread can be started now, the event stays queued, and the next emit() tries again.
            with self._mutex, suppress(RuntimeError):
                if self._thread is None and not self._closed:
                    thread = threading.Thread(target=self._run, name=f"raftsqlite-events {self._name}", daemon=True)
                    start_thread(thread)
                    self._thread = thread

    def close(self, timeout: float) -> None:
        """Accept no more events, and wait up to ``timeout`` seconds for the delivery of queued ones. Idempotent."""
        with self._mutex:
            self._closed = True
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            self._queue.put(None)
            thread.join(timeout)

    @outlives_shortages
    def _run(self) -> None:
        while (event := self._queue.get()) is not None:
            for observer in self._observers:
                began = monotonic()
                try:
                    observer(event)
                except Exception:
                    logger.exception("an observer of %s failed", self._name)
                if monotonic() - began > 10.0:
                    logger.warning("an observer of %s took %.0f s", self._name, monotonic() - began)
