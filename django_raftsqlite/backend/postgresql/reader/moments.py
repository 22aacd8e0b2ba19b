"""The functions of dates, times and intervals.

The first argument of each builder is the connection, since times are stored in its time zone.
"""

from __future__ import annotations

import re
from datetime import UTC, timedelta
from typing import Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from django.db import DataError, models
from django.db.models import functions

from ...functions import intervals
from ...functions.times import DAY
from ..containers import computed
from ..expressions import decimals
from ..expressions.sql import Rewritten
from . import datatypes, operators
from .containers import call
from .conversions import cast, converted
from .datatypes import DATE, DATETIME, DURATION, FLOAT, INTEGER, TEXT, TIMESTAMP, numeric
from .errors import invalid, unsupported
from .nodes import Months, Written, constant, kind, null, repeatable, retyped
from .parameters import value_of
from .signatures import Signatures

_BY_DJANGO: Final = {
    **{name: name for name in ("year", "quarter", "month", "week", "day", "hour", "minute", "epoch")},
    "isoyear": "iso_year",
    "isodow": "iso_week_day",
}
"""PostgreSQL's units that Django's Extract has too, each with Django's name for it."""
_BY_DATE_PART: Final = {"second": 6, "millisecond": 3, "microsecond": 0, "doy": 0, "decade": 0, "century": 0}
"""The units that the SQL function `date_part()` computes, each with the decimal places of its result."""
_OF_CLOCK: Final = frozenset(("hour", "minute", "second", "millisecond", "microsecond"))
_PARTS: Final = {
    "date": {*_BY_DJANGO, *_BY_DATE_PART, "dow"} - _OF_CLOCK,
    "time": {*_OF_CLOCK, "epoch"},
    "duration": {"day", "hour", "minute", "epoch"},
    "age": {"year", "month", "day", "hour", "minute"},
}
_TRUNCATED_BY_DJANGO: Final = ("year", "quarter", "month", "week", "day", "hour", "minute", "second")
_TRUNCATED: Final = (*_TRUNCATED_BY_DJANGO, "millisecond", "microsecond", "decade", "century")


class Age(Months):
    """The result of `age()`, which counts in years and months."""

    def __init__(self, later: Any, earlier: Any) -> None:
        self.moments = [repeatable(each, "age()") for each in (later, earlier)]
        super().__init__(self.part("months", INTEGER), self.part("rest", DURATION))

    def part(self, unit: str, field: Any) -> Any:
        return call("pg3_age_part", field, models.Value(unit), *self.moments)


def interval(text: str, unit: str = "second") -> Any:
    """Return the node of an interval's literal. A bare number counts in the ``unit``."""
    months, days, microseconds = computed(intervals.parse, text, unit)
    length = days * DAY + microseconds
    if not -(2**63) <= length < 2**63:
        raise DataError("an interval of more than 290,000 years is not supported, because SQLite has 64 bits for it")
    # A Value is split into days and hours as a timedelta is. PostgreSQL does not split "30 hours" or "-1 hour" that
    # way, so such an interval must not become a Value.
    value = timedelta(microseconds=length)
    rest: Any = models.Value(value) if 0 <= microseconds < DAY else constant(length, DURATION)
    rest.value_now = lambda: value
    return Months(models.Value(months), rest) if months else rest


def now() -> Any:
    return functions.Now(output_field=DATETIME)


CLOCKS: Final = {
    "SVFOP_CURRENT_TIMESTAMP": DATETIME,
    "SVFOP_LOCALTIMESTAMP": TIMESTAMP,
    "SVFOP_CURRENT_DATE": DATE,
    "SVFOP_CURRENT_TIME": datatypes.TIME_WITH_ZONE,
    "SVFOP_LOCALTIME": datatypes.TIME,
}
"""The type of each keyword for the present time."""


def _unit(node: Any, known: Any, function: str) -> str | None:
    text = value_of(node, f"a unit of {function}()")
    if text is None:
        return None
    unit = str(text).lower().removesuffix("s")
    if unit not in known:
        raise unsupported(f"the unit {text!r} of {function}() for this type, which has {', '.join(sorted(known))},")
    return unit


