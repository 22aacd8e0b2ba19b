"""A fast way to get the changeset of a single-row INSERT, for which a SQLite session costs more than the INSERT."""

from __future__ import annotations

import re
import struct
from typing import Any, NamedTuple

import apsw

from ..determinism.connections import SQLiteConnection
from ..entry import SQLiteValue
from ..service_tables import CHANGES
from ..text import MAX_CACHED_LENGTH, quoted

_ONE_ROW = re.compile(r'INSERT INTO "(\w+)" \([\w", ]+\) VALUES \([?, ]+\)(?: RETURNING [\w"., ]+)?')
"""The form of the statement that ``Model.objects.create()`` sends."""

_MAX_CACHED = 1024
_INTEGER = struct.Struct(">Bq")
_FLOAT = struct.Struct(">Bd")
_NEWEST_CHANGE = f"SELECT * FROM {CHANGES} ORDER BY id DESC LIMIT 1"
_CHANGE_HEADER = b"T\4\1\0\0\0" + CHANGES.encode() + bytes([0, apsw.SQLITE_INSERT, 1])  # 1: a trigger wrote it


class Target(NamedTuple):
    """A table in which a single-row INSERT changes nothing but the new row, and the change feed if it is watched.

    ``query`` reads that row by rowid, and ``header`` is the header of the changeset.
    """

    query: str
    header: bytes
    is_watched: bool


class Inserts:
    """A builder of changesets for single-row INSERTs that avoids the cost of a SQLite session.

    The bytes equal those that :class:`~.digest.Recorder` hashes, in the format described in sqlite3session.c. Whether
    a statement can be handled here depends only on the SQL and the schema.
    """

    def __init__(self, connection: SQLiteConnection) -> None:
        self._connection = connection
        self._targets: dict[str, Target | None] = {}

    def forget(self) -> None:
        """Clear the cache of tables whose INSERTs can be recorded without a session, after a schema change."""
        self._targets.clear()

    def target(self, sql: str) -> Target | None:
        """Return the table of a statement that inserts one row and does nothing else, and otherwise None."""
        if sql in self._targets:
            return self._targets[sql]
        match = _ONE_ROW.fullmatch(sql) if len(sql) <= MAX_CACHED_LENGTH else None
        if match is None:
            return None
        if len(self._targets) >= _MAX_CACHED:
            self.forget()
        target = self._targets[sql] = self._look_up(match[1])
        return target

    def changeset(self, target: Target, rowid: int | None) -> bytes | None:
        """Return the changeset of the row that was just inserted, or None if that takes a session."""
        try:
            rows: Any = self._connection.execute(target.query, (rowid,)).fetchall()
        except UnicodeDecodeError:
            return None
        # A watched INSERT writes two rows. Any more means that old rows of the change feed were deleted too.
        if not rows or (target.is_watched and self._connection.counters.written() != 2):
            return None
        parts = [target.header, *map(_encoded, rows[0])]
        if target.is_watched:
            parts += [_CHANGE_HEADER, *map(_encoded, self._connection.execute(_NEWEST_CHANGE).get)]
        return b"".join(parts)

    def _look_up(self, table: str) -> Target | None:
        # The table's primary key must be its rowid. It must have no ON CONFLICT clause, and no triggers but those of
        # the change feed.
        triggers: Any = self._connection.execute(
            "SELECT name FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE", (table,)
        ).fetchall()
        if not all(name.startswith(f"{CHANGES}_on_") for (name,) in triggers):
            return None
        columns: Any = self._connection.execute(
            "SELECT c.name, c.pk, c.hidden FROM sqlite_schema AS t, pragma_table_xinfo(t.name) AS c"
            " WHERE t.name = ?1 AND t.sql GLOB 'CREATE TABLE *' AND NOT instr(upper(t.sql), 'CONFLICT')"
            " AND NOT EXISTS (SELECT 1 FROM pragma_index_list(?1) WHERE origin = 'pk') ORDER BY c.cid",
            (table,),
        ).fetchall()
        keys = [name for name, key, _ in columns if key]
        if len(keys) != 1 or len(columns) > 127 or any(hidden for _, _, hidden in columns):
            return None
        shape = bytes([len(columns), *(key for _, key, _ in columns)])
        header = b"T" + shape + table.encode() + bytes([0, apsw.SQLITE_INSERT, 0])
        return Target(f"SELECT * FROM {quoted(table)} WHERE {quoted(keys[0])} = ?", header, bool(triggers))


def _encoded(value: SQLiteValue) -> bytes:
    if isinstance(value, str):
        value = value.encode()
        kind = b"\3"
    elif isinstance(value, int):
        return _INTEGER.pack(1, value)
    elif value is None:
        return b"\5"
    elif isinstance(value, float):
        return _FLOAT.pack(2, value)
    else:
        kind = b"\4"
    size = len(value)
    varint = [size & 0x7F]
    while size := size >> 7:
        varint.insert(0, size & 0x7F | 0x80)
    return kind + bytes(varint) + value
