"""Python's values and SQL's literals: the type that psycopg gives each, and the form in which a column stores it."""

from __future__ import annotations

import ipaddress
import json
import math
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from django.core.exceptions import ValidationError
from django.db import DataError
from django.utils.duration import duration_microseconds
from django.utils.ipv6 import clean_ipv6_address

from ...functions import arrays, casts, intervals
from ...functions import json as jsonb
from ...functions.decimals import STORED_DIGITS, checked, places_of
from ...functions.numbers import INTEGER_NAMES, as_float
from ...functions.times import DAY
from ..assignment import assigned, bound
from ..containers import computed, element_field, element_type
from ..expressions import search
from ..expressions.types import type_of_field
from . import datatypes
from .datatypes import kind_of_field
from .errors import invalid, unsupported

_BY_CLASS: Final[dict[Any, Any]] = {
    date: datatypes.DATE,
    time: datatypes.TIME,
    timedelta: datatypes.DURATION,
    UUID: datatypes.UUID,
    bytes | bytearray | memoryview: datatypes.BINARY,
    ipaddress.IPv4Address | ipaddress.IPv6Address: datatypes.INET,
}
_SPELLED: Final = (Decimal, datetime, time, timedelta, UUID)


class JsonText(str):
    """The text of a value that psycopg would send as `jsonb`."""


def _json_text(value: Any) -> str | None:
    """Return the text of one of psycopg's wrappers for JSON, or None for any other value."""
    if isinstance(value, JsonText):
        return value
    packages = {each.__module__.partition(".")[0] for each in type(value).__mro__ if "Json" in each.__name__}
    if "psycopg" in packages:
        return str((value.dumps or json.dumps)(value.obj))
    return str(value.dumps(value.adapted)) if "psycopg2" in packages else None


def _is_array(value: Any) -> bool:
    """Return whether a value is a list that does not adapt itself for SQLite."""
    return isinstance(value, list) and not hasattr(value, "__conform__")


def as_decimal(number: int | float | Decimal) -> Decimal:
    """Return the number that psycopg writes. A float becomes its shortest digits."""
    found: Decimal = computed(checked, Decimal(float.__repr__(number) if isinstance(number, float) else number))
    return found


def type_of_value(value: Any) -> Any:
    """Return the field of the type that a parameter has on PostgreSQL, or None if its context decides."""
    if value is None or (isinstance(value, str) and not isinstance(value, JsonText)):
        return None
    if isinstance(value, bool):
        return datatypes.BOOLEAN
    if isinstance(value, int | float | Decimal):
        return _type_of_number(value)
    if isinstance(value, datetime):
        return datatypes.TIMESTAMP if value.utcoffset() is None else datatypes.DATETIME
    if _is_array(value):
        return _type_of_list(value)
    found = next((field for classes, field in _BY_CLASS.items() if isinstance(value, classes)), None)
    return found or (datatypes.UNTYPED if _json_text(value) is None else datatypes.JSONB)


def _type_of_number(value: int | float | Decimal) -> Any:
    if isinstance(value, float) and not math.isfinite(value):
        return datatypes.FLOAT
    if isinstance(value, int) and -(2**31) <= value < 2**31:
        return datatypes.INTEGER
    number = as_decimal(value)
    if number.as_tuple().exponent == 0 and -(2**63) <= number < 2**63:
        return datatypes.INTEGER if -(2**31) <= number < 2**31 else datatypes.BIGINT
    places = places_of(number)
    is_short = max(number.adjusted() + 1, 0) + places <= STORED_DIGITS
    return datatypes.numeric(places if is_short else None)


def _elements(values: list[Any]) -> list[Any]:
    return [each for value in values for each in (_elements(value) if isinstance(value, list) else [value])]


