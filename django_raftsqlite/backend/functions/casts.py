"""Casts from and to text, in PostgreSQL's formats."""

from __future__ import annotations

import math
import re
import socket
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from typing import Any, Final

from ...core.common.interruptions import raise_if_interruption
from ...core.exceptions import DataError
from . import decimals, numbers, times

_SPACES: Final = " \t\n\r\v\f"
_NUMBER: Final = r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,9})?"
_DATE: Final = r"([0-9]{4})-([0-9]{1,2})-([0-9]{1,2})"
_TIME: Final = r"([0-9]{1,2}):([0-9]{1,2})(?::([0-9]{1,2})(\.[0-9]*)?)? ?(Z|UTC|[+-][0-9]{2}(?::?[0-9]{2})?)?"
_TRUE = ("true", "yes")
_FALSE = ("false", "no")


def _matched(pattern: str, text: str) -> re.Match[str]:
    found = re.fullmatch(pattern, text.strip(_SPACES))
    if found is None:
        raise ValueError(text)
    return found


def _integer(bits: int, text: str) -> int:
    return numbers.in_range(int(_numeric(_matched(r"[+-]?[0-9]+", text)[0])[:30]), bits)


def _numeric(text: str) -> str:
    return decimals.as_text(decimals.from_sqlite(_matched(rf"{_NUMBER}|(?ai:nan|[+-]?inf(?:inity)?)", text)[0]))


def _float(text: str) -> float | None:
    infinite = re.fullmatch(r"(?ai)[+-]?inf(?:inity)?", text.strip(_SPACES))
    return float(infinite[0]) if infinite else numbers.as_float(_numeric(text))


def _boolean(text: str) -> bool:
    word = _matched("[A-Za-z01]+", text)[0].lower()
    if word in {"1", "on"} or any(each.startswith(word) for each in _TRUE):
        return True
    if word in {"0", "of", "off"} or any(each.startswith(word) for each in _FALSE):
        return False
    raise ValueError(text)


def _moment(text: str) -> datetime:
    """Parse ISO 8601. The result is naive unless the text has an offset."""
    *parts, fraction, offset = _matched(f"{_DATE}(?:[ T]{_TIME})?", text).groups()
    year, month, day, hour, minute, second = (int(part or 0) for part in parts)
    digits = (offset or "").lstrip("+-ZUTC").replace(":", "")
    east = timedelta(hours=int(digits[:2] or 0), minutes=int(digits[2:] or 0))
    zone = None if offset is None else timezone(-east if offset[0] == "-" else east)
    microseconds = round(float(f"0{fraction or ''}") * 1e6)
    return datetime(year, month, day, hour, minute, second, tzinfo=zone) + timedelta(microseconds=microseconds)


def _datetime(text: str, zone: str = "UTC") -> str:
    moment = _moment(text)
    return str(moment.astimezone(times.zone(zone)).replace(tzinfo=None) if moment.tzinfo else moment)


def _time(text: str) -> str:
    return str(_moment(f"2000-01-01 {_matched(f'(?:{_DATE} )?({_TIME})', text)[4]}").time())


def _uuid(text: str) -> str:
    digits = "(?:[0-9a-fA-F]{4}-?){7}[0-9a-fA-F]{4}"
    if not re.fullmatch(rf"{digits}|\{{{digits}\}}", text):
        raise ValueError(text)
    return text.strip("{}").replace("-", "").lower()


def _packed(text: str) -> bytes:
    return socket.inet_pton(socket.AF_INET6 if ":" in text else socket.AF_INET, text)


def _address(text: str) -> str:
    _packed(text)
    return text


def _address_key(text: str) -> tuple[int, bytes]:
    """Sort as PostgreSQL's type `inet` does: by family, and then by address. Any other text comes last."""
    try:
        return len(packed := _packed(text)), packed
    except (OSError, ValueError) as error:
        raise_if_interruption(error)
        return 99, text.encode()


_PARSERS: Final[dict[str, Callable[..., Any]]] = {
    **{name: partial(_integer, bits) for bits, name in numbers.INTEGER_NAMES.items()},
    "numeric": _numeric,
    "float": _float,
    "boolean": _boolean,
    "date": lambda text: str(_moment(text).date()),
    "datetime": _datetime,
    "timestamp": _datetime,
    "time": _time,
    "uuid": _uuid,
    "inet": _address,
}


def parse(kind: str, text: Any, *zone: str) -> Any:
    """Return the stored form of the value that a text stands for. Raise DataError if it stands for none."""
    if text is None:
        return None
    try:
        return _PARSERS[kind](str(text), *zone)
    except (ValueError, OverflowError, OSError) as error:
        raise_if_interruption(error)
        only = " (only ISO 8601 is understood)" if kind in {"date", "datetime", "time"} else ""
        raise DataError(f"invalid input syntax for type {kind}: {text!r:.80}{only}") from None


def _float_text(value: float) -> str:
    if math.isinf(value):
        return "Infinity" if value > 0 else "-Infinity"
    shortest = Decimal(repr(float(value)))
    digits = "".join(map(str, shortest.as_tuple().digits)).rstrip("0")
    if not value or -4 <= shortest.adjusted() < 15:
        return f"{shortest:f}".removesuffix(".0")
    return f"{'-' * (value < 0)}{digits[0]}{'.' * (len(digits) > 1)}{digits[1:]}e{shortest.adjusted():+03d}"


def _without_zeros(text: str) -> str:
    return text.rstrip("0").rstrip(".") if "." in text else text


def _datetime_text(text: str, zone: str) -> str:
    offset = datetime.fromisoformat(text).replace(tzinfo=times.zone(zone)).isoformat(timespec="seconds")[19:]
    return _without_zeros(text) + offset.removesuffix(":00")


_WRITERS: Final[dict[str, Callable[..., str]]] = {
    "float": _float_text,
    "datetime": _datetime_text,
    "timestamp": _without_zeros,
    "time": _without_zeros,
    "uuid": lambda text: f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}",
    "inet": lambda text: f"{text}/{128 if ':' in text else 32}",
    "binary": lambda value: f"\\x{value.hex()}",
}


def write(kind: str, value: Any, *zone: str) -> str | None:
    """Return PostgreSQL's text of a stored value."""
    return None if value is None else _WRITERS[kind](value, *zone)


def limited(text: Any, length: int) -> Any:
    """Return a text for a column of this length: spaces beyond it are cut, and anything else raises DataError."""
    if not isinstance(text, str) or len(text) <= length:
        return text
    if text[length:].strip(" "):
        raise DataError(f"value too long for type character varying({length})")
    return text[:length]


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg1_parse", -1): parse,
    ("pg1_text", -1): write,
    ("pg1_varchar", 2): limited,
}
COLLATIONS: Final = {"pg1_inet": _address_key}
