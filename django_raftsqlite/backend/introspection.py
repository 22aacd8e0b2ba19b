"""Introspection that does not see this backend's own tables."""

from __future__ import annotations

from typing import Any

from django.db.backends.base.introspection import TableInfo
from django.db.backends.sqlite3.introspection import DatabaseIntrospection as SQLiteDatabaseIntrospection
from sqlparse.exceptions import SQLParseError

from ..core.sqlite.service_tables import COMPANION, DERIVED
from ..core.sqlite.sql.create_table import clauses_of, columns_of, joined
from ..core.sqlite.tables import PREFIX as OWN_TABLES

__all__ = ["DatabaseIntrospection"]


class DatabaseIntrospection(SQLiteDatabaseIntrospection):
    """Hides our tables from ``inspectdb``, ``flush`` and everything else that lists tables."""

    def get_table_list(self, cursor: Any) -> list[TableInfo]:
        return [
            table for table in super().get_table_list(cursor) if not table.name.startswith((OWN_TABLES, *DERIVED))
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
            plain = [each for each in clauses_of(sql) if not each.is_computed]
            return parse(f"CREATE TABLE t ({joined(plain)})", columns)

    def _get_column_collations(self, cursor: Any, table_name: str) -> dict[str, str]:
        # Django also takes the arguments of a function in a generated column for columns.
        cursor.execute("SELECT sql FROM sqlite_master WHERE type = 'table' AND rootpage AND name = %s", [table_name])
        columns = [each for (sql,) in cursor.fetchall() for each in columns_of(clauses_of(sql)).values()]
        return {each.name: each.collation for each in columns if each.collation}
