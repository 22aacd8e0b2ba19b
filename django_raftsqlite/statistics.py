"""Keeps the statistics of SQLite's query planner up to date: :func:`analyze`."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any, NamedTuple

import apsw
from django.db import DEFAULT_DB_ALIAS, connections, transaction

from .backend.gateway import gateway
from .backend.own_sql import own_cursor
from .core.sqlite import service_tables
from .core.sqlite.tables import PREFIX
from .core.sqlite.text import quoted

__all__ = ["DRAINED", "FEWEST_ROWS", "analyze"]

logger = logging.getLogger("django_raftsqlite.statistics")

FEWEST_ROWS = 1000
"""Any plan is fast enough for a smaller table. Statistics of such a table make SQLite scan it after it has grown."""

REPORTED_ROWS = 10_000
"""The statistics of a smaller table can wait for the night, so ``raft status`` does not name it."""

DRAINED = 10
"""A table that has shrunk by more than this factor, as a queue does at night, is not in its usual state."""


def analyze(alias: str = DEFAULT_DB_ALIAS) -> list[str]:
    """Run ANALYZE on each large table whose statistics are missing or out of date, and return these tables' names.

    Statistics that describe a small table are removed. Writers wait for one table at a time.

    Statistics are out of date if the table has a new index, or has halved or doubled in size. Tables under 1,000 rows
    are skipped. So are tables that have lost nine tenths of their rows, as a queue does at night. Statistics of a
    small table would make SQLite scan it once it has grown. If there are any, even from your own ANALYZE, all
    statistics are made anew. Test databases get none.
    """
    connection = connections[alias]
    with connection.wrap_database_errors:
        node = gateway(alias)
        with node.reading() as reader:
            found = [_table(reader, name, _count(reader, name)) for name in _names(reader)]
    misleading = [table.name for table in found if table.is_misleading]
    tables = [table.name for table in found if (table.is_usual if misleading else table.is_outdated)]
    with own_cursor(connection) as cursor:
        if misleading:
            _remove_statistics(alias)
            logger.info("removed the statistics of these small tables of %s: %s", alias, ", ".join(misleading))
        for name in tables:
            cursor.execute(f"ANALYZE main.{quoted(name)}")
    return tables


def outdated_tables(reader: Any) -> list[str]:
    """Return the project's large tables that need new statistics. Only the suspected ones are counted."""

    def is_outdated(name: str, rows: int) -> bool:
        table = _table(reader, name, rows)
        return table.is_outdated and max(rows, table.analyzed) >= REPORTED_ROWS

    names = [name for name in _names(reader) if not name.startswith(service_tables.PREFIX)]
    suspects = [name for name in names if is_outdated(name, _estimate(reader, name))]
    return [name for name in suspects if is_outdated(name, _count(reader, name))]


def _remove_statistics(alias: str) -> None:
    """Remove all statistics. The log takes no write to their rows, since connections would not notice it."""
    with transaction.atomic(alias), own_cursor(connections[alias]) as cursor:
        cursor.execute("DROP TABLE IF EXISTS main.sqlite_stat1")
        cursor.execute("DROP TABLE IF EXISTS main.sqlite_stat4")
        cursor.execute("ANALYZE main.sqlite_schema")  # this only makes all connections read the statistics again


class _Table(NamedTuple):
    """A table with ``rows`` rows, whose statistics know of ``analyzed`` rows, or 0 if it has none."""

    name: str
    rows: int
    analyzed: int
    has_new_index: bool

    @property
    def is_usual(self) -> bool:
        """Whether the table is large, and not drained."""
        return self.rows >= FEWEST_ROWS and self.rows * DRAINED >= self.analyzed

    @property
    def is_outdated(self) -> bool:
        """Whether the table needs new statistics: it has become large, has halved or doubled, or has a new index."""
        smaller, larger = sorted((self.analyzed, self.rows))
        return self.is_usual and (smaller < FEWEST_ROWS or larger >= 2 * smaller or self.has_new_index)

    @property
    def is_misleading(self) -> bool:
        """Whether the statistics describe a small table, and cannot be replaced by better ones now."""
        return 0 < self.analyzed < FEWEST_ROWS and not self.is_usual


def _names(reader: Any) -> list[str]:
    found = reader.execute("SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' ORDER BY 1")
    return [name for (name,) in found.fetchall() if not name.startswith((PREFIX, *service_tables.DERIVED, "sqlite_"))]


def _count(reader: Any, name: str) -> int:
    return int(reader.execute(f"SELECT count(*) FROM {quoted(name)}").get)


def _estimate(reader: Any, name: str) -> int:
    """Return the most rows that a table can have, from its first and last rowid."""
    last, first = (f"(SELECT {end}(_rowid_) FROM {quoted(name)})" for end in ("max", "min"))
    with suppress(apsw.SQLError):  # WITHOUT ROWID
        return int(reader.execute(f"SELECT {last} - {first} + 1").get or 0)
    return _count(reader, name)


def _table(reader: Any, name: str, rows: int) -> _Table:
    # Each row begins with the number of entries in an index: https://sqlite.org/fileformat2.html#stat1tab
    query = "SELECT idx, CAST(stat AS INTEGER) FROM sqlite_stat1 WHERE tbl = ?"
    known = dict(reader.execute(query, (name,)).fetchall()) if reader.table_exists("main", "sqlite_stat1") else {}
    ((indexes,),) = reader.execute("SELECT count(*) FROM pragma_index_list(?)", (name,)).fetchall()
    return _Table(name, rows, max(known.values(), default=0), len(known.keys() - {None}) < indexes)
