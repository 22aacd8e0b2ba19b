"""The SQL with which ``raft copy`` reads and fills SQLite and PostgreSQL. The caller owns the transactions."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta, tzinfo
from itertools import islice
from typing import Any

import apsw
from django.db import IntegrityError

from ..sqlite.tables import PREFIX
from ..sqlite.text import quoted
from .stored import Codec, Convert, insert_sql, select_sql, where_sql

Rows = list[tuple[Any, ...]]

_COPY_ESCAPES = {"\\": r"\\", "\t": r"\t", "\n": r"\n", "\r": r"\r"}
_COPY_SPECIAL = re.compile(r"[\\\t\n\r]")
_NATIVE = re.compile(r"smallint|integer|bigint|real|double precision|boolean|bytea|interval|inet")
"""The types that both of Django's drivers read without loss. All other types are read as text."""


class Sqlite:
    """A connection of APSW or :mod:`sqlite3`. ``before_write`` may raise to stop the copy.

    ``tables`` has the type of each column that is not generated. ``derived`` names the virtual tables.
    ``row_errors`` are the exceptions for which a single row is to blame.
    """

    def __init__(
        self, alias: str, connection: Any, zone: tzinfo | None, before_write: Callable[[], object] = lambda: None
    ) -> None:
        self.alias, self.zone, self._connection, self._before_write = alias, zone, connection, before_write
        violated = apsw.ConstraintError if isinstance(connection, apsw.Connection) else connection.IntegrityError
        self.row_errors = (violated, apsw.MismatchError, apsw.TooBigError, OverflowError)
        listed = self.run("SELECT name, rootpage FROM sqlite_master WHERE type = 'table'")
        shadows = {row[1] for row in self.run("PRAGMA table_list") if row[2] == "shadow"}
        self.derived = {name for name, page in listed if not page}
        self.tables: dict[str, dict[str, str]] = {
            name: dict(self.run("SELECT name, lower(type) FROM pragma_table_xinfo(?) WHERE NOT hidden", name))
            for name, page in listed
            if page and name not in shadows and not name.startswith((PREFIX, "sqlite_"))
        }
        self._has_sequences = "sqlite_sequence" in dict(listed)

    def run(self, sql: str, *values: Any) -> Rows:
        """Run a statement, and return its rows."""
        return list(self._connection.execute(sql, values))

    def length_sql(self, _table: str, column: str) -> str:
        """Return an expression for the size of a value."""
        return f"length({quoted(column)})"

    def read(self, table: str, columns: Sequence[str], size: int) -> Iterator[Rows]:
        """Yield all rows, in batches of ``size``."""
        cursor = self._connection.execute(select_sql(table, columns))
        return iter(lambda: list(islice(cursor, size)), [])

    def find(self, table: str, columns: Sequence[str], key: dict[str, Any]) -> Rows:
        """Return the rows with this key, whose values come from :meth:`encoder`."""
        return self.run(select_sql(table, columns) + where_sql(key, "?"), *key.values())

    def encoder(self, codec: Codec) -> Convert | None:
        """Return the function that prepares a column's values for :meth:`insert`."""
        return codec.to_sqlite

    def insert(self, table: str, columns: Sequence[str], rows: Rows) -> None:
        """Insert rows."""
        self._before_write()
        self._connection.executemany(insert_sql(table, columns, "?"), rows)

    def last_id(self, table: str, _column: str) -> int:
        """Return the highest id that the table's sequence has given out."""
        found = self._has_sequences and self.run("SELECT seq FROM sqlite_sequence WHERE name = ?", table)
        return int(found[0][0]) if found else 0

    def set_last_id(self, table: str, _column: str, last: int) -> None:
        """Make the table's sequence continue after ``last``."""
        if self._has_sequences:
            self.run("DELETE FROM sqlite_sequence WHERE name = ?", table)
            self.run("INSERT INTO sqlite_sequence VALUES (?, ?)", table, last)

    @contextmanager
    def replacing(self, tables: Sequence[str]) -> Iterator[None]:
        """Empty the tables, and check the foreign keys after the block. Only the triggers of virtual tables fire."""
        triggers = self.run("SELECT name, sql FROM sqlite_master WHERE type = 'trigger' ORDER BY rowid")
        triggers = [(name, sql) for name, sql in triggers if self.derived.isdisjoint(re.findall(r"\w+", sql))]
        for name, _ in triggers:
            self.run(f"DROP TRIGGER {quoted(name)}")
        for table in tables:
            self.run(f"DELETE FROM {quoted(table)}")
        yield
        for _, sql in triggers:
            self.run(sql)
        for table, rowid, parent, _ in self.run("SELECT * FROM pragma_foreign_key_check LIMIT 1"):
            raise IntegrityError(f"row {rowid} of {table} refers to a row that {parent} lacks")


