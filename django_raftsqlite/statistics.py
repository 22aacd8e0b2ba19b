"""Keeps the statistics of SQLite's query planner up to date: :func:`analyze`."""

from __future__ import annotations

import logging
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections

from .gateway import gateway
from .sqlite.tables import PREFIX, read_protocol
from .sqlite.text import quoted

logger = logging.getLogger("django_raftsqlite.statistics")

FEWEST_ROWS = 1000
"""Any plan is fast enough for a smaller table."""

SAFE_SINCE = 3
"""The protocol from which all members use new statistics at once. Before it, their plans could differ."""


def analyze(alias: str = DEFAULT_DB_ALIAS) -> list[str]:
    """Run ANALYZE on each large table whose statistics are missing or out of date, and return these tables' names.

    Rows are counted in this node's file, so nothing is written if all statistics are current. Writers wait for one
    table at a time. Raises ValueError for an alias of another backend, and Django's database errors.
    """
    connection = connections[alias]
    with connection.wrap_database_errors:
        node = gateway(alias)
        with node.reading() as reader:
            protocol = read_protocol(reader)
            tables = _outdated_tables(reader)
    if tables and protocol < SAFE_SINCE:
        logger.warning("no table of %s is analyzed until all members run django-raftsqlite 0.2.0 or later", alias)
        return []
    with connection.cursor() as cursor:
        for table in tables:
            cursor.execute(f"ANALYZE main.{quoted(table)}")
    return tables


def _outdated_tables(reader: Any) -> list[str]:
    """Return the large tables that have halved or doubled, or lack statistics for themselves or for an index."""
    found = reader.execute("SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' ORDER BY 1")
    tables = [name for (name,) in found.fetchall() if not name.startswith((PREFIX, "sqlite_"))]
    analyzed = reader.execute("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_stat1'").fetchall()
    outdated = []
    for table in tables:
        # Each row begins with the number of entries in an index: https://sqlite.org/fileformat2.html#stat1tab
        query = "SELECT idx, CAST(stat AS INTEGER) FROM sqlite_stat1 WHERE tbl = ?"
        known = dict(reader.execute(query, (table,)).fetchall()) if analyzed else {}
        before = max(known.values(), default=0)
        ((now,),) = reader.execute(f"SELECT count(*) FROM {quoted(table)}").fetchall()
        ((indexes,),) = reader.execute("SELECT count(*) FROM pragma_index_list(?)", (table,)).fetchall()
        smaller, larger = sorted((before, now))
        if larger >= FEWEST_ROWS and (larger >= 2 * smaller or len(known.keys() - {None}) < indexes):
            outdated.append(table)
    return outdated
