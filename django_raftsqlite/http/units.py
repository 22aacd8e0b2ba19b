"""Splits the texts of a request into statements, and tells reads from writes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from ..sqlite.text import statements, tokens, traits, without_comments
from .limits import Refused
from .parsing import ClientStatement

_READS = frozenset({"SELECT", "VALUES", "EXPLAIN", "PRAGMA"})
_MARKER = "raftsqlite:"
"""Marks the SQL comments with which the backend asks the driver for locks. A client's must not pass for one."""


class Unit(NamedTuple):
    """One SQL text of a request: its statements, their values, and whether they only read."""

    parts: tuple[str, ...]
    values: Any
    reads: bool
    refusal: Refused | None = None

    @property
    def unbounded(self) -> bool:
        """Whether the unit may run or return rows without end. Only a transaction can be interrupted."""
        return self.reads or any(map(is_unbounded, self.parts))


def is_unbounded(sql: str) -> bool:
    """Return whether a statement may run, or return rows, without end."""
    words = {"SELECT"} if traits(sql).insert else {"SELECT", "RETURNING"}
    upper = sql.upper()
    return any(word in upper for word in words) and any(token.text.upper() in words for token in tokens(sql))


def units_of(asked: Sequence[ClientStatement]) -> list[Unit]:
    """Split the client's texts into statements, and leave out empty texts."""
    found = []
    for sql, values in asked:
        parts = tuple(statements(without_comments(sql) if _MARKER in sql else sql))
        if parts:
            found.append(Unit(parts, values, all(traits(part).verb in _READS for part in parts)))
    return found
