"""Reopening of a node that failed for lack of disk space, memory or open files."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from math import inf

from ...common.clock import monotonic
from ...common.shortages import outlives_shortages, start_thread
from ..api import NodeConfig
from ..apply.reserve import has_space_to_continue

logger = logging.getLogger("django_raftsqlite.node")

FIRST_PAUSE_SECONDS = 0.5
MAX_PAUSE_SECONDS = 30.0
"""The longest wait before a node is reopened after a failure.

The wait doubles each time the log soon fails again, because the free space may be too small for a large entry.
"""
POLL_SECONDS = 0.25


class Reopener:
    """A helper that reopens a node that failed for lack of a resource, as soon as the disk has free space.

    The helper calls ``reopen``, unless ``closed()`` becomes true first. The node cannot simply continue, because the
    log has rolled back its last write while the node's memory still holds that write. So the node is closed and
    reopened, and recovers from its files as after a restart.

    Any thread may call :meth:`schedule`. The thread that the call starts owns the pause.
    """

    def __init__(self, config: NodeConfig, *, reopen: Callable[[], object], closed: Callable[[], bool]) -> None:
        self._config = config
        self._reopen = reopen
        self._closed = closed
        self._pause = FIRST_PAUSE_SECONDS
        self._reopened = -inf
        self._thread: threading.Thread | None = None

    def schedule(self) -> None:
        """Start a thread that waits for free disk space, reopens the node, and ends, unless one is running."""
        if self._thread is None or not self._thread.is_alive():
            name = f"raftsqlite-reopen {self._config.name.name}"
            self._thread = thread = threading.Thread(target=self._run, name=name, daemon=True)
            start_thread(thread)

    @outlives_shortages
    def _run(self) -> None:
        failed_soon = monotonic() - self._reopened < MAX_PAUSE_SECONDS
        self._pause = min(2 * self._pause, MAX_PAUSE_SECONDS) if failed_soon else FIRST_PAUSE_SECONDS
        due = monotonic() + self._pause
        while not self._closed():
            if monotonic() >= due and has_space_to_continue(self._config.folder):
                logger.warning("node %s is reopened after its failure", self._config.address)
                self._reopened = monotonic()
                self._reopen()
                return
            time.sleep(POLL_SECONDS)
