"""The clock of consensus."""

from __future__ import annotations

import pysyncobj.syncobj as library


def now() -> float:
    """Return monotonic seconds by pysyncobj's clock, so that its deadlines and ours can be compared."""
    seconds: float = library.monotonicTime()
    return seconds
