"""The hash of the rows that a transaction writes, for members with different SQLites that cannot record its changes.

It takes time in proportion to the written rows. Only a table in which SQLite does not name them is read in full.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import islice
from typing import Any

import apsw

from ..entry import SEEN_BYTES, pack
from ..service_tables import NOT_DERIVED
from ..text import DDL, has_keyword, quoted, replaces, traits
from .rowids import watching
from .table_digest import hash_tables, stored_values

_BLOCK = 64
"""The number of neighbouring rowids that share one integer, as its bits."""
_ROWIDS_PER_QUERY = 10_000
_STATISTICS = ("sqlite_stat1", "sqlite_stat4")
_TABLES = "SELECT name, wr FROM pragma_table_list WHERE schema = 'main' AND type = 'table'"
_DEFINITIONS = "SELECT name, sql FROM sqlite_schema WHERE type = 'table'"
_RULES = f"SELECT sql FROM sqlite_schema WHERE type IN ('table', 'trigger') AND {NOT_DERIVED}"
_HIDES_ROWID = "SELECT EXISTS (SELECT 1 FROM pragma_table_xinfo(?) WHERE name = '_rowid_' COLLATE NOCASE)"


class WrittenRows:
    """The rows that one transaction has written on the apply connection.

    They are read back before each change of the schema, which might rename their table, and at the end.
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
        if sql and traits(sql).verb != "DROP":  # which may delete other tables' rows through foreign keys
            self._tables.clear()
            self._blocks.clear()
        if sql and _fills_a_table(sql):
            self._hash_whole({name for name, _ in set(self._connection.execute(_DEFINITIONS)) - self._defined_before})

    def _hash_whole(self, names: set[str]) -> None:
        ordinary = dict(self._connection.execute(_TABLES))
        self._digest.update(hash_tables(self._connection, sorted(names & ordinary.keys())))

    def _read_back(self) -> None:
        """Hash the rows that were written since the last call."""
        if written := self._tables.union(self._blocks).difference(_STATISTICS):
            without_rowid = dict(self._connection.execute(_TABLES))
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
