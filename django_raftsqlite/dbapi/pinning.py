"""Pinning: writing the ids that an INSERT returned into its SQL, so that a rerun returns the same ids."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import Any, NamedTuple

import apsw

from ..sqlite.entry import Row, Statement
from ..sqlite.text import Token, located_tokens, quoted, tokens

_ROWID_NAMES = frozenset({"rowid", "oid", "_rowid_"})
_KEY = """
SELECT t.name, c.name, t.sql FROM sqlite_schema AS t, pragma_table_info(t.name) AS c
WHERE t.type = 'table' AND t.name = ? COLLATE NOCASE AND c.pk
AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name) WHERE origin = 'pk')
"""


class CannotPin(Exception):
    """An INSERT may have returned new ids that cannot be reserved."""


class Key(NamedTuple):
    """A table's INTEGER PRIMARY KEY.

    ``reservable`` is true if the table has AUTOINCREMENT and no ON CONFLICT clause.
    """

    table: str
    column: str
    reservable: bool


class Pin(NamedTuple):
    """An INSERT rewritten to name its new ids explicitly, so that a rerun inserts the same ids.

    Other writers cannot get those ids once the AUTOINCREMENT counter of ``table`` is raised to ``highest``.
    """

    sql: str
    table: str
    highest: int


class _Value(NamedTuple):
    """An item of a parenthesized SQL list: its tokens, its offset in the SQL, and how many ``?`` precede the item."""

    tokens: list[Token]
    start: int
    parameters_before: int


class _Insert(NamedTuple):
    """The parts of ``INSERT INTO table (columns) VALUES (...), ... RETURNING columns``."""

    table: str
    columns: list[_Value]
    rows: list[list[_Value]]
    returned: list[str]


def read_key(connection: apsw.Connection, table: str) -> Key | None:
    """Return the column that is an alias for the table's rowid, or None if there is none."""
    rows: Any = connection.execute(_KEY, (table,)).fetchall()
    return next((Key(name, column, _is_reservable(sql)) for name, column, sql in rows), None)


@lru_cache(maxsize=256)
def _is_reservable(definition: str) -> bool:
    words = [token.text.upper() for token in tokens(definition) if token.kind == "word"]
    return "AUTOINCREMENT" in words and ("ON", "CONFLICT") not in pairwise(words)


def pin(statement: Statement, rows: Sequence[Row], key_of: Callable[[str], Key | None]) -> Pin | None:
    """Rewrite an INSERT that returned ``rows`` to use explicit ids. Return None if the rows contain no new id.

    Only a simple INSERT ... VALUES ... RETURNING is supported; raise CannotPin otherwise, or if the ids cannot be
    reserved. OR REPLACE and upserts are excluded for safety. If another transaction took the same id, a rerun would
    overwrite that row and still give the same result, so the conflict would go unnoticed.
    """
    insert = _parse(statement.sql)
    key = key_of(insert.table)
    if not _ROWID_NAMES.isdisjoint(insert.returned) or len(rows) != len(insert.rows):
        raise CannotPin
    if key is None or (column := key.column.lower()) not in insert.returned:
        return None
    names = [value.tokens[0].name.lower() for value in insert.columns]
    given = [row[names.index(column)] for row in insert.rows] if column in names else []
    if given and all(_is_explicit(value, statement) for value in given):
        return None
    if not key.reservable or not _ROWID_NAMES.isdisjoint(names) or any(_text(value) != "NULL" for value in given):
        raise CannotPin
    ids: list[Any] = sorted(row[insert.returned.index(column)] for row in rows)
    if given:
        edits = [(value.start, len("NULL"), str(each)) for value, each in zip(given, ids, strict=True)]
    else:
        edits = [(insert.columns[0].start, 0, f"{quoted(key.column)}, ")]
        edits += [(row[0].start, 0, f"{each}, ") for row, each in zip(insert.rows, ids, strict=True)]
    return Pin(_edited(statement.sql, edits), key.table, ids[-1])


def reservation(table: str, highest: int) -> list[tuple[str, tuple[str, int]]]:
    """Return the statements that raise a table's AUTOINCREMENT counter to ``highest``.

    Two statements are needed because ``sqlite_sequence`` has no key, and initially no row for the table.
    """
    absent = "NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE name = ?1)"
    return [
        ("UPDATE sqlite_sequence SET seq = max(seq, ?2) WHERE name = ?1", (table, highest)),
        (f"INSERT INTO sqlite_sequence (name, seq) SELECT ?1, ?2 WHERE {absent}", (table, highest)),
    ]


def _text(value: _Value) -> str:
    return " ".join(token.text for token in value.tokens).upper()


def _is_explicit(value: _Value, statement: Statement) -> bool:
    """Return whether a value is a number, or a parameter that is not NULL."""
    parameters = statement.parameters
    if _text(value) != "?":
        return _text(value).removeprefix("- ").isdecimal()
    return isinstance(parameters, (tuple, list)) and parameters[value.parameters_before] is not None


def _edited(sql: str, edits: list[tuple[int, int, str]]) -> str:
    """Apply edits, sorted by position, to ``sql``. Each edit is (position, replaced length, new text)."""
    parts, done = [], 0
    for start, length, text in edits:
        parts += [sql[done:start], text]
        done = start + length
    return "".join([*parts, sql[done:]])


def _parse(sql: str) -> _Insert:
    """Parse a simple INSERT that SQLite has already accepted. Raise CannotPin for any other form of statement."""
    outer: list[Token] = []
    lists: list[list[_Value]] = []
    depth = parameters = 0
    before = Token("other", "")
    for start, token in located_tokens(sql):
        if token.text in {":", "@", "$"} or (before.text == "?" and token.text.isdecimal()):
            raise CannotPin  # Only unnumbered ? parameters can be counted by position.
        depth -= token.text == ")"
        if depth == 0:
            outer.append(token)
            if token.text == "(":
                lists.append([])
        elif depth > 1 or token.text != ",":
            if depth == 1 and before.text in {"(", ","} and token.text != ")":
                lists[-1].append(_Value([], start, parameters))
            lists[-1][-1].tokens.append(token)
        depth += token.text == "("
        parameters += token.text == "?"
        before = token
    words = [token.text.upper() for token in outer]
    shape = ["(", ")", "VALUES", *(["(", ")", ","] * (len(lists) - 1))[:-1], "RETURNING"]
    if words[:2] != ["INSERT", "INTO"] or len(lists) < 2 or words[3 : 3 + len(shape)] != shape:
        raise CannotPin
    return _Insert(outer[2].name, lists[0], lists[1:], _names(outer[3 + len(shape) :]))


def _names(clause: list[Token]) -> list[str]:
    """Return the columns of a RETURNING clause in lower case. Raise CannotPin if an item is not a column name."""
    names = []
    for token, following in pairwise([*(each for each in clause if each.text != ";"), Token("other", ",")]):
        is_name = token.kind in {"word", "quoted"}
        if is_name and following.text == ",":
            names.append(token.name.lower())
        elif not (is_name and following.text == ".") and token.text not in {",", "."}:
            raise CannotPin
    return names
