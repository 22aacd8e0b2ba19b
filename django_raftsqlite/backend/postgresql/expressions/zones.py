"""The differences between the time zone in which times are stored and the zone in which a query reads them."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator
from datetime import datetime, timedelta, tzinfo
from functools import lru_cache
from itertools import groupby, pairwise
from typing import Final, NamedTuple

from ....core.common.interruptions import raise_if_interruption
from ...functions.times import zone

_EPOCH: Final = datetime(1970, 1, 1)
_STRIDE: Final = 3 * 86_400
"""No zone has changed its offset twice within so many seconds."""
_YEARS_BACK = 35
_YEARS_AHEAD = 10
"""The years before and after the present one in which :func:`table` looks for a zone's changes."""
_LISTED_YEARS = 10
_MOST_ERAS = 20
"""The limits on the changes that a table lists one by one, because no yearly rule describes them.

The list begins about _LISTED_YEARS ago, and has at most _MOST_ERAS entries. It must be short, since a query repeats
the table's SQL for each column that needs it.
"""


class Period(NamedTuple):
    """The stored times from ``start`` until before ``end``, whose local times are later by ``shift``."""

    start: datetime
    end: datetime
    shift: timedelta

    @property
    def modifier(self) -> str:
        """The shift, for SQLite's date functions."""
        return f"'{self.shift.total_seconds():.0f} seconds'"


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
    source = zone(stored)
    target = zone(local)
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
    except (KeyError, ValueError, OSError) as error:
        raise_if_interruption(error)
        return False
    return True


class Table(NamedTuple):
    """SQL templates that convert between two zones without Python, for a stored time `{0}` of recent years.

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
    eras = _eras(found)
    end = next((each.start for each in eras if each.start.year > year + 1), found[-1].end)
    first = max(place for place, each in enumerate(eras) if each.start.year < year - _LISTED_YEARS)
    eras = [each for each in eras[first:] if each.start < end][-_MOST_ERAS:]
    start = eras[0].start
    recent = f"+{{0}} >= '{_short(start)}' AND +{{0}} < '{_short(end)}'"
    hours = [each.shift / timedelta(hours=1) for each in found if start < each.end and each.start < end]
    earliest = math.ceil(max(-min(hours), 0))
    latest = math.floor(23 - max(hours))
    same_day = f"substr({{0}}, 12, 2) BETWEEN '{earliest:02}' AND '{latest:02}' AND {recent}"
    return Table(f"iif({recent}, {_tree(eras)}, NULL)", same_day)


class _Era(NamedTuple):
    """The stored times from ``start`` until the next era, and the template of their shift."""

    start: datetime
    shift: str


def _eras(found: list[Period]) -> list[_Era]:
    """Return an era for each period, but only one for all of the last years that follow a yearly rule."""
    runs = (list(run) for _, run in groupby(found, lambda each: each.shift))
    found = [run[0]._replace(end=run[-1].end) for run in runs]
    eras = [_Era(each.start, each.modifier) for each in found]
    for first in range(1, len(found) - 4):
        if rule := _yearly_rule(found[first - 1 :]):
            return [*eras[:first], _Era(found[first].start, rule)]
    return eras


def _yearly_rule(found: list[Period]) -> str | None:
    """Return the template of the shift, if the periods alternate on the same two weekdays of every year."""
    outer = found[::2]
    inner = found[1::2]
    years = list(range(inner[0].start.year, found[-1].end.year))
    if any([each.start.year for each in half] != years for half in (inner, outer[1:])):
        return None
    if any(len({each.shift for each in half}) > 1 for half in (inner, outer)):
        return None
    begins, ends = (_weekly_change([each.start for each in half]) for half in (inner, outer[1:]))
    if begins is None or ends is None:
        return None
    day = "substr({0}, 6, 5)"
    week = timedelta(days=7)
    surely = f"{day} BETWEEN '{begins[0] + week:%m-%d}' AND '{ends[0] - timedelta(days=1):%m-%d}'"
    perhaps = f"{day} BETWEEN '{begins[0]:%m-%d}' AND '{ends[0] + week:%m-%d}'"
    exactly = f"+{{0}} >= {begins[1]} AND +{{0}} < {ends[1]}"
    return f"iif({surely} OR {perhaps} AND {exactly}, {inner[0].modifier}, {outer[0].modifier})"


def _weekly_change(changes: list[datetime]) -> tuple[datetime, str] | None:
    """Return a yearly change's earliest day and the template of its time, if it keeps to one weekday of a week."""
    days = sorted(each.replace(year=2000) for each in changes)
    if len({(each.weekday(), each.time()) for each in changes}) > 1 or (days[-1] - days[0]).days > 6:
        return None
    if not 3 <= days[0].month <= 11:  # the week must not depend on a leap day, or reach the next year
        return None
    weekday = changes[0].isoweekday() % 7
    return days[0], f"datetime(substr({{0}}, 1, 5) || '{days[0]:%m-%d %H:%M:%S}', 'weekday {weekday}')"


def _short(moment: datetime) -> str:
    return str(moment).removesuffix(":00:00")


def _tree(eras: list[_Era]) -> str:
    if len(eras) == 1:
        return eras[0].shift
    middle = len(eras) // 2
    return f"iif(+{{0}} < '{_short(eras[middle].start)}', {_tree(eras[:middle])}, {_tree(eras[middle:])})"


def midnight(stored: str, local: str, day: datetime) -> tuple[datetime, datetime]:
    """Return the stored times at which the local clocks reach the midnight ``day``, for the first and the last time.

    The two differ if the clocks are set back across that midnight.
    """
    found = periods(stored, local, day - timedelta(days=2), day + timedelta(days=2))
    first = min(max(each.start, day - each.shift) for each in found if day - each.shift < each.end)
    last = max(min(each.end, day - each.shift) for each in found if day - each.shift > each.start)
    return first, last
