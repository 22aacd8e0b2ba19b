"""The keys of a stored value, and the keys that a value must have to match a search.

Stored indexes depend on these keys. After any change of them, raise ``catalog.KEYS_VERSION``.
"""

from __future__ import annotations

import json
import math
import re
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple

from ....core.common.interruptions import raise_if_interruption
from ....core.exceptions import Error
from ...functions import unicode
from ...functions.search import queries, vectors
from ...functions.words import LETTER, classes

UNREADABLE: Final = ""
"""The key of a value whose keys are unknown. Such a row is a candidate of every search."""

_MAX_LEXEME: Final = 64
_WORD: Final = re.compile(f"[A-Za-z0-9{LETTER}]+")
_PLAIN_VECTOR: Final = re.compile(r"(?:'[^' \\\0]+'(?::[0-9A-D,]+)?(?: |\Z))*+")


class Range(NamedTuple):
    """A condition on a value's keys: one of them must lie between ``first`` and ``last``, both included."""

    first: str
    last: str


class Need(NamedTuple):
    """A condition on a value's keys: at least ``least`` of the ``parts`` must hold. With 0, every value meets it."""

    least: int
    parts: list[Need | Range]


NOTHING: Final = Need(0, [])
IMPOSSIBLE: Final = Need(1, [])
"""The need of a search that no value matches, such as one for a stop word, or for any member of an empty list."""


def _of_keys(keys: Iterable[str], least: int | None = None) -> Need:
    parts: list[Need | Range] = [Range(key, key) for key in sorted(set(keys))]
    return Need(len(parts) if least is None else least, parts)


# ---- full-text search


def _lexemes(vector: str) -> Iterable[str]:
    if _PLAIN_VECTOR.fullmatch(vector):
        return [lexeme[:_MAX_LEXEME] for lexeme in vector.split("'")[1::2]]
    if "\0" in vector or vectors.normalize(vector) != vector:
        raise ValueError("a match may find other lexemes in this text than the parser does")
    return [lexeme[:_MAX_LEXEME] for lexeme in vectors.parse(vector)]


def matching(query: queries.Query | None) -> Need | Range:
    """Return the condition on the keys of a vector that matches a query."""
    if isinstance(query, queries.Term):
        key = query.lexeme[:_MAX_LEXEME]
        return Range(key, key.ljust(_MAX_LEXEME, "\U0010ffff") if query.prefix else key)
    if isinstance(query, queries.Chain):
        parts = [matching(operand) for operand in query.operands]
        return Need(1 if query.operator == queries.OR else len(parts), parts)
    return IMPOSSIBLE if query is None else NOTHING


# ---- JSON and arrays


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("of two equal names, SQLite reads the first, and Python the last")
    return found


_decode: Final = json.JSONDecoder(parse_int=float, object_pairs_hook=_object).decode


def _hashed(path: str, scalar: Any) -> str:
    if isinstance(scalar, float | bool):
        scalar += 0.0  # -0.0 equals 0, and in an array, true equals 1
    return format(zlib.crc32(f"{path}={scalar}".encode()), "x")


def _scalars(value: Any, path: str = "") -> Iterator[str]:
    """Yield a key for each scalar with its path. Containment ignores the positions in arrays, so paths do too."""
    if isinstance(value, dict):
        for name, each in value.items():
            yield from _scalars(each, f"{path}.{name}")
    elif isinstance(value, list):
        for each in value:
            yield from _scalars(each, path)
    else:
        yield _hashed(path, value)


def _members(container: str) -> Iterable[str]:
    value = _decode(container)
    # has_key finds an outermost name and an outermost text alike.
    return _scalars([value, *value] if isinstance(value, dict) else value)


def containing(container: str, *, every: bool = True) -> Need:
    """Return the condition on the keys of JSON or an array that contains the members of ``container``.

    With ``every``, the value must contain all of those members. Otherwise one is enough.
    """
    return _of_keys(_members(container), None if every else 1)


# ---- trigrams


def folded(text: str) -> str:
    """Return the same text for all texts that are equal in upper case, or in lower case."""
    return unicode.upper(unicode.lower(unicode.upper(text)))


def _split(text: str, *, is_whole: bool = True) -> set[str]:
    """Return the trigrams of a text's padded words. In a part of a text, the first and last word may be cut off."""
    found: set[str] = set()
    for word in _WORD.finditer(classes(text)):
        before = "  " if is_whole or word.start() else ""
        after = " " if is_whole or word.end() < len(text) else ""
        padded = before + text[word.start() : word.end()] + after
        found.update([padded[start : start + 3] for start in range(len(padded) - 2)])
    return found


def including(part: str) -> Need:
    """Return the condition on the keys of a text that includes ``part``, in upper or lower case."""
    return _of_keys(_split(folded(part), is_whole=False))


def resembling(text: str, threshold: float) -> Need:
    """Return the condition on the keys of a value whose similarity to ``text`` reaches the threshold.

    A similarity is at most the share of the searched trigrams that the value has. So with 10 searched trigrams and a
    threshold of 0.3, the value needs 3 of them.
    """
    wanted = _split(unicode.lower(text))
    keys = _split(folded(text))
    if not wanted:
        return IMPOSSIBLE
    shared = math.ceil(len(wanted) * (threshold - 1e-6))  # similarities are rounded to single precision
    return _of_keys(keys, shared - (len(wanted) - len(keys)))  # several trigrams may fold to one key


_KINDS: Final[dict[str, Callable[[str], Iterable[str]]]] = {
    "lexemes": _lexemes,
    "members": _members,
    "trigrams": lambda text: _split(folded(text)),
}


def keys_of(kind: str, value: object) -> set[str]:
    if value is None:
        return set()
    try:
        return set(_KINDS[kind](value)) if isinstance(value, str) else {UNREADABLE}
    except (Error, ValueError, RecursionError) as error:
        raise_if_interruption(error)
        return {UNREADABLE}
