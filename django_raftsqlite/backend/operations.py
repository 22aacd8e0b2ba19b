"""SQL that differs from Django's SQLite backend."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from datetime import datetime
from decimal import ROUND_HALF_EVEN, Decimal
from functools import lru_cache
from typing import Any

from django.conf import settings
from django.db.backends.sqlite3.operations import DatabaseOperations as SQLiteDatabaseOperations
from django.db.models.expressions import Col
from django.utils.functional import cached_property
from django.utils.timezone import get_current_timezone

from ..core.driver.types import adapt
from ..core.sqlite.entry import SQLiteValue
from ..core.sqlite.sql.classify import FOR_UPDATE, FOR_UPDATE_NOWAIT, FOR_UPDATE_SKIP_LOCKED
from ..core.sqlite.sql.selects import locking_options
from .functions import long_decimals
from .functions.decimals import STORED_DIGITS
from .migrating.watches import EXISTS, POSITIONS
from .own_sql import own_cursor
from .postgresql.library_compilers import extend_to_libraries
from .postgresql.marker import look_up

__all__ = ["DatabaseOperations"]

_UPDATE_BATCH = 500
"""The most objects in one statement of bulk_update(). Django 6 would take about 10,000."""

_WITH_CHILDREN = """
WITH RECURSIVE
    keys AS MATERIALIZED (
        SELECT child.name AS child, key."table" AS parent
        FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS key
        WHERE child.type = 'table' AND instr(upper(child.sql), 'REFERENCES')
    ),
    tables(name) AS (SELECT %s UNION SELECT child FROM keys JOIN tables ON parent = name COLLATE NOCASE)
SELECT name FROM tables
"""
"""Selects a table, and all tables that refer to it through any chain of foreign keys."""


class DatabaseOperations(SQLiteDatabaseOperations):
    """The operations that differ from Django's, because of replication or APSW's version of SQLite."""

    compiler_module = "django_raftsqlite.backend.lossless.compiler"
    connection: Any

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        extend_to_libraries()

    def for_update_sql(
        self, nowait: bool = False, skip_locked: bool = False, of: Sequence[Any] = (), no_key: bool = False
    ) -> str:
        """Return the comments that tell the driver what a SELECT locks, since SQLite has no such clause."""
        marker = FOR_UPDATE_NOWAIT if nowait else FOR_UPDATE_SKIP_LOCKED if skip_locked else FOR_UPDATE
        return marker + locking_options(of, no_key=no_key)

    def return_insert_columns(self, fields: Any) -> Any:
        """Return the clause RETURNING for Django 5.2."""
        return self._returning_generated(fields) or super().return_insert_columns(fields)  # type: ignore[misc]

    def returning_columns(self, fields: Any) -> Any:
        """Return the clause RETURNING for later versions of Django."""
        return self._returning_generated(fields) or super().returning_columns(fields)

    def _returning_generated(self, fields: Any) -> Any:
        if self.connection.compatibility != "sqlite" or not any(each.generated for each in fields or ()):
            return None
        from .lossless.generated import returning  # noqa: PLC0415 - start-up needs none of the translations

        return returning(fields, self.connection)

    def bulk_batch_size(self, fields: Any, objs: Any) -> int:
        size = super().bulk_batch_size(fields, objs)
        # Only bulk_update() names the primary key twice. The time of its CASE grows with the square of the batch.
        is_update = len(fields) > 2 and fields[0] is fields[1]
        return min(size, _UPDATE_BATCH) if is_update else size

    def _quote_params_for_last_executed_query(self, params: Sequence[Any]) -> tuple[str, ...]:
        # With DEBUG on, Django runs SQLite's QUOTE() after every statement. Here that would be one more read in the
        # transaction. If the transaction is lost, that read would fail, and its error would hide the original one.
        return tuple(_quoted(adapt(param)) for param in params)

    def convert_datetimefield_value(self, value: Any, expression: Any, connection: Any) -> Any:
        # Runs for every row, and combine() is several times as fast as Django's make_aware().
        if type(value) is datetime and value.tzinfo is None and settings.USE_TZ:
            return datetime.combine(value, value.time(), self.connection.timezone or get_current_timezone())
        return super().convert_datetimefield_value(value, expression, connection)

    def get_decimalfield_converter(self, expression: Any) -> Any:
        """Return Django's converter, except that a column keeps all its digits, and not only 15."""
        djangos = super().get_decimalfield_converter(expression)
        field: Any = getattr(expression.output_field, "output_field", expression.output_field)  # of a generated one
        is_column = isinstance(expression, Col)
        places = field.decimal_places if is_column else None
        is_wide = is_column and int(field.max_digits or 99) > STORED_DIGITS

        def converter(value: Any, expression: Any, connection: Any) -> Any:
            if type(value) is int:
                return Decimal(f"{value}.{'0' * (places or 0)}")
            if is_wide and long_decimals.is_long(value, places):
                return long_decimals.read(value, places, ROUND_HALF_EVEN)
            return djangos(value, expression, connection)

        return converter

    @cached_property
    def _references_graph(self) -> Callable[[str], list[str]]:
        # Django matches a regular expression against each table's definition, which takes a process of its own here.
        @lru_cache(maxsize=512)
        def with_children(table: str) -> list[str]:
            with own_cursor(self.connection) as cursor:
                return [name for (name,) in cursor.execute(_WITH_CHILDREN, [table]).fetchall()]

        return with_children

    def sql_flush(self, style: Any, tables: Any, **options: Any) -> list[str]:
        positions = [POSITIONS] if tables and look_up(self.connection, EXISTS) else []  # the consumers begin anew too
        return super().sql_flush(style, tables, **options) + super().sql_flush(style, positions)

    def force_group_by(self) -> list[str]:
        # Only SQLite before 3.39 needs GROUP BY TRUE.
        return []


def _quoted(value: SQLiteValue) -> str:
    """The value as SQLite's QUOTE() would show it (https://www.sqlite.org/lang_corefunc.html#quote)."""
    if value is None or (isinstance(value, float) and math.isnan(value)):  # SQLite has no NaN: it is NULL
        return "NULL"
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    if isinstance(value, bytes):
        return f"X'{value.hex().upper()}'"
    if isinstance(value, float) and math.isinf(value):
        return "9.0e+999" if value > 0 else "-9.0e+999"
    return repr(value)
