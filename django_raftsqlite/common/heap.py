"""Gives the free pages of the C heap back to the system.

glibc keeps an arena for each of several threads, and only shrinks an arena at its end (malloc_trim(3)). So the
resident memory of a busy node would keep growing, although what it uses does not.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from .clock import monotonic

PAUSE_SECONDS = 5.0
"""The fewest seconds between two trims."""
TIME_SHARE = 0.001
"""The part of the time that trims may take, since they hold up allocations."""


@cache
def _malloc_trim() -> Callable[[int], int] | None:
    try:
        import ctypes  # noqa: PLC0415 - some builds of Python lack it

        function = ctypes.CDLL(None).malloc_trim
    except (ImportError, OSError, AttributeError):  # another C library
        return None
    function.argtypes = [ctypes.c_size_t]
    return function


def trim_heap() -> None:
    """Trim the heap now, if the C library can."""
    if (trim := _malloc_trim()) is not None:
        trim(0)


class HeapTrimmer:
    """Trims the heap now and then, while work is being done. Owned by one thread."""

    def __init__(self) -> None:
        self._due = monotonic() + PAUSE_SECONDS
        self._done = 0

    def after(self, done: int) -> None:
        """Trim the heap if that is due, and the count of work ``done`` has changed since the last time."""
        if done != self._done and monotonic() >= self._due:
            began = monotonic()
            trim_heap()
            self._done, self._due = done, began + max(PAUSE_SECONDS, (monotonic() - began) / TIME_SHARE)
