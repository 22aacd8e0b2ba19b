"""Chooses the keys through which a search finds its candidates. The choice affects only the speed."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from math import inf
from typing import Final, NamedTuple

from .catalog import ENTRIES, LookUp
from .keys import Need, Range

_FEW_ENTRIES: Final = 64
_SIZES: Final = f"""SELECT json_group_array((
    SELECT iif(count(*) < ?1, total(count), 9e999) FROM (
        SELECT count FROM {ENTRIES}
        WHERE number = ?2 AND key BETWEEN wanted.value ->> 0 AND wanted.value ->> 1 LIMIT ?1
    )
)) FROM json_each(?3) AS wanted"""


class Plan(NamedTuple):
    """The candidates, at most so many ``rows``, that occur at ``least`` so often in ``ranges`` of this ``size``."""

    ranges: list[Range]
    least: int
    size: float
    rows: float


_SCAN: Final = Plan([], 0, inf, inf)


def plan_for(look_up: LookUp, number: int, need: Need | Range, *, most: int, slow: bool) -> Plan | None:
    """Return a plan that has at ``most`` so many candidates in a build, or None."""
    ranges = list(set(_ranges(need)))
    # Counting a common key takes time, and is needless beside a rare one.
    for entries in (_FEW_ENTRIES, _FEW_ENTRIES + most // 10)[slow:]:
        ((sizes,),) = look_up(_SIZES, entries, number, json.dumps(ranges))
        plan = _chosen(need, dict(zip(ranges, json.loads(sizes), strict=True)), 50 if slow else 6)
        if plan.rows <= most:
            return plan
    return None


def _ranges(need: Need | Range) -> Iterator[Range]:
    if isinstance(need, Range):
        yield need
    else:
        for part in need.parts:
            yield from _ranges(part)


def _chosen(need: Need | Range, sizes: Mapping[Range, float], cost: int) -> Plan:
    """Return the best plan, if testing a row takes as long as reading ``cost`` primary keys from the entries."""
    if isinstance(need, Range):
        return Plan([need], 1, sizes[need], sizes[need])
    if not 0 < need.least <= len(need.parts):
        return _SCAN
    parts = sorted((_chosen(part, sizes, cost) for part in need.parts), key=lambda plan: plan.size)
    # A matching row may lack so many parts. Among any more than that, it has at least the rest.
    spare = len(parts) - need.least
    chosen = parts[: spare + 1]
    rows = expected = sum(part.rows for part in chosen)
    if rows == inf:
        return _SCAN
    for part in parts[spare + 1 :]:
        if part.size >= cost * expected:
            break
        chosen.append(part)
        expected /= 2 if spare else 8
    least = sum(sorted(part.least for part in chosen)[: len(chosen) - spare])
    return Plan([each for part in chosen for each in part.ranges], least, sum(part.size for part in chosen), rows)
