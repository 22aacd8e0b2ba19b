"""The share of the last minute for which something was in use."""

from __future__ import annotations

from collections import deque

from ...common.clock import monotonic

WINDOW_SECONDS = 60


class Utilization:
    """The busy time in each of the last seconds. The owner serializes the calls."""

    def __init__(self) -> None:
        self._busy_since: float | None = None
        self._seconds: deque[tuple[int, float]] = deque(maxlen=WINDOW_SECONDS)

    def set(self, *, busy: bool) -> None:
        """Record whether the thing is in use from now on."""
        now, since = monotonic(), self._busy_since
        self._busy_since = now if busy else None
        if since is None:
            return
        for second in range(int(max(since, now - WINDOW_SECONDS)), int(now) + 1):
            earlier = self._seconds.pop()[1] if self._seconds and self._seconds[-1][0] == second else 0.0
            self._seconds.append((second, earlier + min(now, second + 1) - max(since, second)))

    def share(self) -> float:
        """Return the busy share of the window, between 0 and 1."""
        self.set(busy=self._busy_since is not None)
        now = monotonic()
        first = int(now) + 1 - WINDOW_SECONDS
        return sum(busy for second, busy in self._seconds if second >= first) / (now - first)
