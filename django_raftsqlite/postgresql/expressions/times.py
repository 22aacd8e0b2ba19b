"""Dates, times and durations. SQLite compares the first two as text, so each value must have exactly one spelling."""

from __future__ import annotations

from typing import Any, Final

from django.db import models
from django.db.models import functions
from django.db.models.expressions import CombinedExpression, DurationExpression, TemporalSubtraction
from django.db.models.functions.datetime import TruncBase

from ..functions.times import DAY
from ..translations import Sql, translates
from . import types
from .casts import as_float, is_difference
from .sql import Rewritten, argument, by_django, call, fill, ordinary, refusal
from .types import DURATION, MOMENTS, type_of

_NOW: Final = (
    "(strftime('%%Y-%%m-%%d %%H:%%M:%%S', 'now') || "
    "ifnull(nullif(substr(strftime('%%f', 'now'), 3), '.000') || '000', ''))"
)
"""The statement's time, spelled as Python does: with six digits after the point, or without a point."""

_PARTS: Final = frozenset(
    ("year", "iso_year", "quarter", "month", "week", "week_day", "iso_week_day", "day", "hour", "minute", "second")
)


@translates(functions.Now)
def _now(_node: Any, _compiler: Any) -> Sql:
    return _NOW, []


@translates(CombinedExpression, DurationExpression, TemporalSubtraction)
def _arithmetic(node: Any, compiler: Any) -> Sql | None:
    target, symbol, nodes = type_of(node), node.connector, [node.lhs, node.rhs]
    if target.kind not in {"duration", "time", *MOMENTS}:
        return None
    if symbol in {"+", "*"} and type_of(nodes[0]).kind != target.kind and type_of(nodes[0]).kind not in MOMENTS:
        nodes.reverse()
    left, right = (type_of(each).kind for each in nodes)
    first = ordinary(nodes[0], compiler)
    if left == "duration" and symbol in {"*", "/"} and right != "duration":
        return fill(f"pg1_scale({{0}}, '{symbol}', {{1}})", first, as_float(nodes[1], compiler))
    second = ordinary(nodes[1], compiler)
    if symbol == "-" and left in MOMENTS and right in MOMENTS:
        return call("pg1_between", first, second)
    if symbol in {"+", "-"} and (left, right) == ("date", "integer"):
        return fill(f"substr(pg1_shift({{0}}, {symbol}{DAY} * {{1}}), 1, 10)", first, second)
    if symbol in {"+", "-"} and right == "duration" and left in {"time", *MOMENTS}:
        return fill(f"pg1_shift{'_time' * (left == 'time')}({{0}}, {symbol}({{1}}))", first, second)
    if symbol in {"+", "-"} and left == right == "duration":
        return fill(f"({{0}} {symbol} {{1}})", first, second)
    if left == right == "time" or not {left, right}.isdisjoint(("unknown", "other")):
        return None
    raise refusal(f"{left} {symbol} {right}", "Convert one operand, or compute the value in Python.")


@translates(models.Avg, models.Window)
def _mean_duration(node: Any, compiler: Any) -> Sql | None:
    """Round to whole microseconds. In a window, the rounding must surround the OVER clause."""
    mean = getattr(node, "source_expression", node)
    if not isinstance(mean, models.Avg) or type_of(mean) != DURATION:
        return None
    copy = node.copy()
    if mean is not node:
        copy.source_expression = Rewritten(mean, by_django)
    return fill("pg1_integer({0}, 64)", copy.as_sql(compiler, compiler.connection))


def _in_zone(node: Any, compiler: Any, source: Any) -> Sql:
    """Apply AT TIME ZONE to a timestamp without a zone, which takes the timestamp for a time in that zone."""
    sql, zone = ordinary(source, compiler), node.get_tzname()
    here = compiler.connection.timezone_name
    return sql if zone in {None, here} else call("pg1_rezone", sql, ("%s", [zone]), ("%s", [here]))


@translates(functions.Extract, TruncBase)
def _part(node: Any, compiler: Any) -> Sql | None:
    source, name = node.lhs, str(node.lookup_name).lower() if isinstance(node, functions.Extract) else None
    kind = type_of(source).kind
    if name is not None and name not in {"epoch", *_PARTS}:
        raise refusal(f"Extract(..., {name!r})", f"Use one of epoch, {', '.join(sorted(_PARTS))}.")
    if kind == "duration" and name is not None:
        sql = ordinary(source, compiler)
        if name == "epoch":
            return fill("({0} / 1e6)", sql)
        return fill(f"pg1_duration_part('{name}', {{0}}, {is_difference(source):d})", sql)
    declared = types.type_of_field(types.declared_field(source)).kind
    if kind == "date" and declared == "datetime" and name is None:
        kind = "timestamp"
    if name == "epoch":
        return _epoch(node, compiler, kind, declared)
    if (kind, declared) != ("timestamp", "datetime"):
        return None
    copy = node.copy()
    copy.tzinfo = compiler.connection.timezone
    copy.source_expressions = [Rewritten(source, lambda each, _: _in_zone(node, compiler, each))]
    return by_django(copy, compiler)


def _epoch(node: Any, compiler: Any, kind: str, declared: str) -> Sql:
    sql = argument(node.lhs, compiler)
    if kind == "time":
        sql = fill("('1970-01-01 ' || {0})", sql)
    elif declared == "datetime" and (zone := node.get_tzname()) is not None and kind == "datetime":
        sql = call("pg1_rezone", sql, ("%s", [compiler.connection.timezone_name]), ("%s", [zone]))
    elif kind != "date" and (declared == "datetime" or kind == "datetime"):
        sql = call("pg1_rezone", sql, ("%s", [node.get_tzname() or compiler.connection.timezone_name]), ("'UTC'", []))
    return fill("(pg1_between({0}, '1970-01-01') / 1e6)", sql)
