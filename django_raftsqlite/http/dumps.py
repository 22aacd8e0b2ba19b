"""Writes a database as SQL that brings back the same rows, rowids and search results."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Any

from ..gateway import SQLiteConnection
from ..sqlite.text import quoted, tokens
from .limits import Refused
from .statements import OURS

_LITERAL = "iif(typeof({0}) = 'text' AND instr({0}, char(0)), 'CAST(X''' || hex({0}) || ''' AS TEXT)', quote({0}))"
"""A column's value as SQL. quote() alone would cut a text off at its first null character."""
_SEARCHES = frozenset({"fts3", "fts4", "fts5"})
_DERIVED = frozenset({"fts3tokenize", "fts4aux", "fts5vocab"})
"""Virtual tables that have no rows of their own."""
_CONTENTLESS = re.compile(r"""[(,]\s*content\s*=\s*(''|""|``|\[\])\s*[,)]""", re.IGNORECASE)
_ROWID = ("rowid", "_rowid_", "oid")
_SQLITES = {
    "sqlite_sequence": ('DELETE FROM "sqlite_sequence";\n', "name"),
    "sqlite_stat1": ('ANALYZE "sqlite_master";\n', "tbl"),
}
"""SQLite's own tables in a dump: the statement before their rows, and the column that names a table."""


def dump(connection: SQLiteConnection, names: Collection[str] = ()) -> Iterator[str]:
    """Yield the statements in rqlite's format. With ``names``, only these tables are dumped. Raises Refused."""
    listed: Any = connection.execute(
        "SELECT name, list.type, wr, sql FROM pragma_table_list AS list JOIN sqlite_schema USING (name)"
        " WHERE schema = 'main' AND list.type IN ('table', 'virtual') AND sqlite_schema.type = 'table' ORDER BY name"
    ).fetchall()
    tables = [table for table in listed if not table[0].startswith(OURS)]
    if names:
        wanted = {name.lower() for name in names}
        if unknown := wanted - {table[0].lower() for table in tables}:
            raise Refused(f"no such table: {min(unknown)}")
        tables = [table for table in tables if table[0].lower() in wanted]
    yield "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"
    for name, kind, without_rowid, sql in tables:
        if not name.startswith("sqlite_"):
            yield f"{sql};\n"
            if kind == "virtual":
                yield from _virtual_rows(connection, name, sql)
            else:
                yield from _rows(connection, name, rowids=not without_rowid)
    yield from _sqlites_rows(connection, [table[0] for table in tables])
    if not names:
        others = "SELECT name, tbl_name, sql FROM sqlite_schema WHERE type != 'table' AND sql NOT NULL"
        for name, table, sql in connection.execute(others):
            if not str(name).startswith(OURS) and not str(table).startswith(OURS):
                yield f"{sql};\n"
    yield "COMMIT;\n"


def _rows(connection: SQLiteConnection, name: str, *, rowids: bool, always: bool = False) -> Iterator[str]:
    """Yield an INSERT for each row. It names the rowid if SQLite would choose another one, or ``always``."""
    table = quoted(name)
    described: Any = connection.execute("SELECT name, pk, hidden FROM pragma_table_xinfo(?)", (name,)).fetchall()
    columns = [quoted(column) for column, _, hidden in described if not hidden]
    taken = {column.lower() for column, _, _ in described}
    rowid = next((each for each in _ROWID if each not in taken), None) if rowids else None
    key_index = connection.execute("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", (name,)).fetchall()
    if any(key for _, key, _ in described) and not key_index:  # an INTEGER PRIMARY KEY is the rowid
        rowid = None
    values = ", ".join(_LITERAL.format(column) for column in columns)
    order = f"ORDER BY {rowid}" if rowid else ""
    rows: Any = connection.execute(f"SELECT {rowid or 'NULL'}, {values} FROM {table} {order}")
    expected = 1
    for number, *row in rows:
        if rowid is None or (number == expected and not always):
            yield f"INSERT INTO {table} VALUES({','.join(row)});\n"
        else:
            yield f"INSERT INTO {table}({rowid},{','.join(columns)}) VALUES({number},{','.join(row)});\n"
        expected = (number or 0) + 1


def _virtual_rows(connection: SQLiteConnection, name: str, sql: str) -> Iterator[str]:
    words = list(tokens(sql))
    using = next(place for place, word in enumerate(words) if word.text.upper() == "USING")
    module = words[using + 1].name.lower()
    if module in _SEARCHES and _CONTENTLESS.search("".join(word.text for word in words)):
        raise Refused(f"the search index {name} has no content that can be dumped as SQL: use a SQLite file instead")
    if module == "fts5":
        settings = f"SELECT quote(k), quote(v) FROM {quoted(f'{name}_config')} WHERE k != 'version'"
        for key, value in connection.execute(settings).fetchall():
            yield f"INSERT INTO {quoted(name)}({quoted(name)},rank) VALUES({key!s},{value!s});\n"
    if module not in _DERIVED:
        yield from _rows(connection, name, rowids=module in _SEARCHES, always=True)


def _sqlites_rows(connection: SQLiteConnection, names: list[str]) -> Iterator[str]:
    """Yield the rows of SQLite's internal tables. They come last, since loading a table changes them."""
    for name, (before, column) in _SQLITES.items():
        if name not in names:
            continue
        described = connection.execute("SELECT name FROM pragma_table_info(?)", (name,)).fetchall()
        values = ", ".join(f"quote({each!s})" for (each,) in described)
        found: Any = connection.execute(f"SELECT {column}, {values} FROM {name}").fetchall()
        rows = [row for table, *row in found if not table.startswith(OURS)]
        if rows:
            yield before
            yield from (f'INSERT INTO "{name}" VALUES({",".join(row)});\n' for row in rows)
