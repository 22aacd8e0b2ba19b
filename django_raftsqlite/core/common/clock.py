"""The clocks of deadlines and timers.

freezegun stops `time.monotonic()`, and moves it by decades, for all threads of a process. A node in a project's tests
would never reach a deadline meanwhile, and a timer that it set would never be due. So this package reads the system's
clocks in a way that neither freezegun nor time-machine replaces.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

monotonic: Callable[[], float] = partial(time.clock_gettime, getattr(time, "CLOCK_UPTIME_RAW", time.CLOCK_MONOTONIC))
"""Return the seconds of the clock behind `time.monotonic()`, which all processes of a machine share."""

boottime: Callable[[], float] = partial(time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
"""Return monotonic seconds that also pass while the machine is suspended."""
