"""Arithmetic on dates, times and durations. A duration is a number of microseconds, and the others are ISO text."""

from __future__ import annotations

import math
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import Any, Final
from zoneinfo import ZoneInfo

from ...core.exceptions import DataError

SECOND: Final = 1_000_000
DAY: Final = 86_400 * SECOND
_MICROSECOND: Final = timedelta(microseconds=1)


def _moment(text: Any) -> datetime:
    try:
        return datetime.fromisoformat(text)
    except (TypeError, ValueError):
        raise DataError(f"invalid input syntax for type timestamp: {text!r:.80}") from None


def _shift(text: Any, duration: Any) -> str | None:
    """Add a duration to a date or a datetime, and return a datetime."""
    if text is None or duration is None:
        return None
    try:
        return str(_moment(text) + timedelta(microseconds=duration))
    except OverflowError:
        raise DataError("timestamp out of range: the year must be from 1 to 9999") from None


def _shift_time(text: Any, duration: Any) -> str | None:
    if text is None or duration is None:
        return None
    return str((datetime.combine(date.min, time.fromisoformat(text)) + timedelta(microseconds=duration % DAY)).time())


def _between(later: Any, earlier: Any) -> int | None:
    return None if later is None or earlier is None else (_moment(later) - _moment(earlier)) // _MICROSECOND


def rezone(text: Any, source: str, target: str) -> str | None:
    """Return what the clocks of one zone show at a time of another. An ambiguous time is taken for standard time."""
    if text is None:
        return None
    first, second = (_moment(text).replace(tzinfo=zone(source), fold=fold).astimezone(UTC) for fold in (0, 1))
    return str(max(first, second).astimezone(zone(target)).replace(tzinfo=None))


def zone(name: str) -> tzinfo:
    """Return the time zone for one of Django's names, such as "Europe/Berlin" or "UTC+02:00"."""
    offset = name.removeprefix("UTC")
    if offset[:1] in {"+", "-"}:
        return timezone(datetime.fromisoformat(f"2000-01-01 00:00{offset}").utcoffset() or timedelta())
    return ZoneInfo(name)


def _scale(duration: int | None, symbol: str, factor: Any) -> int | None:
    """Multiply or divide a duration. PostgreSQL does so for its days and for the rest, and rounds each part."""
    if duration is None or factor is None:
        return None
    if symbol == "/" and not factor:
        raise DataError("division by zero")
    days, rest = (part * float(factor) if symbol == "*" else part / float(factor) for part in divmod(duration, DAY))
    if not (abs(days) < 1e8 and abs(rest) < 9e18):
        raise DataError("a duration of more than 270,000 years is not supported, because SQLite has 64 bits for it")
    seconds = round((days - math.trunc(days)) * 86_400 * SECOND) / SECOND
    return math.trunc(days) * DAY + round(rest + seconds * SECOND)


def _split(duration: int, signed: int) -> tuple[int, int]:
    """Split into days and the rest. A stored duration has a positive rest; a difference has one sign for both."""
    days = -(-duration // DAY) if signed and duration < 0 else duration // DAY
    return days, duration - days * DAY


def _duration_part(name: str, duration: int | None, signed: int) -> int | None:
    if duration is None:
        return None
    days, rest = _split(duration, signed)
    seconds = abs(rest) // SECOND
    sign = -1 if rest < 0 else 1
    clock = {"hour": seconds // 3600, "minute": seconds // 60 % 60}.get(name, seconds % 60)
    return days if name == "day" else sign * clock


def _duration_text(duration: Any, signed: int) -> str | None:
    if duration is None:
        return None
    days, rest = _split(duration, signed)
    clock = (datetime.min + timedelta(microseconds=abs(rest))).time().isoformat()
    clock = ("-" if rest < 0 else "+" if days < 0 else "") + (clock.rstrip("0") if "." in clock else clock)
    return " ".join([f"{days} day{'s' * (days != 1)}"] * bool(days) + [clock] * bool(rest or not days))


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg1_shift", 2): _shift,
    ("pg1_shift_time", 2): _shift_time,
    ("pg1_between", 2): _between,
    ("pg1_rezone", 3): rezone,
    ("pg1_scale", 3): _scale,
    ("pg1_duration_part", 3): _duration_part,
    ("pg1_duration_text", 2): _duration_text,
}
