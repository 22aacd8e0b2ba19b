"""The forms in which SQLite and PostgreSQL store the values of each kind of field."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from decimal import MAX_PREC, ROUND_HALF_EVEN, ROUND_HALF_UP, Context, Decimal
from functools import cache, partial
from ipaddress import IPv6Address
from typing import Any, NamedTuple
from uuid import UUID

from ...backend.functions import arrays, decimals, long_decimals
from ...backend.functions import json as jsonb
from ...backend.postgresql.containers import element_type, is_array, is_json
from ...backend.postgresql.expressions.long_columns import may_store
from ...backend.postgresql.expressions.types import NUMBERS
from ...backend.postgresql.expressions.wide_decimals import shortened
from ...backend.postgresql.table import COPY, KINDS, Mark

Convert = Callable[[Any], Any]

SQLITE_DIGITS = Context(prec=15)
"""The precision with which Django reads a decimal from SQLite."""
_ALL_DIGITS = Context(prec=MAX_PREC)
_MICROSECOND = timedelta(microseconds=1)
_INTERVAL = re.compile(r"(?:(\S+) years? ?)?(?:(\S+) mons? ?)?(?:(\S+) days? ?)?(?:([+-]?)(\d+):(\d+):([\d.]+))?")
_KIND_OF = {column: name for name, kind in KINDS.items() for column in kind.columns.split()}
_JSON = json.JSONDecoder(parse_float=Decimal, object_hook=lambda found: dict(sorted(found.items())))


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


def stored_type(field_type: str, column_type: str) -> str | None:
    """Return the type by which to convert a field's values, or None if the field cannot read its column.

    The arguments and the result are types of PostgreSQL. The column's type decides if the field declares a type that
    is not known here, such as a domain.
    """
    declared = _family(field_type)
    actual = _family(column_type)
    if declared == "text":
        return "text" if actual in {"text", "number", "uuid", "json", "inet", None} else None
    if declared not in {actual, "inet", None}:
        return None
    return field_type if field_type.startswith("numeric") else column_type


def _kind(postgresql_type: str) -> str | None:
    return "array" if postgresql_type.endswith("]") else _KIND_OF.get(re.split(r"\W", postgresql_type.lower())[0])


def _family(postgresql_type: str) -> str | None:
    return "number" if (kind := _kind(postgresql_type)) in NUMBERS else kind


def codec_for(postgresql_type: str, zone: tzinfo | None) -> Codec:
    """Return the codec for a type. ``zone`` is the connection's time zone, or None without ``USE_TZ``."""
    kind = _kind(postgresql_type)
    if kind is None or COPY.marks[kind] is Mark.SAME:
        return Codec()
    if kind == "numeric":
        _, *sizes = re.findall(r"\w+", postgresql_type)
        step = Decimal(f"1e-{sizes[1]}") if len(sizes) > 1 else None
        return Codec(lambda value: _read_decimal(value, step), _store_decimal, _ALL_DIGITS.normalize)
    if kind == "datetime":
        return Codec(
            lambda text: _read_datetime(text, zone),
            lambda value: str(value.astimezone(zone).replace(tzinfo=None) if zone else value),
        )
    return _CODECS[kind]


def _read_decimal(value: float | str, step: Decimal | None) -> Decimal:
    if not isinstance(value, float):
        return Decimal(value)
    number = SQLITE_DIGITS.create_decimal_from_float(value)
    return number if step is None else _ALL_DIGITS.quantize(number, step)


def _store_decimal(value: Decimal) -> int | str:
    if not value.is_finite():
        raise ValueError("SQLite has no such decimal")
    short = SQLITE_DIGITS.plus(value)
    # As text with a point or an exponent, a whole number would pass through a float, and gain other digits.
    wholes = (number for number in map(decimals.to_sqlite, (value, short)) if isinstance(number, int))
    return next(wholes, str(short))


def _read_datetime(text: str, zone: tzinfo | None) -> datetime:
    value = datetime.fromisoformat(text)
    if zone is None:
        return value.replace(tzinfo=None)
    return (value if value.tzinfo else value.replace(tzinfo=zone)).astimezone(UTC)


