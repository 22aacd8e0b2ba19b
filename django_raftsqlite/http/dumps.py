"""Writes a database as SQL that brings back the same rows, rowids and search results."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator
from typing import Any

import apsw

from ..backend.gateway import SQLiteConnection
from ..backend.web.http_tables import ALL_TABLES, AllowedTables
from ..core.sqlite.text import folded, quoted, tokens, without_comments
from .limits import Refused
from .tables import OURS, Schema, not_allowed

_VALUE = "iif(typeof({0}) = 'text', CAST({0} AS BLOB), quote({0}))"
"""A column's value for :func:`_literal`. A text may have null characters, or bytes that are not UTF-8."""
_SEARCHES = frozenset({"fts3", "fts4", "fts5"})
_DERIVED = frozenset({"fts3tokenize", "fts4aux", "fts5vocab"})
"""Virtual tables that have no rows of their own."""
_CONTENT = re.compile(r"""[(,]content=(?:(''|""|``|\[\])[,)])?""", re.IGNORECASE)
"""The option of a search index whose content is in another table. The group matches if there is none at all."""
_ROWID = ("rowid", "_rowid_", "oid")
_SQLITES = {
    "sqlite_sequence": ('DELETE FROM "sqlite_sequence" WHERE name IN ({});\n', "name, quote(name), quote(seq)"),
    "sqlite_stat1": ('ANALYZE "sqlite_master";\n', "tbl, quote(tbl), quote(idx), quote(stat)"),
}
"""SQLite's own tables in a dump: the statement before their rows, and the table and the values of each row."""


def dump(
    connection: SQLiteConnection, names: Collection[str] = (), allowed: AllowedTables = ALL_TABLES
) -> Iterator[str]:
    """Yield the statements in rqlite's format. ``names`` are the only tables, in lower case.

    Raises Refused, also if the dump would have a table that is not ``allowed``.
    """
    listed: Any = connection.execute(
        "SELECT name, list.type, wr, sql FROM pragma_table_list AS list JOIN sqlite_schema USING (name)"
        " WHERE schema = 'main' AND list.type IN ('table', 'virtual') AND sqlite_schema.type = 'table'"
        " ORDER BY list.type, name"  # FTS4 may take its columns from an ordinary table
    ).fetchall()

    def is_wanted(table: str) -> bool:
        return not table.startswith(OURS) and (not names or table.lower() in names)

    tables = [table for table in listed if is_wanted(table[0])]
    if unknown := {*names} - {table[0].lower() for table in tables}:
        raise Refused(f"no such table: {min(unknown)}")
    _require_allowed(Schema.read(connection, allowed), [table[0] for table in tables])
    yield "PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"
    for name, kind, without_rowid, sql in tables:
        if not name.startswith("sqlite_"):
            yield _ended(sql)
            if kind == "virtual":
                yield from _virtual_rows(connection, name, sql)
            else:
                yield from _rows(connection, name, rowids=not without_rowid)
    for name, *_ in listed:  # SQLite's own rows come last, since loading a table changes them
        if name in _SQLITES:
            yield from _sqlites_rows(connection, name, is_wanted)
    found: Any = connection.execute(
        "SELECT name, tbl_name, sql FROM sqlite_schema WHERE type != 'table' AND sql NOT NULL"
    )
    yield from (_ended(sql) for name, table, sql in found if is_wanted(table) and not name.startswith(OURS))
    yield "COMMIT;\n"


def _require_allowed(schema: Schema, tables: list[str]) -> None:
    excluded = schema.excluded() if schema.allowed.limited else {}
    for name in map(folded, tables):
        # SQLite's own tables may stay: the dump has only their rows about the wanted tables.
        if name in excluded and not name.startswith("sqlite_"):
            raise not_allowed(excluded[name])


def _sqlites_rows(connection: SQLiteConnection, name: str, is_wanted: Callable[[str], bool]) -> Iterator[str]:
    """Yield the rows that one of SQLite's own tables has about the wanted tables."""
    before, columns = _SQLITES[name]
    found: Any = connection.execute(f"SELECT {columns} FROM {name}")
    if rows := [row for table, *row in found if is_wanted(table)]:
        yield before.format(",".join(row[0] for row in rows))
        yield from (f'INSERT INTO "{name}" VALUES({",".join(row)});\n' for row in rows)


def _ended(sql: str) -> str:
    """Return a definition with its semicolon, which a comment at its end would swallow."""
    return f"{sql if apsw.complete(f'{sql};') else without_comments(sql)};\n"


