"""The operations of an alias that answers as PostgreSQL does."""

from __future__ import annotations

from ..operations import DatabaseOperations as PlainOperations


class DatabaseOperations(PlainOperations):
    """The SQL and the conversions of values that differ from those of an alias without the setting."""

    compiler_module = "django_raftsqlite.postgresql.compiler"
