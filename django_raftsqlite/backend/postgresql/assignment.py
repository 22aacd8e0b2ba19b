"""The checks and conversions that PostgreSQL applies to a value on its way into a column or a statement.

A plain value is checked here, in Python. Only an expression is checked in SQL. The schema has no part in this, so
these checks need no rebuilt table when a database is converted to the PostgreSQL setup.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any, Final

from django.db import DataError, models
from django.db.models.expressions import Col, DatabaseDefault
from django.db.models.sql import InsertQuery, UpdateQuery
from django.utils.dateparse import parse_duration

from ...core import exceptions
from ..functions import casts as cast_functions
from ..functions import decimals as decimal_functions
from ..functions import long_decimals
from ..functions.numbers import in_range
from ..prepared.shapes import Converted
from .containers import is_array, is_container, stored
from .expressions import casts, containers, decimals, long_columns, quick_decimals, search, types, wide_decimals
from .expressions.rewriting import may_rewrite, walk
from .expressions.sql import Rewritten, call, fill, ordinary, refusal
from .translations import Sql

_SCALARS: Final = frozenset((str, int, Decimal))
_SCALAR_FIELDS: Final = frozenset((*types.SIMPLE_FIELDS, models.DecimalField))


def _length(field: Any, connection: Any) -> int | None:
    """Return the length of a `varchar` column. A field's class may declare a length, and yet use another type."""
    found = re.fullmatch(r"varchar\((\d+)\)", field.db_type(connection) or "")
    return int(found[1]) if found else None


def target_of(field: Any) -> types.Type:
    """Return a column's type. SQLite's automatic ids always have 64 bits."""
    return types.BIGINT if isinstance(field, models.AutoField) else types.type_of_field(field)


def assigned(field: Any, value: Any, connection: Any) -> Any:
    """Return what to store for the result of ``get_db_prep_save()``. Raise DataError if the column cannot hold it."""
    if value is None or (type(value) is str and _holds_as_it_is(field, value)):
        return value
    if type(value) in _SCALARS and type(column := types.column_field(field)) in _SCALAR_FIELDS:  # most other values
        return _checked(field, column, value, connection)
    if isinstance(value, DatabaseDefault):  # SQLite's INSERT repeats the default, which may have another type
        value = value.expression  # type: ignore[attr-defined]
    if search_type := search.search_type(field):
        return search.stored(value, search_type, connection)
    if hasattr(value, "as_sql"):
        return assigned_expression(field, value)
    column = types.column_field(field)
    if isinstance(value, list | tuple | str) and is_container(column):
        return stored(value, column)
    return _checked(field, column, value, connection)


def _holds_as_it_is(field: Any, text: str) -> bool:
    if type(field) in types.SIMPLE_FIELDS:
        return not field.max_length or len(text) <= int(field.max_length)
    return type(field) is models.JSONField


def _checked(field: Any, column: Any, value: Any, connection: Any) -> Any:
    try:
        return _fitted(field, column, value, connection)
    except exceptions.DataError as error:
        hint = '. OPTIONS["round_decimals"] = True rounds such values.' if "stored exactly" in str(error) else ""
        raise DataError(f"{error} (in {field}){hint}") from None


def _fitted(field: Any, column: Any, value: Any, connection: Any) -> Any:
    if isinstance(value, str):
        if not _holds_as_it_is(column, value) and (length := _length(column, connection)):
            return cast_functions.limited(value, length)
    elif isinstance(value, int) and (bits := target_of(column).bits):
        return in_range(value, bits)
    elif isinstance(value, Decimal) and target_of(column).kind == "numeric":
        if wide_decimals.rounds(connection):
            value = wide_decimals.shortened(column, value)
        return _stored_decimal(field, column, decimal_functions.checked(value), connection)
    return value


def _stored_decimal(field: Any, column: Any, value: Decimal, connection: Any) -> int | float:
    try:
        return decimal_functions.stored(value, column.max_digits, column.decimal_places)
    except exceptions.DataError:
        if not long_columns.may_store(field, connection):
            raise
    return long_decimals.stored(value, column.max_digits, column.decimal_places)