def _literal(value: bytes | str, encoding: str) -> str:
    if isinstance(value, str):
        return value
    value = value if encoding == "UTF-8" else value.decode(encoding, "surrogatepass").encode(errors="surrogatepass")
    text = value.decode(errors="replace")
    if "\0" in text or "\ufffd" in text:
        return f"CAST(X'{value.hex()}' AS TEXT)"
    literal = apsw.format_sql_value(text).replace("\r\n", "\ufffd\n")  # the shell drops a CR at the end of a line
    return f"replace({literal},char(65533),char(13))" if "\r\n" in text else literal


def _name_of_rowid(connection: SQLiteConnection, name: str, described: list[Any]) -> str | None:
    """Return a name for a table's rowid, or None if a column is the rowid, or columns have taken all its names."""
    key_index = connection.execute("SELECT 1 FROM pragma_index_list(?) WHERE origin = 'pk'", (name,)).fetchall()
    if any(key for _, key, _ in described) and not key_index:  # an INTEGER PRIMARY KEY is the rowid
        return None
    taken = {column.lower() for column, _, _ in described}
    return next((each for each in _ROWID if each not in taken), None)


def _rows(connection: SQLiteConnection, name: str, *, rowids: bool, kind: str = "") -> Iterator[str]:
    """Yield an INSERT for each row. ``kind`` is the module of a virtual table.

    If the table has ``rowids``, an INSERT names the rowid where SQLite would choose another one, and always in a
    virtual table.
    """
    table = quoted(name)
    described: Any = connection.execute("SELECT name, pk, hidden FROM pragma_table_xinfo(?)", (name,)).fetchall()
    columns = [quoted(column) for column, _, hidden in described if not hidden]
    if kind == "fts4" and described[-1][0] != "__langid":  # the hidden column of the option `languageid`
        columns.append(quoted(described[-1][0]))
    rowid = _name_of_rowid(connection, name, described) if rowids else None
    values = ", ".join(_VALUE.format(column) for column in columns)
    order = f"ORDER BY {rowid}" if rowid else ""
    rows: Any = connection.execute(f"SELECT {rowid or 'NULL'}, {values} FROM {table} {order}")
    expected = 1
    encoding = connection.pragma("encoding")
    for number, *stored in rows:
        row = (_literal(value, encoding) for value in stored)
        if rowid is None or (number == expected and not kind):
            yield f"INSERT INTO {table} VALUES({','.join(row)});\n"
        else:
            yield f"INSERT INTO {table}({rowid},{','.join(columns)}) VALUES({number},{','.join(row)});\n"
        expected = (number or 0) + 1


def _virtual_rows(connection: SQLiteConnection, name: str, sql: str) -> Iterator[str]:
    words = list(tokens(sql))
    using = next(place for place, word in enumerate(words) if word.text.upper() == "USING")
    module = words[using + 1].name.lower()
    content = _CONTENT.search("".join(word.text for word in words)) if module in {"fts4", "fts5"} else None
    if content and content[1]:
        raise Refused(f"the search index {name} has no content that can be dumped as SQL: use a SQLite file instead")
    if content:
        _require_same_words(connection, quoted(name), module)
    if module == "fts5":
        settings = f"SELECT quote(k), quote(v) FROM {quoted(f'{name}_config')} WHERE k != 'version'"
        for key, value in connection.execute(settings).fetchall():
            yield f"INSERT INTO {quoted(name)}({quoted(name)},rank) VALUES({key!s},{value!s});\n"
    if module not in _DERIVED:
        yield from _rows(connection, name, rowids=module in {*_SEARCHES, "geopoly"}, kind=module)


def _require_same_words(connection: SQLiteConnection, index: str, module: str) -> None:
    """Raise Refused unless a search index matches its external content, from which a dump builds it anew."""
    rank = (", rank", ", 1") if module == "fts5" else ("", "")  # https://sqlite.org/fts5.html, "integrity-check"
    try:
        connection.execute(f"INSERT INTO {index}({index}{rank[0]}) VALUES('integrity-check'{rank[1]})")
    except (apsw.CorruptError, apsw.SQLError) as error:
        raise Refused(
            f"the search index {index} differs from its content table, so it cannot be copied as SQL: use a SQLite "
            f"file. If it should index all rows, run INSERT INTO {index}({index}) VALUES('rebuild') at the source"
        ) from error
