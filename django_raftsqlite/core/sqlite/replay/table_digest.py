"""The comparison of whole tables, for a transaction whose changed rows cannot be recorded.

SQLite records no changes across DDL, and large changes take too much memory. SQLite's and Django's functions need no
comparison, but a function of the project or of an extension may give each node another result.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Any

import apsw

from ..determinism.connections import SQLiteConnection
from ..determinism.names import function, has_action, scan
from ..entry import SEEN_BYTES, ChangeFormat, SeenChanges, pack
from ..tables import PREFIX
from ..text import quoted

_TABLES = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' ORDER BY name"
_STORED_COLUMNS = "SELECT name FROM pragma_table_xinfo(?) WHERE hidden <> 2 ORDER BY cid"
_VALUE = "CASE typeof({0}) WHEN 'text' THEN CAST({0} AS BLOB) ELSE {0} END"  # text may be invalid Unicode


class ReachedTables:
    """The tables and functions that one transaction's writes may reach, judging by their SQL."""

    def __init__(self, connection: SQLiteConnection) -> None:
        self._connection = connection
        self._unscanned: set[str] = set()
        self._words: set[str] = set()
        self._calls: set[str] = set()

    def note(self, sql: str, verb: str) -> None:
        """Record a statement that is about to write."""
        self._unscanned.add(sql)
        if verb == "DROP":  # an earlier statement may have used the trigger, view or default that is dropped
            self._scan()

    def seen(self) -> SeenChanges | None:
        """Return a hash of the reached tables, or None if no function of the project or an extension is reached."""
        self._scan()
        if self._calls.isdisjoint(map(function, self._connection.registry.foreign)):
            return None
        rows: Any = self._connection.execute(_TABLES).fetchall()
        tables = tuple(
            name for (name,) in rows if name.lower() in self._words and not name.startswith((PREFIX, "sqlite_"))
        )
        return SeenChanges(ChangeFormat.TABLES, hash_tables(self._connection, tables), tables)

    def _scan(self) -> None:
        """Scan the new statements, and follow the triggers, views and foreign key actions that they reach."""
        for text in map(scan, self._unscanned):
            self._calls |= text.names
            self._words |= text.words
        self._unscanned.clear()
        calls = defaultdict[str, set[str]](set)
        reaches = defaultdict[str, set[str]](set)
        rows: Any = self._connection.execute(
            "SELECT type, tbl_name, sql FROM sqlite_schema WHERE type <> 'index' AND sql NOT NULL"
        ).fetchall()
        for kind, stored, sql in rows:
            table = stored.lower()
            text = scan(sql)
            calls[table] |= text.names
            if kind != "table":
                reaches[table] |= text.words
            elif has_action(sql):
                for parent in text.words:
                    reaches[parent].add(table)
        while reached := self._words & calls.keys():
            for table in reached:
                self._calls |= calls.pop(table)
                self._words |= reaches[table]


@contextmanager
def written_tables(connection: apsw.Connection, *, defines: bool) -> Iterator[list[str]]:
    """Yield a list that receives the ordinary tables which the block writes or, if it ``defines`` any, alters."""
    definitions = "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND ?"
    before = set(connection.execute(definitions, (defines,)))
    names: dict[Any, bool] = dict.fromkeys(["sqlite_stat1", "sqlite_stat4"] if defines else [], True)
    tables: list[str] = []
    with closing(apsw.Session(connection, "main")) as session:
        session.table_filter(lambda name: not names.setdefault(name, True))  # false, so that no row is recorded
        yield tables
    names |= {name: True for name, _ in set(connection.execute(definitions, (defines,))) - before}
    rows: Any = connection.execute(_TABLES).fetchall()
    tables += [name for (name,) in rows if name in names]


def stored_values(connection: apsw.Connection, table: str) -> str:
    """Return the result columns that select a table's stored values, with text as bytes."""
    columns: Any = connection.execute(_STORED_COLUMNS, (table,)).fetchall()
    return ", ".join(_VALUE.format(quoted(name)) for (name,) in columns)


def hash_tables(connection: apsw.Connection, tables: Iterable[str]) -> bytes:
    """Hash the stored values of the tables, with one row in memory at a time."""
    digest = hashlib.blake2b(digest_size=SEEN_BYTES)
    for table in tables:
        digest.update(pack(table))
        if values := stored_values(connection, table):
            for row in connection.execute(f"SELECT {values} FROM {quoted(table)} NOT INDEXED", can_cache=False):
                digest.update(pack(row))
    return digest.digest()
