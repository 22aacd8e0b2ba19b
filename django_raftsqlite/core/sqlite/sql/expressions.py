"""Detection of calls to SQLite's built-in functions whose time or memory grows faster than the size of the arguments.

SQLite cannot interrupt a single call, so a write with such a call is tried on the speculative connection before it
enters the log.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ..text import Token, cached_if_short, tokens

_OPERATORS: Final = frozenset({"glob", "like"})
SEARCHING: Final = _OPERATORS | {"instr", "json_patch", "jsonb_patch", "ltrim", "rtrim", "trim", "unhex"}
"""The functions that search one argument for another, whose time can grow with the product of the two lengths."""

_JSON: Final = ("array", "insert", "object", "quote", "replace", "set")
_GROWING: Final = {"concat_ws", "hex", "quote"} | {f"{kind}_{name}" for kind in ("json", "jsonb") for name in _JSON}
"""The functions whose result can be several times the size of the argument, so that nesting multiplies the size."""

COSTLY: Final = SEARCHING | _GROWING

_LONG: Final = 1000
"""The most characters in a text that a direct write may search for. Searching for a longer text may take minutes."""
_DEEPEST: Final = 3
_END: Final = Token("other", ";")


def any_long(parameters: Any) -> bool:
    """Return whether a parameter is so long that searching for it, as with `instr()`, may take minutes."""
    values = parameters.values() if isinstance(parameters, Mapping) else parameters or ()
    return any(isinstance(value, str | bytes) and len(value) > _LONG for value in values)


@cached_if_short(1024)
def is_bounded(sql: str) -> bool:
    """Return whether the built-in functions in a statement have a limited cost in time and memory.

    Each search, such as LIKE or `instr()`, must look for a parameter or a short literal. Functions that enlarge their
    argument, such as `hex()`, must not be nested deeply.
    """
    words = [_END, *tokens(sql), _END, _END, _END]
    calls: list[str] = []  # the name before each open parenthesis
    for place, word in enumerate(words):
        if word.text == "(":
            calls.append(words[place - 1].name.lower())
            if calls[-1] in _OPERATORS or (calls[-1] in _GROWING and sum(n in _GROWING for n in calls) > _DEEPEST):
                return False
        elif word.text == ")":
            del calls[-1:]
        searches = word.text.lower() in _OPERATORS or (word.text == "," and not SEARCHING.isdisjoint(calls[-1:]))
        if searches and not _is_short(words[place + 1 : place + 4]):
            return False
    return True


def _is_short(words: list[Token]) -> bool:
    """Return whether the operand that begins with the three given tokens is one parameter or one short literal."""
    first, following, third = words
    if first.text in {":", "@", "$"} or (first.text == "?" and following.text.isdigit()):
        following = third
    elif first.text != "?" and not (first.kind == "string" and len(first.text) <= _LONG):
        return False
    return following.text in {")", ",", ";"} or (following.kind == "word" and following.text.upper() != "COLLATE")
