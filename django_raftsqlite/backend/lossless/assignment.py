"""The checks and conversions of a value on its way into a column. SQLite itself stores anything in any column."""

from __future__ import annotations

import math
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from django.db import DataError, NotSupportedError, models
from django.db.models.expressions import DatabaseDefault

from ..postgresql import assignment
from ..postgresql.expressions import casts, types
from ..postgresql.expressions.sql import Rewritten, fill, ordinary
from ..postgresql.expressions.types import Type, type_of
from ..postgresql.expressions.wide_decimals import as_written
from ..postgresql.translations import Sql
from . import decimals, json, times
from .types import has_own_column

_FROM_TEXT: Final = {
    # SQLite would store the text of an integer beyond 64 bits as a float. pg1_integer() raises an error instead.
    "integer": "iif(abs({0} + 0.0) > 9e18 AND substr({0}, 2) NOT GLOB '*[^0-9]*', pg1_integer({0}, 64), {0})",
    # Lookups would not find a UUID with hyphens.
    "uuid": "iif({0} GLOB '????????-????-????-????-????????????', lower(replace({0}, '-', '')), {0})",
}
"""For some kinds of columns, the template for a text that is stored in one."""


def assigned(field: Any, value: Any, connection: Any) -> Any:
    """Return what to store for the result of ``get_db_prep_save()``. Raise DataError if the column cannot hold it."""
    if value is None or type(value) is int:
        return value
    if isinstance(value, Decimal):
        is_number = types.type_of_field(field).kind == "numeric" and not has_own_column(field)
        return assignment.assigned(field, value, connection) if is_number else value
    if hasattr(value, "as_sql"):
        return _assigned_expression(field, value)
    if isinstance(value, float):
        _refuse_nan(field, value)
    return value


def _refuse_nan(field: Any, value: float) -> None:
    if math.isnan(value):
        raise DataError(f"The float NaN cannot be stored in {field}, because SQLite would store NULL. Save None.")


def _assigned_expression(field: Any, node: Any) -> Any:
    if isinstance(node, DatabaseDefault):  # SQLite's INSERT repeats the default
        node = node.expression  # type: ignore[attr-defined]
    column = types.column_field(field)
    if type(node) is models.Case:  # as in bulk_update(), whose many constants need no SQL
        return types.with_branches(node, lambda each: _assigned_expression(field, each))
    if type(node) is models.Value and node.value is None:
        return node
    if type(node) is models.Value and isinstance(node.value, float):
        _refuse_nan(field, node.value)
    if type(node) is models.Value and getattr(node, "output_field", None) is field:
        return _fitted_constant(node, field) if isinstance(column, models.DecimalField) else node
    if has_own_column(column):
        return node
    return Rewritten(node, lambda each, compiler: converted(each, compiler, column), column)


def assigned_constant(field: Any, value: Any, connection: Any) -> Any:
    """Return what to store for a value of a field's attribute."""
    return assigned(field, field.get_db_prep_save(as_written(field, value), connection=connection), connection)


def rounded_db_default(field: Any, connection: Any) -> Any:
    """Return what to store for a decimal's constant ``db_default``, or None if that needs no rounding."""
    default = field._db_default_expression
    if type(default) is not models.Value or default.value is None:
        return None
    stored = assigned_constant(field, default.value, connection)
    return None if Decimal(str(stored)) == Decimal(str(default.value)) else stored


def _fitted_constant(node: Any, field: Any) -> Any:
    return Rewritten(
        node, lambda _, compiler: ("%s", [assigned_constant(field, node.value, compiler.connection)]), field
    )


def converted(node: Any, compiler: Any, column: Any) -> Sql:
    """Return the SQL of a node in the form that a column holds."""
    target = types.type_of_field(column)
    if target.kind == "numeric":
        return assignment.as_decimal(json.as_scalar(node), compiler, column)
    if target.kind == "json":
        is_key = json.is_key(node) and type_of(node) == target
        return json.as_json(node, compiler) if is_key else ordinary(node, compiler)
    if target == types.TEXT:
        return (decimals.text_writer(node) or ordinary)(node, compiler)
    if target.kind in {*_FROM_TEXT, *times.KINDS, "float", "boolean"}:
        return _as_scalar(json.as_scalar(node), compiler, target)
    return ordinary(node, compiler)


def _as_scalar(node: Any, compiler: Any, target: Type) -> Sql:
    """Return a node's SQL for a column of the type ``target``, converted only if the field would misread it."""
    kind = type_of(node).kind
    is_text = kind in {"text", "unknown"}
    if is_text and target.kind in _FROM_TEXT:
        sql = ordinary(node, compiler)
        return decimals.with_repeated(_FROM_TEXT[target.kind], node, sql) or sql
    if kind in types.NUMBERS and target.kind == "boolean":
        return fill("({0} <> 0)", ordinary(node, compiler))
    if kind in {*types.NUMBERS, "duration"} and target.kind == "duration":
        return times.as_microseconds(node, compiler)
    if (is_text and target.kind == "boolean") or ((is_text or kind in times.KINDS) and target.kind in times.KINDS):
        with suppress(NotSupportedError):  # no conversion is known, so the value stays as it is
            return casts.convert(node, compiler, target)
    return ordinary(node, compiler)
