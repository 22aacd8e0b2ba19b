"""Points in time and lengths of time, as the command line and the log's entries have them."""

from __future__ import annotations

import re
from contextlib import suppress
from datetime import UTC, datetime, timedelta

EXAMPLES = 'such as 2026-11-20T14:03:00Z, 2026-11-20T15:03+01:00, "2026-11-20 14:03 UTC" or "10 min ago"'

_EPOCH = datetime.fromtimestamp(0, UTC)
_SECONDS = {"s": 1, "sec": 1, "second": 1, "m": 60, "min": 60, "minute": 60, "h": 3600, "hour": 3600}
_SECONDS |= {"d": 86400, "day": 86400, "w": 604800, "week": 604800}
_CLOCK_AND_OFFSET = re.compile(r"[\d-]+[T ]\d\d:?\d\d(:?\d\d([.,]\d+)?)? ?(Z|UTC|[+-]\d\d(:?\d\d)?)")
"""What a time may look like. ``fromisoformat()`` also reads "14.03" and "14-03", as other times than are meant."""


def parse_duration(text: str) -> timedelta:
    """Parse a number with a unit, such as "36h" or "2 days". Raises ValueError."""
    found = re.fullmatch(r"(\d{1,9}(?:\.\d+)?) ?([a-z]+?)s?", text.strip().lower())
    if found is not None and found[2] in _SECONDS and found[0][-2:] != "ms":
        with suppress(OverflowError):
            return timedelta(seconds=float(found[1]) * _SECONDS[found[2]])
    raise ValueError(f'{text!r} is not a length of time, such as 90min, 36h or "2 days"')


def parse_recovery_target(text: str) -> datetime:
    """Parse a time of ISO 8601 with its offset or "UTC", or one such as "10 min ago". Raises ValueError."""
    words = " ".join(text.upper().split())
    try:
        if words.endswith(" AGO"):
            return datetime.now(UTC) - parse_duration(words.removesuffix(" AGO").lower())
        moment = datetime.fromisoformat(words.replace(" UTC", "Z"))
        if moment.tzinfo is None:
            raise ValueError("it has no offset")
        if not _CLOCK_AND_OFFSET.fullmatch(words):
            raise ValueError("its time of day is not written as 14:03 or 14:03:00")
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{text!r} is not an exact time: {error}. Use a time {EXAMPLES}") from None
    return moment


def written(time: datetime) -> str:
    """Return a time as ``--to`` takes it."""
    return time.isoformat(timespec="milliseconds")


def time_of(clock: int) -> datetime:
    """Return the time of an entry's clock."""
    return _EPOCH + timedelta(milliseconds=clock)


def clock_of(time: datetime) -> int:
    """Return a time as an entry's clock, in milliseconds."""
    return (time - _EPOCH) // timedelta(milliseconds=1)
