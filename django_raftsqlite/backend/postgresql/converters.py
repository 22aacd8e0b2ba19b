"""The functions that turn the results of translated SQL into Python's values."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from decimal import Decimal, InvalidOperation
from functools import partial
from typing import Any

from django.db import DataError

from ..functions import long_decimals
from ..functions.decimals import from_sqlite
from .containers import computed
from .expressions import quick_decimals, types


def read_decimal(places: int | None, value: Any, _expression: Any, _connection: Any) -> Any:
    """Convert a stored decimal."""
    if value is None or type(value) is Decimal:  # raw() has converted it already
        return value
    found = computed(from_sqlite, value, places)
    return found or found.copy_abs()  # zero has no sign


def read_long(places: int | None, value: Any, expression: Any, connection: Any) -> Any:
    """Convert the number of a column that may hold 16 or 17 digits."""
    if long_decimals.is_long(value, places) and value:
        return long_decimals.read(value, places)
    return read_decimal(places, value, expression, connection)


def read_computed(places: int | None, value: Any, expression: Any, connection: Any) -> Any:
    """Convert a computed decimal, in any of its forms."""
    if not isinstance(value, str):
        return read_decimal(places, value, expression, connection)
    try:
        return quick_decimals.finished(value)
    except InvalidOperation:
        raise DataError(f"invalid input syntax for type numeric: {value!r:.80}") from None


def _timestamp(value: Any, _expression: Any, _connection: Any) -> Any:
    return datetime.fromisoformat(value) if isinstance(value, str) else value


def converters_of(found: types.Type, operations: Any) -> list[Callable[..., Any]]:
    """Return the converters for a type of numbers or of moments."""
    converter: Any = {
        "numeric": partial(read_decimal, found.places),
        "date": operations.convert_datefield_value,
        "timestamp": _timestamp,
        "datetime": operations.convert_datetimefield_value,
    }.get(found.kind)
    return [converter] if converter else []
