"""How far members have come that catch up with their group, and how long they still need."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Any, NamedTuple

from ...common.clock import monotonic
from ..messages import Message
from ..status_types import CatchingUpStatus

FAR = 1000
"""A member counts as catching up when it lacks at least this many log entries."""
SAMPLE_INTERVAL_SECONDS = 1.0
WINDOW = 30
"""The number of points over which the speed is measured."""
MIN_OBSERVED_SECONDS = 3.0
"""A member is observed for this many seconds before its remaining time is estimated."""


class Point(NamedTuple):
    """A member's progress at one moment.

    ``left`` is what remains of the task ``what``, in bytes or entries. ``copy`` describes the copy that it receives.
    """

    at: float
    what: object
    left: int
    entries: int
    copy: Mapping[str, Any] | None


class CatchingUp:
    """Samples the members' reports once a second. It is owned by the loop thread."""

    def __init__(self) -> None:
        self._next = 0.0
        self._seen: dict[str, deque[Point]] = {}

    def tick(self, told: Mapping[str, Message], commit_index: int) -> None:
        """Take a sample if one is due. ``told`` has the reports of all reachable members, including this one."""
        now = monotonic()
        if now < self._next:
            return
        self._next = now + SAMPLE_INTERVAL_SECONDS
        seen, self._seen = self._seen, {}
        for address, each in told.items():
            point = _point(now, each, commit_index)
            if point is not None:
                points = seen.get(address)
                if points is None or points[-1].what != point.what:
                    points = deque(maxlen=WINDOW)
                points.append(point)
                self._seen[address] = points

    def of(self, address: str) -> CatchingUpStatus | None:
        """Return the progress of a member, or None if it is not catching up."""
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


def _point(now: float, told: Message, commit_index: int) -> Point | None:
    entries, copy = max(commit_index - int(told["applied"]), 0), told.get("receiving")
    if copy is not None:
        return Point(now, (copy["index"], copy["phase"]), int(copy["size"]) - int(copy["bytes"]), entries, copy)
    return Point(now, "log", entries, entries, None) if entries >= FAR else None


def _seconds_left(points: deque[Point]) -> float | None:
    """Estimate the remaining time from the last half minute. Checking and installing a copy has no estimate."""
    first, last = points[0], points[-1]
    passed, done = last.at - first.at, first.left - last.left
    if passed < MIN_OBSERVED_SECONDS or done <= 0 or not last.left:
        return None
    return round(last.left * passed / done, 1)