def _extract(connection: Any, name: Any, value: Any) -> Any:
    if kind(value) == "months" and str(value_of(name, "a unit of extract()")).lower() == "epoch":
        value = value.length(365.25)
    value = _with_parts(value)
    found = "age" if isinstance(value, Age) else kind(value)
    unit = _unit(name, _PARTS.get(found, _PARTS["date"] | _OF_CLOCK), "extract")
    if unit is None:
        return null(datatypes.NUMERIC)
    if isinstance(value, Age):
        return value.part(unit, numeric(0))
    zone = connection.timezone if found in {"datetime", "timestamp"} else None
    if unit == "dow":
        weekday = functions.Extract(value, "week_day", zone, output_field=INTEGER)
        return Written("({0} - 1)", numeric(0), weekday)
    if unit in _BY_DATE_PART:
        return call("date_part", numeric(_BY_DATE_PART[unit]), models.Value(unit), value)
    is_epoch = unit == "epoch"
    zone = UTC if is_epoch and zone else zone
    part = functions.Extract(value, _BY_DJANGO[unit], zone, output_field=numeric(6 if is_epoch else 0))
    return cast(part, numeric(0, 20)) if is_epoch and found == "date" else part


def _date_part(connection: Any, name: Any, value: Any) -> Any:
    return cast(_extract(connection, name, converted(value, TIMESTAMP) if kind(value) == "date" else value), FLOAT)


def _with_parts(value: Any) -> Any:
    """Return the value from which `extract()` takes a part, or refuse it. An unknown type becomes `timestamptz`."""
    found = kind(value)
    if isinstance(value, Age) or found in {*_PARTS, "datetime", "timestamp"}:
        return value
    if found == "months":
        raise unsupported("a part of an interval with months or years")
    if found != "other":
        raise invalid(f"function extract(text, {datatypes.shown(found)}) does not exist")
    return cast(value, DATETIME)


def _truncated(connection: Any, name: Any, value: Any) -> Any:
    field = TIMESTAMP if kind(value) == "timestamp" else DATETIME
    unit = _unit(name, _TRUNCATED, "date_trunc")
    if unit is None:
        return null(field)
    if unit not in _TRUNCATED_BY_DJANGO:
        return call("date_trunc", field, models.Value(unit), value)
    return retyped(functions.Trunc(converted(value, DATETIME), unit, DATETIME, connection.timezone), field)


def _binned(_connection: Any, stride: Any, value: Any, origin: Any) -> Any:
    """Return `date_bin()`: the last moment up to the value that is a whole number of strides from the origin."""
    if kind(stride) == "unknown" and (text := stride.value_now()) is not None:
        stride = interval(text)
    length = value_of(stride, "a stride of date_bin()") if kind(stride) == "duration" else None
    if not isinstance(length, timedelta) or length <= timedelta():
        raise unsupported("a stride of date_bin() that is no positive interval without months")
    field = TIMESTAMP if {kind(value), kind(origin)} <= {"timestamp", "unknown"} else DATETIME
    value, origin = (converted(each, field) for each in (repeatable(value, "date_bin()"), origin))
    size = length // timedelta(microseconds=1)
    rest = Written(f"(({{0}} %% {size} + {size}) %% {size})", DURATION, operators.operate("-", value, origin))
    return operators.operate("-", value, rest)


def _truncated_in_zone(connection: Any, name: Any, value: Any, zone: Any) -> Any:
    return _at_time_zone(connection, zone, _truncated(connection, name, _at_time_zone(connection, zone, value)))


def _no_truncated_interval(*_: Any) -> Any:
    raise unsupported("date_trunc() of an interval or a time of day")


def _at_time_zone(connection: Any, zone: Any, value: Any) -> Any:
    """Return the local time of a moment, or the moment of a local time."""
    name = value_of(zone, "a time zone")
    is_local = kind(value) == "timestamp"
    field = DATETIME if is_local else TIMESTAMP
    if name is None:
        return null(field)
    zones = models.Value(connection.timezone_name), models.Value(_zone_name(name))
    return call("pg1_rezone", field, converted(value, DATETIME), *(reversed(zones) if is_local else zones))


def _zone_name(name: str) -> str:
    """Return a zone's name in the tz database. To PostgreSQL, "CET" and "+02" mean other zones than to Python."""
    if name.upper() in {"UTC", "GMT", "Z"}:
        return "UTC"
    try:
        if "/" in name:
            return ZoneInfo(name).key
    except (ZoneInfoNotFoundError, ValueError, OSError):
        pass
    raise unsupported(f"the time zone {name!r:.60}, unlike 'UTC' and names such as 'Europe/Berlin',")


