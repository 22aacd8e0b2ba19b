"""The differences between the time zone in which times are stored and the zone in which a query reads them."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator
from datetime import datetime, timedelta, tzinfo
from functools import lru_cache
from itertools import pairwise
from typing import Final, NamedTuple

from ..functions.times import zone

_EPOCH: Final = datetime(1970, 1, 1)
_STRIDE: Final = 3 * 86_400
"""No zone has changed its offset twice within so many seconds."""
_YEARS_BACK, _YEARS_AHEAD = 35, 10


class Period(NamedTuple):
    """The stored times from ``start`` until before ``end``, whose local times are later by ``shift``."""

    start: datetime
    end: datetime
    shift: timedelta


def _changes(clocks: tzinfo, start: datetime, end: datetime) -> Iterator[int]:
    """Yield the Unix times at which a zone's offset changes. Python has no list of them, so they are searched."""

    def offset(second: int) -> timedelta | None:
        return datetime.fromtimestamp(second, clocks).utcoffset()

    first, last = (int((each - _EPOCH).total_seconds()) for each in (start, end))
    before = offset(first - _STRIDE)
    for second in range(first, last + 2 * _STRIDE, _STRIDE):
        if (after := offset(second)) != before:
            seconds = range(second - _STRIDE, second + 1)
            yield seconds[bisect_left(seconds, True, key=lambda each: offset(each) == after)]
            before = after


def periods(stored: str, local: str, start: datetime, end: datetime) -> list[Period]:
    """Divide a span of stored times into periods, given the names of both zones."""
    if stored == local:
        return [Period(start, end, timedelta())]
    source, target = zone(stored), zone(local)
    borders = {start, end}
    for second in (*_changes(source, start, end), *_changes(target, start, end)):
        # The stored clocks may jump too, so they are read on both sides of the change.
        for ago in (0, 1):
            borders.add(datetime.fromtimestamp(second - ago, source).replace(tzinfo=None) + timedelta(seconds=ago))
    return [
        Period(first, following, first.replace(tzinfo=source).astimezone(target).replace(tzinfo=None) - first)
        for first, following in pairwise(sorted(each for each in borders if start <= each <= end))
    ]


def is_known(name: str) -> bool:
    """Return whether a name is a zone's, or a plain offset. Django also takes a zone plus an offset."""
    try:
        zone(name)
    except (KeyError, ValueError, OSError):
        return False
    return True


class Table(NamedTuple):
    """The templates for a stored time `{0}` of recent years.

    - ``shift`` gives the modifier for SQLite's date functions, or NULL in other years.
    - ``same_day`` is true for the hours at which no shift of these years changes the date.
    """

    shift: str
    same_day: str


@lru_cache(maxsize=1024)
def table(stored: str, local: str) -> Table:
    """Return the table for two zones. Its `+` keeps SQLite from trying to read each text as a number."""
    year = min(max(datetime.now().year, 2026), 9000)  # a project's tests may set any date
    found = periods(stored, local, datetime(year - _YEARS_BACK, 1, 1), datetime(year + _YEARS_AHEAD, 1, 1))
    recent = f"+{{0}} BETWEEN '{found[0].start.year}' AND '{found[-1].end.year}'"
    hours = [each.shift / timedelta(hours=1) for each in found]
    earliest, latest = math.ceil(max(-min(hours), 0)), math.floor(23 - max(hours))
    same_day = f"substr({{0}}, 12, 2) BETWEEN '{earliest:02}' AND '{latest:02}' AND {recent}"
    return Table(f"iif({recent}, {_tree(found)}, NULL)", same_day)


def _tree(found: list[Period]) -> str:
    if len(found) == 1:
        return f"'{found[0].shift.total_seconds():.0f} seconds'"
    middle = len(found) // 2
    border = str(found[middle].start).removesuffix(":00:00")
    return f"iif(+{{0}} < '{border}', {_tree(found[:middle])}, {_tree(found[middle:])})"


def midnight(stored: str, local: str, day: datetime) -> tuple[datetime, datetime]:
    """Return the stored times at which the local clocks first and last reach a day. Clocks may go back over it."""
    found = periods(stored, local, day - timedelta(days=2), day + timedelta(days=2))
    first = min(max(each.start, day - each.shift) for each in found if day - each.shift < each.end)
    last = max(min(each.end, day - each.shift) for each in found if day - each.shift > each.start)
    return first, last
