"""The progress of members that are catching up with the cluster, and an estimate of the remaining time."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Any, NamedTuple

from ...common.clock import monotonic
from ..messages.members import MemberReport
from ..status_types import CatchingUpStatus

FAR = 1000
"""The number of log entries that a member must lack to count as catching up."""
SAMPLE_INTERVAL_SECONDS = 1.0
WINDOW = 30
"""The number of samples, one per second, from which a lagging member's speed is calculated."""
MIN_OBSERVED_SECONDS = 3.0
"""The time for which a member is observed before the remaining time is estimated."""


class Point(NamedTuple):
    """One sample of a lagging member's progress.

    ``what`` is the activity: "log" while replaying entries, or else a snapshot's index and phase. ``left`` is the
    remaining work, in entries or bytes respectively. ``copy`` is the status of the incoming snapshot, if any.
    """

    at: float
    what: object
    left: int
    entries: int
    copy: Mapping[str, Any] | None


class CatchingUp:
    """Samples the progress in the members' reports once a second. This object belongs to the loop thread."""

    def __init__(self) -> None:
        self._next = 0.0
        self._seen: dict[str, deque[Point]] = {}

    def tick(self, reports: Mapping[str, MemberReport], commit_index: int) -> None:
        """Take a sample if one is due. ``reports`` has the reports of all reachable members, including this one."""
        now = monotonic()
        if now < self._next:
            return
        self._next = now + SAMPLE_INTERVAL_SECONDS
        seen, self._seen = self._seen, {}
        for address, report in reports.items():
            point = _point(now, report, commit_index)
            if point is not None:
                points = seen.get(address)
                if points is None or points[-1].what != point.what:
                    points = deque(maxlen=WINDOW)
                points.append(point)
                self._seen[address] = points

    def of(self, address: str) -> CatchingUpStatus | None:
        """Return the progress of a member, or None if the member is not catching up."""
        points = self._seen.get(address)
        if points is None:
            return None
        copy = points[-1].copy or {}
        return {
            "entries": points[-1].entries,
            "bytes": copy.get("bytes"),
            "size": copy.get("size"),
            "phase": copy.get("phase"),
            "seconds": _seconds_left(points),
        }


def _point(now: float, report: MemberReport, commit_index: int) -> Point | None:
    entries = max(commit_index - int(report["applied"]), 0)
    copy = report.get("receiving")
    if copy is not None:
        return Point(now, (copy["index"], copy["phase"]), int(copy["size"]) - int(copy["bytes"]), entries, copy)
    return Point(now, "log", entries, entries, None) if entries >= FAR else None


def _seconds_left(points: deque[Point]) -> float | None:
    """Estimate the seconds until a member has caught up, from its speed in the last half minute.

    Return None if there are too few samples or no progress, or while a received copy is being checked or installed.
    """
    first = points[0]
    last = points[-1]
    passed = last.at - first.at
    done = first.left - last.left
    if passed < MIN_OBSERVED_SECONDS or done <= 0 or not last.left:
        return None
    return round(last.left * passed / done, 1)
