"""Stored values: the SQL that reads and writes them without a model's code, and their forms in each database."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import MAX_PREC, Context, Decimal
from typing import Any, NamedTuple
from uuid import UUID

from ..sqlite.text import quoted

Convert = Callable[[Any], Any]

_SQLITE_DIGITS = Context(prec=15)
"""The precision with which Django reads a decimal from SQLite."""
_ALL_DIGITS = Context(prec=MAX_PREC)
_MICROSECOND = timedelta(microseconds=1)
_JSON = json.JSONDecoder(parse_float=Decimal, object_hook=lambda found: dict(sorted(found.items())))


def select_sql(table: str, columns: Iterable[str]) -> str:
    """Return a query for SQLite. The unary plus hides each column's type, so that the driver converts nothing."""
    return f"SELECT {', '.join(f'+{quoted(table)}.{quoted(each)}' for each in columns)} FROM {quoted(table)}"


def insert_sql(table: str, columns: Sequence[str], mark: str = "%s") -> str:
    """Return the statement that inserts one row."""
    return (
        f"INSERT INTO {quoted(table)} ({', '.join(map(quoted, columns))}) VALUES ({', '.join([mark] * len(columns))})"
    )


def where_sql(columns: Iterable[str], mark: str = "%s") -> str:
    """Return a WHERE clause that compares each column with a parameter."""
    return " WHERE " + " AND ".join(f"{quoted(each)} = {mark}" for each in columns)


class Codec(NamedTuple):
    """The conversions for one column. None leaves a value as it is, and no function is called for NULL.

    ``read`` turns either database's value into a common form. ``to_sqlite`` turns that form into the value that
    Django would store. ``meaning`` removes differences in spelling before a comparison.
    """

    read: Convert | None = None
    to_sqlite: Convert | None = None
    meaning: Convert | None = None


SEARCH_VECTOR = Codec(read=lambda _: "")
"""Empties a column of a search index, whose content means nothing to the other database."""


def codec_for(postgresql_type: str, zone: tzinfo | None) -> Codec:
    """Return the codec for a type. ``zone`` is the connection's time zone, or None without ``USE_TZ``."""
    name, *sizes = re.findall(r"\w+", postgresql_type)
    if postgresql_type.endswith("]"):
        return Codec()
    if name == "numeric":
        step = Decimal(f"1e-{sizes[1]}") if sizes else None
        return Codec(lambda value: _read_decimal(value, step), _store_decimal, _ALL_DIGITS.normalize)
    if name == "timestamp":
        return Codec(
            lambda text: _read_datetime(text, zone),
            lambda value: str(value.astimezone(zone).replace(tzinfo=None) if zone else value),
        )
    return _CODECS.get(name, Codec())


def _read_decimal(value: float | str, step: Decimal | None) -> Decimal:
    if not isinstance(value, float):
        return Decimal(value)
    number = _SQLITE_DIGITS.create_decimal_from_float(value)
    return number if step is None else _ALL_DIGITS.quantize(number, step)


def _store_decimal(value: Decimal) -> str:
    if not value.is_finite():
        raise ValueError("SQLite has no such decimal")
    return str(_SQLITE_DIGITS.plus(value))


def _read_datetime(text: str, zone: tzinfo | None) -> datetime:
    value = datetime.fromisoformat(text)
    if zone is None:
        return value.replace(tzinfo=None)
    return (value if value.tzinfo else value.replace(tzinfo=zone)).astimezone(UTC)


def _store_json(text: str) -> str:
    """Escape the characters that Django escapes, because an exact lookup on SQLite compares the text."""
    return re.sub(r"[^\x00-\x7e]+", lambda found: json.dumps(found[0])[1:-1], text)


_CODECS = {
    "boolean": Codec(lambda value: int(value) if isinstance(value, bool) else value),
    "bytea": Codec(lambda value: bytes(memoryview(value))),
    "date": Codec(date.fromisoformat, str),
    "time": Codec(time.fromisoformat, str),
    "interval": Codec(
        lambda value: value if isinstance(value, timedelta) else value * _MICROSECOND,
        lambda value: value // _MICROSECOND,
    ),
    "uuid": Codec(lambda text: UUID(str(text)).hex),
    "jsonb": Codec(None, _store_json, lambda text: [_JSON.decode(text)]),  # the list tells JSON's null from NULL
}
