"""Spells a parameter or a literal of raw SQL as the ORM does."""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.db import DataError, models
from django.utils.dateparse import parse_duration
from django.utils.duration import duration_microseconds

from ...functions import casts
from ...functions import json as jsonb
from ...functions.decimals import checked
from ...functions.numbers import as_float
from ..assignment import assigned, bound, target_of
from ..containers import computed, stored_array
from ..expressions.types import column_field
from .numbers import is_float
from .scopes import kind_of

_DECIMAL: Final = re.compile(r"\s*[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?\s*")
_LIMITED: Final = (models.CharField, models.SlugField, models.EmailField, models.URLField, models.FileField)


class Use(NamedTuple):
    """What becomes of a value: it is compared with a ``field``, or ``is_assigned`` to one. That may be unknown.

    ``is_converted`` says that it stands beside a column of integers, for which SQLite itself converts a text.
    """

    field: Any = None
    is_assigned: bool = False
    is_converted: bool = False


NO_USE: Final = Use()


def spelled(value: Any, use: Use, connection: Any) -> Any:
    """Return what to give SQLite for a value. Raise DataError if it is no value of the field's type."""
    field = column_field(use.field)
    kind = kind_of(field)
    if isinstance(value, str) and kind in {"integer", "float"}:
        value = _number(value, kind, use)
    elif isinstance(value, str) and kind == "binary":
        value = _bytes(value, field)
    elif isinstance(value, str):
        value = _parsed(value, kind, field, connection)
    elif isinstance(value, Decimal) and is_float(field):
        value = computed(as_float, str(value))
    value = _converted(value, kind, use, connection)
    if use.is_assigned and (kind, type(value)) == ("text", str):
        bound([value])  # it refuses NUL
    if use.is_assigned and kind in {"numeric", "integer", "text"}:
        value = assigned(field, value, connection)
    if isinstance(value, Decimal):  # a column of an unknown type converts a text by itself
        return value if use.is_assigned and kind == "other" else _compared(value)
    return _by_type(value, connection)


def _compared(value: Decimal) -> Any:
    """Return the number that SQLite compares with every stored one as PostgreSQL compares a decimal."""
    (number,) = computed(bound, [value])
    if number != value and abs(number) < 2**63 and number == int(number):
        raise DataError(f"The decimal {value} has more digits than SQLite can compare. Round it.")
    return number


def stored_by(field: Any) -> str:
    """Return the template that fits a computed value into a field's column or raises DataError, if there is one."""
    column = column_field(field)
    found = target_of(column)
    if found.kind in {"integer", "duration"}:
        return f"pg1_integer({{}}, {found.bits or 64})"
    if found.kind == "numeric" and column.max_digits is not None:
        return f"pg1_decimal_store({{}}, {column.max_digits}, {column.decimal_places})"
    return f"pg1_varchar({{}}, {column.max_length})" if type(column) in _LIMITED and column.max_length else ""


def _number(text: str, kind: str, use: Use) -> Any:
    """Return the number for a text. SQLite would store any text, and compare none with a computed number."""
    if use.is_assigned or kind == "float":
        return computed(casts.parse, "bigint" if kind == "integer" else kind, text)
    if not _DECIMAL.fullmatch(text):
        return text
    return int(text) if re.fullmatch(r"\s*[-+]?\d{1,18}\s*", text) else float(text)


def _bytes(text: str, field: Any) -> bytes:
    if "\\" in text:
        raise DataError(f"SQLite does not read the escapes in the text {text!r:.80} for {field}. Pass bytes.")
    return text.encode()


def _parsed(text: str, kind: str, field: Any, connection: Any) -> Any:
    """Return the value for which PostgreSQL takes a text beside a column of some kind."""
    if kind == "datetime":
        return computed(casts.parse, kind, text, connection.timezone_name)
    if kind in {"date", "time", "uuid", "boolean"}:
        return computed(casts.parse, kind, text)
    if kind == "json":
        return computed(jsonb.canonical, text)
    if kind == "array" and text.startswith("{"):
        return stored_array(text, field, limits=False)
    if kind == "duration":
        if (duration := parse_duration(text)) is None or text.count(":") == 1:  # Django would read minutes
            raise DataError(f"The text {text!r:.80} is no duration of {field}. Pass a timedelta.")
        return duration
    return Decimal(text.strip()) if kind == "numeric" and _DECIMAL.fullmatch(text) else text


def _converted(value: Any, kind: str, use: Use, connection: Any) -> Any:
    """Return a value in the type of its column, where PostgreSQL converts it."""
    if kind == "datetime" and type(value) is date:
        return datetime.combine(value, time())
    if kind == "date" and isinstance(value, datetime):
        moment = datetime.fromisoformat(connection.ops.adapt_datetimefield_value(value))
        return moment.date() if use.is_assigned or moment.time() == time() else moment
    if kind == "time" and isinstance(value, datetime):
        return datetime.fromisoformat(connection.ops.adapt_datetimefield_value(value)).time()
    if kind == "text" and (isinstance(value, UUID | Decimal | float | bool) or type(value) is date):
        return _as_text(value)
    if kind == "array" and isinstance(value, list):
        return stored_array(value, use.field, limits=use.is_assigned)
    return _rounded(value, kind) if use.is_assigned else value


def _as_text(value: UUID | Decimal | float | date) -> str:
    if isinstance(value, UUID | bool | date):
        return str(value).lower()
    return format(computed(checked, Decimal(str(value))), "f")


def _rounded(value: Any, kind: str) -> Any:
    if kind == "integer" and isinstance(value, Decimal | float):  # psycopg writes a float as a decimal
        return int(computed(checked, Decimal(str(value))).to_integral_value("ROUND_HALF_UP"))
    if kind == "numeric" and type(value) in {int, float}:
        return Decimal(repr(value))
    return value


def _by_type(value: Any, connection: Any) -> Any:
    if isinstance(value, datetime):
        return connection.ops.adapt_datetimefield_value(value)
    if isinstance(value, time):
        return connection.ops.adapt_timefield_value(value)
    if isinstance(value, timedelta):
        return duration_microseconds(value)
    return value.hex if isinstance(value, UUID) else value
