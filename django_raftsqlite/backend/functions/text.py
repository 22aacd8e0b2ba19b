"""Functions on text whose results differ between SQLite and PostgreSQL."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from ...core.exceptions import DataError
from . import unicode

MAX_CHARACTERS: Final = 250_000_000
"""The longest text that a function may build. At four bytes for a character, that is SQLite's limit."""

_GLOB_OF_LIKE: Final = {"%": "*", "_": "?"}


def glob_of_text(text: str) -> str:
    """Return a GLOB pattern that matches only this text."""
    return re.sub(r"[*?[]", r"[\g<0>]", text)


def _glob_of_like(pattern: str) -> str:
    return re.sub(
        r"(?s)\\(.)|([%_*?[])",
        lambda found: _GLOB_OF_LIKE.get(found[2]) or glob_of_text(found[1] or found[2]),
        pattern,
    )


def _lower(text: Any) -> Any:
    return text if type(text) is not str else text.lower() if text.isascii() else unicode.lower(text)


def _upper(text: Any) -> Any:
    return text if type(text) is not str else text.upper() if text.isascii() else unicode.upper(text)


def _substr(text: str, start: int, length: int | None = None) -> str:
    if length is not None and length < 0:
        raise DataError("negative substring length not allowed")
    return text[max(start - 1, 0) : None if length is None else max(start - 1 + length, 0)]


def _padding(text: str, length: int, fill: str) -> str:
    if length > MAX_CHARACTERS:
        raise DataError("requested length too large")
    missing = max(length - len(text), 0)
    return (fill * (missing // len(fill) + 1))[:missing] if fill else ""


def _replace(text: str, old: str, new: str) -> str:
    if old and text.count(old) * len(new) > MAX_CHARACTERS:
        raise DataError("requested length too large")
    return text.replace(old, new) if old else text


def _chr(code: int) -> str:
    if not 0 < code <= 0x10FFFF or 0xD800 <= code <= 0xDFFF:
        # PostgreSQL counts the others as beyond its limits, which makes an OperationalError.
        raise (DataError if code < 0 else ValueError)(f"{code} is not the number of a character in a text")
    return chr(code)


def _strict(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda text, *others: None if text is None or None in others else function(str(text), *others)


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg1_lower", 1): _lower,
    ("pg1_upper", 1): _upper,
    ("pg1_glob", 1): _strict(_glob_of_like),
    ("pg1_ends_with", 2): _strict(str.endswith),
    ("pg1_left", 2): _strict(lambda text, count: text[:count]),
    ("pg1_right", 2): _strict(lambda text, count: text[-count:] if count else ""),
    ("pg1_substr", -1): _strict(_substr),
    ("pg1_lpad", 3): _strict(lambda text, length, fill: _padding(text, length, fill) + text[: max(length, 0)]),
    ("pg1_rpad", 3): _strict(lambda text, length, fill: text[: max(length, 0)] + _padding(text, length, fill)),
    ("pg1_replace", 3): _strict(lambda text, old, new: _replace(text, str(old), str(new))),
    ("pg1_ord", 1): _strict(lambda text: ord(text[0]) if text else 0),
    ("pg1_chr", 1): lambda code: None if code is None else _chr(code),
}
