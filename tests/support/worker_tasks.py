"""Tasks for the HTTP API's worker processes, which cannot import a test's module."""

from __future__ import annotations

import signal
from collections.abc import Iterator

from django_raftsqlite.http.workers import Allowed


def timers(_file: object, *allowed: float) -> Iterator[Allowed | float]:
    """Yield the timer's seconds after each of these limits, and then leave it only 100."""
    for seconds in allowed:
        yield Allowed(seconds)
        yield signal.setitimer(signal.ITIMER_REAL, 100)[0]
