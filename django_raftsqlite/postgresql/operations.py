"""The operations of an alias that answers as PostgreSQL does."""

from __future__ import annotations

from ..operations import DatabaseOperations as PlainOperations
from .constraints import with_conflict_target


class DatabaseOperations(PlainOperations):
    """The SQL and the conversions of values that differ from those of an alias without the setting."""

    compiler_module = "django_raftsqlite.postgresql.compiler"

    def on_conflict_suffix_sql(self, fields, on_conflict, update_fields, unique_fields):
        columns = list(unique_fields)
        sql = super().on_conflict_suffix_sql(fields, on_conflict, update_fields, columns)
        return with_conflict_target(sql, fields, columns, self.quote_name)