def assigned_expression(field: Any, expression: Any) -> Any:
    """Return a resolved expression, converted to the type of a field's column and checked against its limits."""
    column = types.column_field(field)
    target = target_of(column)
    if is_container(column):
        return containers.as_container(expression, column)
    if target.kind == "other":
        return expression
    expression = types.formula_of(expression) or expression
    is_text = type(expression) is models.Value and isinstance(expression.value, str)
    if is_text and target.kind in {"duration", "inet", "binary"}:
        expression = _parsed(expression.value, column)
    expression = containers.as_scalar(expression, column)

    def write(node: Any, compiler: Any) -> Sql:
        if target.kind == "numeric":
            return as_decimal(node, compiler, column)
        if types.type_of(node) == types.UNKNOWN and target.kind in {"duration", "binary"}:
            return ordinary(node, compiler)
        sql = casts.convert(node, compiler, target)
        length = _length(column, compiler.connection) if target.kind == "text" else None
        return sql if length is None else fill(f"pg1_varchar({{0}}, {length:d})", sql)

    return Rewritten(expression, write, column)


def _parsed(text: str, column: Any) -> Any:
    """Return a constant for the text of a duration, an IP address or bytes, for which SQL has no cast."""
    if target_of(column).kind == "binary":
        if "\\" in text:  # PostgreSQL reads escapes
            raise refusal(f"the text {text!r:.80} for {column}", "Write bytes.")
        return models.Value(text.encode())
    if target_of(column).kind == "inet":
        return models.Value(column.get_prep_value(text))
    duration = parse_duration(text)
    if duration is None or text.count(":") == 1:  # hours and minutes for PostgreSQL, but not for Django
        raise refusal(f"the duration {text!r} of {column}", "Write a timedelta.")
    return models.Value(duration)


def as_decimal(node: Any, compiler: Any, column: Any) -> Sql:
    size = [decimals.literal(each) for each in (column.max_digits, column.decimal_places)]
    value: Sql = ("{0}", [])
    is_write = isinstance(compiler.query, InsertQuery | UpdateQuery)  # a schema does not depend on the option
    if is_write and long_columns.is_wide(column) and wide_decimals.rounds(compiler.connection):
        value = call("pg1_number", value if column.max_digits is None else call("pg1_decimal_fit", value, *size))
    converts_column = compiler.query.alias_cols and any(isinstance(each, Col) for each in walk(node))
    may_be_long = (is_write or converts_column) and long_columns.may_store(column, compiler.connection)
    store, _ = call("pg3_decimal_store" if may_be_long else "pg1_decimal_store", value, *size)
    quick = quick_decimals.for_column(node, compiler, column, store) if may_rewrite(compiler) else None
    return quick or fill(store, decimals.to_decimal(node, compiler))


class Assigning:
    """A stand-in for a field in an UPDATE, through which each new value passes a function like :func:`assigned`."""

    def __init__(self, field: Any, assign: Callable[[Any, Any, Any], Any]) -> None:
        self._field = field
        self._assign = assign

    def __getattr__(self, name: str) -> Any:
        if name.startswith("get_placeholder") and is_array(self._field):
            raise AttributeError(name)  # the placeholder has PostgreSQL's `::type[]`
        return getattr(self._field, name)

    def __str__(self) -> str:
        return str(self._field)

    @property  # type: ignore[misc]
    def __class__(self) -> type:  # Django's messages name it
        return type(self._field)

    def get_db_prep_save(self, value: Any, connection: Any) -> Any:
        """Prepare a value as the field does, and check the result."""
        if type(value) is Converted:
            return value.value
        value = wide_decimals.as_written(self._field, value)
        return self._assign(self._field, self._field.get_db_prep_save(value, connection=connection), connection)


def bound(params: Iterable[Any]) -> tuple[Any, ...]:
    """Return a statement's parameters. A decimal becomes a number, since SQLite would not compare its text as one."""
    return tuple(
        [each if type(each) is int or (type(each) is str and "\0" not in each) else _bound(each) for each in params]
    )


def _bound(value: Any) -> Any:
    if isinstance(value, str):
        if "\0" in value:
            raise DataError("A text cannot contain NUL (0x00) characters, as on PostgreSQL.")
    elif isinstance(value, Decimal):
        return decimal_functions.to_sqlite(decimal_functions.checked(value))
    elif isinstance(value, float):
        refuse_nan(value)
        return value + 0.0  # psycopg writes -0.0 as a `numeric`, whose zero has no sign
    return value


def refuse_nan(value: float) -> None:
    """Raise DataError for the one float that SQLite cannot hold."""
    if math.isnan(value):
        raise DataError("The float NaN is not supported, because SQLite would take it for NULL.")
