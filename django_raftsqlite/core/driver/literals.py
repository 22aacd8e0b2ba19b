"""Support for statements with more parameters than SQLite accepts: the surplus is inlined as SQL literals."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from typing import Any, Final

from ..sqlite.entry import SQLiteValue
from ..sqlite.text import masked
from .types import adapt_all

MAX_PARAMETERS: Final = 32_766
"""The maximum number of parameters in a default build of SQLite (SQLITE_MAX_VARIABLE_NUMBER)."""


def with_literals(sql: str, parameters: Sequence[Any]) -> tuple[str, Sequence[SQLiteValue]]:
    """Return the SQL and the remaining parameters after inlining enough parameters to meet SQLite's limit.

    Parameters are inlined from the left, and keep their very values. Integers, NULL and ordinary text are preferred.
    If the placeholders are numbered, SQLite raises its usual error.
    """
    adapted = adapt_all(parameters)
    assert isinstance(adapted, tuple)
    values = iter(adapted)
    surplus = len(adapted) - MAX_PARAMETERS
    remaining: list[SQLiteValue] = []
    code = masked(sql)
    by = re.search(r"\bBY\b", code, re.IGNORECASE)
    write = _literal if sum(_literal(each) is not None for each in adapted) >= surplus else _expression

    def replace(match: re.Match[str]) -> str:
        nonlocal surplus
        if code[match.start()] != "?":  # it is in a text, a name or a comment
            return "?"
        value = next(values)
        literal = write(value) if surplus > 0 else None
        if literal is None:
            remaining.append(value)
            return "?"
        surplus -= 1
        if by and by.start() < match.start() and isinstance(value, int):
            return f" ({literal}+0) "  # In ORDER BY and GROUP BY, a bare integer would be the number of a column.
        return f" {literal} "  # Without the spaces, "10-?" would become "10--5", which begins a comment.

    if re.search(r"\?\d", code) is not None:
        return sql, adapted
    try:
        text = re.sub(r"\?", replace, sql)
    except StopIteration:  # There are more placeholders than values.
        return sql, adapted
    return text, (*remaining, *values)


def _literal(value: SQLiteValue) -> str | None:
    if value is None:
        return "NULL"
    if isinstance(value, int):
        # The smallest integer has no literal: SQLite parses "-" and then a number too large for an integer.
        return f"{int(value):d}" if value > -(2**63) else None
    if isinstance(value, str) and "\0" not in value:
        return "'" + value.replace("'", "''") + "'"
    return None


def _expression(value: SQLiteValue) -> str | None:
    """Return the SQL of a value, even if that is long or slow to prepare."""
    if isinstance(value, bytes):
        return f"X'{value.hex()}'"
    if not isinstance(value, float) or not math.isfinite(value):
        return _literal(value)
    if value == 0:
        return repr(value)
    # Versions of SQLite may round decimal digits differently, but scaling an integer by powers of two is exact.
    fraction, exponent = math.frexp(value)
    operator = "*" if exponent > 53 else "/"
    steps, rest = divmod(abs(exponent - 53), 62)
    factors = [f"{int(fraction * 2**53)}*1.0", str(2**rest), *[str(2**62)] * steps]
    return f"({operator.join(factors)})"
