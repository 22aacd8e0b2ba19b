"""Reads a point in time as people type it, and refuses one that can mean more than one instant."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

EXAMPLES = 'such as 2026-11-20T14:03:00Z, "2026-11-20 15:03 +01:00", "2026-11-20 15:03 Europe/Berlin" or "10 min ago"'

_SECONDS = {"s": 1, "sec": 1, "second": 1, "m": 60, "min": 60, "minute": 60, "h": 3600, "hour": 3600}
_SECONDS |= {"d": 86400, "day": 86400, "w": 604800, "week": 604800}
_MONTHS = "january february march april may june july august september october november december".split()  # noqa: SIM905
_WEEKDAY = re.compile(r"^(mon|tue|wed|thu|fri|sat|sun)[a-z]*,? ", re.IGNORECASE)
_CLOCK = re.compile(r"(?<![\d:+-])(\d{1,2}):(\d\d)(?::(\d\d)(?:[.,](\d+))?)?(?: ?([ap])\.?m\b\.?)?", re.IGNORECASE)
_OFFSET = re.compile(r"(?:UTC|GMT)? ?([+-])(\d{1,2}):?([0-5]\d)?", re.IGNORECASE)
_DATES = [
    re.compile(pattern, re.IGNORECASE)
    for pattern in (
        r"(?P<year>\d{4})[-/](?P<month>\d{1,2})[-/](?P<day>\d{1,2})T? ?@ ?(?P<zone>.*)",
        r"(?P<month>[a-z]{3,9})\.? (?P<day>\d{1,2}) @ ?(?P<zone>.*?) ?(?P<year>\d{4})",  # as `date` prints it
        r"(?P<day>\d{1,2}) (?P<month>[a-z]{3,9})\.? @ ?(?P<zone>.*?) ?(?P<year>\d{4})",
        r"(?P<month>[a-z]{3,9})\.? (?P<day>\d{1,2}),? (?P<year>\d{4}),? @ ?(?P<zone>.*)",
        r"(?P<day>\d{1,2}) (?P<month>[a-z]{3,9})\.? (?P<year>\d{4}),? @ ?(?P<zone>.*)",
    )
]
"""The forms of a date. "@" stands for the time of day."""


def parse_duration(text: str) -> timedelta:
    """Parse a number with a unit, such as "36h" or "2 days". Raises ValueError."""
    found = re.fullmatch(r"(\d{1,9}(?:\.\d+)?) ?([a-z]+?)s?", text.strip().lower())
    if found is not None and found[2] in _SECONDS and found[0][-2:] != "ms":
        with suppress(OverflowError):
            return timedelta(seconds=float(found[1]) * _SECONDS[found[2]])
    raise ValueError(f'{text!r} is not a length of time, such as 90min, 36h or "2 days"')


def parse_recovery_target(text: str, local: tzinfo = UTC) -> datetime:
    """Parse a point in time with its time zone, or one such as "10 min ago". Raises ValueError, with examples.

    Abbreviations such as CST stand for several time zones, so only those of ``local`` are accepted.
    """
    words = " ".join(text.split())
    with suppress(ValueError):
        moment = datetime.fromisoformat(words)
        if moment.tzinfo is not None:
            return moment
    try:
        if words.lower().endswith(" ago"):
            return datetime.now(UTC) - parse_duration(words[:-4])
        return _in_zone(*_split(words), local)
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{text!r} is not an exact time: {error}. Use a time {EXAMPLES}") from None


def _split(words: str) -> tuple[datetime, str]:
    """Return the date and time without a time zone, and the text that names the time zone."""
    words = _WEEKDAY.sub("", words)
    clock = _CLOCK.search(words)
    if clock is None:
        raise ValueError("it has no time of day")
    rest = f"{words[: clock.start()]}@{words[clock.end() :]}"
    date = next((found for pattern in _DATES if (found := pattern.fullmatch(rest))), None)
    if date is None:
        raise ValueError("it needs a date that begins with the year or names the month")
    named = [number for number, name in enumerate(_MONTHS, 1) if name.startswith(date["month"].lower())]
    if not named and not date["month"].isdecimal():
        raise ValueError(f"{date['month']} is not the English name of a month")
    hour = int(clock[1])
    if clock[5]:
        if not 1 <= hour <= 12:
            raise ValueError("with AM or PM, the hour must be from 1 to 12")
        hour = hour % 12 + (12 if clock[5].lower() == "p" else 0)
    day = int(date["year"]), named[0] if named else int(date["month"]), int(date["day"])
    microsecond = int((clock[4] or "").ljust(6, "0")[:6])
    return datetime(*day, hour, int(clock[2]), int(clock[3] or 0), microsecond), date["zone"]


def _in_zone(naive: datetime, zone: str, local: tzinfo) -> datetime:
    if not zone:
        raise ValueError("it has no offset or time zone")
    if zone.upper() in {"Z", "UTC", "GMT"}:
        return naive.replace(tzinfo=UTC)
    if offset := _OFFSET.fullmatch(zone):
        return datetime.fromisoformat(f"{naive.isoformat()}{offset[1]}{offset[2]:0>2}:{offset[3] or '00'}")
    if "/" in zone:
        try:
            found = _instants(naive, ZoneInfo(zone))
        except (ZoneInfoNotFoundError, OSError):
            raise ValueError(f"there is no time zone {zone}") from None
        if len(found) != 1:
            raise ValueError(f"the clocks of {zone} {'showed that time twice' if found else 'skipped that time'}")
    else:
        found = [each for each in _instants(naive, local) if each.tzname() == zone.upper()]
        if len(found) != 1:
            raise ValueError(f"{zone} is neither an offset nor the abbreviation of TIME_ZONE at that time")
    return found[0].astimezone(UTC)


def _instants(naive: datetime, zone: tzinfo) -> list[datetime]:
    """Return the instants at which a time zone's clocks show a time: none or two when the clocks are changed."""
    both = {naive.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1)}
    return [shown for each in both if (shown := each.astimezone(zone)).replace(tzinfo=None) == naive]
