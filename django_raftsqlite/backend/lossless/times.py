"""Dates, times and durations, where Django's SQL drops hours or microseconds, or has two spellings for a value."""

from __future__ import annotations

from typing import Any, Final

from django.db import models
from django.db.models.expressions import Col, DurationExpression, TemporalSubtraction

from ..postgresql.expressions import casts, times, types
from ..postgresql.expressions.sql import Rewritten, argument, by_django, fill, ordinary, replaced
from ..postgresql.expressions.types import MOMENTS, NUMBERS, Type, type_of
from ..postgresql.translations import Sql
from .decimals import with_repeated

KINDS: Final = frozenset(("time", "duration", *MOMENTS))

_AFTER_POINT: Final = "substr({0}, instr({0}, '.') + 1)"
_ZONE: Final = f"ltrim({_AFTER_POINT}, '0123456789')"
_DIGITS: Final = f"substr({_AFTER_POINT}, 1, length({_AFTER_POINT}) - length({_ZONE}))"
_FROM_TEXT: Final = (
    "iif({0} GLOB '*:[0-9][0-9].[0-9]*', "
    f"FUNCTION(substr({{0}}, 1, instr({{0}}, '.') - 1) || {_ZONE}) "
    f"|| replace('.' || substr({_DIGITS} || '00000', 1, 6), '.000000', ''), FUNCTION({{0}}))"
)
"""The template that converts a text to a time or a datetime, and keeps its microseconds.

FUNCTION stands for SQLite's `time` or `datetime`. It gets the text without the fraction of a second. The fraction is
then appended with six digits, unless it is zero.
"""


def arithmetic(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of arithmetic on dates, times or durations, or None if Django's is right.

    Django's SQL adds only whole days to a date. It gives NULL for a time plus a duration, and computes with the year
    for a date plus a number.
    """
    kinds = [type_of(each).kind for each in (node.lhs, node.rhs)]
    if not {*kinds} & KINDS or {*kinds} & {"text", "unknown", "other"}:
        return None
    if isinstance(node, TemporalSubtraction) and kinds[0] == kinds[1]:
        return None
    if isinstance(node, DurationExpression) and node.connector not in {"+", "-", "*", "/"}:
        return None  # Django refuses it
    if {*kinds} <= {"duration", *NUMBERS}:
        return None if kinds[0] == kinds[1] else _duration_and_number(node, compiler)
    whole = replaced(node, lhs=_in_whole_microseconds(node.lhs), rhs=_in_whole_microseconds(node.rhs))
    is_whole = whole.lhs is node.lhs and whole.rhs is node.rhs
    if is_whole and isinstance(node, DurationExpression) and "datetime" in kinds:
        return None
    return times.time_arithmetic(whole, compiler)


def _duration_and_number(node: Any, compiler: Any) -> Sql | None:
    """Multiply or divide a duration and a number. Keep the fraction, since sites divide by 3600e6 to get hours."""
    if node.connector not in {"*", "/"}:
        return None
    template = "({0} * {1})" if node.connector == "*" else "(CAST({0} AS REAL) / {1})"
    return fill(template, ordinary(node.lhs, compiler), ordinary(node.rhs, compiler))


def _in_whole_microseconds(node: Any) -> Any:
    if type_of(node) != types.DURATION or type(node) in {Col, models.Value, TemporalSubtraction}:
        return node
    return Rewritten(node, as_microseconds, models.DurationField())


def as_microseconds(node: Any, compiler: Any) -> Sql:
    """Return a duration or a number as a whole number of microseconds."""
    kind = type_of(node).kind
    if kind == "integer" or (kind == "duration" and type(node) in {Col, models.Value}):
        return ordinary(node, compiler)
    return fill("pg1_integer({0}, 64)", ordinary(node, compiler))


def cast(source: Any, compiler: Any, target: Type) -> Sql | None:
    """Return a value as a date, a time or a duration, or None if Django's cast loses nothing of it."""
    kind = type_of(source).kind
    if kind in KINDS:
        return argument(source, compiler, lambda each, _: casts.convert(each, compiler, target))
    if kind in {"text", "unknown"} and target.kind in {"datetime", "time"}:
        template = _FROM_TEXT.replace("FUNCTION", target.kind)
        return with_repeated(template, source, argument(source, compiler))
    return None


def mixes_days_and_times(nodes: list[Any]) -> bool:
    """Return whether some of the nodes are dates and some have a time, and none is of another type."""
    present = (each for each in nodes if hasattr(each, "as_sql") and getattr(each, "value", 0) is not None)
    kinds = {type_of(each).kind for each in present}
    return kinds <= {*MOMENTS} and ("timestamp" in kinds or len(kinds) > 1)


def choice(node: Any, compiler: Any) -> Sql | None:
    """Give all branches one spelling, if some are dates and some have a time."""
    branches = types.branches(node)
    if not mixes_days_and_times(branches):
        return None
    target = types.common_type(map(type_of, branches))
    return by_django(types.with_branches(node, lambda each: casts.coerced(each, target)), compiler)
