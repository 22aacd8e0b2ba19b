"""Frozen Unicode tables: the case mappings and character classes of PostgreSQL under the locale C.UTF-8.

Python's own tables change with its version, and members may run different versions. The data is parsed at first use.
"""

from __future__ import annotations

import json
from functools import cache
from importlib.resources import files

_FILES = {
    name: (files(__package__) / "data" / name).read_bytes()
    for name in ("collation.txt", "stop_words.txt", "unaccent.txt", "unicode.json")
}
"""The data is read with the code, because an upgrade may remove or replace the files under a running node."""


def read_data(name: str) -> str:
    """Return the text of a file in the folder ``data``."""
    return _FILES[name].decode().replace("\r\n", "\n")


@cache
def _tables() -> dict[str, tuple[tuple[int, int], ...]]:
    return {name: tuple(map(tuple, pairs)) for name, pairs in json.loads(read_data("unicode.json")).items()}


@cache
def lower_mapping() -> dict[int, int]:
    """Return the lower-case code point of each code point that has one. Callers must not change the result."""
    return dict(_tables()["to_lower"])


@cache
def upper_mapping() -> dict[int, int]:
    """Return the upper-case code point of each code point that has one. Callers must not change the result."""
    return dict(_tables()["to_upper"])


def lower(text: str) -> str:
    """Return the text in lower case. Each character maps to one character, whatever its neighbours are."""
    return text.lower() if text.isascii() else text.translate(lower_mapping())


def upper(text: str) -> str:
    """Return the text in upper case. Each character maps to one character, so "ß" stays."""
    return text.upper() if text.isascii() else text.translate(upper_mapping())


def ranges(name: str) -> tuple[tuple[int, int], ...]:
    """Return the first and last code point of each run of a class, in order.

    The classes are alpha, digit, alnum, upper, lower, space and punct. Digits other than 0 to 9 count as alpha.
    """
    return _tables()[name]
