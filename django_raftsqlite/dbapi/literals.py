"""More parameters than SQLite takes: some of them are written into the statement's text."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from ..sqlite.entry import SQLiteValue
from .types import adapt_all

MOST: Final = 32_766
"""How many parameters SQLite takes, unless it was built otherwise (SQLITE_MAX_VARIABLE_NUMBER)."""

_PLACEHOLDER = re.compile(
    r"""'(?:[^']|'')*' | "(?:[^"]|"")*" | `[^`]*` | \[[^\]]*\] | --[^\n]* | /\*.*?\*/ | \?""",
    re.VERBOSE | re.DOTALL,
)


def with_literals(sql: str, parameters: Sequence[Any]) -> tuple[str, Sequence[SQLiteValue]]:
    """The statement with as many parameters as SQLite takes, the first of the others as literals in their places.

    Only values that are the same as literals: integers, NULL, and text that SQL can write. Where that is not enough,
    or the placeholders are numbered, SQLite says what it says of too many.
    """
    adapted = adapt_all(parameters)
    assert isinstance(adapted, tuple)
    values = iter(adapted)
    surplus = len(adapted) - MOST
    left: list[SQLiteValue] = []

    def replace(found: re.Match[str]) -> str:
        nonlocal surplus
        text = found[0]
        if text != "?":
            return text
        value = next(values)
        literal = _literal(value) if surplus > 0 else None
        if literal is None:
            left.append(value)
            return text
        surplus -= 1
        return literal

    if re.search(r"\?\d", sql) is not None:
        return sql, adapted
    try:
        text = _PLACEHOLDER.sub(replace, sql)
    except StopIteration:  # more placeholders than values
        return sql, adapted
    return text, (*left, *values)


def _literal(value: SQLiteValue) -> str | None:
    if value is None:
        return "NULL"
    if isinstance(value, int):
        # The least one is not a literal: SQLite reads "-" and a number that is too large for an integer.
        return f"{int(value):d}" if value > -(2**63) else None
    if isinstance(value, str) and "\0" not in value:
        return "'" + value.replace("'", "''") + "'"
    return None
