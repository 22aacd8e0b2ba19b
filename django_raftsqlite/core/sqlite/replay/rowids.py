"""Detection of tables that have used the largest rowid, which changes SQLite's behaviour in one of two ways.

With AUTOINCREMENT, the next insert fails with SQLITE_FULL, the code for a full disk. Without AUTOINCREMENT, SQLite
picks a random rowid from a generator that no entry can seed (https://sqlite.org/autoinc.html), so each node would get
a different rowid.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import apsw

from ..entry import Parameters, Statements
from ..text import quoted, tokens

_LARGEST = (1 << 63) - 1
LARGEST_BYTES = b"\x7f" + b"\xff" * 7
"""The largest possible rowid, as the bytes by which it appears in a SQLite changeset."""


class Rowids:
    """A detector of tables that have used the largest possible rowid, where inserts fail or get random rowids.

    The detector uses the apply connection, and gives the same answers on all nodes. ``as_read`` rewrites SQL so that
    it splits into the same names as under the protocol of the entry being applied, since old protocols split
    otherwise.
    """

    def __init__(self, connection: apsw.Connection, as_read: Callable[[str], str]) -> None:
        self._connection = connection
        self._as_read = as_read
        self._at_end: frozenset[str] | None = None

    def forget(self) -> None:
        """Clear the cached tables, because the schema changed or a row may have received the largest rowid."""
        self._at_end = None

    def exhausted(self, sql: str) -> bool:
        """Return whether ``sql`` may insert into a table with AUTOINCREMENT that has no rowid left."""
        try:
            rows: Any = self._connection.execute("SELECT name FROM sqlite_sequence WHERE seq = ?", (_LARGEST,))
            ended = {name.lower() for (name,) in rows}
        except apsw.SQLError:
            return False  # sqlite_sequence does not exist before the first table with AUTOINCREMENT
        return bool(ended) and (not ended.isdisjoint(self._names(sql)) or self._in_triggers(frozenset(ended)))

    def _names(self, sql: str) -> set[str]:
        return {token.name.lower() for token in tokens(self._as_read(sql)) if token.kind != "other"}

    def _in_triggers(self, tables: frozenset[str]) -> bool:
        triggers: Any = self._connection.execute("SELECT sql FROM sqlite_schema WHERE type = 'trigger'").fetchall()
        return any(tables & self._names(body) for (body,) in triggers)

    def at_end(self) -> frozenset[str]:
        """Return the tables whose new rowids are random: those with the largest rowid and no AUTOINCREMENT."""
        if self._at_end is None:
            self._at_end = self._find()
        return self._at_end

    def may_draw(self, statements: Statements, before: frozenset[str]) -> bool:
        """Return whether SQLite may have picked a random rowid in the transaction that has just run.

        ``before`` holds the tables that contained the largest rowid before the transaction.
        """
        ended = before | self.at_end()
        return bool(ended) and (any(ended & self._names(each.sql) for each in statements) or self._in_triggers(ended))

    def draws(self, run: Callable[[], object], undo: Callable[[], object]) -> bool:
        """Return whether SQLite picks random rowids in a transaction, by running and undoing it twice."""
        return self._trace(run, undo) != self._trace(run, undo)

    def _trace(self, run: Callable[[], object], undo: Callable[[], object]) -> bytes:
        digest = hashlib.blake2b()
        with watching(self._connection, lambda table, rowid: digest.update(f"{table} {rowid} ".encode())):
            run()
        undo()
        return digest.digest()

    def unforeseeable(self, sql: str, parameters: Parameters, rowid: int) -> bool:
        """Return whether SQLite may have picked ``rowid`` at random for the INSERT ``sql`` that has just run.

        That is assumed if the table contains the largest rowid, and ``rowid`` appears neither in the SQL nor among
        the parameters. Only protocol versions that rerun no transactions use this estimate.
        """
        if not self.at_end() or not self.at_end() & self._names(sql):
            return False
        values = parameters.values() if isinstance(parameters, Mapping) else parameters or ()
        return rowid not in values and str(rowid) not in sql

    def _find(self) -> frozenset[str]:
        rows: Any = self._connection.execute(
            "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' AND NOT wr"
        ).fetchall()
        return frozenset(name.lower() for (name,) in rows if self._is_at_end(name))

    def _is_at_end(self, table: str) -> bool:
        rows = self._connection.execute(f"SELECT 1 FROM {quoted(table)} WHERE _rowid_ = ?", (_LARGEST,)).fetchall()
        if not rows:
            return False
        *_, autoincrement = self._connection.column_metadata("main", table, "_rowid_")
        return not autoincrement


@contextmanager
def watching(connection: apsw.Connection, changed: Callable[[str, int], None]) -> Iterator[None]:
    """Call ``changed(table, rowid)`` for each row that the block changes in a table with rowids."""
    connection.set_update_hook(lambda _action, _schema, table, rowid: changed(table, rowid))
    try:
        yield
    finally:
        connection.set_update_hook(None)
