"""Functions that change or read a text: `initcap`, `regexp_replace`, `substring` with a pattern, and `to_date`."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from datetime import date
from functools import lru_cache, partial
from typing import Any, Final
from uuid import UUID

from ...core.common.interruptions import InternalTimeoutError
from ...core.exceptions import DataError, NotSupportedError
from ...core.sqlite.determinism import patterns
from . import regex, sure_patterns, unicode
from .nulls import strict
from .text import MAX_CHARACTERS

MAX_CAPTURES: Final = 2_000_000
"""The most matches and groups that one text may have. Their positions are all in memory at once."""
_MAX_REFERENCES: Final = 100


@lru_cache(maxsize=4096)
def _is_in_words(character: str) -> bool:
    ranges = unicode.ranges("alnum")
    place = bisect_right(ranges, (ord(character), regex.LAST))
    return place > 0 and ord(character) <= ranges[place - 1][1]


def _initcap(text: Any) -> str:
    written = []
    is_within_word = False
    for character in str(text):
        written.append(unicode.lower(character) if is_within_word else unicode.upper(character))
        is_within_word = _is_in_words(written[-1])
    return "".join(written)


# ---- regular expressions


@lru_cache(maxsize=256)
def _translated(pattern: str, ignores_case: bool, only_ascii: bool) -> tuple[str, int]:
    """Return the pattern for Python, and its number of groups."""
    sure_patterns.check(pattern, ignores_case=ignores_case)
    translated = regex.prepared(pattern, ignores_case, only_ascii).translated
    return translated, re.compile(translated).groups


def _matches(seconds: float, text: str, pattern: str, flags: str) -> Iterator[Sequence[int]]:
    """Return the first match, or all with the flag g. Each has its start and end, and then those of each group."""
    translated, groups = _translated(pattern, flags.rfind("i") > flags.rfind("c"), text.isascii())
    most = MAX_CAPTURES // (groups + 1)
    try:
        found = patterns.spans(translated, text, most + 1 if "g" in flags else 1, seconds)
    except InternalTimeoutError:
        raise patterns.too_slow(pattern, seconds) from None  # nobody would recognize the translation
    size = 2 * (groups + 1)
    if len(found) > most * size:
        raise NotSupportedError(f"regexp_replace() does not support more than {most} matches of {pattern!r:.80}")
    return (found[start : start + size] for start in range(0, len(found), size))


def _group(text: str, match: Sequence[int], number: int) -> str | None:
    start, end = match[2 * number : 2 * number + 2] or (-1, -1)
    return None if start < 0 else text[start:end]


def _substring(seconds: float, text: Any, pattern: Any) -> str | None:
    match = next(_matches(seconds, str(text), str(pattern), ""), None)
    return _group(str(text), match, int(len(match) > 2)) if match else None


def _check_flags(flags: str) -> None:
    if invalid := re.search("[^bcegimnpqstwx]", flags):
        raise DataError(f"invalid regular expression option: {invalid[0]!r}")
    if other := re.search("[^cgi]", flags):
        raise NotSupportedError(f"regexp_replace() supports the flags g, i and c, but not {other[0]}")


def _read_replacement(replacement: str) -> list[str | int]:
    """Return the texts and the numbers of groups that a replacement consists of."""
    pieces = re.split(r"\\([1-9&\\])", replacement, maxsplit=_MAX_REFERENCES + 1)
    if len(pieces) > 2 * _MAX_REFERENCES + 1:
        raise NotSupportedError(f"regexp_replace() does not support more than {_MAX_REFERENCES} escapes")
    return [
        int(piece.replace("&", "0")) if place % 2 and piece != "\\" else piece
        for place, piece in enumerate(pieces)
        if piece
    ]


def _replace(seconds: float, *arguments: Any) -> str:
    text, pattern, replacement, flags = map(str, arguments)
    _check_flags(flags)
    pieces = _read_replacement(replacement)
    written = []
    position = 0
    size = len(text)
    for match in _matches(seconds, text, pattern, flags):
        new = []
        size -= match[1] - match[0]
        for piece in pieces:
            new.append(piece if isinstance(piece, str) else _group(text, match, piece) or "")
            if (size := size + len(new[-1])) > MAX_CHARACTERS:
                raise DataError("requested length too large")
        written += [text[position : match[0]], "".join(new)]
        position = match[1]
    return "".join([*written, text[position:]])


def searching_functions(seconds: float) -> dict[tuple[str, int], Callable[..., Any]]:
    """Return the SQL functions that search with a regular expression, for so many seconds in each text."""
    return {
        ("pg3_regexp_replace", 4): strict(partial(_replace, seconds)),
        ("pg3_regexp_substring", 2): strict(partial(_substring, seconds)),
    }


# ---- dates

_DATE_FIELD: Final = "YYYY|yyyy|MM|mm|DD|dd"
_SEPARATOR: Final = "[-/.,:_]"
_DATE_FORMAT: Final = re.compile(rf"(?:{_DATE_FIELD})(?:{_SEPARATOR}? ?(?:{_DATE_FIELD})){{0,2}}")


@lru_cache(maxsize=64)
def _date_pattern(template: str) -> re.Pattern[str]:
    """Return the pattern of the texts that plainly have this format. PostgreSQL ignores what follows the date."""
    fields = Counter(field.upper() for field in re.findall(_DATE_FIELD, template))
    # PostgreSQL would read `DDDD` as the day of the year, and without a year it means 1 BC.
    if not _DATE_FORMAT.fullmatch(template) or "YYYY" not in fields or max(fields.values()) > 1:
        raise NotSupportedError(
            f"to_date() does not support the format {template!r:.80}: use YYYY, MM, DD and separators"
        )
    parts = []
    for field, separator, space, following in re.findall(rf"({_DATE_FIELD})({_SEPARATOR}?)( ?)(?=(.?))", template):
        least = len(field) if following and not separator + space else 1
        parts.append(f"(?P<{field.upper()}>[0-9]{{{least},{len(field)}}}){separator and _SEPARATOR}{space}")
    return re.compile(f" *{''.join(parts)}(?![0-9])")


def _to_date(text: Any, template: Any) -> str:
    found = _date_pattern(str(template)).match(str(text))
    if found is None and re.match(" *[A-Za-z]", str(text)):
        raise DataError(f"invalid value {text!r:.80} for the format {template!r}")
    if found is None or not int(found["YYYY"]):
        raise NotSupportedError(f"to_date() does not support {text!r:.80}, which is no date of the form {template!r}")
    year, month, day = (int(found.groupdict().get(field, 0)) or 1 for field in ("YYYY", "MM", "DD"))
    try:
        return str(date(year, month, day))
    except ValueError:
        raise DataError(f"date/time field value out of range: {text!r:.80}") from None


def _uuid_text(digits: str) -> str:
    """Return a UUID's 32 digits, with hyphens if SQLite would take them for a number."""
    return str(UUID(digits)) if re.fullmatch("[0-9]+(e[0-9]+)?", digits) else digits


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg3_initcap", 1): strict(_initcap),
    ("pg3_uuid_text", 1): strict(_uuid_text),
    ("pg3_to_date", 2): strict(_to_date),
}
