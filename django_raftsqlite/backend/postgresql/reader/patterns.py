"""LIKE, ILIKE and the operators of regular expressions."""

from __future__ import annotations

import re
from typing import Any, Final

from django.db import DataError, models
from django.db.models import functions, lookups

from ...functions import text as text_functions
from ..expressions.rewriting import walk
from .comparisons import no_operator
from .conversions import resolved
from .datatypes import BOOLEAN, TEXT
from .errors import unsupported
from .nodes import Written, kind, left_side, negated, retyped
from .parameters import value_of

OPERATORS: Final = frozenset(("~~", "!~~", "~~*", "!~~*", "~", "!~", "~*", "!~*"))
"""The parser writes `~~` for LIKE and `~~*` for ILIKE. An exclamation mark negates."""


def match(symbol: str, text: Any, pattern: Any) -> Any:
    """Return the condition for one of the :data:`OPERATORS`."""
    if not {kind(text), kind(pattern)} <= {"text", "unknown", "other"}:
        raise no_operator(symbol, text, pattern)
    text, pattern = (retyped(each, TEXT) if kind(each) == "other" else resolved(each) for each in (text, pattern))
    ignores_case = symbol.endswith("*")
    if ignores_case:
        text, pattern = map(without_collation, (text, pattern))
    if "~~" in symbol:
        found = _like(text, pattern, ignores_case=ignores_case)
    else:
        given = pattern.value if isinstance(pattern, models.Value) else pattern
        found = (lookups.IRegex if ignores_case else lookups.Regex)(left_side(text), given)
    return negated(found) if symbol.startswith("!") else found


def without_collation(text: Any) -> Any:
    """Return a text whose case will be changed or ignored. Refuse a COLLATE, which has other rules for that."""
    if any(isinstance(each, functions.Collate) and vars(each)["collation"] != "default" for each in walk(text)):
        raise unsupported("a COLLATE within upper(), lower(), ILIKE or the like")
    return text


def _like(text: Any, pattern: Any, *, ignores_case: bool) -> Any:
    if ignores_case:
        text, pattern = (functions.Lower(each, output_field=TEXT) for each in (text, pattern))
    elif isinstance(pattern, models.Value):  # SQLite uses an index only for a pattern that it can see
        glob = text_functions.FUNCTIONS["pg1_glob", 1](pattern.value)
        return Written("({0} GLOB {1})", BOOLEAN, text, models.Value(glob, TEXT))
    return Written("({0} GLOB pg1_glob({1}))", BOOLEAN, text, pattern)


def with_escape(pattern: Any, escape: Any) -> Any:
    """Return the pattern of `LIKE pattern ESCAPE escape`, with the backslash as its escape character."""
    character = value_of(escape, "an ESCAPE")
    if character == "\\":
        return resolved(pattern)
    if character is not None and len(character) > 1:
        raise DataError("invalid escape string: it must be empty or one character")
    text = value_of(pattern, "a pattern with such an ESCAPE")
    if text is None or character is None:
        return Written("NULL", TEXT)
    special = rf"{re.escape(character)}(.)|\\" if character else r"()\\"
    return models.Value(re.sub(special, lambda found: "\\" + (found[1] or "\\"), text, flags=re.DOTALL), TEXT)