def _type_of_list(values: list[Any]) -> Any:
    """Return the type of an array. Unlike a single float or a whole decimal, a list of them keeps that type."""
    elements = [each for each in _elements(values) if each is not None]
    classes = set(map(type, elements))
    if all(issubclass(each, str) for each in classes):
        return None
    if all(issubclass(each, int) and each is not bool for each in classes):
        bits = max(map(abs, elements)).bit_length()
        element = datatypes.SMALLINT if bits < 16 else datatypes.INTEGER if bits < 32 else datatypes.BIGINT
        return datatypes.array_of(element)
    if len(classes) > 1:
        raise DataError(f"cannot dump lists of mixed types; got: {', '.join(sorted(c.__name__ for c in classes))}")
    if isinstance(elements[0], Decimal):
        return datatypes.array_of(datatypes.numeric(max(places_of(as_decimal(each)) for each in elements)))
    return datatypes.array_of(datatypes.FLOAT if isinstance(elements[0], float) else type_of_value(elements[0]))


def as_sqlites(value: Any, connection: Any) -> Any:
    """Return a parameter in the form that the ORM stores, for example a UUID as its hexadecimal digits.

    The form follows from the value's class alone, so this also serves SQL that the reader does not translate.
    """
    if not isinstance(value, _SPELLED):
        return value
    if isinstance(value, datetime):
        return connection.ops.adapt_datetimefield_value(value)
    if isinstance(value, time):
        return connection.ops.adapt_timefield_value(value)
    if isinstance(value, Decimal):
        return _compared(value)
    return value.hex if isinstance(value, UUID) else duration_microseconds(value)


def shown(value: Any, connection: Any) -> Any:
    """Return a parameter in a form that Django's query log can quote: a list, for example, as its ``str()``."""
    if isinstance(value, list | tuple | dict):
        return str(value)
    return _json_text(value) or as_sqlites(value, connection)


def _compared(value: Decimal) -> Any:
    """Return the number to bind for a decimal, so that SQLite's comparisons give PostgreSQL's answers.

    Raise DataError if that number is whole but differs from the decimal, since it would wrongly equal a stored one.
    """
    (number,) = computed(bound, [value])
    if number != value and abs(number) < 2**63 and number == int(number):
        raise DataError(f"The decimal {value} has more digits than SQLite can compare. Round it.")
    return number


def stored_form(value: Any, field: Any, connection: Any) -> Any:
    """Return a value of a field's type, or the text of one, as SQLite holds it. A `numeric` stays a Decimal."""
    if value is None:
        return None
    kind = kind_of_field(field)
    if _is_array(value):
        return _stored_list(value, field, connection)
    if kind == "json":
        return computed(jsonb.canonical, _json_text(value) or value)
    if isinstance(value, str):
        return _parsed(bound([str.__str__(value)])[0], field, connection)
    return _stored_scalar(value, kind, connection)


def _stored_scalar(value: Any, kind: str, connection: Any) -> Any:
    if kind == "numeric":
        return as_decimal(value)
    if kind == "float":
        return bound([value])[0] if isinstance(value, float) else computed(as_float, str(value))
    if kind in {"integer", "boolean"}:
        return int(value)
    return str(value) if kind in {"date", "inet"} else as_sqlites(value, connection)


def _stored_list(values: list[Any], field: Any, connection: Any, *, limits: bool = False) -> Any:
    if kind_of_field(field) != "array":
        text = computed(arrays.as_text, _stored_list(values, datatypes.TEXTS, connection), "text")
        return stored_form(text, field, connection)
    if kind_of_field(element_field(field)) in {"duration", "json"}:
        values = arrays.mapped(lambda each: stored_form(each, element_field(field), connection), values)
    return computed(arrays.encode, values, element_type(field, connection, limits=limits, cuts=False))


def _parsed(text: str, field: Any, connection: Any) -> Any:
    kind = kind_of_field(field)
    if kind in {"text", "other"}:
        name = field.name if isinstance(field, datatypes.SearchType) else search.search_type(field)
        return search.stored(text, name, connection) if name else text
    if kind == "array":  # the ORM's own SQL spells an array as JSON
        return computed(arrays.canonical, text, element_type(field, connection, limits=False))
    if kind == "inet" and ":" in text and "/" not in text:
        with suppress(ValidationError):  # the parser below has PostgreSQL's error
            text = clean_ipv6_address(text)
    if kind in _OWN_PARSERS:
        return _OWN_PARSERS[kind](text)
    zone = [connection.timezone_name] if kind == "datetime" else []
    return computed(casts.parse, INTEGER_NAMES.get(type_of_field(field).bits, kind), text, *zone)


