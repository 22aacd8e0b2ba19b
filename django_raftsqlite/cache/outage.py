"""Outage detection: a request waits for a slow cache cluster, but only briefly for one that is down."""

from __future__ import annotations

from collections.abc import Callable

from ..gateway import uptime
from .store import Store

BRIEF_SECONDS = 0.2
"""Seconds that a caller waits before it asks whether there is a leader."""
SILENT_SECONDS = 0.42
"""Seconds after which the caller asks again. By then, the node has noticed a leader that went silent."""
CHECK_INTERVAL_MS = 50
"""Milliseconds, at least, between two such questions during an outage."""


class Outage:
    """Tracks whether the cluster is known to be down. Any thread may use it; a race only repeats a check."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._ask_at: int | None = None
        self._has_answered = False

    def lasts(self) -> bool:
        """Return whether an earlier wait has failed, and the node still has no leader."""
        ask_at = self._ask_at
        if ask_at is None:
            return False
        if uptime() < ask_at or not self._expects_answer():
            return True
        self._ask_at = None
        return False

    def end(self) -> None:
        """Note that the cluster has answered."""
        self._ask_at = None
        self._has_answered = True

    def wait(self, done: Callable[[float], bool], limit: float) -> bool:
        """Call ``done(seconds)`` until it returns True. Return False without a leader, or after ``limit`` seconds."""
        if self.lasts():
            return done(0.0)
        began = uptime()
        deadline = began + limit * 1000
        seconds = BRIEF_SECONDS
        while not done(seconds):
            left = (deadline - uptime()) / 1000
            if left <= 0:
                if limit >= self._store.timeout:  # or each write of the page would wait for as long
                    self._ask_at = uptime() + int(limit * 1000)
                return False
            if not self._expects_answer():
                return done(0.0)
            waited = (uptime() - began) / 1000
            seconds = min(SILENT_SECONDS - waited if waited < SILENT_SECONDS else waited, 1.0, left)
        return True

    def _expects_answer(self) -> bool:
        began = uptime()
        availability = self._store.availability()
        # A process that has only just started its node waits for the first leader.
        if availability == "leader" or (availability == "election" and not self._has_answered):
            return True
        ended = uptime()
        self._ask_at = ended + max(CHECK_INTERVAL_MS, 5 * (ended - began))
        return False
