"""What full-text search and trigrams share: classes of characters, a cache of words, and the type `real`."""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, TypeVar

from ...core.exceptions import DataError
from . import unicode

Result = TypeVar("Result")

LETTER: Final = "\u00e9"
MARK: Final = "\u0301"
SPACE: Final = "\u2003"
_OTHER: Final = "\u00a7"
_MAX_CACHED_WORDS: Final = 30_000
_MAX_CACHED_LENGTH: Final = 40
_REAL: Final = struct.Struct("<f")


class WordCache(dict[str, Result]):
    """The results of a function for short texts, in bounded memory. Any thread may use it: a race repeats a call."""

    def __init__(self, compute: Callable[[str], Result]) -> None:
        self._compute = compute

    def __missing__(self, word: str) -> Result:
        result = self._compute(word)
        if len(word) <= _MAX_CACHED_LENGTH:
            if len(self) >= _MAX_CACHED_WORDS:
                with suppress(KeyError):  # the common words came first, so they stay
                    while len(self) > _MAX_CACHED_WORDS // 2:
                        self.popitem()
            self[word] = result
        return result


def _representative(character: str) -> str:
    if character.isascii():
        return character
    for name, representative in (("alpha", LETTER), ("mark", MARK), ("space", SPACE)):
        runs = unicode.ranges(name)
        after = bisect_right(runs, (ord(character), 0x110000))
        if after and ord(character) <= runs[after - 1][1]:
            return representative
    return _OTHER


_representatives = WordCache(_representative)


def classes(text: str) -> str:
    """Replace each character outside ASCII by one that stands for its class, such as LETTER, MARK or SPACE.

    A regular expression can then search the result without Python's Unicode tables.
    """
    return text if text.isascii() else "".join(map(_representatives.__getitem__, text))


def real(number: float) -> float:
    """Round a number to single precision, in which PostgreSQL computes ranks and similarities."""
    try:
        rounded: float = _REAL.unpack(_REAL.pack(number))[0]
    except OverflowError:
        raise DataError("value out of range: overflow") from None
    return rounded


def shortest(number: float) -> float:
    """Return the float with the fewest digits that identify a number in single precision, as PostgreSQL prints it."""
    single = real(number)
    return next(short for digits in range(6, 10) if real(short := float(f"{single:.{digits}g}")) == single)


def strict(function: Callable[..., Any]) -> Callable[..., Any]:
    """Turn a function of texts into an SQL function, which reads numbers as text and returns NULL for any NULL."""

    def call(*values: Any) -> Any:
        for value in values:
            if type(value) is not str:
                return None if None in values else function(*map(str, values))
        return function(*values)

    return call
