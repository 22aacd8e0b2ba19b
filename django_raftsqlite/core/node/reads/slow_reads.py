"""The decision whether this node's current reads are so slow that a load balancer should prefer other machines."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf
from statistics import median_high

from ...common.clock import monotonic
from ...common.timing import REPORT_INTERVAL_SECONDS
from ..messages.members import MemberReport

SAMPLES = 9
SAMPLE_INTERVAL_SECONDS = 0.25
SAMPLE_LIFE_SECONDS = 60.0
"""The usual wait is the median of the last SAMPLES waits, which are taken at least SAMPLE_INTERVAL_SECONDS apart.

A wait that is older than SAMPLE_LIFE_SECONDS counts as 0.
"""
SLOW_SECONDS = 0.05
SLOW_FACTOR = 4
"""Reads are slow if they usually wait longer than SLOW_SECONDS, and this many times as long as on most others."""
PERSIST_SECONDS = 4 * REPORT_INTERVAL_SECONDS
"""How long a node must stay slower than the others before it counts as slow.

If a delay has begun on all members at once, their reports show it within this time, and no node is singled out.
"""


class SlowReads:
    """A comparison of the usual wait of this node's current reads with the waits that the other members report.

    A node is ``slow`` only in comparison with most of the others, so the nodes are never all slow. Any thread may
    call :meth:`observe`, where a race only loses a sample. The loop thread calls the rest.
    """

    def __init__(self) -> None:
        self._samples = [(-inf, 0.0)] * SAMPLES  # when each wait ended, and its seconds
        self._quick_at = monotonic()
        self.slow = False

    def observe(self, seconds: float) -> None:
        """Record a read's wait. Reads that end together count once, so that one long write decides nothing."""
        now = monotonic()
        if now - self._samples[-1][0] >= SAMPLE_INTERVAL_SECONDS:
            self._samples = [*self._samples[1:], (now, max(seconds, 0.0))]

    def usual_wait(self) -> float | None:
        """Return the median of the recent waits in seconds, or None if this node has served no current read."""
        if self._samples[-1][0] == -inf:
            return None
        oldest = monotonic() - SAMPLE_LIFE_SECONDS
        return median_high([seconds if ended > oldest else 0.0 for ended, seconds in self._samples])

    def tick(self, others: Collection[str], reports: Mapping[str, MemberReport]) -> None:
        """Update ``slow`` from the recent reports of the other members."""
        waits = [wait for peer in others if (wait := _wait_in(reports.get(peer))) is not None]
        limit = max(SLOW_SECONDS, SLOW_FACTOR * median_high(waits or [inf]))
        if (self.usual_wait() or 0.0) <= limit:
            self._quick_at = monotonic()
        self.slow = monotonic() - self._quick_at > PERSIST_SECONDS


def _wait_in(report: MemberReport | None) -> float | None:
    """Return a member's usual wait, which is infinite if the member cannot take over any visitors."""
    if report is None or report.get("failed") or report.get("suspect") or report.get("stuck"):
        return inf
    return report.get("read_wait")
