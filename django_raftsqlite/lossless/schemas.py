"""Queries on what a schema computes. Its indexes and generated columns have Django's SQL, which computes in floats.

A sum or product of decimals lies much nearer to its exact value than half a unit of its last place. So a comparison
with a constant is right if it becomes one with the middle between two such values, and an index serves it.
"""

from __future__ import annotations

import math
from decimal import Decimal
from fractions import Fraction
from typing import Any, Final

from django.db import models
from django.db.models import functions, lookups
from django.db.models.expressions import Col, CombinedExpression, Ref

from ..postgresql.expressions import decimals, types
from ..postgresql.expressions.dialects import in_dialect
from ..postgresql.expressions.rewriting import indexed, walk
from ..postgresql.expressions.sql import OPERATORS, Rewritten, by_django, fill, joined, ordinary, replaced
from ..postgresql.expressions.types import type_of
from ..postgresql.translations import Sql
from . import json
from .types import SQLITE, TIE_WIDTH

_MOST_VALUES: Final = 50
_MOST_UNITS: Final = 10**13
_WHOLE: Final = (functions.Ceil, functions.Floor, functions.Sign)


def _as_in_schema(node: Any, compiler: Any) -> Sql:
    before, compiler.writes_schema = compiler.writes_schema, True
    try:
        return ordinary(node, compiler)
    finally:
        compiler.writes_schema = before


def _is_near_in_floats(node: Any) -> bool:
    """Return whether Django's SQL for one node of an expression is wrong by no more than a float's error."""
    if not decimals.is_computed(node):
        return True
    if isinstance(node, CombinedExpression):
        return node.connector in {"+", "-", "*"}
    if isinstance(node, _WHOLE):
        return type(node.lhs) is Col
    return isinstance(node, (models.Value, models.ExpressionWrapper, functions.Abs, *types.CHOOSING))


def _of_index(node: Any, compiler: Any) -> Sql | None:
    """Return an expression as an index has it, or None if none has it, or if that SQL is wrong."""
    if type(node) is Col or not hasattr(node, "contains_aggregate"):
        return None
    found = indexed(node, compiler, _as_in_schema)
    return found if found and all(map(_is_near_in_floats, walk(node))) else None


def _is_generated_decimal(node: Any) -> bool:
    return type(node) is Col and node.target.generated and type_of(node).kind == "numeric"


def order(node: Any, compiler: Any) -> Sql | None:
    """Sort by the SQL of an index. Also sort by the value of a key of JSON, which is selected in another form."""
    if compiler.query.combinator or getattr(compiler, "qualify", None):
        return None  # only the selected columns can be named
    source = node.expression.get_source_expressions()[0] if isinstance(node.expression, Ref) else node.expression
    if sql := _of_index(source, compiler):
        source = Rewritten(source, lambda *_: sql)
    elif not json.is_key(source):
        return None
    return by_django(replaced(node, expression=source), compiler)


def lookup(node: Any, compiler: Any) -> Sql | None:
    """Return a lookup on a generated decimal, or on an expression that an index has."""
    if _is_generated_decimal(node.lhs) or _is_generated_decimal(node.rhs):
        return _on_generated(node, compiler)
    if not node.rhs_is_direct_value() and not _computes_decimals(node) and (sql := _of_index(node, compiler)):
        return sql  # the condition of a partial index
    if (sql := _of_index(node.lhs, compiler)) is None:
        return None
    if _computes_decimals(node.lhs) and not isinstance(node, lookups.IsNull):
        return _between_middles(node, sql)
    return by_django(replaced(node, lhs=Rewritten(node.lhs, lambda *_: sql)), compiler)


def _computes_decimals(node: Any) -> bool:
    return any(isinstance(each, CombinedExpression) and decimals.is_computed(each) for each in walk(node))


def _on_generated(node: Any, compiler: Any) -> Sql | None:
    if isinstance(node, lookups.IsNull):
        return None
    if node.rhs_is_direct_value() and (found := _between_middles(node, ordinary(node.lhs, compiler))):
        return found
    lhs, rhs = (Rewritten(each, _as_read) if _is_generated_decimal(each) else each for each in (node.lhs, node.rhs))
    return by_django(replaced(node, lhs=lhs, rhs=rhs), compiler)


def _as_read(column: Any, compiler: Any) -> Sql:
    return fill("CAST({0} AS NUMERIC)", decimals.as_read(column, ordinary(column, compiler), type_of(column).places))


def _between_middles(node: Any, lhs: Sql) -> Sql | None:
    """Compare an inexact float with constants, or return None if the lookup has others, or too long ones."""
    found = type_of(node.lhs)
    if found.kind != "numeric" or found.places is None or not node.rhs_is_direct_value():
        return None
    values = list(node.rhs) if isinstance(node, lookups.In | lookups.Range) else [node.rhs]
    if not 0 < len(values) <= _MOST_VALUES or not all(isinstance(each, Decimal | int) for each in values):
        return None
    counts = [Fraction(each) * 10**found.places for each in values]
    if max(map(abs, counts)) >= _MOST_UNITS:
        return None
    below = [_middle_below(math.ceil(each), found.places) for each in counts]
    above = [_middle_below(math.floor(each) + 1, found.places) for each in counts]
    if symbol := types.rule_for(OPERATORS, node):
        return fill(f"{{0}} {symbol} {{1}}", lhs, below[0] if symbol in {">=", "<"} else above[0])
    ranges = [(below[0], above[1])] if isinstance(node, lookups.Range) else zip(below, above, strict=True)
    return fill("({0})", joined(" OR ", [fill("{0} BETWEEN {1} AND {2}", lhs, *each) for each in ranges]))


def _middle_below(count: int, places: int) -> Sql:
    """Return the number from which on a float is read as so many units. An exact half is read as the even count."""
    return "%s", [(count - 0.5 + (TIE_WIDTH if count % 2 else -TIE_WIDTH)) / 10**places]


def drops_fraction(node: Any) -> bool:
    """Return whether Django's SQL for a resolved expression may divide decimals as integers."""
    return any(in_dialect(SQLITE, _divides_as_integers, each) for each in walk(node))


def _divides_as_integers(node: Any) -> bool:
    if type(node) is not CombinedExpression or node.connector not in {"/", "%%"} or type_of(node).kind != "numeric":
        return False
    has_point = any("." in str(types.number_of(types.unwrapped(each))) for each in (node.lhs, node.rhs))
    return node.connector == "%%" or not has_point
