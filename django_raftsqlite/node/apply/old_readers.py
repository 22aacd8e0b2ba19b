"""A thread in each process that finds long-running reads while the WAL exceeds the size limit."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from pathlib import Path

from ...common.clock import monotonic
from ...common.shortages import outlives_shortages, start_thread
from ...sqlite.file.readers import ReaderPool
from ...sqlite.text import shortened

logger = logging.getLogger("django_raftsqlite.node")

CHECK_INTERVAL_SECONDS = 5.0
MAX_AGE_SECONDS = 60.0
"""The age at which a partly read SELECT in autocommit must release its snapshot, if the WAL is too large.

The next fetch then buffers the remaining rows. If no fetch comes, the SELECT is ended at twice this age.
"""

FAR_ABOVE = 4
"""The multiple of the WAL's size limit at which stronger measures begin.

Above that size, a checkpoint blocks writes for longer while waiting for readers, and long-running read-only
transactions are ended too.
"""


class SnapshotWatch:
    """A thread that ends this process's long-running reads while the -wal file exceeds ``limit`` bytes.

    SQLite cannot reset the WAL while a read holds an old snapshot. At first, only SELECTs in autocommit are affected.
    A read-only transaction is logged once, and ended when the -wal file exceeds FAR_ABOVE times the limit. The thread
    never waits for an application thread: a reader that is in use is skipped until the next check.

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
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, name=f"raftsqlite-snapshots {path.name}", daemon=True)

    def start(self) -> None:
        """Start the thread."""
        start_thread(self._thread)

    def close(self) -> None:
        """End the thread."""
        self._stop.set()
        if self._thread.is_alive():
            self._thread.join()

    def check(self) -> None:
        """End or log long-running reads if the WAL exceeds the limit. The thread calls this every few seconds."""
        try:
            size = self._wal.stat().st_size
        except OSError:
            return
        if size <= self._limit:
            return
        now = monotonic()
        for ended in self._pool.free_snapshots(
            drain_before=now - self._old, end_before=now - 2 * self._old, far_above=size > FAR_ABOVE * self._limit
        ):
            logger.warning(
                "ended a read that was open for %.0f s and kept the WAL of %s from being reset: %s",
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
            try:
                self._also()
                self.check()
            except Exception:
                logger.exception("the periodic check of %s and its old readers failed", self._path)
