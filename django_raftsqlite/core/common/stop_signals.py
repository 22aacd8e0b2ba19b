"""The signals that stop a long-running command."""

from __future__ import annotations

import queue
import signal
from contextlib import suppress
from types import FrameType

from .clock import monotonic

WAKE_INTERVAL_SECONDS = 0.25
"""A waiting main thread runs no handler if the signal reached another thread, so it wakes up this often."""


class StopSignals:
    """Records the arrival of the given signals. For the main thread, since it installs signal handlers.

    Not an Event: its ``set()`` in a handler would wait indefinitely for the lock that the interrupted ``wait()`` of
    the same thread may hold. A SimpleQueue's ``put()`` may interrupt its ``get()``
    (https://docs.python.org/3/library/queue.html).
    """

    def __init__(self, *numbers: signal.Signals) -> None:
        self._received: queue.SimpleQueue[int] = queue.SimpleQueue()
        self._stopped = False
        for number in numbers:
            signal.signal(number, self._on_signal)

    def _on_signal(self, number: int, _frame: FrameType | None) -> None:
        self._received.put(number)

    def within(self, seconds: float) -> bool:
        """Return whether a signal has arrived, or arrives within ``seconds``."""
        deadline = monotonic() + seconds
        while not self._stopped and seconds >= 0:
            with suppress(queue.Empty):
                self._received.get(timeout=min(seconds, WAKE_INTERVAL_SECONDS))
                self._stopped = True
            seconds = deadline - monotonic()
        return self._stopped
