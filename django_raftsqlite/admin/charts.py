"""Curves of a node's last minutes, as SVG paths: no script and no library is needed to see them."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from ..core.common.wording import UNKNOWN, rate, seconds
from ..core.node.status_types import RecentPoint

SPANS = (60.0, 120.0, 300.0, 600.0)
"""Seconds that a chart shows: the least of these that holds all points, or the last."""

Values = Sequence[float | None]


@dataclass(frozen=True, slots=True)
class Line:
    """A curve: its name, and an SVG path in a box of 100 by 100, the present at its right."""

    name: str
    path: str


@dataclass(frozen=True, slots=True)
class Chart:
    """Curves, and what is written around them.

    ``points`` is JSON: ``[[seconds ago, value of each curve, ...], ...]``, oldest first, with null for what is not
    known. ``spoken`` says in a sentence what the picture shows.
    """

    id: str
    title: str
    unit: str
    lines: list[Line]
    top: str
    now: str
    minutes: int
    points: str
    spoken: str


def writes(recent: Sequence[RecentPoint]) -> Chart:
    curves = {"writes": [writes_per_second(point) for point in recent]}
    return _draw("writes", "Writes per second", recent, curves, unit="/s", shown=rate)


def latency(recent: Sequence[RecentPoint]) -> Chart:
    """Chart how long this node's commits took."""
    curves = {"half within": [point["p50"] for point in recent], "99 % within": [point["p99"] for point in recent]}
    return _draw("latency", "Commit latency", recent, curves, unit="", shown=seconds)


def writes_per_second(point: RecentPoint) -> float:
    """Return the transactions that the group committed in a second."""
    return float(point["writes"]) / max(float(point["seconds"]), 0.001)


def _draw(
    key: str,
    title: str,
    recent: Sequence[RecentPoint],
    curves: Mapping[str, Values],
    *,
    unit: str,
    shown: Callable[[float], str],
) -> Chart:
    times = [float(point["ago"]) for point in recent]
    span = next((span for span in SPANS if not times or times[0] <= span), SPANS[-1])
    inside = [[value for value, ago in zip(each, times, strict=True) if ago <= span] for each in curves.values()]
    most = max((value for each in inside for value in each if value is not None), default=0.0)
    top = nice(most)
    latest = [shown(each[-1]) for each in inside if each and each[-1] is not None]
    now = (", ".join(latest) + unit) if latest else UNKNOWN
    minutes = int(span / 60)
    return Chart(
        id=key,
        title=title,
        unit=unit,
        lines=[Line(name, path(times, each, top, span)) for name, each in curves.items()],
        top=shown(top) + unit,
        now=now,
        minutes=minutes,
        points=json.dumps([[ago, *(each[place] for each in curves.values())] for place, ago in enumerate(times)]),
        spoken=f"{title} over the last {minutes} min: now {now}, at most {shown(most)}{unit}.",
    )


def path(times: Iterable[float], values: Values, top: float, span: float) -> str:
    """Return a curve through the values at the times (seconds ago, oldest first), with gaps for unknown values."""
    parts: list[str] = []
    joined = False
    for ago, value in zip(times, values, strict=True):
        if value is None or ago > span:
            joined = False
            continue
        x = 100.0 * (1.0 - ago / span)
        y = 100.0 * (1.0 - value / top)
        # A point without neighbours is a short stroke, or it would be invisible.
        parts.append(f"L{x:.2f} {y:.2f}" if joined else f"M{x:.2f} {y:.2f}h0.3")
        joined = True
    return "".join(parts)


def nice(value: float) -> float:
    """Return the least of 1, 2, 5, 10, 20 ... and their fractions that is not below a value; 1 for none."""
    step = 1e-6
    while value > 0.0:
        for factor in (1.0, 2.0, 5.0):
            if step * factor >= value * 0.9999:
                return step * factor
        step *= 10.0
    return 1.0
