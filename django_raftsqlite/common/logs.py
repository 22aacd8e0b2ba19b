"""The package's loggers: a line that a node's own threads write waits for no handler that may need the node.

A handler that keeps lines in the database, called by the thread that replicates what is written there, would wait for
itself; one that sends mail keeps that thread from its heartbeats. So of such lines only streams and files have their
part at once. All other handlers get them in a thread of their own, in order.
"""

from __future__ import annotations

import logging
import os
import queue
import threading
from collections.abc import Iterator

OWN_THREADS = "raftsqlite"
"""What the names of the threads of this package begin with."""
NAMES = (
    "admin",
    "backups",
    "batches",
    "cache",
    "channels",
    "http",
    "locks",
    "middleware",
    "node",
    "notices",
    "raft",
    "sqlite",
    "statements",
    "statistics",
    "storage",
    "worker",
)
"""Every logger of the package, below its own."""
AMID = "django_raftsqlite.statements"
"""The logger whose lines are written amid somebody's transaction, to which a handler must add nothing."""
WAITING = 1000
"""Lines that may wait for handlers; beyond it, the newest are left out."""


class Delivery:
    """Hands lines to handlers, one after the other, in a thread that begins with the first one. Thread-safe."""

    def __init__(self) -> None:
        self._waiting: queue.SimpleQueue[tuple[logging.Handler, logging.LogRecord] | None] = queue.SimpleQueue()
        self._mutex = threading.Lock()
        self._thread: threading.Thread | None = None
        self._closed = False
        self._left_out = 0

    def put(self, handler: logging.Handler, record: logging.LogRecord) -> None:
        """Have a handler called; never waits. What its own work makes the package say is not for it."""
        if self._closed or threading.current_thread() is self._thread:
            return
        if self._waiting.qsize() >= WAITING:
            self._left_out += 1
            return
        self._waiting.put((handler, record))
        if self._thread is None:
            with self._mutex:
                if self._thread is None:
                    self._thread = threading.Thread(target=self._run, name=f"{OWN_THREADS}-log", daemon=True)
                    self._thread.start()

    def close(self, timeout: float) -> None:
        """Take no more lines, and wait (seconds) for those that are there; idempotent."""
        self._closed = True
        thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            self._waiting.put(None)
            thread.join(timeout)

    def _run(self) -> None:
        while (each := self._waiting.get()) is not None:
            handler, record = each
            try:
                handler.handle(record)
            except Exception:
                handler.handleError(record)
            if self._left_out and self._waiting.empty():
                left_out, self._left_out = self._left_out, 0
                logging.getLogger("django_raftsqlite.node").warning(
                    "%d log lines were dropped because a handler is too slow: %r", left_out, handler
                )


_delivery = Delivery()


class PackageLogger(logging.Logger):
    """See the module."""

    def callHandlers(self, record: logging.LogRecord) -> None:  # noqa: N802, RUF100 - logging's name
        """Call the handlers of this logger and of those above it, each where it may wait."""
        handlers = list(_handlers(self))
        if not handlers or not (self.name == AMID or threading.current_thread().name.startswith(OWN_THREADS)):
            super().callHandlers(record)
            return
        for handler in handlers:
            if record.levelno < handler.level:
                continue
            if isinstance(handler, logging.StreamHandler | logging.NullHandler):
                handler.handle(record)
            else:
                _delivery.put(handler, record)


def _handlers(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def close(timeout: float = 2.0) -> None:
    """Let handlers have what was said (seconds): the nodes that they may need are about to be closed."""
    _delivery.close(timeout)


def _begin_anew() -> None:
    global _delivery  # noqa: PLW0603 - its thread is the parent's
    _delivery = Delivery()


os.register_at_fork(after_in_child=_begin_anew)

for _name in NAMES:
    # Where settings.LOGGING names it, it is there already, and keeps what that says.
    logging.getLogger(f"django_raftsqlite.{_name}").__class__ = PackageLogger
