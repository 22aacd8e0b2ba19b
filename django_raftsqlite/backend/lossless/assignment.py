"""The checks and conversions of a value on its way into a column. SQLite itself stores anything in any column."""

from __future__ import annotations

from decimal import Decimal
from typing import Any, Final

from django.db import DataError, models
from django.db.models.expressions import Col, DatabaseDefault

from ..postgresql import assignment
from ..postgresql.expressions import casts, decimals, types
from ..postgresql.expressions.rewriting import repeating
from ..postgresql.expressions.sql import Rewritten, fill, ordinary
from ..postgresql.expressions.types import Type, type_of
from ..postgresql.expressions.wide_decimals import as_written
from ..postgresql.translations import Sql
from . import json
from .types import computes_decimal, has_own_column

_CONVERTED: Final = frozenset(("integer", "float", "boolean", "uuid", "date", "datetime", "time", "duration"))
_COUNTS: Final = frozenset(("integer", "duration"))


def check_constant(value: Any) -> None:
    """Raise DataError for a text or a float that SQLite would take for another one."""
    if isinstance(value, str):
        if "\0" in value:
            raise DataError(
                "A text cannot contain NUL (0x00) characters, because SQLite's functions and lookups end there. "
                "Remove them, or use a BinaryField."
            )
    elif isinstance(value, float):
        assignment.refuse_nan(value)


def assigned(field: Any, value: Any, connection: Any) -> Any:
    """Return what to store for the result of ``get_db_prep_save()``. Raise DataError if the column cannot hold it."""
    if value is None or type(value) is int:
        return value
    if isinstance(value, Decimal):
        is_number = types.type_of_field(field).kind == "numeric" and not has_own_column(field)
        return assignment.assigned(field, value, connection) if is_number else value
    if hasattr(value, "as_sql"):
        return _assigned_expression(field, value)
    try:
        check_constant(value)
    except DataError as error:
        raise DataError(f"{error} (in {field})") from None
    return value


def _assigned_expression(field: Any, node: Any) -> Any:
    if isinstance(node, DatabaseDefault):  # SQLite's INSERT repeats the default
        node = node.expression  # type: ignore[attr-defined]
    column = types.column_field(field)
    if type(node) is models.Case:  # as in bulk_update(), whose many constants need no SQL
        return types.with_branches(node, lambda each: _assigned_expression(field, each))
    if type(node) is models.Value and node.value is None:
        return node
    if type(node) is models.Value and getattr(node, "output_field", None) is field:
        return _fitted_constant(node, field) if isinstance(column, models.DecimalField) else node
    if has_own_column(column):
        return node
    return Rewritten(node, lambda each, compiler: _converted(_only_row(each), compiler, column), column)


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


def _only_row(node: Any) -> Any:
    """Return a node that fails if it is a subquery with several rows in no order. SQLite would store any of them."""
    query = node.query if type(node) is models.Subquery else node
    if not isinstance(query, models.sql.Query) or query.order_by or query.get_meta().ordering:
        return node
    query.is_one_value = True  # type: ignore[attr-defined]
    return node


def _converted(node: Any, compiler: Any, column: Any) -> Sql:
    """Return the SQL of a node in the form that a column holds."""
    target = types.type_of_field(column)
    if target.kind == "numeric":
        return assignment.as_decimal(json.as_scalar(node), compiler, column)
    if target.kind in _CONVERTED:
        return _as_scalar(json.as_scalar(node), compiler, target)
    if target.kind == "json" and json.is_key(node) and type_of(node) == target:
        return json.as_json(node, compiler)
    if target == types.TEXT and computes_decimal(node):
        return decimals.exact_text(node, compiler)
    return ordinary(node, compiler)


def _as_scalar(node: Any, compiler: Any, target: Type) -> Sql:
    found = type_of(node)
    if target.kind == "integer" and found.kind in {"text", "unknown"}:
        return text_as_integer(node, compiler)
    if target.kind in _COUNTS and found.kind != "text":
        return as_count(node, compiler, found)
    if found.kind in {target.kind, "other", "json"}:
        return ordinary(node, compiler)
    if target.kind in {"float", "boolean"} and found.kind in {*types.NUMBERS, "boolean", "duration"}:
        return fill("({0} <> 0)" if target.kind == "boolean" else "{0}", ordinary(node, compiler))
    return casts.convert(node, compiler, types.BIGINT if target.bits else target)


def text_as_integer(node: Any, compiler: Any, fraction: str = "{0}") -> Sql:
    """Return a text such as "5.0" as an integer. It is rounded, unless the template ``fraction`` removes that."""
    sql = ordinary(node, compiler)
    number = fraction.format("pg1_parse('numeric', {0})")
    slow = f"pg1_integer({number}, 64)"
    fast = "CAST({0} AS INTEGER)"
    return repeating(f"iif({fast} || '' <> {{0}}, {slow}, {fast})", [node], sql) or fill(slow, sql)


def as_count(node: Any, compiler: Any, found: Type) -> Sql:
    """Return a node as an integer, which may count microseconds."""
    if found.kind == "integer" or (found.kind == "duration" and type(node) in {Col, models.Value}):
        return ordinary(node, compiler)
    if found.kind in {"duration", "json"}:
        return fill("pg1_integer({0}, 64)", ordinary(node, compiler))
    return casts.convert(node, compiler, types.BIGINT)
