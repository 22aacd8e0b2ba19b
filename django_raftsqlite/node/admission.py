"""Admission control, which keeps a process's transactions from overloading its node."""

from __future__ import annotations

import threading

from ..common.clock import monotonic
from ..common.interruptions import Condition

LIMIT = 8
"""The number of running statements and COMMITs from which new transactions queue."""
COUNTED_SECONDS = 0.25
"""The time after which a slow statement no longer counts, and the longest wait at the head of the queue."""


class AdmissionControl:
    """The queue of one process's new transactions. Thread-safe, and it affects only speed.

    In an overload, they wait here while they hold no lock and cost the node nothing. The others never wait.
    """

    def __init__(self) -> None:
        self._head = threading.RLock()
        self._changed = Condition()
        self._running: dict[str, float] = {}  # until when each transaction counts

    @property
    def is_crowded(self) -> bool:
        """Whether a statement that waits for a row should :meth:`leave`."""
        return len(self._running) >= LIMIT

    def enter(self, transaction: str, *, is_new: bool = False) -> None:
        """Count a statement or COMMIT. A transaction that ``is_new`` waits for room first."""
        if is_new:
            with self._head, self._changed:
                self._changed.wait_for(self._has_room, COUNTED_SECONDS)
                self.enter(transaction)
        else:
            self._running[transaction] = monotonic() + COUNTED_SECONDS

    def leave(self, transaction: str) -> None:
        """Stop counting a transaction. Idempotent."""
        if self._running.pop(transaction, None) is not None:
            with self._changed:
                self._changed.notify()

    def _has_room(self) -> bool:
        now = monotonic()
        return sum(now < ends for ends in self._running.copy().values()) < LIMIT
