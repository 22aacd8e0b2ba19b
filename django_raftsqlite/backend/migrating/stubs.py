"""Recognizes the empty indexes that stand for kinds that SQLite lacks."""

from __future__ import annotations

from typing import Final

STUB_MARK: Final = "WHERE 0 AND 'inverted' = "


def is_stub(sql: str) -> bool:
    """Return whether a statement creates an index without entries, with or without terms."""
    return STUB_MARK in sql or sql.endswith("((0)) WHERE 0")
