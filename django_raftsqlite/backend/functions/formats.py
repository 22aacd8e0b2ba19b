"""PostgreSQL's `to_char` of a date or a datetime, with English names.

See https://www.postgresql.org/docs/15/functions-formatting.html.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any, Final
from zoneinfo import ZoneInfo

from ...core.exceptions import NotSupportedError
from . import times
from .intervals import moment_of

MAX_LENGTH: Final = 10_000
_MONTHS: Final = "January February March April May June July August September October November December"
_DAYS: Final = "Monday Tuesday Wednesday Thursday Friday Saturday Sunday"
_ROMAN: Final = "I II III IV V VI VII VIII IX X XI XII"


def _day_of_year(at: datetime) -> int:
    return at.timetuple().tm_yday


def _seconds_of_day(at: datetime) -> int:
    return at.hour * 3600 + at.minute * 60 + at.second


_NUMBERS: Final[dict[str, tuple[int, Callable[[datetime], int]]]] = {
    "CC": (2, lambda at: (at.year + 99) // 100),
    "YYYY": (4, lambda at: at.year),
    "YYY": (3, lambda at: at.year % 1000),
    "YY": (2, lambda at: at.year % 100),
    "Y": (1, lambda at: at.year % 10),
    "IYYY": (4, lambda at: at.isocalendar().year),
    "IYY": (3, lambda at: at.isocalendar().year % 1000),
    "IY": (2, lambda at: at.isocalendar().year % 100),
    "I": (1, lambda at: at.isocalendar().year % 10),
    "Q": (1, lambda at: (at.month + 2) // 3),
    "MM": (2, lambda at: at.month),
    "WW": (2, lambda at: (_day_of_year(at) + 6) // 7),
    "W": (1, lambda at: (at.day + 6) // 7),
    "IW": (2, lambda at: at.isocalendar().week),
    "J": (1, lambda at: at.toordinal() + 1_721_425),
    "DDD": (3, _day_of_year),
    "DD": (2, lambda at: at.day),
    "D": (1, lambda at: at.isoweekday() % 7 + 1),
    "IDDD": (3, lambda at: (at.isocalendar().week - 1) * 7 + at.isoweekday()),
    "ID": (1, datetime.isoweekday),
    "HH24": (2, lambda at: at.hour),
    "HH12": (2, lambda at: at.hour % 12 or 12),
    "HH": (2, lambda at: at.hour % 12 or 12),
    "MI": (2, lambda at: at.minute),
    "SSSSS": (1, _seconds_of_day),
    "SSSS": (1, _seconds_of_day),
    "SS": (2, lambda at: at.second),
}
"""For each pattern of a number, the width to which zeros fill it, and its value."""
_FRACTIONS: Final = {"MS": 3, "US": 6, **{f"FF{digits}": digits for digits in range(1, 7)}}
_NAMES: Final[dict[str, tuple[int, Callable[[datetime], str]]]] = {
    "MONTH": (9, lambda at: _MONTHS.split()[at.month - 1]),
    "MON": (0, lambda at: _MONTHS.split()[at.month - 1][:3]),
    "RM": (4, lambda at: _ROMAN.split()[at.month - 1]),
    "DAY": (9, lambda at: _DAYS.split()[at.weekday()]),
    "DY": (0, lambda at: _DAYS.split()[at.weekday()][:3]),
    **dict.fromkeys(("AM", "PM"), (0, lambda at: "AM" if at.hour < 12 else "PM")),
    **dict.fromkeys(("A.M.", "P.M."), (0, lambda at: "A.M." if at.hour < 12 else "P.M.")),
    **dict.fromkeys(("AD", "BC"), (0, lambda _: "AD")),
    **dict.fromkeys(("A.D.", "B.C."), (0, lambda _: "A.D.")),
    "FX": (0, lambda _: ""),
}
"""For each pattern of a word, the width to which spaces fill it, and its value."""
_OF_ZONES: Final = ("TZ", "TZH", "TZM", "OF")

_CAPITALS: Final = [*_NUMBERS, *_FRACTIONS, *_NAMES, *_OF_ZONES, "Y,YYY"]
_PATTERNS: Final = [*_CAPITALS, *map(str.lower, _CAPITALS), "Month", "Mon", "Day", "Dy"]
LITERAL: Final = r'"(?P<quoted>(?:\\.|[^"])*+)"?|(?:\\(?="))?(?P<plain>.)'
"""The pattern for a text between double quotes in a format, or for another character that stands for itself."""
_PIECE: Final = re.compile(
    r"(?P<prefix>FM|fm|TM|tm)?(?:"
    rf"(?P<pattern>{'|'.join(map(re.escape, sorted(_PATTERNS, key=len, reverse=True)))})(?P<suffix>TH|th|SP)?"
    rf"|{LITERAL}|\Z)",
    re.DOTALL,
)
"""One piece of a format: a pattern with its modifiers, a quoted text, or another character."""


def literal_of(piece: re.Match[str]) -> str:
    """Return the text that :data:`LITERAL` has matched in a piece of a format."""
    return piece["plain"] or re.sub(r"(?s)\\(.)", r"\1", piece["quoted"] or "")


def _ordinal_suffix(digits: str) -> str:
    return "th" if digits[-2:-1] == "1" else {"1": "st", "2": "nd", "3": "rd"}.get(digits[-1], "th")


def _digits(pattern: str, at: datetime, fills: bool) -> str:
    if pattern in _FRACTIONS:
        return f"{at.microsecond:06d}"[: _FRACTIONS[pattern]]
    if pattern == "Y,YYY":
        return f"{at.year // 1000},{at.year % 1000:03d}"
    width, value = _NUMBERS[pattern]
    return str(value(at)).zfill(width * fills)


def _zone_text(pattern: str, at: datetime, fills: bool) -> str:
    """Return the name or the offset of a moment's zone. A moment without a zone has no name, and the offset 0."""
    if at.utcoffset() != at.replace(fold=1).utcoffset():
        raise NotSupportedError(
            f"to_char() cannot tell {pattern} of {at.replace(tzinfo=None)}, because the clocks of {at.tzinfo} "
            "change at that time: format the time in UTC"
        )
    if pattern.upper() == "TZ":
        if at.tzinfo and not isinstance(at.tzinfo, ZoneInfo):
            raise NotSupportedError(f"to_char() has no name for the zone {at.tzinfo}: write OF instead of {pattern}")
        return (at.tzname() or "").lower() if pattern == "tz" else at.tzname() or ""
    offset = (at.utcoffset() or timedelta()) // timedelta(seconds=1)
    sign = "-" if offset < 0 else "+"
    hours, seconds = divmod(abs(offset), 3600)
    minutes = f"{seconds // 60:02d}"
    whole = sign + str(hours).zfill(2 * fills) + f":{minutes}" * bool(seconds)
    return {"TZH": f"{sign}{hours:02d}", "TZM": minutes, "OF": whole}[pattern.upper()]


