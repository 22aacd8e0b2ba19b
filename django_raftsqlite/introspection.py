"""Introspection that does not see this backend's own tables."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

from django.db.backends.base.introspection import TableInfo
from django.db.backends.sqlite3.introspection import DatabaseIntrospection as SQLiteDatabaseIntrospection
from sqlparse.exceptions import SQLParseError

from .postgresql.marker import definitions
from .sqlite.service_tables import COMPANION, INVERTED
from .sqlite.tables import PREFIX as OWN_TABLES
from .sqlite.text import outer_tokens

__all__ = ["OWN_TABLES", "DatabaseIntrospection"]


class DatabaseIntrospection(SQLiteDatabaseIntrospection):
    """Hides our tables from ``inspectdb``, ``flush`` and everything else that lists tables."""

    def get_table_list(self, cursor: Any) -> list[TableInfo]:
        return [
            table for table in super().get_table_list(cursor) if not table.name.startswith((OWN_TABLES, INVERTED))
        ]

    def get_constraints(self, cursor: Any, table_name: str) -> dict[str, Any]:
        found = super().get_constraints(cursor, table_name)
        return {name: each for name, each in found.items() if not name.startswith(COMPANION)}

    # Django reads a table's SQL with sqlparse, which refuses a long generated column, such as a search vector.

    def _parse_table_constraints(self, sql: str, columns: Any) -> Any:
        parse = super()._parse_table_constraints  # type: ignore[misc]  # the stubs lack it
        try:
            return parse(sql, columns)
        except SQLParseError:
            return parse(f"CREATE TABLE t ({','.join(map(_without_expression, definitions(sql)))})", columns)

    def _get_column_collations(self, cursor: Any, table_name: str) -> dict[str, str]:
        # Django also takes the arguments of a function in a generated column for columns.
        cursor.execute("SELECT sql FROM sqlite_master WHERE type = 'table' AND rootpage AND name = %s", [table_name])
        parts = [part for (sql,) in cursor.fetchall() for part in definitions(sql)]
        columns = [[token for _, token in outer_tokens(part)] for part in parts]
        return {each[0].name: b.text for each in columns for a, b in pairwise(each) if a.text.upper() == "COLLATE"}


def _without_expression(definition: str) -> str:
    """Return a column's definition without the expression that generates its values."""
    found = list(outer_tokens(definition))
    for (start, word), (end, _) in zip(found, found[2:], strict=False):
        if word.text.upper() == "AS":
            return definition[:start] + definition[end + 1 :]
    return definition
