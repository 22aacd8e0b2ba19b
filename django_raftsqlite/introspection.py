"""Introspection that does not see this backend's own tables."""

from __future__ import annotations

from typing import Any

from django.db.backends.base.introspection import TableInfo
from django.db.backends.sqlite3.introspection import DatabaseIntrospection as SQLiteDatabaseIntrospection

from .sqlite.tables import PREFIX as OWN_TABLES

__all__ = ["OWN_TABLES", "DatabaseIntrospection"]


class DatabaseIntrospection(SQLiteDatabaseIntrospection):
    """Hides our tables from ``inspectdb``, ``flush`` and everything else that lists tables."""

    def get_table_list(self, cursor: Any) -> list[TableInfo]:
        return [table for table in super().get_table_list(cursor) if not table.name.startswith(OWN_TABLES)]
