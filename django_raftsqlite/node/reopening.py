"""Reopening of a node whose Raft log failed on a full disk."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from math import inf

from ..common.clock import monotonic
from .api import NodeConfig
from .apply.reserve import has_space_to_continue

logger = logging.getLogger("django_raftsqlite.node")

FIRST_PAUSE_SECONDS = 0.5
MAX_PAUSE_SECONDS = 30.0
"""The longest wait before a node is reopened after its Raft log failed on a full disk.

The wait doubles each time the log soon fails again, because the free space may be too small for a large entry.
"""
POLL_SECONDS = 0.25


class Reopener:
    """A helper that reopens a node whose Raft log failed on a full disk, once the disk has free space again.

    The helper calls ``reopen``, unless ``closed()`` becomes true first. The node cannot simply continue, because the
    log has rolled back its last write while the node's memory still holds that write. So the node is closed and
    reopened, and recovers from its files as after a restart.

    Any thread may call :meth:`schedule`, once for each host. The thread that the call starts owns the attributes.
    """

    def __init__(self, config: NodeConfig, *, reopen: Callable[[], object], closed: Callable[[], bool]) -> None:
        self._config = config
        self._reopen = reopen
        self._closed = closed
        self._pause = FIRST_PAUSE_SECONDS
        self._reopened = -inf

    def schedule(self) -> None:
        """Start a thread that waits for free disk space, reopens the node, and ends."""
        threading.Thread(target=self._run, name=f"raftsqlite-reopen {self._config.name.name}", daemon=True).start()

    def _run(self) -> None:
        failed_soon = monotonic() - self._reopened < MAX_PAUSE_SECONDS
        self._pause = min(2 * self._pause, MAX_PAUSE_SECONDS) if failed_soon else FIRST_PAUSE_SECONDS
        due = monotonic() + self._pause
        while not self._closed():
            if monotonic() >= due and has_space_to_continue(self._config.folder):
                logger.warning("node %s is reopened, to try its Raft log again", self._config.address)
                self._reopened = monotonic()
                self._reopen()
                return
            time.sleep(POLL_SECONDS)
