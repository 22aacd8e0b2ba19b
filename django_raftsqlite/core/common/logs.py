"""The package's loggers, which keep a node's threads from waiting for a slow handler, or one that needs the node.

A handler that writes to the database would deadlock the thread that replicates the write, and one that sends mail
would delay heartbeats. The node's threads therefore call only stream and file handlers directly. All other handlers
get those records in order, on a separate thread.
"""

from __future__ import annotations

import logging
import os
import queue
import threading
from collections.abc import Iterator
from contextlib import suppress

from .interruptions import is_amid_statement

OWN_THREADS = "raftsqlite"
"""The prefix of the names of this package's threads."""
NAMES = (
    "admin",
    "backups",
    "batches",
    "cache",
    "changes",
    "channels",
    "http",
    "locks",
    "middleware",
    "migrations",
    "node",
    "notices",
    "postgresql",
    "raft",
    "sqlite",
    "statements",
    "statistics",
    "storage",
    "worker",
)
"""The children of the logger ``django_raftsqlite``."""
AMID = "django_raftsqlite.statements"
"""The logger that is called inside the application's transactions, to which a handler must not add writes."""
WAITING = 1000
"""The most records that may be queued for handlers. Further records are dropped and counted."""


class LogQueue:
    """A queue that passes records to handlers, in order, on a thread that starts with the first record.

    Any thread may call :meth:`put` and :meth:`close`. Only the queue's thread calls the handlers.
    """

    def __init__(self) -> None:
        self._waiting: queue.SimpleQueue[tuple[logging.Handler, logging.LogRecord] | None] = queue.SimpleQueue()
        self._mutex = threading.Lock()
        self._thread: threading.Thread | None = None
        self._closed = False
        self._left_out = 0

    def put(self, handler: logging.Handler, record: logging.LogRecord) -> None:
        """Queue a record without waiting. Records that a handler itself causes are dropped, to prevent a loop."""
        if self._closed or threading.current_thread() is self._thread:
            return
        if self._waiting.qsize() >= WAITING:
            self._left_out += 1
            return
        self._waiting.put((handler, record))
        if self._thread is None or not self._thread.is_alive():
            # If no thread can be started, the record stays queued, and the next put() tries again.
            with self._mutex, suppress(RuntimeError):
                if self._thread is None or not self._thread.is_alive():
                    self._thread = threading.Thread(target=self._run, name=f"{OWN_THREADS}-log", daemon=True)
                    self._thread.start()

    def close(self, timeout: float) -> None:
        """Accept no more records, and wait up to ``timeout`` seconds for the queued ones. Idempotent."""
        self._closed = True
        thread = self._thread
        if thread is not None and thread.is_alive() and thread is not threading.current_thread():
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


_delivery = LogQueue()


class PackageLogger(logging.Logger):
    """A logger that queues the records of the node's threads for all handlers but streams and files."""

    def callHandlers(self, record: logging.LogRecord) -> None:  # noqa: N802, RUF100 - logging's name
        """Pass the record to the handlers of this logger and its ancestors, directly or through the queue."""
        handlers = list(_handlers(self))
        is_amid = self.name == AMID or is_amid_statement()
        if not handlers or not (is_amid or threading.current_thread().name.startswith(OWN_THREADS)):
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
    """Deliver queued records for up to ``timeout`` seconds. Call this while the nodes are still open."""
    _delivery.close(timeout)


def _begin_anew() -> None:
    global _delivery  # noqa: PLW0603 - the thread does not survive a fork
    _delivery = LogQueue()


os.register_at_fork(after_in_child=_begin_anew)

for _name in NAMES:
    # A logger that settings.LOGGING names exists already, and keeps its configuration.
    logging.getLogger(f"django_raftsqlite.{_name}").__class__ = PackageLogger
