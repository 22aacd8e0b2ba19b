"""Comparisons of times that need not compute the times: lookups on ``__date``, and on a distance."""

from __future__ import annotations

from datetime import date, datetime, timedelta
from typing import Any, Final

from django.db.models import Value, functions, lookups
from django.db.models.expressions import Col, CombinedExpression

from ..index_terms import is_indexed
from ..shortcuts import Shortcut
from ..translations import Sql, translates
from . import zones
from .quick_times import whole_seconds
from .rewriting import either, indexed, may_repeat, rewrite
from .sql import COMPARISONS, OPERATORS, by_django, fill, ordinary
from .types import rule_for, type_of, unwrapped

_OPERATORS: Final[dict[type, str]] = {lookups.Exact: "=", **OPERATORS}
_MAX_RANGES: Final = 100
_DAY: Final = timedelta(days=1)


def _is_datetime_column(node: Any) -> bool:
    return type(node) is Col and type_of(node).kind == "datetime"


@translates(*COMPARISONS)
def _comparison(node: Any, compiler: Any) -> Sql | None:
    if type(node.lhs) is functions.TruncDate and _is_datetime_column(node.lhs.lhs):
        return _on_days(node, compiler) if node.rhs_is_direct_value() else _near_day(node, compiler)
    if isinstance(node.rhs, CombinedExpression | timedelta):
        return _on_difference(node, compiler)
    return None


def _spans(node: Any) -> list[tuple[datetime | None, datetime | None]]:
    """Return the local times that a lookup finds, each from one midnight until before another. None is no limit."""
    values = list(node.rhs) if isinstance(node, lookups.In | lookups.Range) else [node.rhs]
    if isinstance(node, lookups.In):
        values = [each for each in values if each is not None]
    if not all(isinstance(each, date) and 1 < each.year < 9999 for each in values):
        return []
    days = [datetime(each.year, each.month, each.day) for each in values]
    if isinstance(node, lookups.In | lookups.Exact):
        return [(day, day + _DAY) for day in sorted(set(days))]
    if isinstance(node, lookups.Range):
        return [(days[0], days[1] + _DAY)] if len(days) == 2 else []
    operator = rule_for(_OPERATORS, node)
    border = days[0] + _DAY if operator in {">", "<="} else days[0]
    return [(border, None) if ">" in operator else (None, border)]


def _in_range(column: Any, compiler: Any) -> Sql:
    """Return a column for a range that Django did not write. A plus keeps SQLite from using the column's index."""
    sql = ordinary(column, compiler)
    return fill("+{0}", sql) if is_indexed(column) and not compiler.takes(Shortcut.INDEX_TERMS) else sql


@rewrite
def _on_days(node: Any, compiler: Any) -> Sql | None:
    """Turn a lookup on ``__date`` into ranges of stored times, which the column's index can find.

    The lookup's own SQL stays beside the ranges if they may include other days, or if an index has that expression.
    """
    spans = _spans(node)
    stored = compiler.connection.timezone_name
    local = node.lhs.get_tzname()
    if not spans or (local and not zones.is_known(local)):
        return None
    stays = indexed(node.lhs, compiler) is not None
    if len(spans) > _MAX_RANGES:
        spans = [(spans[0][0], spans[-1][1])]
        stays = True
    column = _in_range(node.lhs.lhs, compiler)
    ranges = []
    for start, end in spans:
        limits = []
        for day, operator, outermost in ((start, ">=", min), (end, "<", max)):
            if day is not None:
                first, last = zones.midnight(stored, local or stored, day)
                stays = stays or first != last
                limits.append(fill(f"{{0}} {operator} {{1}}", column, ("%s", [str(outermost(first, last))])))
        ranges.append(fill("{0} AND {1}", *limits) if start and end else limits[0])
    found = either(*ranges)
    assert found is not None
    return fill("(({0}) AND {1})", found, by_django(node, compiler)) if stays else fill("({0})", found)


@rewrite
def _near_day(node: Any, compiler: Any) -> Sql | None:
    """Narrow a lookup for a computed date, such as an OuterRef, to the times around that date in any zone."""
    operator = rule_for(_OPERATORS, node)
    if operator is None or type_of(node.rhs).kind != "date" or not may_repeat(node.rhs):
        return None
    terms = ["{2}"]
    if "<" not in operator:
        terms.append("{0} >= date({1}, '-2 days')")
    if ">" not in operator:
        terms.append("{0} < ifnull(date({1}, '+3 days'), '9999-13')")
    # A day of another row has nothing else by which to find its rows.
    column = (ordinary if node.rhs.contains_column_references else _in_range)(node.lhs.lhs, compiler)
    parts = column, ordinary(node.rhs, compiler), by_django(node, compiler)
    return fill(f"({' AND '.join(terms)})", *parts)


@rewrite
def _on_difference(node: Any, compiler: Any) -> Sql | None:
    """Compare the distance between two times of one row with a duration of whole seconds.

    The whole seconds decide. Only if they are equal do the fractions of a second count.
    """
    difference = unwrapped(node.lhs)
    if isinstance(node.rhs, timedelta) and getattr(difference, "connector", None) == "-":
        later = difference.lhs
        earlier = difference.rhs
        sign = "+"
        seconds = whole_seconds(Value(node.rhs))
    elif getattr(node.rhs, "connector", None) in {"+", "-"}:
        later = node.lhs
        earlier = node.rhs.lhs
        sign = node.rhs.connector
        seconds = whole_seconds(node.rhs.rhs)
    else:
        return None
    operator = rule_for(_OPERATORS, node)
    if operator is None or seconds is None or not all(map(_is_datetime_column, (later, earlier))):
        return None
    if later.alias != earlier.alias or (later is not node.lhs and indexed(difference, compiler)):
        return None  # an index may serve the lookup as it is
    whole = f"unixepoch({{0}}) - (unixepoch({{1}}) {sign} {{2}})"
    template = f"ifnull(nullif({whole}, 0), substr({{0}}, 20) - substr({{1}}, 20)) {operator} 0"
    return fill(template, ordinary(later, compiler), ordinary(earlier, compiler), ("%s", [seconds]))