def _written(piece: re.Match[str], at: datetime) -> str:
    pattern = piece["pattern"]
    if pattern is None:
        return literal_of(piece)
    if piece["prefix"] in {"TM", "tm"}:
        raise NotSupportedError("to_char() does not support the prefix TM, which depends on the server's locale")
    fills = not piece["prefix"]
    key = pattern.upper()
    if key in _OF_ZONES:
        return _zone_text(pattern, at, fills)
    if key in _NAMES:
        width, value = _NAMES[key]
        name = value(at).ljust(width * fills)
        return name.upper() if pattern.isupper() else name.lower() if pattern.islower() else name
    digits = _digits(key, at, fills)
    return digits + {"th": _ordinal_suffix(digits), "TH": _ordinal_suffix(digits).upper()}.get(piece["suffix"], "")


def to_char(moment: Any, template: Any, zone: str | None) -> str | None:
    """`pg3_to_char(moment, format, zone)`: write a local time of that zone, or one without a zone if it is NULL."""
    if moment is None or template in (None, ""):
        return None
    if len(template := str(template)) > MAX_LENGTH:
        raise NotSupportedError(f"to_char() does not support a format of more than {MAX_LENGTH} characters")
    at = moment_of(moment).replace(tzinfo=None if zone is None else times.zone(zone))
    return "".join([_written(piece, at) for piece in _PIECE.finditer(template)])


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {("pg3_to_char", 3): to_char}
