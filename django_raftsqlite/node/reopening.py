"""Decides when a node whose Raft log met a full disk is opened again."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from math import inf

from ..common.clock import monotonic
from .api import NodeConfig
from .apply.reserve import has_room_to_continue

logger = logging.getLogger("django_raftsqlite.node")

FIRST_PAUSE_SECONDS = 0.5
LONGEST_PAUSE_SECONDS = 30.0
"""The pause before a node is reopened doubles if its log fails again soon: a large entry may still not fit."""
POLL_SECONDS = 0.25


class Reopener:
    """Calls ``reopen`` once the disk has room again, unless ``closed()`` becomes true first.

    The log has rolled its last write back, while the node's memory still holds that write. So the node never
    continues from memory: it is closed and opened, and recovers from its files as after a restart.

    :meth:`schedule` is called once for each host, by any thread. The thread that it starts owns the attributes.
    """

    def __init__(self, config: NodeConfig, *, reopen: Callable[[], object], closed: Callable[[], bool]) -> None:
        self._config = config
        self._reopen = reopen
        self._closed = closed
        self._pause = FIRST_PAUSE_SECONDS
        self._reopened = -inf

    def schedule(self) -> None:
        """Start to wait for room, on a thread that ends with the wait."""
        threading.Thread(target=self._run, name=f"raftsqlite-reopen {self._config.name.name}", daemon=True).start()

    def _run(self) -> None:
        failed_soon = monotonic() - self._reopened < LONGEST_PAUSE_SECONDS
        self._pause = min(2 * self._pause, LONGEST_PAUSE_SECONDS) if failed_soon else FIRST_PAUSE_SECONDS
        due = monotonic() + self._pause
        while not self._closed():
            if monotonic() >= due and has_room_to_continue(self._config.folder):
                logger.warning("node %s is reopened, to try its Raft log again", self._config.address)
                self._reopened = monotonic()
                self._reopen()
                return
            time.sleep(POLL_SECONDS)
