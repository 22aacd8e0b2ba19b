"""Dates, times and durations. SQLite compares the first two as text, so each value must have exactly one spelling."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from django.db import models
from django.db.models import functions
from django.db.models.expressions import CombinedExpression, DurationExpression, TemporalSubtraction
from django.db.models.functions.datetime import TruncBase

from ...functions.times import DAY, SECOND
from ..translations import Sql, translates, writes_own_sql
from . import quick_times, types, units
from .casts import as_float, coerced, float_as_integer, is_difference
from .decimals import EXACT_FORMS
from .rewriting import may_repeat, rewritten
from .sql import Rewritten, by_django, call, fill, is_repeatable, ordinary, over, refusal, replaced
from .types import DURATION, MOMENTS, type_of

_CONVERT: Final = "Convert one operand, or compute the value in Python."


@translates(CombinedExpression, DurationExpression, TemporalSubtraction)
def time_arithmetic(node: Any, compiler: Any) -> Sql | None:
    target = type_of(node)
    if target.kind not in {"duration", "time", *MOMENTS}:
        return None
    symbol = node.connector
    nodes = [node.lhs, node.rhs]
    if symbol in {"+", "*"} and type_of(nodes[0]).kind != target.kind and type_of(nodes[0]).kind not in MOMENTS:
        nodes.reverse()
    if target.kind in MOMENTS and type_of(nodes[1]).kind == "time":
        nodes[1] = functions.Cast(nodes[1], models.DurationField())
    if quick := rewritten(node, compiler, lambda *_: quick_times.arithmetic(nodes, symbol, compiler)):
        return quick
    return _plain_arithmetic(nodes, symbol, compiler)


def _plain_arithmetic(nodes: list[Any], symbol: str, compiler: Any) -> Sql | None:
    """Return the SQL that the kinds of the two operands ask for, or refuse a pair that PostgreSQL lacks."""
    left, right = (type_of(each).kind for each in nodes)
    first = ordinary(nodes[0], compiler)
    if left == "duration" and symbol in {"*", "/"} and right in {*types.NUMBERS, "unknown", "other"}:
        return fill(f"pg1_scale({{0}}, '{symbol}', {{1}})", first, as_float(nodes[1], compiler))
    second = ordinary(nodes[1], compiler)
    if symbol == "-" and left in MOMENTS and right in MOMENTS:
        return call("pg1_between", first, second)
    if symbol in {"+", "-"}:
        if (left, right) == ("date", "integer"):
            return fill(f"substr(pg1_shift({{0}}, {symbol}{DAY} * {{1}}), 1, 10)", first, second)
        if right == "duration" and left in {"time", *MOMENTS}:
            return _shifted(nodes, first, symbol, second)
        if left == right == "duration":
            return fill(f"({{0}} {symbol} {{1}})", first, second)
    if left == right == "time" or not {left, right}.isdisjoint(("unknown", "other")):
        return None
    raise refusal(f"{left} {symbol} {right}", _CONVERT)


@translates(CombinedExpression)
def refuse_other_arithmetic(node: Any, compiler: Any) -> None:
    """Refuse arithmetic on a time or an IP address that no earlier translation has taken.

    SQLite would compute with the first digits of the value's text, such as the year of a date.
    """
    kinds = [type_of(each).kind for each in (node.lhs, node.rhs) if getattr(each, "value", 0) is not None]
    is_plain = type(node) is CombinedExpression and node.connector != "||" and len(kinds) > 1 and "text" not in kinds
    # Django and PostgreSQL reject a column of text. The type of a project's own SQL may only be a guess.
    if is_plain and {*kinds} & {"time", "inet", *MOMENTS} and not any(map(writes_own_sql, node.flatten())):
        by_django(node, compiler)  # which may refuse an operand, such as a sum of dates
        raise refusal(f" {node.connector} ".join(kinds).replace("unknown", "text"), _CONVERT)


def _shifted(nodes: list[Any], moment: Sql, symbol: str, duration: Sql) -> Sql:
    """Add a duration to a moment or a time of day, or subtract it.

    SQLite's own function shifts a moment by a constant number of whole seconds. All else calls Python, as does a
    moment whose result might leave the years 1 to 9999, which Python can hold.
    """
    if type_of(nodes[0]).kind == "time":
        return fill(f"pg1_shift_time({{0}}, {symbol}({{1}}))", moment, duration)
    slow = fill(f"pg1_shift({{0}}, {symbol}({{1}}))", moment, duration)
    seconds = quick_times.whole_seconds(nodes[1])
    if seconds is None or abs(seconds * SECOND // DAY) > 300_000 or not is_repeatable(nodes, moment):
        return slow
    seconds *= -1 if symbol == "-" else 1
    quick = f"datetime(substr({{0}}, 1, 19), '{seconds:+d} seconds') || substr({{0}}, 20)"
    return fill(f"CASE WHEN {{0}} BETWEEN '1000-' AND '9000-' THEN {quick} ELSE {{1}} END", moment, slow)


@translates(models.Avg, models.Window)
def _mean_duration(node: Any, compiler: Any) -> Sql | None:
    """Round an average of durations to whole microseconds. In a window, the rounding must go around OVER."""
    mean = getattr(node, "source_expression", node)
    if not isinstance(mean, models.Avg) or type_of(mean) != DURATION:
        return None
    sql = by_django(node, compiler) if mean is node else over(node, compiler, by_django)
    return float_as_integer(node, sql, 64) or fill("pg1_integer({0}, 64)", sql)


def _rezoned(sql: Sql, source: str, target: str) -> Sql:
    return sql if source == target else call("pg1_rezone", sql, ("%s", [source]), ("%s", [target]))


def _local_time(node: Any, compiler: Any) -> Sql | None:
    """Return the time that PostgreSQL takes apart, if Django's SQL for SQLite would take another one.

    Django writes AT TIME ZONE for whatever declares a datetime. For a timestamp without a zone, such as a date plus a
    duration, that clause converts in the opposite direction.
    """
    here = compiler.connection.timezone_name
    zone = node.get_tzname()
    if zone is None or not (_is_zoned(node) and type_of(node.lhs).kind == "timestamp"):
        return None
    return _rezoned(ordinary(node.lhs, compiler), zone, here)


def _is_zoned(node: Any) -> bool:
    casts = isinstance(node, functions.TruncDate | functions.TruncTime)
    return casts or isinstance(types.declared_field(node.lhs), models.DateTimeField)


@translates(functions.Extract, TruncBase)
def _part(node: Any, compiler: Any) -> Sql | None:
    if isinstance(node, functions.Extract):
        name = str(node.lookup_name).lower()
        if name == "epoch":
            return fill("({0} / 1e6)", _microseconds(node, compiler))
        if name not in quick_times.PARTS:
            raise refusal(f"Extract(..., {name!r})", f"Use one of epoch, {', '.join(sorted(quick_times.PARTS))}.")
        if type_of(node.lhs) == DURATION:
            signed = is_difference(node.lhs)
            quick = rewritten(node, compiler, partial(quick_times.duration_part, signed=signed))
            return quick or fill(f"pg1_duration_part('{name}', {{0}}, {signed:d})", ordinary(node.lhs, compiler))
    if isinstance(node, functions.TruncDate) and type_of(node.lhs).kind == "date":
        midnight = Rewritten(coerced(node.lhs, types.Type("datetime")), ordinary, models.DateTimeField())
        return by_django(replaced(node, source_expressions=[midnight]), compiler)
    copy = node.copy()
    if (local := _local_time(node, compiler)) is not None:
        copy.tzinfo = compiler.connection.timezone
        copy.source_expressions = [Rewritten(node.lhs, lambda *_: local)]
    sql = rewritten(copy, compiler, quick_times.part, by_django) or by_django(copy, compiler)
    gives_date = types.type_of_field(node.output_field).kind == "date"
    return fill("({0} || ' 00:00:00')", sql) if gives_date and type_of(node).kind != "date" else sql


def _microseconds(node: Any, compiler: Any) -> Sql:
    """Return the epoch of an Extract in microseconds. A time without a zone counts as UTC."""
    sql = ordinary(node.lhs, compiler)
    kind = type_of(node.lhs).kind
    here = compiler.connection.timezone_name
    zone = node.get_tzname() if _is_zoned(node) else None
    if kind == "duration":
        return sql
    if quick := rewritten(node, compiler, quick_times.epoch, _microseconds):
        return quick
    if kind == "time":
        sql = fill("('1970-01-01 ' || {0})", sql)
    elif kind == "datetime":
        sql = _rezoned(sql, here, zone or "UTC")
    elif zone is not None:
        sql = _rezoned(sql, zone, "UTC")
    return fill("pg1_between({0}, '1970-01-01')", sql)


def _epoch_in_units(node: Any, compiler: Any) -> units.Units | None:
    """Return the epoch of a duration in microseconds, or None for a date, whose epoch has too many digits."""
    if type_of(node.lhs) != DURATION or not may_repeat(node):
        return None
    return units.Units(_microseconds(node, compiler), 6, 2**63).limited()


units.RULES[functions.Extract] = _epoch_in_units
EXACT_FORMS[functions.Extract] = lambda node, compiler: fill(
    "pg1_decimal_total({0}, 6, NULL)", _microseconds(node, compiler)
)
