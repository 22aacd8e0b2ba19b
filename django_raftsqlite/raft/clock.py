"""The clock of consensus."""

from __future__ import annotations

import pysyncobj.syncobj as library


def now() -> float:
    """Return monotonic seconds by pysyncobj's clock, so that its deadlines and ours can be compared."""
    seconds: float = library.monotonicTime()
    return seconds


def next_multiple(moment: float, period: float) -> float:
    """Return the first multiple of ``period`` that is more than a tenth of it after ``moment``.

    Timers of idle nodes use these times, so that a machine wakes once for all its nodes.
    """
    return (moment / period + 1.1) // 1 * period


def until_multiple(period: float) -> float:
    """Return the seconds from now to the :func:`next_multiple` of ``period``."""
    moment = now()
    return next_multiple(moment, period) - moment
