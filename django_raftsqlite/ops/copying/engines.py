"""The SQL with which ``raft copy`` reads and fills SQLite and PostgreSQL. The caller owns the transactions."""

from __future__ import annotations

import io
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta, tzinfo
from functools import partial
from itertools import chain
from typing import Any

import apsw
from django.db import IntegrityError

from ...core.common.clock import monotonic
from ...core.common.waiting import wait_until
from ...core.sqlite.service_tables import DERIVED, INVERTED
from ...core.sqlite.tables import PREFIX
from ...core.sqlite.text import quoted
from .codecs import Codec, Convert
from .stored import insert_sql, select_sql

Rows = list[tuple[Any, ...]]

BATCH_ROWS = 2000
BATCH_BYTES = 4 * 1024 * 1024
POLL_SECONDS = 0.1

_COPY_ESCAPES = {"\\": r"\\", "\t": r"\t", "\n": r"\n", "\r": r"\r"}
_COPY_SPECIAL = re.compile(r"[\\\t\n\r]")
_NATIVE = re.compile(r"smallint|integer|bigint|boolean|bytea|inet")
"""The types that both of Django's drivers read without loss. All other types are read as text."""
_SHORT = re.compile(r"smallint|integer|bigint|real|double|boolean|date\b|time|interval|uuid|inet")
_COLUMNS = """
WITH RECURSIVE types(id, base, modifier) AS (
    SELECT oid, oid, -1 FROM pg_type WHERE typtype <> 'd'
    UNION ALL SELECT oid, base, greatest(modifier, typtypmod) FROM pg_type JOIN types ON typbasetype = id
)
SELECT CASE WHEN pg_table_is_visible(c.oid) THEN relname::text ELSE nspname || '.' || relname END,
    relkind::text, relispartition, attname, format_type(base, greatest(atttypmod, modifier)), attgenerated <> ''
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_attribute ON attrelid = c.oid
JOIN types ON id = atttypid WHERE relkind IN ('r', 'p', 'f', 'v', 'm') AND nspname !~ '^(pg_|information_schema$)'
AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
"""The columns of everything that a query can read. A domain is replaced by its base type."""
_SEQUENCE = """
SELECT sequence, owned IS NULL OR EXISTS (
    SELECT FROM pg_depend JOIN pg_attrdef d ON (classid, objid) = (d.tableoid, d.oid)
    WHERE refobjid = sequence::regclass AND d.adrelid <> attrelid
) FROM to_regclass(%s) t, pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum),
pg_get_serial_sequence(attrelid::regclass::text, attname) owned,
coalesce(owned, substring(pg_get_expr(adbin, adrelid) FROM '^nextval[(]''(.*)''')) sequence
WHERE attname = %s AND sequence IS NOT NULL AND attrelid IN (
    SELECT t UNION SELECT pg_partition_ancestors(t)
    UNION SELECT refobjid FROM pg_depend JOIN pg_rewrite r ON (classid, objid) = (r.tableoid, r.oid) AND ev_class = t
) ORDER BY attrelid <> t LIMIT 1
"""
"""Finds a column's sequence, and whether other tables may use it too.

For a partition or a view, it finds the sequence of the underlying table.
"""


class CopyFailed(Exception):
    """The target cannot take the source's data. The message says why."""


