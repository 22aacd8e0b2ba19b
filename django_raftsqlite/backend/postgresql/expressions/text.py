"""Lookups and functions on text.

:data:`OPERATORS` and :data:`PATTERN_OPERATORS` make Django's own SQL right for any lookup, also for a library's
subclass. The translations here add the conversion of other types to text, and quicker SQL for a constant.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any, Final

from django.db import models
from django.db.models import functions, lookups

from ...functions import quick_regex, unicode
from ...functions.text import glob_of_text
from ..translations import Sql, translates
from . import types
from .casts import as_text, coerced
from .rewriting import rewritten
from .sql import Rewritten, argument, by_django, call, fill, ordinary
from .types import rule_for, type_of

_WILDCARDS: Final = {"contains": ("*", "*"), "startswith": ("", "*"), "endswith": ("*", ""), "exact": ("", "")}
_PATTERNS: Final = ("contains", "startswith", "endswith")

OPERATORS: Final = {
    "iexact": "= pg1_upper(%s)",
    **dict.fromkeys(_PATTERNS, "GLOB pg1_glob(%s)"),
    **{f"i{name}": "GLOB pg1_glob(pg1_upper(%s))" for name in _PATTERNS},
}
PATTERN_OPERATORS: Final = {
    f"{prefix}{name}": f"GLOB '{_WILDCARDS[name][0]}' || pg1_glob({text}) || '{_WILDCARDS[name][1]}'"
    for name in _PATTERNS
    for prefix, text in (("", "{}"), ("i", "pg1_upper({})"))
}

_MAX_GLOB: Final = 2_500
"""The most characters of a constant that becomes a GLOB pattern. SQLite limits a pattern to 50,000 bytes."""


class Operators(dict[str, str]):
    """A connection's ``operators``. They list no regular expression, so that Django calls ``regex_lookup()``.

    django-watson reads ``operators["iregex"]`` without testing for the key. It gets SQLite's operator, which suits
    the escaped words that it searches for.
    """

    def __init__(self, sqlites: Mapping[str, str]) -> None:
        super().__init__({name: sql for name, sql in sqlites.items() if "regex" not in name} | OPERATORS)
        self._unlisted = {"iregex": sqlites["iregex"]}

    def __missing__(self, name: str) -> str:
        return self._unlisted[name]


@cache
def _case_classes() -> dict[int, str]:
    """Return, for each upper-case character, the GLOB class of all characters that have this upper case."""
    mapping = unicode.upper_mapping()
    found: dict[int, str] = {}
    for lower, upper in mapping.items():
        found[upper] = found.get(upper, "" if upper in mapping else chr(upper)) + chr(lower)
    return {upper: f"[{characters}]" for upper, characters in found.items()}


@translates(lookups.PatternLookup, lookups.IExact, lookups.Regex)
def _lookup(node: Any, compiler: Any) -> Sql | None:
    name = node.lookup_name.removeprefix("i")
    folds = name != node.lookup_name
    if name not in {"regex", *_WILDCARDS} or type_of(node.lhs).kind == "other":
        return None
    operand = node.lhs.resolve_expression(compiler.query)
    lhs = (ordinary if type_of(operand).kind == "inet" else as_text)(operand, compiler)
    constant = str(node.rhs) if node.rhs_is_direct_value() else None
    if isinstance(node.rhs, str):
        constant = str.__str__(node.rhs)  # of an enumeration, the value
    value = node.rhs if constant is None else models.Value(constant)
    if node.bilateral_transforms:
        value = node.apply_bilateral_transforms(value).resolve_expression(compiler.query)
        constant = None
    rhs = as_text(value, compiler)
    if name == "regex":
        if constant is not None and "\0" not in constant:
            with compiler.connection.wrap_database_errors:
                quick_regex.prepared(constant, folds, True)  # an invalid pattern fails even if no row is tested
        stored, quick = (call(function, lhs, rhs, (f"{folds:d}", [])) for function in ("pg1_regex", "pg2_regex"))
        return rewritten(node, compiler, lambda *_: quick) or stored
    if constant is not None and len(constant) <= _MAX_GLOB and (folds or name != "contains"):
        pattern = (
            glob_of_text(unicode.upper(constant)).translate(_case_classes()) if folds else glob_of_text(constant)
        )
        return fill("{0} GLOB {1}", lhs, ("%s", [pattern.join(_WILDCARDS[name])]))
    if folds:
        lhs = call("pg1_upper", lhs)
        rhs = call("pg1_upper", rhs)
    return fill(_TESTS[name], lhs, rhs)


_TESTS: Final = {
    "contains": "instr({0}, {1}) > 0",
    "startswith": "instr({0}, {1}) = 1",
    "endswith": "pg1_ends_with({0}, {1})",
    "exact": "{0} = {1}",
}

_FUNCTIONS: Final[dict[type, str]] = {
    each: f"pg1_{each.__name__.lower()}"
    for each in (
        *(functions.Lower, functions.Upper, functions.Left, functions.Right, functions.Substr),
        *(functions.LPad, functions.RPad, functions.Ord, functions.Chr),
    )
}
_PLACES_OF_INTEGERS: Final[dict[type, int]] = {functions.Chr: 0, functions.Left: 1, functions.LPad: 1}
"""For each function, the index of the argument in which PostgreSQL reads a string literal as an integer.

Right and RPad are subclasses of Left and LPad, so they need no entries.
"""


@translates(*_FUNCTIONS)
def _function(node: Any, compiler: Any) -> Sql | None:
    counts = [types.number_of(each) for each in node.source_expressions[1:]]
    operands = list(node.source_expressions)
    if (place := rule_for(_PLACES_OF_INTEGERS, node)) is not None:
        operands[place] = coerced(operands[place], types.INTEGER)
    parts = [argument(each, compiler) for each in operands]
    if isinstance(node, functions.Left | functions.Substr) and all(each is not None and each > 0 for each in counts):
        if isinstance(node, functions.Substr):
            return call("SUBSTR", *parts)
        return fill("SUBSTR({0}, -{1})" if isinstance(node, functions.Right) else "SUBSTR({0}, 1, {1})", *parts)
    return call(rule_for(_FUNCTIONS, node), *parts)


@translates(functions.Replace)
def _replace(node: Any, compiler: Any) -> Sql | None:
    if all(getattr(each, "value", None) is not None for each in node.source_expressions[2:]):
        return None
    # If the text to find is empty, SQLite ignores a replacement that is NULL.
    return call("pg1_replace", *(argument(each, compiler) for each in node.source_expressions))


@translates(functions.ConcatPair, models.expressions.CombinedExpression)
def _concatenation(node: Any, compiler: Any) -> Sql | None:
    if not isinstance(node, functions.ConcatPair) and (node.connector != "||" or type_of(node) != types.TEXT):
        return None
    if not isinstance(node, functions.ConcatPair) and "binary" in {type_of(node.lhs).kind, type_of(node.rhs).kind}:
        return None  # PostgreSQL joins bytes
    copy = node.copy()
    copy.set_source_expressions(
        [Rewritten(each, as_text, models.TextField()) for each in node.get_source_expressions()]
    )
    return by_django(copy, compiler)
