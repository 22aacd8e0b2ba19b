"""PostgreSQL's own parser, libpg_query, through the binding pgparse.

A tree is libpg_query's JSON. A node is a dictionary such as ``{"ColumnRef": {...}}``, and a part that is false, zero
or empty is left out. PostgreSQL's `src/include/nodes/parsenodes.h` describes the nodes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

from ....core.sqlite.text import masked
from .errors import invalid, unsupported

Tree: TypeAlias = dict[str, Any]

MAX_CHARACTERS: Final = 4_000_000
"""The length of the longest text that is read. A parse tree needs up to 200 bytes for each character."""
MAX_NESTING: Final = 100
"""The most levels of parentheses, brackets and CASE. Each level takes several frames of Python's stack."""
MAX_CHAIN: Final = 420
"""The most operators, joins and unions that may be nested in a tree, as those of `a + b + c` are.

Each adds two levels to the tree's JSON, and Python's `json` reads 1,000 levels.
"""

_PLACEHOLDER: Final = re.compile(r"%(?:\((?P<name>[^)]+)\))?(?P<style>.?)", re.DOTALL)
_STRUCTURE: Final = re.compile(
    r"(?P<opening>[(\[]|\bCASE\b)|(?P<closing>[)\]]|\bEND\b)|(?P<separator>,|\b(?:AND|OR|WHEN|THEN|ELSE)\b)"
    r"|(?P<clause>\b(?:UNION|INTERSECT|EXCEPT|JOIN)\b)"
    r"|::|[-+]|[*/%^|&#<>=~@?!]+|\b(?:NOT|IS|ISNULL|NOTNULL|COLLATE|AT)\b",
    re.IGNORECASE,
)


class Numbered(NamedTuple):
    """A text with `$1`, `$2` and so on for its placeholders. ``keys[0]`` is the position or name of `$1`'s value."""

    text: str
    keys: tuple[int | str, ...]


class Unparsable(Exception):
    """PostgreSQL's grammar does not allow a text."""


def numbered(sql: str, *, has_parameters: bool, written: Mapping[int | str, str] | None = None) -> Numbered:
    """Number the placeholders of a text in Django's style.

    - ``sql`` is the text. Unless it ``has_parameters``, a percent sign means itself.
    - ``written`` has, for some parameters, a template that takes the place of the number: "({})" or "5".
    """
    if not has_parameters:
        return Numbered(sql, ())
    keys: list[int | str] = []

    def replace(found: re.Match[str]) -> str:
        if found[0] == "%%":
            return "%"
        if found["style"] != "s":
            return found[0]  # as with Django's sqlite3, a single percent sign stays
        keys.append(found["name"] or len(keys))
        number = f"${len(keys)}"
        return written.get(keys[-1], "{}").format(number) if written else number

    return Numbered(_PLACEHOLDER.sub(replace, sql), tuple(keys))


def parse(text: str) -> list[Tree]:
    """Return the trees of a text's statements. Raise Unparsable, or NotSupportedError beyond the limits."""
    import pgparse  # noqa: PLC0415 - a site without SQL of its own never loads it

    if "\0" in text:
        raise invalid("SQL cannot contain NUL (0x00) characters")
    _check_limits(text)
    try:
        return [each["stmt"] for each in pgparse.parse(text)]
    except pgparse.PGQueryError as error:
        raise Unparsable(error.message) from None


def _check_limits(text: str) -> None:
    """Refuse a text whose tree could be too deep, before the parser's recursion in C could end the process."""
    if len(text) > MAX_CHARACTERS:
        raise unsupported(f"SQL of more than {MAX_CHARACTERS:,} characters")
    if len(text) <= MAX_NESTING:
        return
    levels = [_Level()]
    # masked() follows SQLite, where `[a]` is a quoted name. So the brackets become parentheses first.
    for found in _STRUCTURE.finditer(masked(text.replace("[", "(").replace("]", ")"))):
        if found.lastgroup == "opening":
            levels.append(_Level())
        elif found.lastgroup == "closing" and len(levels) > 1:
            inner = levels.pop()
            levels[-1].add("inner", inner.height + 1)
        else:
            levels[-1].add(found.lastgroup)
        if len(levels) > MAX_NESTING + 1:
            raise unsupported(f"SQL with more than {MAX_NESTING} levels of parentheses")
        if levels[-1].height > MAX_CHAIN:
            raise unsupported(f"SQL with a chain of more than {MAX_CHAIN} operators, joins or unions")


class _Level:
    """Estimates the depth of the parse tree for the text within one pair of parentheses, brackets, or CASE and END.

    ``height`` is an upper bound of that depth, for the part of the text that has been added so far.
    """

    def __init__(self) -> None:
        self.height = 0
        self._clauses = 0
        self._operators = 0
        self._inner = 0
        self._tallest_expression = 0

    def add(self, kind: str | None, height: int = 0) -> None:
        """Count a match of ``_STRUCTURE``, or an "inner" level of some height."""
        if kind in {"separator", "clause"}:
            self._clauses += kind == "clause"
            self._operators = self._inner = 0
        elif kind == "inner":
            self._inner = max(self._inner, height)
        else:
            self._operators += 1
        self._tallest_expression = max(self._tallest_expression, self._operators + self._inner)
        self.height = self._clauses + self._tallest_expression


def split(node: Tree) -> tuple[str, Tree]:
    """Return a node's kind, such as "ColumnRef", and its parts."""
    ((kind, parts),) = node.items()
    return kind, parts


def words(nodes: list[Tree]) -> list[str]:
    """Return the parts of a dotted name, or a list of names. A star is "*"."""
    return [each["String"]["sval"] if "String" in each else "*" for each in nodes]


def name_of(nodes: list[Tree]) -> str:
    """Return the name of a function, an operator or a type, without the two schemas that every database has."""
    parts = words(nodes)
    return ".".join(parts[1:] if len(parts) > 1 and parts[0] in {"pg_catalog", "public"} else parts)


def nodes_of(tree: Any, skipping: str = "") -> Iterator[tuple[str, Tree]]:
    """Yield the kind and the parts of each node in a tree. Skip the nodes of the kind ``skipping``, and all below."""
    rest = [tree]
    while rest:
        each = rest.pop()
        if type(each) is list:
            rest += each
            continue
        for key, value in each.items():
            if type(value) in {dict, list} and key != skipping:
                rest.append(value)
                if key[0].isupper():
                    yield key, value


def outline(tree: Tree | None, value_of: Callable[[int], Any] | None = None) -> list[Any]:
    """Return a tree as a flat list without its positions in the text, so that two copies of some SQL compare equal.

    Each placeholder has a number of its own, so two copies with parameters differ. To compare their values instead,
    pass ``value_of``, which returns the value of the parameter at a position.
    """
    found: list[Any] = []
    rest: list[Any] = [tree]
    while rest:
        each = rest.pop()
        if isinstance(each, list):
            found.append(len(each))
            rest += each
        elif not isinstance(each, dict):
            found.append(each)
        elif value_of is not None and "ParamRef" in each:
            found.append(repr(value_of(each["ParamRef"]["number"] - 1)))
        else:
            found.append(keys := [key for key in each if key != "location"])
            rest += map(each.get, keys)
    return found
