"""How far members have come that catch up with their group, and how long they still need."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Mapping
from typing import Any, NamedTuple

from ..messages import Message

FAR = 1000
"""Log entries. A member that lacks fewer follows; it does not catch up."""
EVERY = 1.0
WINDOW = 30
"""Points, from the first to the last of which the speed is taken."""
LEAST = 3.0
"""Seconds that must be seen before anything is foretold."""


class Point(NamedTuple):
    """Where a member was: ``left`` of its task ``what``, in bytes or entries. ``copy`` is what it told of that."""

    at: float
    what: object
    left: int
    entries: int
    copy: Mapping[str, Any] | None


class CatchingUp:
    """Looks at what the members tell of themselves, once a second. Owned by the loop thread."""

    def __init__(self) -> None:
        self._next = 0.0
        self._seen: dict[str, deque[Point]] = {}

    def tick(self, told: Mapping[str, Message], commit_index: int) -> None:
        """Time passes. ``told`` is what the members in reach say, this one included."""
        now = time.monotonic()
        if now < self._next:
            return
        self._next = now + EVERY
        seen, self._seen = self._seen, {}
        for address, each in told.items():
            point = _point(now, each, commit_index)
            if point is not None:
                points = seen.get(address)
                if points is None or points[-1].what != point.what:
                    points = deque(maxlen=WINDOW)
                points.append(point)
                self._seen[address] = points

    def of(self, address: str) -> dict[str, Any] | None:
        """For the node's status, None for a member that does not catch up.

        ``entries`` are what it lacks; ``bytes``, ``size`` and ``phase`` belong to the copy of the database that it
        gets, and are None without one; ``seconds`` are what it still needs, None where nobody can tell.
        """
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
    """At the speed of the last half minute; a copy that is complete is yet to be checked and installed."""
    first, last = points[0], points[-1]
    passed, done = last.at - first.at, first.left - last.left
    if passed < LEAST or done <= 0 or not last.left:
        return None
    return round(last.left * passed / done, 1)
