"""The rows that REPLACE deletes from a watched table without a trigger (https://sqlite.org/lang_conflict.html).

A *watched* table is one whose changes the change feed records, by triggers. If the new row has the very same primary
key as the deleted one, the feed names that key anyway. Otherwise the feed misses the deletion. So its consumers are
told to reload the whole table.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import dropwhile
from typing import Any

import apsw

from ..entry import Statements
from ..service_tables import CHANGES, NEWEST, NOT_DERIVED, WATCHED
from ..text import folded, former_words, replaces, target_table, tokens

_WATCHED = f"""SELECT lower(name), sql,
    EXISTS (SELECT 1 FROM pragma_index_list(own.name) AS list, pragma_index_xinfo(list.name)
        WHERE "unique" AND key AND (origin <> 'pk' OR upper(coll) <> 'BINARY'))
    FROM sqlite_schema AS own WHERE type = 'table'
    AND lower(name) IN (SELECT lower(tbl_name) FROM sqlite_schema WHERE name GLOB '{CHANGES}_on_*')"""
_TRIGGERS = f"SELECT sql FROM sqlite_schema WHERE type = 'trigger' AND {NOT_DERIVED}"
_RELOAD = f"""UPDATE {WATCHED} SET since = {NEWEST}
    WHERE name = ?1 AND EXISTS (SELECT 1 FROM {CHANGES} WHERE id > ?2 AND tbl_name = ?1 COLLATE NOCASE)"""


class ReplacedRows:
    """The watched tables from which REPLACE may delete rows unnoticed, for one schema on the apply connection."""

    def __init__(self, connection: apsw.Connection, *, reads_whole_names: bool) -> None:
        self.reads_whole_names = reads_whole_names
        self._as_read: Callable[[str], str] = str if reads_whole_names else former_words
        self._connection: Any = connection
        found: Any = self._connection.execute(_WATCHED).fetchall()
        self._watched = {table for table, _, _ in found}
        self._with_second_key = {table for table, _, has_key in found if has_key}
        triggers = [sql for (sql,) in self._connection.execute(_TRIGGERS)] if found else []
        bodies = (
            dropwhile(lambda token: token.text.upper() != "BEGIN", tokens(sql))
            for sql in map(self._as_read, triggers)
        )
        # A statement's REPLACE also holds for the writes of its triggers.
        self._indirect = {folded(token.name) for body in bodies for token in body}
        self._always = {table for table, sql, _ in found if replaces(sql)}
        self._always |= self._indirect if any(map(replaces, triggers)) else set()

    def before(self, statements: Statements, *, defines: bool) -> list[tuple[str, int]]:
        """Return the tables from which ``statements`` may delete rows unnoticed, each with the feed's newest id.

        Pass the result to :meth:`after`. ``defines`` means that the statements change the schema. A REPLACE among
        them then puts every watched table at risk.
        """
        tables = self._watched if defines else self._with_second_key
        reached = self._always
        for sql in filter(replaces, (statement.sql for statement in statements)) if tables else ():
            reached = tables if defines else {target_table(self._as_read(sql)), *reached, *self._indirect}
        # Raw SQL may have dropped the feed's tables. That error is the same on all nodes.
        with suppress(apsw.SQLError):
            return [(table, self._connection.execute(f"SELECT {NEWEST}").get) for table in sorted(tables & reached)]
        return []

    def after(self, tables: list[tuple[str, int]]) -> None:
        """Make the consumers reload those of the tables that the transaction has written."""
        with suppress(apsw.SQLError):
            self._connection.executemany(_RELOAD, tables)
