"""Admission control, which keeps a process's transactions from overloading its node."""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from functools import partial

from ..common.clock import monotonic
from ..common.interruptions import Condition, on_interruption
from ..exceptions import LeaseTimeout
from .threads import Latch

LIMIT = 8
"""New transactions must queue while at least this many statements and COMMITs are running in the process."""
COUNTED_SECONDS = 0.25
"""The time after which a running statement no longer counts towards LIMIT.

It is also the longest time for which the first transaction in the queue waits for room.
"""


class AdmissionControl:
    """The queue of one process's new transactions. Thread-safe, and it affects only speed.

    In an overload, new transactions wait here, where they hold no lock and cost the node nothing. A transaction that
    has been admitted never waits here again.
    """

    def __init__(self) -> None:
        self._queue: deque[Latch[bool]] = deque()  # each is set when it becomes the first
        self._changed = Condition()
        self._running: dict[str, float] = {}  # by transaction id, the monotonic time until which its statement counts

    @property
    def is_crowded(self) -> bool:
        """Whether a statement that waits for a row should :meth:`leave`."""
        return len(self._running) >= LIMIT

    def admit(self, transaction: str, timeout: float) -> None:
        """Wait until there is room for a new transaction, and count its statement. Raises LeaseTimeout."""
        if not self._queue and self._has_room():
            self.enter(transaction)
            return
        turn = Latch[bool]()
        deadline = monotonic() + timeout
        on_interruption(partial(self._dequeue, turn))
        try:
            self._queue.append(turn)
            if self._queue[0] is not turn and not turn.wait(min(timeout, threading.TIMEOUT_MAX)):
                raise LeaseTimeout(
                    f"database is locked: timed out in a queue of {len(self._queue)} new transactions, since this "
                    "process starts them faster than its node can finish them; use fewer threads, or retry later"
                )
            with self._changed:
                self._changed.wait_for(self._has_room, min(COUNTED_SECONDS, deadline - monotonic()))
                self.enter(transaction)
        finally:
            self._dequeue(turn)

    def _dequeue(self, turn: Latch[bool]) -> None:
        with self._changed:
            with suppress(ValueError):
                self._queue.remove(turn)
            if self._queue:
                self._queue[0].set(True)

    def enter(self, transaction: str) -> None:
        """Count a statement or COMMIT of a transaction that has been admitted."""
        self._running[transaction] = monotonic() + COUNTED_SECONDS

    def leave(self, transaction: str) -> None:
        """Stop counting a transaction. Idempotent."""
        if self._running.pop(transaction, None) is not None:
            with self._changed:
                self._changed.notify()

    def _has_room(self) -> bool:
        now = monotonic()
        return not self.is_crowded or sum(now < ends for ends in self._running.copy().values()) < LIMIT
