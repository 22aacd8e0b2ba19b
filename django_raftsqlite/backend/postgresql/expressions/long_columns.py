"""Finds the columns that may hold a decimal of 16 or 17 digits; see ``backend/functions/long_decimals.py``.

The SQL that a schema stores reads only 15 digits of a column. So a column with which an index, a constraint or a
generated column computes exactly may hold no more than 15 digits.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

from django.core.exceptions import FieldError
from django.db import models
from django.db.models.expressions import Col, ExpressionList
from django.db.models.sql import Query
from django.db.models.sql.where import WhereNode

from ...functions.decimals import STORED_DIGITS
from ..translations import Sql
from . import types
from .rewriting import repeating, walk
from .sql import fill

_ONLY_COMPARE: Any = (WhereNode, ExpressionList, models.OrderBy, models.lookups.BuiltinLookup)


def is_wide(field: Any) -> bool:
    """Return whether a field allows decimals of more than 15 digits."""
    return isinstance(field, models.DecimalField) and int(field.max_digits or 99) > STORED_DIGITS


def wide_columns(node: Any) -> list[Any]:
    """Return the wide columns whose number a node passes on unchanged."""
    if isinstance(node, Col):
        return [node] if is_wide(types.column_field(node.output_field)) else []
    return [column for each in types.passed_on(node) for column in wide_columns(each)]


def may_store(field: Any, connection: Any) -> bool:
    """Return whether a write may store a decimal of 16 or 17 digits in a field.

    It may not if the schema computes with the column, or while a member runs the previous release, which would
    misread the value.
    """
    if not is_wide(types.column_field(field)) or _is_operand(field, connection, only_of_indexes=False):
        return False
    connection.ensure_open()
    return bool(connection.connection.may_write_new_functions())


def with_all_digits(node: Any, sql: Sql, compiler: Any) -> Sql:
    """Return a stored number, as a text if it is long. An expression that an index may have keeps its SQL."""
    columns = wide_columns(node) if compiler.query.alias_cols else []
    if all(_is_operand(each.target, compiler.connection, only_of_indexes=True) for each in columns):
        return sql
    if (places := types.type_of(node).places) is None:
        template = "iif(typeof({0}) = 'real', pg1_text('float', {0}), {0})"
    else:
        is_long = f"typeof({{0}}) = 'real' AND abs({{0}}) >= 1e{STORED_DIGITS - places}"
        template = f"iif({is_long}, pg1_decimal_round(pg1_text('float', {{0}}), {places}), {{0}})"
    return repeating(template, [node], sql) or fill(template, sql)


def _is_operand(field: Any, connection: Any, *, only_of_indexes: bool) -> bool:
    """Return whether a schema computes exactly with a column. That of the SQLite setup computes in floats."""
    if connection.compatibility != "postgresql" or not hasattr(field, "model"):
        return False
    return field.name in _operands(field.model, only_of_indexes)


@lru_cache(maxsize=1024)
def _operands(model: Any, only_of_indexes: bool) -> frozenset[str]:
    found: set[str] = set()
    for expression in _expressions(model._meta, only_of_indexes):
        with suppress(FieldError):  # Django's checks name a faulty expression
            nodes = list(walk(expression.resolve_expression(Query(model, alias_cols=False), allow_joins=False)))
            computing = [each for each in nodes if not isinstance(each, (Col, *_ONLY_COMPARE))]
            found.update(each.target.name for node in computing for each in walk(node) if isinstance(each, Col))
    return frozenset(found)


def _expressions(meta: Any, only_of_indexes: bool) -> Iterator[Any]:
    for part in (*meta.indexes, *meta.constraints):
        if not (only_of_indexes and isinstance(part, models.CheckConstraint)):
            given = getattr(part, "condition", None), *getattr(part, "expressions", ())
            yield from (each for each in given if hasattr(each, "resolve_expression"))
    for field in () if only_of_indexes else meta.local_fields:
        if getattr(field, "generated", False):
            yield models.ExpressionWrapper(field.expression, field.output_field)
