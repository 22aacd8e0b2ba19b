"""The monotonic clock that the consensus layer shares with pysyncobj."""

from __future__ import annotations

import pysyncobj.syncobj as library


def now() -> float:
    """Return monotonic seconds from pysyncobj's clock, so that the library's deadlines compare with ours."""
    seconds: float = library.monotonicTime()
    return seconds


def next_multiple(moment: float, period: float) -> float:
    """Return the first multiple of ``period`` that is more than a tenth of a period after ``moment``.

    Idle nodes set timers to such multiples, so that a machine wakes once for all nodes.
    """
    return (moment / period + 1.1) // 1 * period


def until_multiple(period: float) -> float:
    """Return the seconds from now to the :func:`next_multiple` of ``period``."""
    moment = now()
    return next_multiple(moment, period) - moment
