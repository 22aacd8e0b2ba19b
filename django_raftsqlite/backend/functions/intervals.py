"""PostgreSQL's input of intervals, and arithmetic on the calendar.

See https://www.postgresql.org/docs/15/datatype-datetime.html#DATATYPE-INTERVAL-INPUT.
"""

from __future__ import annotations

import re
from calendar import monthrange
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime, timedelta
from typing import Any, Final, NamedTuple

from ...core.exceptions import DataError, NotSupportedError
from . import casts, numbers, times
from .nulls import strict
from .times import DAY, SECOND

_MAX_LENGTH: Final = 200
_MINUTE: Final = 60 * SECOND
_HOUR: Final = 60 * _MINUTE
_OUT_OF_RANGE: Final = "timestamp out of range: the year must be from 1 to 9999"

_MICROSECONDS: Final = {"microsecond": 1, "millisecond": 1000, "second": SECOND, "minute": _MINUTE, "hour": _HOUR}
_DAYS: Final = {"day": 1, "week": 7}
_YEARS: Final = {"year": 1, "decade": 10, "century": 100, "millennium": 1000}
_SPELLINGS: Final = {
    "microsecond": "microsecon us usec usecs usecond useconds",
    "millisecond": "millisecon ms msec msecs msecond mseconds",
    "second": "s sec secs second seconds",
    "minute": "m min mins minute minutes",
    "hour": "h hr hrs hour hours",
    "day": "d day days",
    "week": "w week weeks",
    "month": "mon mons month months",
    "year": "y yr yrs year years",
    "decade": "dec decs decade decades",
    "century": "c cent century centuries",
    "millennium": "mil mils millennium millennia",
}
"""The words for each unit. PostgreSQL compares only their first ten letters."""
_UNITS: Final = {word: unit for unit, words in _SPELLINGS.items() for word in words.split()}
_QUALIFIERS: Final = ("year", "month", "day", "hour", "minute", "second")

_FIELD: Final = re.compile(
    r"(?:(?P<sign>[-+]) *(?=\d))?(?:"
    r"(?P<clock>\d+:\d+(?::\d+)?(?:\.\d+)?)(?:[\s,]+|\Z)"
    r"|(?P<number>\d+(?:\.\d+)?|\.\d+)(?:\s*(?P<word>[dhmsy](?=\d)|[a-z]+(?![^\s,]))[\s,]*|[\s,]+|\Z))",
    re.ASCII,
)
"""A time of the clock, or a number with an optional unit. Only some letters may touch the next field: `1h30m`."""
_ISO: Final = re.compile(
    "P(?=.)(?:{0}Y)?(?:{0}M)?(?:{0}W)?(?:{0}D)?(?:T(?:{0}H)?(?:{0}M)?(?:{0}S)?)?".format(
        r"(-?[0-9]{1,15}(?:\.[0-9]+)?)"
    )
)
_ISO_UNITS: Final = ("year", "month", "week", "day", "hour", "minute", "second")


class Interval(NamedTuple):
    """The three parts that PostgreSQL keeps apart, because months and days differ in length."""

    months: int
    days: int
    microseconds: int


def _invalid(text: str) -> DataError:
    return DataError(f"invalid input syntax for type interval: {text!r:.80}")


def _unsupported(text: str) -> NotSupportedError:
    return NotSupportedError(
        f"this form of an interval is not supported: {text!r:.80}. Write numbers with units, as in '1 day 2 hours'"
    )


def _fraction_of(fraction: float, microseconds: int) -> int:
    """Return a fraction of so many microseconds. A half is rounded toward zero."""
    exact = fraction * microseconds
    whole = int(exact)
    return whole + (exact - whole > 0.5) - (exact - whole < -0.5)


def _amount(whole: int, fraction: float, unit: str) -> Interval:
    """Return so many of a unit. A fraction of a year becomes months, and any other becomes days and microseconds."""
    if unit in _MICROSECONDS:
        return Interval(0, 0, whole * _MICROSECONDS[unit] + _fraction_of(fraction, _MICROSECONDS[unit]))
    if unit in _YEARS:
        return Interval(whole * _YEARS[unit] * 12 + round(fraction * _YEARS[unit] * 12), 0, 0)
    days = fraction * _DAYS.get(unit, 30)
    rest = _fraction_of(days - int(days), DAY)
    return Interval(whole, int(days), rest) if unit == "month" else Interval(0, whole * _DAYS[unit] + int(days), rest)