class _Months(timedelta):
    """An interval with months or years, which Django reads as 30 and 365 days. It is shown as PostgreSQL's text."""

    text: str

    def __repr__(self) -> str:
        return repr(self.text)


def _read_interval(value: int | str) -> timedelta:
    """Read SQLite's microseconds, or PostgreSQL's text in the style ``postgres``."""
    if not isinstance(value, str):
        return value * _MICROSECOND
    if not (found := _INTERVAL.fullmatch(value)):
        raise ValueError("this is no finite duration")
    years, months, days, sign, hours, minutes, seconds = found.groups("0")
    clock = (int(hours) * 3600 + int(minutes) * 60) * 10**6 + int(Decimal(seconds).scaleb(6))
    parts = (365 * int(years) + 30 * int(months) + int(days), 0, -clock if sign == "-" else clock)
    if years == months == "0":
        return timedelta(*parts)
    interval = _Months(*parts)
    interval.text = value
    return interval


def _store_json(text: str) -> str:
    """Return JSON in Django's spelling, because an exact lookup on SQLite compares the text.

    The text stays as it is if respelling would change a value, such as a number with more digits than a float has.
    """
    spelled = json.dumps(json.loads(text))
    return spelled if spelled == text or _JSON.decode(spelled) == _JSON.decode(text) else text


_CODECS = {
    "boolean": Codec(lambda value: int(value) if isinstance(value, bool) else value),
    "binary": Codec(lambda value: bytes(memoryview(value))),
    "float": Codec(float),
    "date": Codec(date.fromisoformat, str),
    "time": Codec(time.fromisoformat, str),
    "duration": Codec(_read_interval, lambda value: value // _MICROSECOND, repr),
    "text": Codec(lambda value: value if isinstance(value, str | bytes) else str(value)),
    "inet": Codec(lambda text: str(IPv6Address(text)) if re.fullmatch(r"::[\d.]+", str(text)) else text),
    "uuid": Codec(lambda text: UUID(str(text)).hex),
    "array": Codec(),  # its form depends on the field; see codec_of()
    "json": Codec(None, _store_json, lambda text: [_JSON.decode(text)]),  # the list tells JSON's null from NULL
}


def is_compatible(connection: Any) -> bool:
    """Return whether a connection has ``OPTIONS["compatibility"] = "postgresql"``."""
    return getattr(connection, "compatibility", None) == "postgresql"


def codec_of(field: Any, connection: Any) -> Codec | None:
    """Return the codec for one side of a copy, if ``"compatibility"`` gives a field's values another form."""
    if is_array(field):
        kind = element_type(field, connection)
        is_sqlite = connection.vendor == "sqlite"
        # The common form is PostgreSQL's text, in which an alias without the setting may also hold an array.
        return Codec(
            (lambda text: arrays.as_text(text, kind) if text[:1] == "[" else text) if is_sqlite else None,
            partial(arrays.from_text, element_type=kind) if is_compatible(connection) else None,
            partial(arrays.from_text, element_type=element_type(field, limits=False)),
        )
    if is_json(field):
        codec = codec_for("jsonb", None)
        return codec._replace(to_sqlite=jsonb.canonical) if is_compatible(connection) else codec
    if field.get_internal_type() != "DecimalField":
        return None
    places = field.decimal_places
    if not hasattr(connection, "compatibility"):
        return codec_for("numeric" if places is None else f"numeric({field.max_digits},{places})", None)
    # Raw SQL may have stored more places.
    rounding = ROUND_HALF_UP if is_compatible(connection) else ROUND_HALF_EVEN
    read = partial(long_decimals.read, places=places, rounding=rounding)
    return Codec(
        read, partial(_store_here, field, cache(partial(may_store, field, connection))), _ALL_DIGITS.normalize
    )


def _store_here(field: Any, may_be_long: Callable[[], bool], value: Decimal) -> int | float:
    """Return the number for a column of this backend, which keeps some decimals of 16 or 17 digits."""
    short = shortened(field, value)
    return decimals.to_sqlite(value if short != value and _is_long(field, value) and may_be_long() else short)


def _is_long(field: Any, value: Decimal) -> bool:
    return long_decimals.read(decimals.to_sqlite(value), field.decimal_places) == value
