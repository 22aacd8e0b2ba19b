"""A thread in each process that finds long-running reads while the WAL exceeds the size limit."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from math import inf
from pathlib import Path

from ...common.clock import monotonic
from ...common.interruptions import Event
from ...common.shortages import outlives_shortages, start_thread
from ...sqlite.file.readers import ReaderPool
from ...sqlite.text import shortened

logger = logging.getLogger("django_raftsqlite.node")

CHECK_INTERVAL_SECONDS = 5.0
MAX_AGE_SECONDS = 60.0
"""The age at which a partly read SELECT moves its unread rows to a temporary file, if the WAL is too large."""

FAR_ABOVE = 4
"""The multiple of the WAL's size limit at which stronger measures begin.

Above that size, a checkpoint blocks writes for longer while waiting for readers, young SELECTs release their
snapshots too, and so do read-only transactions of twice MAX_AGE_SECONDS.
"""


class SnapshotWatch:
    """A thread that frees the snapshots of this process's long-running reads while the -wal file exceeds ``limit``.

    SQLite cannot reset the WAL while a read holds an old snapshot. At first, only SELECTs in autocommit are affected.
    A read-only transaction is logged once, and loses its snapshot when the -wal file exceeds FAR_ABOVE times the
    limit. Setting a SELECT's rows aside can take long, so a second thread does that while the periodic work goes on.

    A read counts as long-running after ``old`` seconds, and a check runs every ``every`` seconds. ``also`` is called
    before each check, for the process's other periodic work.
    """

    def __init__(
        self,
        pool: ReaderPool,
        path: Path,
        limit: int,
        *,
        old: float = MAX_AGE_SECONDS,
        every: float = CHECK_INTERVAL_SECONDS,
        also: Callable[[], object] = lambda: None,
    ) -> None:
        self._pool = pool
        self._path = path
        self._wal = path.with_name(path.name + "-wal")
        self._limit = limit
        self._old = old
        self._every = every
        self._also = also
        self._warned_at: float | None = None
        self._stop = Event()
        self._thread = threading.Thread(target=self._run, name=f"raftsqlite-snapshots {path.name}", daemon=True)
        self._checker: threading.Thread | None = None

    def start(self) -> None:
        """Start the thread."""
        start_thread(self._thread)

    def close(self) -> None:
        """End the threads."""
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join()
        if self._checker is not None:
            self._checker.join()

    def _wal_bytes(self) -> int:
        try:
            return self._wal.stat().st_size
        except OSError:
            return 0

    def check(self) -> None:
        """Free or log the snapshots of long-running reads if the WAL exceeds the limit."""
        size = self._wal_bytes()
        now = monotonic()
        if size <= self._limit:
            return
        drain_before = now - self._old
        end_before = -inf
        if size > FAR_ABOVE * self._limit:
            drain_before = now - min(self._old, self._every)
            end_before = now - 2 * self._old
        for ended in self._pool.free_snapshots(
            drain_before=drain_before, end_before=end_before, stop=self._stop.is_set
        ):
            logger.warning(
                "ended a snapshot that was open for %.0f s and kept the WAL of %s from being reset: %s",
                now - ended.since,
                self._path,
                shortened(ended.reader),
            )
        oldest = self._pool.oldest_snapshot()
        if oldest is not None and now - oldest.since > self._old and oldest.since != self._warned_at:
            self._warned_at = oldest.since
            logger.warning(
                "this process reads a state of %s that is %.0f s old, which keeps the WAL from being reset: %s",
                self._path,
                now - oldest.since,
                shortened(oldest.reader),
            )

    @outlives_shortages
    def _run(self) -> None:
        while not self._stop.wait(self._every):
            self._logging_errors(self._tick)

    def _tick(self) -> None:
        self._also()
        if self._wal_bytes() > self._limit and not (self._checker and self._checker.is_alive()):
            name = f"raftsqlite-spool {self._path.name}"
            checker = threading.Thread(target=self._logging_errors, args=(self.check,), name=name, daemon=True)
            start_thread(checker)
            self._checker = checker

    def _logging_errors(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception:
            logger.exception("the periodic check of %s and its old readers failed", self._path)