_DIGITS: Final = {"YYYY": "%Y", "MM": "%m", "DD": "%d", "HH24": "%H", "MI": "%M", "SS": "%S"}
_ONLY_DIGITS: Final = re.compile(rf"(?:({'|'.join(_DIGITS)})(?!\1)|[-/.: ])+")
"""Matches a format that has only keys of ``_DIGITS`` and separators. "DDDD" and "SSSS" mean other parts."""


def _moment_to_char(connection: Any, value: Any, pattern: Any) -> Any:
    text = pattern.value if isinstance(pattern, models.Value) else None
    # SQLite's strftime() is many times faster for these formats. It would round a fraction of a second, so substr()
    # cuts that off.
    if text and _ONLY_DIGITS.fullmatch(text):
        for_sqlite = re.sub("|".join(_DIGITS), lambda found: _DIGITS[found[0]], text)
        return Written("strftime({0}, substr({1}, 1, 19))", TEXT, models.Value(for_sqlite), value)
    zone = None if kind(value) == "timestamp" else connection.timezone_name
    return call("pg3_to_char", TEXT, value, pattern, models.Value(zone, TEXT))


def _time_to_char(connection: Any, value: Any, pattern: Any) -> Any:
    if {*"YDWQJCyd"} & {*(value_of(pattern, "the format of a time of day") or "")}:
        raise unsupported("to_char() of a time of day with a part of a date")
    return _moment_to_char(connection, Written("('2000-01-01 ' || {0})", TIMESTAMP, value), pattern)


def _number_to_char(_connection: Any, value: Any, pattern: Any) -> Any:
    if kind(value) == "float":
        raise unsupported("to_char() of a float, unless it is cast to numeric,")
    return call("pg3_number_to_char", TEXT, Rewritten(value, decimals.exact_text, TEXT), pattern)


def _no_interval_to_char(*_: Any) -> Any:
    raise unsupported("to_char() of an interval")


_INTERVAL_PARTS: Final = {
    "years": "1 year",
    "months": "1 month",
    "weeks": "7 days",
    "days": "1 day",
    "hours": "1 hour",
    "mins": "1 minute",
    "secs": "1 second",
}
INTERVAL_ARGUMENTS: Final = tuple(_INTERVAL_PARTS)
"""The names of the arguments of `make_interval()`, in their order."""


def make_interval(arguments: dict[str, Any]) -> Any:
    found = interval("0")
    for name, count in arguments.items():
        number = converted(count, FLOAT if name == "secs" else INTEGER)
        found = operators.operate("+", found, operators.operate("*", number, interval(_INTERVAL_PARTS[name])))
    return found


def _from_epoch(connection: Any, seconds: Any) -> Any:
    return call("pg3_from_epoch", DATETIME, seconds, models.Value(connection.timezone_name))


def _age(_connection: Any, *moments: Any) -> Any:
    *later, earlier = (converted(each, TIMESTAMP) for each in moments)
    return Age(later[0] if later else converted(cast(now(), DATE), TIMESTAMP), earlier)


_NOW: Final = ("now", "statement_timestamp", "transaction_timestamp", "clock_timestamp")
FUNCTIONS: Final[dict[str, Signatures]] = {
    **{name: {"": lambda _: now()} for name in _NOW},
    "date": {"any": lambda _, value: cast(value, DATE)},
    "extract": {"text any": _extract},
    "date_part": {"text any": _date_part},
    "date_trunc": {
        "text moment": _truncated,
        "text datetime text": _truncated_in_zone,
        **dict.fromkeys(("text duration", "text time"), _no_truncated_interval),
    },
    "date_bin": {"any any any": _binned},
    "timezone": {"text moment": _at_time_zone},
    "age": dict.fromkeys(("moment", "moment moment"), _age),
    "to_char": {
        "moment text": _moment_to_char,
        "number text": _number_to_char,
        "time text": _time_to_char,
        "duration text": _no_interval_to_char,
    },
    "to_date": {"text text": lambda _, *nodes: call("pg3_to_date", DATE, *nodes)},
    "to_timestamp": {"float": _from_epoch},
    "make_date": {"integer integer integer": lambda _, *nodes: call("pg3_make_date", DATE, *nodes)},
}
