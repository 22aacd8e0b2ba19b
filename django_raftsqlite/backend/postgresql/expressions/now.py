"""``Now()``: the statement's time, in the zone in which the connection stores times.

A column's default is computed by each node, and machines differ in their data of time zones. So the SQL itself holds
the zone's rules. That SQL does not depend on today's date, because `raft compatibility` compares it with the schema.
"""

from __future__ import annotations

import re
from datetime import datetime
from functools import lru_cache
from itertools import groupby
from typing import Any, Final

from django.db.models import Q, functions
from django.db.models.expressions import RawSQL

from ....core.sqlite.text import masked
from ..translations import Sql, translates
from . import formulas, zones

FRACTION: Final = "ifnull(nullif(substr(strftime('%f', 'now'), 3), '.000') || '000', '')"
"""The end of the time, spelled as Python does: with six digits after the point, or without a point."""

_FIRST_YEAR = 2025
_REGULAR_YEAR = 2088
_END_YEAR = 2100
"""The SQL of a zone is made from its clock changes between _FIRST_YEAR and _END_YEAR.

From _REGULAR_YEAR on, each zone changes its clocks by a yearly rule, such as on the last Sunday of March, or not at
all.
"""
_CLOCK: Final = re.compile(r"\b(?:current_(?:date|time|timestamp)\b|now\s*\()", re.IGNORECASE)


@translates(functions.Now)
def present_time(_node: Any, compiler: Any) -> Sql:
    return now_sql(compiler.connection.timezone_name).replace("%", "%%"), []


@lru_cache(maxsize=64)
def now_sql(zone: str | None) -> str:
    """Return the SQL of the present time in a zone. None is the machine's zone, which the members compare."""
    modifier = "'localtime'" if zone is None else "" if zone == "UTC" else _shift(zone)
    return f"(strftime('%Y-%m-%d %H:%M:%S', 'now'{modifier and ', '}{modifier}) || {FRACTION})"


def _shift(zone: str) -> str:
    """Return the modifier that shifts UTC to a zone: by a list of its irregular changes, and then by yearly rules."""
    periods = zones.periods("UTC", zone, datetime(_FIRST_YEAR, 1, 1), datetime(_END_YEAR, 1, 1))
    *ending, last = periods
    years = {year: list(each) for year, each in groupby(ending, lambda each: each.end.year)}
    # Each rule has the earliest date of a change, in a leap year, and the period that this change ends.
    regular = zip(*(years.get(year, ()) for year in range(_REGULAR_YEAR, _END_YEAR)), strict=False)
    rules = [(min(each.end.replace(year=2000) for each in same), same[0]) for same in regular]

    def follows_rules(year: int) -> bool:
        found = years.get(year, [])
        return len(found) == len(rules) and all(
            0 <= (each.end.replace(year=2000) - earliest).days < 7
            and (each.end.weekday(), each.end.time(), each.shift) == (rule.end.weekday(), rule.end.time(), rule.shift)
            for each, (earliest, rule) in zip(found, rules, strict=True)
        )

    irregular = max((year for year in range(_FIRST_YEAR, _END_YEAR) if not follows_rules(year)), default=0)
    ends = [(f"'{each.end}'", each) for each in ending if each.start.year <= irregular]
    for earliest, rule in rules:
        weekday = rule.end.isoweekday() % 7
        ends.append((f"datetime(strftime('%Y-{earliest:%m-%d %H:%M:%S}', 'now'), 'weekday {weekday}')", rule))
    if not ends:
        return last.modifier if last.shift else ""
    cases = " ".join(f"WHEN datetime('now') < {end} THEN {period.modifier}" for end, period in ends)
    return f"CASE {cases} ELSE {last.modifier} END"


def reads_clock(node: Any) -> bool:
    """Return whether an unresolved expression or condition, or a list of them, uses the present time."""
    if isinstance(node, Q | list | tuple):
        return any(map(reads_clock, node.children if isinstance(node, Q) else node))
    if not hasattr(node, "get_source_expressions"):
        return False
    sql = node.sql if isinstance(node, RawSQL) else formulas.filled_template(node, ["operand"])
    if isinstance(node, functions.Now) or _CLOCK.search(masked(sql or "")):
        return True
    return reads_clock(node.get_source_expressions()) or reads_clock(getattr(node, "rhs", None))
