"""Gives the rows of a result the Python types that psycopg gives them under Django."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import date, datetime, time, timedelta
from functools import partial
from typing import Any, NamedTuple
from uuid import UUID

from ...functions import arrays
from ...functions import json as jsonb
from ...functions.words import shortest
from ..containers import computed, element_type
from ..converters import read_computed, read_long
from . import datatypes

Converter = Callable[[Any], Any]
"""A function of a value that is not NULL. The driver may have parsed that value already, by its column's type."""


class Described(NamedTuple):
    """A column in a cursor's ``description``. Like psycopg's, it has names for its seven parts."""

    name: str
    type_code: None = None
    display_size: None = None
    internal_size: None = None
    precision: None = None
    scale: None = None
    null_ok: None = None


def _parsed(kind: Any) -> Converter:
    return lambda value: kind.fromisoformat(value) if isinstance(value, str) else value


def _moment(zone: Any, value: Any) -> datetime:
    found = datetime.fromisoformat(value) if isinstance(value, str) else value
    if type(found) is date:
        found = datetime.combine(found, time())
    if found.tzinfo is None or zone is None:
        return datetime.combine(found, found.time(), zone)
    return datetime.astimezone(found, zone)  # SQL for SQLite may have stored an offset


def _decimal(places: int | None, value: Any) -> Any:
    return (read_computed if isinstance(value, str) else read_long)(places, value, None, None)


def _day(value: Any) -> date:
    return date.fromisoformat(value[:10]) if isinstance(value, str) else date(value.year, value.month, value.day)


def _jsonb(value: Any) -> str:
    """Return PostgreSQL's text. Django leaves the parsing to JSONField."""
    text = str(value)
    return text if text[0] in '"n' else str(jsonb.as_text(text))


def _array(field: Any, connection: Any) -> Converter:
    element = field.base_field
    convert = bytes.fromhex if element is datatypes.BINARY else converter(element, connection)
    name = element_type(field, connection, limits=False)

    def read(text: str) -> Any:
        values = arrays.decode(text if text.startswith("[") else computed(arrays.from_text, text, name))
        return values if convert is None else arrays.mapped(convert, values)

    return read


_BY_FIELD: dict[Any, Converter] = {
    datatypes.FLOAT: float,
    datatypes.REAL: shortest,
    datatypes.BOOLEAN: bool,
    datatypes.UUID: UUID,
    datatypes.DATE: _day,
    datatypes.TIMESTAMP: partial(_moment, None),
    datatypes.TIME: _parsed(time),
    datatypes.DURATION: lambda value: timedelta(microseconds=value),
    datatypes.JSONB: _jsonb,
    datatypes.BUILT_JSONB: _jsonb,
    datatypes.JSON: lambda value: json.loads(str(value)),
}


def converter(field: Any, connection: Any) -> Converter | None:
    """Return the converter for one of the fields of ``datatypes``, or None if SQLite's value is right."""
    kind = datatypes.kind_of_field(field)
    if kind == "numeric":
        return partial(_decimal, field.decimal_places)
    if kind == "datetime":
        return partial(_moment, connection.timezone)
    if field is datatypes.TIME_WITH_ZONE:
        zone = datetime.now(connection.timezone).astimezone(connection.timezone).tzinfo
        return lambda value: _parsed(time)(value).replace(tzinfo=zone)
    return _array(field, connection) if kind == "array" else _BY_FIELD.get(field)


def converted(rows: Iterable[Any], fields: Sequence[Any], connection: Any) -> Iterator[Any]:
    """Yield the rows with psycopg's Python types. ``fields`` has the types of the first columns; others stay."""
    chosen = [(place, found) for place, field in enumerate(fields) if (found := converter(field, connection))]

    def convert(row: Any) -> tuple[Any, ...]:
        values = list(row)
        for place, function in chosen:
            if (value := values[place]) is not None:
                values[place] = function(value)
        return tuple(values)

    return map(convert, rows) if chosen else iter(rows)
