"""Decides whether a search uses its index, and through which keys. That affects only the speed."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from math import inf, isqrt
from typing import Any, Final, NamedTuple

from ...gateway import SQLiteConnection
from ..index_terms import indexes_of
from ..probing import FEW_ROWS, Probe
from ..shortcuts import Shortcut
from .catalog import ENTRIES, Index, looking_up
from .keys import Need, Range
from .lookups import Search

SHARE: Final = 0.2
"""The share of a table's rows above which a scan is faster, unless the test of a row calls Python."""
_SLOW: Final = 30
"""The number of candidates that can be listed in the time of one test in Python."""
_FETCH: Final = 20
"""The same for the time in which a row is fetched."""
_FEW_ENTRIES: Final = 200
_SIZES: Final = f"""SELECT json_group_array((
    SELECT iif(count(*) < ?1, total(count), 9e999) FROM (
        SELECT count FROM {ENTRIES}
        WHERE number = ?2 AND key BETWEEN wanted.value ->> 0 AND wanted.value ->> 1 LIMIT ?1
    )
)) FROM json_each(?3) AS wanted"""


class Plan(NamedTuple):
    """The candidates, at most so many ``rows``, that occur at ``least`` so often in ``ranges`` of this ``size``.

    Each candidate occurs in one of the ``rarest`` ranges.
    """

    ranges: list[Range]
    least: int
    size: float
    rows: float
    rarest: list[Range]


_SCAN: Final = Plan([], 0, inf, inf, [])


class Planner:
    """The planner of a search in a query whose rows must also meet the ``required`` conditions.

    SQLite takes any list of candidates for short, and would prefer it to a much better index.
    """

    def __init__(self, compiler: Any, reader: SQLiteConnection, required: list[Any]) -> None:
        self._compiler, self._others = compiler, Probe(compiler, reader, required)
        self._look_up = looking_up(reader)

    def plan(self, index: Index, search: Search) -> Plan | None:
        """Return the plan, or None if the query is faster without the index."""
        cost = _SLOW if search.slow or "pg1_" in index.definition.term.template else 1
        leads = self._compiler.may_take(Shortcut.NARROWING)  # or else the candidates only spare some tests
        if index.serving is None or not (leads or cost > 1) or self._others.finds_at_most(FEW_ROWS // cost):
            return None
        most = self._most_candidates(index.serving.rows, cost, leads=leads)
        pending, ranges = index.pending(self._look_up, most + 1), list(set(_ranges(search.need)))
        # Counting a common key takes time, and is needless beside a rare one.
        for entries in (_FEW_ENTRIES * cost, _FEW_ENTRIES + most // 20):
            ((sizes,),) = self._look_up(_SIZES, entries, index.serving.number, json.dumps(ranges))
            plan = _chosen(search.need, dict(zip(ranges, json.loads(sizes), strict=True)), _FETCH + cost)
            if (rows := plan.rows + pending) <= most:
                return None if rows > FEW_ROWS and self._others.finds_at_most(int(rows) // cost) else plan
        return None

    def _most_candidates(self, rows: int, cost: int, *, leads: bool) -> int:
        """Return the number above which a scan is faster. A scan in the query's order ends with the slice."""
        query, most = self._compiler.query, rows * cost if cost > 1 and leads else int(SHARE * rows)
        if not leads or query.high_mark is None or query.group_by is not None or query.model is None:
            return most
        order = query.order_by or (query.default_ordering and query.get_meta().ordering) or ["pk"]
        if str(order[0]).lstrip("-") not in {"pk", *(key[0] for key in indexes_of(query.model).keys)}:
            return most
        return min(most, FEW_ROWS + 2 * isqrt(cost * query.high_mark * rows))


def _ranges(need: Need | Range) -> Iterator[Range]:
    if isinstance(need, Range):
        yield need
    else:
        for part in need.parts:
            yield from _ranges(part)


def _chosen(need: Need | Range, sizes: Mapping[Range, float], cost: int) -> Plan:
    """Return the best plan, if testing a row takes as long as reading ``cost`` primary keys from the entries."""
    if isinstance(need, Range):
        return Plan([need], 1, sizes[need], sizes[need], [need])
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
    ranges = [each for part in chosen for each in part.ranges]
    rarest = [each for part in parts[: spare + 1] for each in part.rarest]
    return Plan(ranges, least, sum(part.size for part in chosen), rows, rarest)