class Postgresql:
    """A Django PostgreSQL connection, with the interface of :class:`Sqlite`. Materialized views are ``derived``."""

    def __init__(self, connection: Any, timeout: float) -> None:
        self.alias, self.zone, self._connection = connection.alias, connection.timezone, connection
        self.row_errors = (connection.Database.DataError, connection.Database.IntegrityError)
        for setting in (
            "DateStyle = ISO",
            "extra_float_digits = 3",
            "row_security = off",  # a policy then raises an error instead of hiding rows
            "statement_timeout = 0",
            "idle_in_transaction_session_timeout = 0",
            f"lock_timeout = {round(timeout * 1000)}",
        ):
            self.run(f"SET LOCAL {setting}")
        self.derived = {name for (name,) in self.run("SELECT matviewname FROM pg_matviews")}
        self.tables: dict[str, dict[str, str]] = {}
        for table, column, kind in self.run(
            "SELECT CASE WHEN pg_table_is_visible(c.oid) THEN relname::text ELSE nspname || '.' || relname END,"
            " attname, format_type(atttypid, atttypmod) FROM pg_class c JOIN pg_attribute ON attrelid = c.oid"
            " JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p', 'f') AND NOT relispartition"
            " AND nspname !~ '^(pg_|information_schema$)' AND attnum > 0 AND NOT attisdropped AND attgenerated = ''"
            " ORDER BY attnum"
        ):
            self.tables.setdefault(table, {})[column] = kind

    def run(self, sql: str, *values: Any) -> Rows:
        with self._connection.connection.cursor() as cursor:
            cursor.execute(sql, values or None)
            return list(cursor) if cursor.description else []

    def length_sql(self, table: str, column: str) -> str:
        return f"octet_length({quoted(column)}{'' if self.tables[table][column] == 'bytea' else '::text'})"

    def _select_sql(self, table: str, columns: Sequence[str]) -> str:
        values = (
            quoted(each) + ("" if _NATIVE.fullmatch(self.tables[table][each]) else "::text") for each in columns
        )
        return f"SELECT {', '.join(values)} FROM {quoted(table)}"

    def read(self, table: str, columns: Sequence[str], size: int) -> Iterator[Rows]:
        self.run(f"DECLARE copied NO SCROLL CURSOR FOR {self._select_sql(table, columns)}")
        yield from iter(lambda: self.run(f"FETCH {size} FROM copied"), [])
        self.run("CLOSE copied")

    def find(self, table: str, columns: Sequence[str], key: dict[str, Any]) -> Rows:
        return self.run(self._select_sql(table, columns) + where_sql(key), *key.values())

    def encoder(self, _codec: Codec) -> Convert:
        return _postgresql_text

    def insert(self, table: str, columns: Sequence[str], rows: Rows) -> None:
        sql = f"COPY {quoted(table)} ({', '.join(map(quoted, columns))}) FROM STDIN"
        lines = "".join("\t".join(map(_copy_field, row)) + "\n" for row in rows)
        with self._connection.connection.cursor() as cursor:
            if hasattr(cursor, "copy_expert"):  # psycopg2
                cursor.copy_expert(sql, io.StringIO(lines))
            else:
                with cursor.copy(sql) as copy:
                    copy.write(lines)

    def _sequence(self, table: str, column: str) -> Any:
        """Return the sequence that a column owns, or else the one in its default, or None."""
        return self.run(
            "SELECT coalesce(pg_get_serial_sequence(%s, attname), substring(pg_get_expr(adbin, adrelid) FROM"
            " '^nextval[(]''(.*)''')) FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)"
            " WHERE attrelid = %s::regclass AND attname = %s",
            *(quoted(table), quoted(table), column),
        )[0][0]

    def last_id(self, table: str, column: str) -> int:
        sequence = self._sequence(table, column)
        return int(self.run(f"SELECT last_value - (NOT is_called)::int FROM {sequence}")[0][0]) if sequence else 0

    def set_last_id(self, table: str, column: str, last: int) -> None:
        if sequence := self._sequence(table, column):
            self.run(f"ALTER SEQUENCE {sequence} RESTART WITH {last + 1}")  # a rollback would not undo setval()

    @contextmanager
    def replacing(self, tables: Sequence[str]) -> Iterator[None]:
        names = list(map(quoted, tables))
        triggers = self.run(
            "SELECT tgrelid::regclass::text, tgname, CASE tgenabled WHEN 'A' THEN 'ALWAYS' ELSE '' END"
            " FROM pg_trigger WHERE NOT tgisinternal AND tgenabled IN ('O', 'A')"
            " AND tgrelid = ANY(%s::text[]::regclass[])",
            names,
        )
        for table, name, _ in triggers:
            self.run(f"ALTER TABLE {table} DISABLE TRIGGER {quoted(name)}")
        # TRUNCATE must include every table that refers to these. It fails if such a table has rows to lose.
        query = "SELECT conrelid::regclass::text FROM pg_constraint WHERE confrelid = ANY(%s::text[]::regclass[])"
        empty = [name for (name,) in self.run(query, names) if not self.run(f"SELECT 1 FROM {name} LIMIT 1")]
        self.run(f"TRUNCATE {', '.join(names + empty)}")
        yield
        self.run("SET CONSTRAINTS ALL IMMEDIATE")
        for table, name, when in triggers:
            self.run(f"ALTER TABLE {table} ENABLE {when} TRIGGER {quoted(name)}")


Engine = Sqlite | Postgresql


def _postgresql_text(value: Any) -> str:
    if isinstance(value, bytes):
        return rf"\x{value.hex()}"
    if isinstance(value, timedelta):
        return f"{value.days} days +{value.seconds}.{value.microseconds:06} seconds"
    if "\0" in (text := str(value)):
        raise ValueError("PostgreSQL cannot store the character NUL")
    return text


def _copy_field(text: str | None) -> str:
    return r"\N" if text is None else _COPY_SPECIAL.sub(lambda found: _COPY_ESCAPES[found[0]], text)