class Sqlite:
    """One side of a copy, on a connection of APSW or :mod:`sqlite3`. ``before_write`` may raise to stop the copy.

    - ``tables`` maps each table and each view to the types of its columns.
    - ``views`` names the views, and ``derived`` the virtual tables.
    - ``parts`` names the tables that hold other tables' rows, such as the shadow tables of a search index.
    - ``generated`` has the generated columns, as pairs of table and column.
    - ``row_errors`` are the exceptions that a single row can cause.
    """

    def __init__(
        self, alias: str, connection: Any, zone: tzinfo | None, before_write: Callable[[], object] = lambda: None
    ) -> None:
        self.alias = alias
        self.zone = zone
        self._connection = connection
        self._before_write = before_write
        violated = apsw.ConstraintError if isinstance(connection, apsw.Connection) else connection.IntegrityError
        self.row_errors = (violated, apsw.MismatchError, apsw.TooBigError, OverflowError)
        listed = self.run("SELECT name, type, rootpage FROM sqlite_master WHERE type IN ('table', 'view')")
        self.parts = {row[1] for row in self.run("PRAGMA table_list") if row[2] == "shadow"}
        self.views = {name for name, kind, _ in listed if kind == "view"}
        self.derived = {name for name, _, page in listed if not page} - self.views
        self._has_sequences = any(name == "sqlite_sequence" for name, _, _ in listed)
        self.tables: dict[str, dict[str, str]] = {}
        self.generated: set[tuple[str, str]] = set()
        for name, _, _ in listed:
            if name not in self.derived and not name.startswith((PREFIX, *DERIVED, "sqlite_")):
                with suppress(apsw.SQLError, getattr(connection, "OperationalError", apsw.SQLError)):  # a broken view
                    columns = self.run("SELECT name, lower(type), hidden FROM pragma_table_xinfo(?)", name)
                    self.tables[name] = {column: kind for column, kind, _ in columns}
                    self.generated |= {(name, column) for column, _, hidden in columns if hidden}

    def run(self, sql: str, *values: Any) -> Rows:
        """Run a statement, and return its rows."""
        return list(self._connection.execute(sql, values))

    def take_snapshot(self, _tables: Sequence[str], _say: Callable[[str], object]) -> list[str]:
        """Make all further reads of the tables see one current state, and return any doubts about that state."""
        return []

    def read(self, table: str, columns: Sequence[str]) -> Iterator[Rows]:
        """Yield all rows, in batches of at most about BATCH_ROWS and BATCH_BYTES."""
        rows = []
        size = 0
        for row in self._connection.execute(select_sql(table, columns)):
            rows.append(row)
            size += sum(map(sys.getsizeof, row))
            if size > BATCH_BYTES or len(rows) == BATCH_ROWS:
                yield rows
                rows = []
                size = 0
        if rows:
            yield rows

    def find(self, table: str, columns: Sequence[str], key: Sequence[str], values: Rows) -> Rows:
        """Return the rows whose columns ``key`` have one of the ``values``, which come from :meth:`encoder`."""
        return self.run(select_sql(table, columns) + _any_of(key, len(values), "?"), *chain(*values))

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
        """Empty the tables for the block to fill, and check the foreign keys afterwards.

        Triggers are dropped for that time, except those that name a virtual table.
        """
        triggers = self.run("SELECT name, sql FROM sqlite_master WHERE type = 'trigger' ORDER BY rowid")
        triggers = [(name, sql) for name, sql in triggers if self.derived.isdisjoint(re.findall(r"\w+", sql))]
        for name, _ in triggers:
            self.run(f"DROP TRIGGER {quoted(name)}")
        for table in tables:
            self.run(f"DELETE FROM {quoted(table)}")
        yield
        for name, sql in triggers:
            if not name.startswith(INVERTED):  # an inverted index without its triggers is built again
                self.run(sql)
        for table, rowid, parent, _ in self.run("SELECT * FROM pragma_foreign_key_check LIMIT 1"):
            raise IntegrityError(f"row {rowid} of {table} refers to a row that {parent} lacks")


