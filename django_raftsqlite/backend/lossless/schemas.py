"""Queries on what a schema computes. Its indexes and generated columns have Django's SQL, which computes in floats.

The float of a sum or product of decimals differs from the exact value by much less than half a unit of its last
place. So a comparison with a constant stays right if the constant is moved by half a unit. With two places,
`net + tax <= 0.30` becomes about `net + tax <= 0.305`. That keeps the index's own expression, so the index serves it.
"""

from __future__ import annotations

from typing import Any, Final

from django.db import models
from django.db.models import functions, lookups
from django.db.models.expressions import Col, CombinedExpression, Ref

from ..postgresql.expressions import decimals, types
from ..postgresql.expressions.rewriting import indexed, walk
from ..postgresql.expressions.sql import Rewritten, by_django, fill, ordinary, replaced
from ..postgresql.expressions.types import type_of
from ..postgresql.translations import Sql
from . import json, stored

_MOST_UNITS: Final = 10**13
_WHOLE: Final = (functions.Ceil, functions.Floor, functions.Sign)


def as_in_schema(node: Any, compiler: Any) -> Sql:
    """Return Django's SQL for a node, as a schema has it."""
    before, compiler.writes_schema = compiler.writes_schema, True
    try:
        found: Sql = compiler.compile(node) if isinstance(node, models.Lookup) else ordinary(node, compiler)
        return found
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
    found = indexed(node, compiler, as_in_schema)
    return found if found and all(map(_is_near_in_floats, walk(node))) else None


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
    """Return a lookup on an expression that an index has."""
    if stored.is_generated(node.lhs) and isinstance(node, lookups.IsNull):
        return as_in_schema(node, compiler)
    if stored.is_stored(node.lhs) and not isinstance(node, lookups.IsNull):
        return _on_stored(node, compiler)
    if not node.rhs_is_direct_value() and not _computes_decimals(node) and (sql := _of_index(node, compiler)):
        return sql  # the condition of a partial index
    if (sql := _of_index(node.lhs, compiler)) is None:
        return None
    if _computes_decimals(node.lhs) and not isinstance(node, lookups.IsNull):
        return stored.between_borders(node, sql, most_units=_MOST_UNITS)
    return by_django(replaced(node, lhs=Rewritten(node.lhs, lambda *_: sql)), compiler)


def _on_stored(node: Any, compiler: Any) -> Sql | None:
    """Compare a stored decimal. Repeat the condition of a partial index, if that excludes no further row."""
    found = stored.lookup(node, compiler, _of_index(node.lhs, compiler)) or stored.with_expression(node, compiler)
    is_alike = node.rhs_is_direct_value() or (stored.is_stored(node.rhs) and type_of(node.rhs) == type_of(node.lhs))
    is_implied = is_alike and isinstance(node, lookups.GreaterThan | lookups.LessThan)
    condition = found and is_implied and _of_index(node, compiler)
    return fill("({0} AND {1})", condition, found) if found and condition else found


def _computes_decimals(node: Any) -> bool:
    return any(isinstance(each, CombinedExpression) and decimals.is_computed(each) for each in walk(node))
