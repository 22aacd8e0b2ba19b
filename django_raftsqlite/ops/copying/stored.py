"""The SQL that reads and writes stored values without a model's code."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from ...core.sqlite.text import quoted


def select_sql(table: str, columns: Iterable[str]) -> str:
    """Return a query for SQLite. The unary plus hides each column's type, so that the driver converts nothing."""
    return f"SELECT {', '.join(f'+{quoted(table)}.{quoted(each)}' for each in columns)} FROM {quoted(table)}"


def insert_sql(table: str, columns: Sequence[str], mark: str = "%s") -> str:
    """Return the statement that inserts one row."""
    return (
        f"INSERT INTO {quoted(table)} ({', '.join(map(quoted, columns))}) VALUES ({', '.join([mark] * len(columns))})"
    )


def where_sql(columns: Iterable[str], mark: str = "%s") -> str:
    """Return a WHERE clause that compares each column with a parameter."""
    return " WHERE " + " AND ".join(f"{quoted(each)} = {mark}" for each in columns)