class Postgresql:
    """A Django PostgreSQL connection, with the interface of :class:`Sqlite`. Materialized views are ``derived``."""

    def __init__(self, connection: Any, timeout: float) -> None:
        self.alias = connection.alias
        self.zone = connection.timezone
        self._connection = connection
        self.row_errors = (connection.Database.DataError, connection.Database.IntegrityError)
        self._timeout = timeout
        self._begin()
        self._columns = self.run(_COLUMNS)
        self.tables: dict[str, dict[str, str]] = {}
        for table, _, _, column, kind, _ in self._columns:
            self.tables.setdefault(table, {})[column] = kind
        self.generated = {(table, column) for table, _, _, column, _, generated in self._columns if generated}
        self._kinds = {table: kind for table, kind, *_ in self._columns}
        self.parts = {table for table, _, is_partition, *_ in self._columns if is_partition}
        self.derived = {table for table, kind in self._kinds.items() if kind == "m"}
        self.views = {table for table, kind in self._kinds.items() if kind in "vm"}

    def _begin(self) -> None:
        for setting in (
            "DateStyle = ISO",
            "IntervalStyle = postgres",
            "extra_float_digits = 3",
            "row_security = off",  # a policy then raises an error instead of hiding rows
            "statement_timeout = 0",
            "idle_in_transaction_session_timeout = 0",
            f"lock_timeout = {round(self._timeout * 1000)}",
        ):
            self.run(f"SET LOCAL {setting}")

    def run(self, sql: str, *values: Any) -> Rows:
        with self._connection.connection.cursor() as cursor:
            cursor.execute(sql, values or None)
            return list(cursor) if cursor.description else []

    def take_snapshot(self, tables: Sequence[str], say: Callable[[str], object]) -> list[str]:
        self.run("ROLLBACK")  # a replica's replay may be waiting for this transaction to end
        doubts = []
        if self.run("SELECT pg_is_in_recovery()")[0][0]:
            self._wait_for_replay(say)
            doubts.append(f"{self.alias} is a replica. The copy lacks any rows that the replica had not received.")
        self.run("BEGIN ISOLATION LEVEL REPEATABLE READ, READ ONLY")
        self._begin()
        # The first query takes the snapshot. A table that is truncated or rewritten after that would appear empty.
        if locked := [quoted(each) for each in tables if self._kinds[each] not in "fm"]:
            self.run(f"LOCK TABLE {', '.join(locked)} IN ACCESS SHARE MODE")
        if changed := {row[0] for row in set(self._columns) ^ set(self.run(_COLUMNS))}.intersection(tables):
            raise CopyFailed(f"the table {min(changed)} in {self.alias} was altered meanwhile. Run the command again")
        return doubts

    def _wait_for_replay(self, say: Callable[[str], object]) -> None:
        ((received,),) = self.run("SELECT pg_last_wal_receive_lsn()::text")
        behind = "SELECT pg_last_wal_replay_lsn() < %s::pg_lsn"
        deadline = monotonic() + self._timeout
        if self.run(behind, received)[0][0]:
            say(f"waiting for the replica {self.alias} to replay what it has received")
        if not wait_until(lambda: not self.run(behind, received)[0][0], deadline, every=POLL_SECONDS):
            raise CopyFailed(f"{self.alias} is a replica that is behind. Use its primary, or raise --timeout")

    def _select_sql(self, table: str, columns: Sequence[str]) -> str:
        values = (
            quoted(each) + ("" if _NATIVE.fullmatch(self.tables[table][each]) else "::text") for each in columns
        )
        return f"SELECT {', '.join(values)} FROM {quoted(table)}"

    def read(self, table: str, columns: Sequence[str]) -> Iterator[Rows]:
        # FETCH counts rows, not bytes. So the rows are divided into classes by their size, and each class has its own
        # cursor, with as many rows in a batch as fit into BATCH_BYTES.
        types = self.tables[table]
        lengths = [
            f"coalesce(octet_length({quoted(each)}{'' if types[each] == 'bytea' else '::text'}), 0)"
            for each in columns
            if types[each].endswith("]") or not _SHORT.match(types[each])
        ]
        size = " + ".join([f"{8 * len(columns)}::bigint", *lengths])
        width = "width_bucket({}, ARRAY[2048, 32768, 524288]::bigint[])".format
        sizes = f"(SELECT {size} AS size FROM {quoted(table)} OFFSET 0) sizes"
        classes = self.run(f"SELECT {width('size')}, max(size) FROM {sizes} GROUP BY 1 ORDER BY 1")
        for number, widest in classes:
            where = f" WHERE {width(size)} = {number}" if len(classes) > 1 else ""
            self.run(f"DECLARE copied NO SCROLL CURSOR FOR {self._select_sql(table, columns)}{where}")
            yield from iter(partial(self.run, f"FETCH {min(BATCH_ROWS, BATCH_BYTES // widest + 1)} FROM copied"), [])
            self.run("CLOSE copied")

    def find(self, table: str, columns: Sequence[str], key: Sequence[str], values: Rows) -> Rows:
        return self.run(self._select_sql(table, columns) + _any_of(key, len(values), "%s"), *chain(*values))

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

    def last_id(self, table: str, column: str) -> int:
        for sequence, _ in self.run(_SEQUENCE, quoted(table), column):
            return int(self.run(f"SELECT last_value - (NOT is_called)::int FROM {sequence}")[0][0])
        return 0

    def set_last_id(self, table: str, column: str, last: int) -> None:
        for sequence, shared in self.run(_SEQUENCE, quoted(table), column):
            if not shared or last > self.last_id(table, column):
                self.run(f"ALTER SEQUENCE {sequence} RESTART WITH {last + 1}")  # a rollback would not undo setval()

    @contextmanager
    def replacing(self, tables: Sequence[str]) -> Iterator[None]:
        names = list(map(quoted, tables))
        for heir, parent in self.run(
            "SELECT oid::regclass::text, inhparent::regclass::text FROM pg_inherits JOIN pg_class ON oid = inhrelid"
            " WHERE inhparent = ANY(%s::text[]::regclass[]) AND NOT relispartition",
            names,
        ):
            if self.run(f"SELECT 1 FROM {heir} LIMIT 1"):
                raise CopyFailed(
                    f"the table {heir} in {self.alias} inherits from {parent}, and would lose its rows. "
                    f"Run ALTER TABLE {heir} NO INHERIT {parent} first"
                )
        triggers = self.run(
            "SELECT tgrelid::regclass::text, tgname, CASE tgenabled WHEN 'A' THEN 'ALWAYS' ELSE '' END"
            " FROM unnest(%s::text[]::regclass[]) t, pg_trigger WHERE NOT tgisinternal AND tgenabled IN ('O', 'A')"
            " AND (tgrelid = t OR tgrelid IN (SELECT relid FROM pg_partition_tree(t)))",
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


def _any_of(key: Sequence[str], count: int, mark: str) -> str:
    return " WHERE " + " OR ".join([" AND ".join(f"{quoted(each)} = {mark}" for each in key)] * count)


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
