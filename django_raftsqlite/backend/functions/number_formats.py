"""PostgreSQL's `to_char` of a decimal, with the signs of the locales C and en_US.

See https://www.postgresql.org/docs/15/functions-formatting.html.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final, NamedTuple

from ...core.exceptions import NotSupportedError, ProgrammingError
from . import decimals
from .formats import LITERAL, literal_of
from .nulls import strict

_MAX_LENGTH: Final = 1000
_MARKS: Final = {"9": "9", "0": "0", ".": ".", "D": ".", ",": ",", "G": ",", "FM": "F", "MI": "M", "S": "S"}
"""The patterns that are supported, each with one character that stands for its meaning."""
_TEXT: Final = "t"
_PATTERNS: Final = "EEEE|FM|MI|PL|PR|RN|SG|SP|TH|[BCDGLSV90.,]"
_PIECE: Final = re.compile(rf"(?P<pattern>{_PATTERNS}|{_PATTERNS.lower()})|{LITERAL}", re.DOTALL)


class _Format(NamedTuple):
    """A format. ``marks`` has one character for each piece, and ``whole`` and ``places`` only those of digits."""

    marks: str
    texts: tuple[str, ...]
    whole: str
    places: str


def _mark(pattern: str | None) -> str:
    if pattern and pattern.upper() not in _MARKS:
        raise NotSupportedError(
            f"to_char() of a number does not support the pattern {pattern}, but only {' '.join(_MARKS)}. "
            "Put other text between double quotes"
        )
    return _MARKS[pattern.upper()] if pattern else _TEXT


@lru_cache(maxsize=256)
def _read(template: str) -> _Format:
    if len(template) > _MAX_LENGTH:
        raise NotSupportedError(f"to_char() of a number does not support more than {_MAX_LENGTH} characters")
    pieces = list(_PIECE.finditer(template))
    marks = "".join(_mark(piece["pattern"]) for piece in pieces)
    if marks.count(".") > 1:
        raise ProgrammingError(f"multiple decimal points in the format {template!r:.80}")
    if marks.count("S") + ("M" in marks) > 1:
        raise ProgrammingError(f'cannot use "S" twice, or together with "MI", in the format {template!r:.80}')
    whole, point, places = re.sub("[^90.]", "", marks).partition(".")
    if not whole or (point and not places):
        raise NotSupportedError(
            f"to_char() does not support the format {template!r:.80}: write 9 or 0, and on both sides of a point"
        )
    last_whole_digit = max(map(marks.partition(".")[0].rfind, "90"))
    if "," in marks[last_whole_digit:]:
        raise NotSupportedError(f"to_char() supports a comma or G only before a whole digit: {template!r:.80}")
    return _Format(marks, tuple(map(literal_of, pieces)), whole, places)


def _cells(value: Decimal, form: _Format) -> list[str]:
    """Return the text for each digit of the format and for its point. A digit that is left out is empty."""
    whole, _, places = decimals.as_text(value.copy_abs()).partition(".")
    if len(whole) > len(form.whole):
        whole = "#" * len(form.whole)
        places = "#" * len(form.places)
    if "F" in form.marks:
        places = places.rstrip("0").ljust(form.places.rfind("0") + 1, "0")
    if "0" in form.whole:
        whole = whole.zfill(len(form.whole) - form.whole.index("0"))
    elif whole == "0" and places:
        whole = ""
    before = [""] * (len(form.whole) - len(whole))
    after = [""] * (len(form.places) - len(places))
    return [*before, *whole, *"." * bool(form.places), *places, *after]


def _signed(cells: list[str], form: _Format, *, is_negative: bool, blank: str) -> list[str]:
    """Return the cells with the sign, which touches the digits unless the format places it with MI."""
    signed = [cell or blank for cell in cells]
    sign = "-" if is_negative else "+" if "S" in form.marks else blank
    if "S" in form.marks and not re.match("[^.]*S[^.]*[90]", form.marks):
        signed[-1] += sign
    elif "M" not in form.marks:
        first = next(place for place, cell in enumerate(cells) if cell)
        signed[first] = sign + signed[first]
    return signed


def _to_char(number: Any, template: Any) -> str:
    if template == "":
        return ""
    form = _read(str(template))
    value = decimals.rounded(decimals.from_sqlite(number), len(form.places))
    blank = "" if "F" in form.marks else " "
    cells = _cells(value, form)
    signed = zip(cells, _signed(cells, form, is_negative=value < 0, blank=blank), strict=True)
    written = []
    follows_digit = False
    for mark, text in zip(form.marks, form.texts, strict=True):
        if mark in "90.":
            cell, with_sign = next(signed)
            follows_digit = cell not in {"", "."}
            written.append(with_sign)
        else:
            others = {",": "," if follows_digit else blank, "M": "-" if value < 0 else blank}
            written.append(others.get(mark, text))
    return "".join(written)


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {("pg3_number_to_char", 2): strict(_to_char)}
