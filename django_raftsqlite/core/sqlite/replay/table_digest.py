"""The comparison of the written rows or of whole tables, for a transaction whose changes cannot be recorded.

SQLite records no changes across DDL, and large changes take too much memory. SQLite's and Django's functions need no
comparison, but a function of the project or of an extension may give each node another result. So may
another SQLite.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import islice
from typing import Any

import apsw

from ..determinism.connections import SQLiteConnection
from ..determinism.names import function, has_action, scan
from ..entry import SEEN_BYTES, ChangeFormat, SeenChanges, pack
from ..service_tables import NOT_DERIVED
from ..tables import PREFIX
from ..text import DDL, has_keyword, quoted, replaces, traits
from .rowids import watching

_TABLES = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' ORDER BY name"
_STORED_COLUMNS = "SELECT name FROM pragma_table_xinfo(?) WHERE hidden <> 2 ORDER BY cid"
_VALUE = "CASE typeof({0}) WHEN 'text' THEN CAST({0} AS BLOB) ELSE {0} END"  # text may be invalid Unicode
_BLOCK = 64
"""The written rowids are kept as bitmaps, to save memory. This is the number of neighbouring rowids in each."""
_ROWIDS_PER_QUERY = 10_000
_STATISTICS = ("sqlite_stat1", "sqlite_stat4")
_ORDINARY_TABLES = "SELECT name, wr FROM pragma_table_list WHERE schema = 'main' AND type = 'table'"
_DEFINITIONS = "SELECT name, sql FROM sqlite_schema WHERE type = 'table'"
_RULES = f"SELECT sql FROM sqlite_schema WHERE type IN ('table', 'trigger') AND {NOT_DERIVED}"
_HIDES_ROWID = "SELECT EXISTS (SELECT 1 FROM pragma_table_xinfo(?) WHERE name = '_rowid_' COLLATE NOCASE)"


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


class WrittenRows:
    """A hash of the rows that one transaction has written on the apply connection.

    The rows are read back at the end, and before each change of the schema, which might rename their table. That
    takes time in proportion to the written rows. A whole table is read only if SQLite may not have reported all its
    written rows, as for a table without rowids, or after a REPLACE.
    """

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection: Any = connection
        self._digest = hashlib.blake2b(digest_size=SEEN_BYTES)
        self._tables: set[str] = set()
        self._blocks: defaultdict[str, defaultdict[int, int]] = defaultdict(lambda: defaultdict(int))
        self._statements: set[str] = set()
        self._definition = ""  # the last statement, if it has changed the schema
        self._defined_before: set[tuple[str, str]] = set()
        self._has_defined = False

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Note the rows that the block writes."""
        with closing(apsw.Session(self._connection, "main")) as session, watching(self._connection, self._note_row):
            session.table_filter(self._note_table)
            yield

    def _note_table(self, table: str) -> bool:
        self._tables.add(table)
        return False  # so that the session records no row

    def _note_row(self, table: str, rowid: int) -> None:
        block, place = divmod(rowid, _BLOCK)
        self._blocks[table][block] |= 1 << place

    def before(self, sql: str) -> None:
        """Prepare for the transaction's next statement."""
        self._end_definition()
        if traits(sql).verb not in DDL:
            self._statements.add(sql)
            return
        self._read_back()
        self._definition = sql
        self._defined_before = set(self._connection.execute(_DEFINITIONS)) if _fills_a_table(sql) else set()
        self._has_defined = True

    def digest(self) -> bytes:
        """Return the hash, after the transaction's last statement."""
        self._end_definition()
        self._read_back()
        if self._has_defined:
            self._hash_whole(set(_STATISTICS))
        return self._digest.digest()

    def _end_definition(self) -> None:
        sql, self._definition = self._definition, ""
        # Forget the rows that the change of the schema has reported. Keep them after a DROP, which may delete other
        # tables' rows through foreign keys.
        if sql and traits(sql).verb != "DROP":
            self._tables.clear()
            self._blocks.clear()
        if sql and _fills_a_table(sql):
            self._hash_whole({name for name, _ in set(self._connection.execute(_DEFINITIONS)) - self._defined_before})

    def _hash_whole(self, names: set[str]) -> None:
        ordinary = dict(self._connection.execute(_ORDINARY_TABLES))
        self._digest.update(hash_tables(self._connection, sorted(names & ordinary.keys())))

    def _read_back(self) -> None:
        """Hash the rows that were written since the last call."""
        if written := self._tables.union(self._blocks).difference(_STATISTICS):
            without_rowid = dict(self._connection.execute(_ORDINARY_TABLES))
            may_replace = self._may_replace()
            for table in sorted(written & without_rowid.keys()):
                if may_replace or without_rowid[table] or self._connection.execute(_HIDES_ROWID, (table,)).get:
                    self._digest.update(hash_tables(self._connection, [table]))
                else:
                    self._hash_rows(table)
        self._tables.clear()
        self._blocks.clear()
        self._statements.clear()

    def _may_replace(self) -> bool:
        """Return whether REPLACE may have deleted rows, which SQLite does not report."""
        rules = [sql for (sql,) in self._connection.execute(_RULES)]
        return any(map(replaces, [*self._statements, *rules]))

    def _hash_rows(self, table: str) -> None:
        """Hash the rowids that were written, and the values of those rows that still exist."""
        select = f"SELECT _rowid_, {stored_values(self._connection, table)} FROM {quoted(table)} NOT INDEXED"
        sql = f"{select} WHERE _rowid_ IN (SELECT value FROM json_each(?)) ORDER BY _rowid_"
        rowids = _in_order(self._blocks[table])
        while some := list(islice(rowids, _ROWIDS_PER_QUERY)):
            self._digest.update(pack([table, some]))
            for row in self._connection.execute(sql, (str(some),), can_cache=False):
                self._digest.update(pack(row))


def _fills_a_table(sql: str) -> bool:
    """Return whether a change of the schema may write rows unreported, as CREATE TABLE AS and DROP COLUMN do."""
    verb = traits(sql).verb
    return verb == "CREATE" or (verb == "ALTER" and has_keyword(sql, "DROP"))


def _in_order(blocks: dict[int, int]) -> Iterator[int]:
    for block, bits in sorted(blocks.items()):
        yield from (block * _BLOCK + place for place in range(bits.bit_length()) if bits >> place & 1)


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
