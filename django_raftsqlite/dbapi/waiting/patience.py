"""The wait for other writers beyond a connection's timeout, which a read committed connection has."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

from ...common.clock import monotonic
from ...exceptions import LeaseTimeout, Unavailable

RETRY_SECONDS = 0.05

T = TypeVar("T")


def is_outage(error: LeaseTimeout | Unavailable) -> bool:
    """Return whether a wait failed because the cluster is down, rather than because of other writers."""
    # A wait that ends while the lease passes from one writer to the next is reported as "too slow".
    return isinstance(error, Unavailable) and (error.reason != "too slow" or error.long_outage)


def patiently(attempt: Callable[[float], T], timeout: float, patience: float) -> T:
    """Call ``attempt(timeout)``, and go on for ``patience`` more seconds if other writers are in the way.

    The call is repeated only after an error that says that nothing was executed.
    """
    latest, seconds = monotonic() + timeout + patience, timeout
    while True:
        try:
            return attempt(seconds)
        except (LeaseTimeout, Unavailable) as error:
            left = latest - monotonic()
            if is_outage(error) or not patience or left <= 0:
                raise
            # Behind a known holder, wait in one piece, since each attempt joins the end of the queue.
            seconds = left if isinstance(error, LeaseTimeout) else min(timeout, left)
            time.sleep(RETRY_SECONDS)