def _microseconds(text: str) -> int:
    months, days, microseconds = computed(intervals.parse, text)
    if months:
        raise unsupported("an interval with months or years, unless it is added to a date or a time,")
    return int(days * DAY + microseconds)


def _bytes(text: str) -> bytes:
    if "\\" not in text:
        return text.encode()
    if not text.startswith("\\x"):
        raise unsupported("a backslash in the text of a bytea, except for the leading \\x,")
    try:
        return bytes.fromhex(text[2:])
    except ValueError:
        raise DataError(f"invalid hexadecimal data: {text!r:.80}") from None


_OWN_PARSERS: Final[dict[str, Callable[[str], Any]]] = {
    "numeric": lambda text: Decimal(computed(casts.parse, "numeric", text)),
    "timestamp": lambda text: computed(intervals.FUNCTIONS["pg3_timestamp", 1], text),
    "duration": _microseconds,
    "binary": _bytes,
}


# ---- values that Python can convert to their column's type, without a cast in SQL


class Unfit(Exception):
    """A parameter is of another type than the one for which its statement was prepared."""


_ORDINARY: Final[dict[str, tuple[type, ...]]] = {
    "integer": (int,),
    "numeric": (Decimal, int, float),
    "float": (float, int, Decimal),
    "boolean": (bool,),
    "binary": (bytes, memoryview),
    "uuid": (UUID,),
    "date": (date,),
    "datetime": (datetime,),
    "timestamp": (datetime,),
    "time": (time,),
    "duration": (timedelta, int),  # the ORM's own SQL has microseconds
    "array": (list,),
}
"""For each kind of column, the classes of the *ordinary* values: those that Python can convert without any SQL.

A text and None are ordinary for every kind.
"""

Speller = Callable[[Any, Any], Any]
"""A function that takes a value and a connection, and returns the parameter to bind for one type of column.

It raises Unfit for a value that it cannot convert in Python, such as a float for a column of integers.
"""


def speller(field: Any, *, is_assigned: bool) -> Speller:
    """Return a function that converts a Python value to the parameter to bind for a column of the field's type.

    For a UUIDField, for example, the function turns a UUID into its 32 hexadecimal digits. With ``is_assigned``, the
    values will be stored in the column, so its limits apply, such as ``max_length``. Otherwise they are only compared
    with the column.
    """
    kind = kind_of_field(field)
    ordinary = frozenset(_ORDINARY.get(kind, ()))
    if not is_assigned and kind == "integer":
        field = datatypes.BIGINT

    def spell(value: Any, connection: Any) -> Any:
        if type(value) is int and kind == "integer" and -(2**15) <= value < 2**15:
            return value  # by far the most frequent case, and it fits any column of integers
        if not (type(value) in ordinary or value is None or isinstance(value, str) or _fits(value, kind)):
            raise Unfit
        if kind == "integer" and type(value) is int and not -(2**63) <= value < 2**63:
            raise Unfit
        if kind == "array" and is_assigned and value is not None:
            parts = value if isinstance(value, list) else arrays.decode(stored_form(value, field, connection))
            return _stored_list(parts, field, connection, limits=True)
        found = stored_form(value, field, connection)
        if is_assigned and kind in {"integer", "numeric", "text"}:
            return assigned(field, found, connection)
        return as_sqlites(found, connection)

    return spell


def _fits(value: Any, kind: str) -> bool:
    """Return whether a column takes a value of an unusual class. SQL for SQLite writes 1 and 0 for booleans."""
    if kind == "boolean":
        return type(value) is int and value in {0, 1}
    return kind == "json" and _json_text(value) is not None


def literal(value: Any) -> str:
    """Return SQLite's literal for a stored value."""
    if value is None:
        return "NULL"
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    if isinstance(value, bytes | bytearray | memoryview):
        return f"x'{value.hex()}'"
    if not isinstance(value, int | float):
        raise invalid(f"cannot adapt type {type(value).__name__!r}")
    number = repr(value + 0).replace("inf", "9e999")
    # After a minus, the sign of a negative number would begin a comment: `--1`.
    return f"({number})" if number.startswith("-") else number