def _clock(clock: str, sign: int) -> Interval:
    """Read `hours:minutes[:seconds[.fraction]]` or `minutes:seconds.fraction`."""
    whole, _, fraction = clock.partition(".")
    parts = [int(part) for part in whole.split(":")]
    hours, minutes, seconds = parts if len(parts) == 3 else [0, *parts] if fraction else [*parts, 0]
    if minutes > 59 or seconds > 60:
        raise DataError(f"interval field value out of range: {clock!r:.80}")
    microseconds = hours * _HOUR + minutes * _MINUTE + seconds * SECOND + round(float(f"0.{fraction}") * SECOND)
    return Interval(0, 0, sign * microseconds)


def _fields(words: str, text: str) -> Iterator[re.Match[str]]:
    position = 0
    while position < len(words):
        found = _FIELD.match(words, position)
        if found is None:
            raise _unsupported(text) if re.search("[0-9]|(?ai:infinity)", text) else _invalid(text)
        yield found
        position = found.end()


def _read_field(field: re.Match[str], bare_unit: str) -> tuple[str, set[str], Interval]:
    """Return a field's unit, the units that no other field may have, and its value. Raise KeyError for no unit."""
    sign = -1 if field["sign"] == "-" else 1
    if field["clock"]:
        return "clock", set(_MICROSECONDS), _clock(field["clock"], sign)
    unit = _UNITS[field["word"][:10] if field["word"] else bare_unit]
    whole, _, digits = field["number"].partition(".")
    fraction = float(f"0.{digits}")
    filled = {"second", "millisecond", "microsecond"} if unit == "second" and fraction else {unit}
    return unit, filled, _amount(sign * int(whole or 0), sign * fraction, unit)


def _verbose_parts(text: str, bare_unit: str) -> Iterator[Interval]:
    """Yield the value of each field, from the last to the first, since a bare number depends on what follows it."""
    words = text.encode().lower().strip().removeprefix(b"@").lstrip().decode()
    is_past = words.endswith(" ago")
    if is_past:
        words = words.removesuffix("ago")
        bare_unit = ""
    taken: set[str] = set()
    has_time = False
    for field in reversed(list(_fields(words, text))):
        try:
            unit, filled, part = _read_field(field, bare_unit)
        except KeyError:
            raise _invalid(text) from None
        if taken & filled:
            raise _invalid(text)
        if unit == "clock" and has_time:  # PostgreSQL would drop the fraction of a day that follows the clock
            raise _unsupported(text)
        taken |= filled
        has_time = has_time or bool(part.microseconds)
        bare_unit = "day" if unit in {"clock", "hour"} else ""
        yield Interval(*(-each for each in part)) if is_past else part
    if not taken:
        raise _invalid(text)


def _iso_parts(found: re.Match[str]) -> Iterator[Interval]:
    for unit, digits in zip(_ISO_UNITS, found.groups("0"), strict=True):
        number = float(digits)
        yield _amount(int(number), number - int(number), unit)


def _truncated(interval: Interval, unit: str) -> Interval:
    months, days, microseconds = interval
    if unit in {"year", "month"}:
        return Interval(_toward_zero(months, 12 if unit == "year" else 1), 0, 0)
    if unit == "day":
        return Interval(months, days, 0)
    return interval if unit == "second" else Interval(months, days, _toward_zero(microseconds, _MICROSECONDS[unit]))


def _toward_zero(number: int, step: int) -> int:
    return abs(number) // step * (step if number > 0 else -step)


def _fits(interval: Interval) -> bool:
    return all(-(2**bits) <= each < 2**bits for each, bits in zip(interval, (31, 31, 63), strict=True))


def parse(text: str, unit: str = "second") -> Interval:
    """Return the value of `INTERVAL 'text' unit`. Raise DataError or NotSupportedError.

    A bare number counts in ``unit``. As in PostgreSQL, a unit above seconds also cuts off all that is smaller.
    """
    if unit not in _QUALIFIERS:
        raise NotSupportedError(f"the unit after an interval must be one of {', '.join(_QUALIFIERS)}: {unit!r:.40}")
    if len(text) > _MAX_LENGTH:
        raise _unsupported(text)
    iso = _ISO.fullmatch(text)
    total = Interval(0, 0, 0)
    for part in _iso_parts(iso) if iso else _verbose_parts(text, unit):
        total = Interval(*map(sum, zip(total, part, strict=True)))
        if not (_fits(part) and _fits(total)):
            raise DataError(f"interval field value out of range: {text!r:.80}")
    return _truncated(total, unit)


def _duration(text: Any) -> int:
    months, days, microseconds = parse(str(text))
    if months:
        raise NotSupportedError(
            f"the interval {text!r:.80} is not supported here, because a duration has no months or years: write days"
        )
    duration = days * DAY + microseconds
    if not -(2**63) <= duration < 2**63:
        raise DataError("a duration of more than 290,000 years is not supported, because SQLite has 64 bits for it")
    return duration


