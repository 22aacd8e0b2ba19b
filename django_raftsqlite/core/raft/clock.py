"""The monotonic clock that the consensus layer shares with pysyncobj."""

import pysyncobj.syncobj as library


def now() -> float:
    """Return monotonic seconds from pysyncobj's clock, so that the library's deadlines compare with ours."""
    seconds: float = library.monotonicTime()
    return seconds


def next_multiple(moment: float, period: float) -> float:
    """Round ``moment`` up to a multiple of ``period``, skipping a multiple that is within a tenth of a period.

    Idle nodes set their timers to these times, so that the timers of all nodes on a machine fire in one wake-up.
    """
    return (moment / period + 1.1) // 1 * period


def until_multiple(period: float) -> float:
    """Return the seconds from now to the :func:`next_multiple` of ``period``."""
    moment = now()
    return next_multiple(moment, period) - moment