# ---- the calendar


def moment_of(text: Any) -> datetime:
    """Return the datetime of a stored date or datetime. Raise DataError for any other value."""
    if not (isinstance(text, str) and re.fullmatch(r"(?a)\d{4}-\d\d-\d\d(?: \d\d:\d\d:\d\d(?:\.\d{1,6})?)?", text)):
        raise DataError(f"invalid input syntax for type timestamp: {text!r:.80}")
    return datetime.fromisoformat(casts.parse("timestamp", text))


def _integer(value: Any) -> int:
    return numbers.in_range(value, 32) if isinstance(value, int) else int(casts.parse("integer", value))


def _add_months(text: Any, months: Any) -> str:
    moment = moment_of(text)
    year, month = divmod(moment.year * 12 + moment.month - 1 + _integer(months), 12)
    if not 1 <= year <= 9999:
        raise DataError(_OUT_OF_RANGE)
    return str(moment.replace(year, month + 1, min(moment.day, monthrange(year, month + 1)[1])))


def _age_part(unit: str, later: Any, earlier: Any) -> int:
    """Return a part of `age(later, earlier)`. A borrowed month has the length of the first moment's month."""
    first, last = sorted((moment_of(earlier), moment_of(later)))
    within_month = last.replace(2000, 1) - first.replace(2000, 1)
    months = (last.year - first.year) * 12 + last.month - first.month
    if within_month.days < 0:
        months -= 1
        within_month += timedelta(monthrange(first.year, first.month)[1])
    parts = {
        "year": months // 12,
        "month": months % 12,
        "day": within_month.days,
        "hour": within_month.seconds // 3600,
        "minute": within_month.seconds // 60 % 60,
        "months": months,
        "rest": within_month // timedelta(microseconds=1),
    }
    if unit not in parts:
        raise NotSupportedError(f"the part {unit!r:.40} of age() is not supported: use one of {', '.join(parts)}")
    return parts[unit] if last == moment_of(later) else -parts[unit]


def _not_a_timestamp(text: str) -> Exception:
    """Return DataError for a text that PostgreSQL surely rejects too, and otherwise NotSupportedError."""
    has_iso_form = re.fullmatch(r"(?a)\d{4}-\d\d?-\d\d?(?:[ T](?!24)\d\d:\d\d(?::(?!60)\d\d)?)?", text)
    if has_iso_form or not re.search(r"(?ai)\d|epoch|infinity|now|today|tomorrow|yesterday", text):
        return DataError(f"invalid input syntax for type timestamp: {text!r:.80}")
    return NotSupportedError(f"this form of a timestamp is not supported: {text!r:.80}. Write '2026-01-02 03:04:05'")


def _timestamp(text: Any) -> str:
    """Cast a text to a timestamp without a time zone, which ignores an offset."""
    try:
        moment = casts._moment(str(text))
    except OverflowError:
        raise DataError(_OUT_OF_RANGE) from None
    except ValueError:
        raise _not_a_timestamp(str(text)) from None
    if abs(moment.utcoffset() or timedelta()) >= timedelta(hours=16):
        raise DataError(f"time zone displacement out of range: {text!r:.80}")
    return str(moment.replace(tzinfo=None))


def _make_date(*parts: Any) -> str:
    year, month, day = map(_integer, parts)
    try:
        return str(date(year, month, day))
    except ValueError:
        why = "" if 1 <= year <= 9999 else " (the year must be from 1 to 9999)"
        raise DataError(f"date field value out of range: {year}-{month:02d}-{day:02d}{why}") from None


def _from_epoch(seconds: Any, zone: str) -> str:
    """Return the local time of `to_timestamp(seconds)`. PostgreSQL rounds after it has moved the epoch to 2000."""
    since_2000 = float(casts.parse("float", seconds) if isinstance(seconds, str) else seconds) - 946_684_800
    try:
        moment = datetime(2000, 1, 1, tzinfo=UTC) + timedelta(microseconds=round(since_2000 * SECOND))
        return str(moment.astimezone(times.zone(zone)).replace(tzinfo=None))
    except OverflowError:
        raise DataError(_OUT_OF_RANGE) from None


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg3_interval", 1): strict(_duration),
    ("pg3_add_months", 2): strict(_add_months),
    ("pg3_age_part", 3): strict(_age_part),
    ("pg3_timestamp", 1): strict(_timestamp),
    ("pg3_make_date", 3): strict(_make_date),
    ("pg3_from_epoch", 2): strict(_from_epoch),
}
