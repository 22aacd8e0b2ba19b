"""Emulates the statements by which a migration reads or sets a sequence of ids on PostgreSQL, such as `setval()`.

They are carried out on the table ``sqlite_sequence``. SQLite stores only the last id that it gave, and never gives an
id below the table's highest. See https://www.postgresql.org/docs/18/functions-sequence.html.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from django.db import DatabaseError

from ...core.sqlite.text import folded, without_comments
from ..own_sql import running_own
from .advice import is_foreign

_NAME = r'(?:public\.)?"?([\w$]+)"?'
_NAME_LENGTH = 63
_RESTART = r" +RESTART(?: +WITH)? *(\d*)"
_KEYS = """
SELECT t.name, c.name FROM sqlite_schema AS t, pragma_table_info(t.name) AS c
WHERE t.type = 'table' AND t.sql LIKE '%AUTOINCREMENT%' AND c.pk
"""


class _NoSequence(Exception):
    """A statement is none of the known ones, or its sequence belongs to no table."""


def with_sequences(editor: Any, execute: Callable[..., Any], sql: str, params: Any, *others: Any) -> Any:
    """Wrap a migration's statement. It is translated only if SQLite does not understand it."""
    try:
        return execute(sql, params, *others)
    except DatabaseError as error:
        many, _ = others
        if not is_foreign(error) or many or not re.search("(?i)_seq|restart|setval", sql):
            raise
        if isinstance(params, Mapping):
            sql %= {name: editor.quote_value(value) for name, value in params.items()}
        elif params is not None:
            sql %= tuple(map(editor.quote_value, params))
        with suppress(_NoSequence):
            with editor.one_transaction():
                answer = _run(editor, without_comments(sql).strip("; "))
            with running_own(editor.connection, answer):
                return execute(answer, None, *others)
        raise


def _run(editor: Any, sql: str) -> str:
    """Do what a statement asks for, and return the query that gives its answer."""
    sql = re.sub(r'(?i)"?\b(?:pg_catalog|public)"?\.|:: *(?:regclass|text|bigint|integer|int)\b', "", sql)
    sql = re.sub(r"(?i)\bGREATEST *\(", "pg1_extreme(1, ", sql)
    sql = re.sub(
        rf"(?i)pg_get_serial_sequence *\( *'{_NAME}' *, *'(\w+)' *\)",
        lambda found: f"'public.{_sequence(found[1], found[2])}'",
        sql,
    )
    sql = re.sub(rf"(?i)\bFROM +{_NAME}(?<=_seq)\b\"?", lambda found: f"FROM {_as_table(editor, found[1])}", sql)
    if found := re.fullmatch(rf"(?i)ALTER +SEQUENCE +(?:IF +EXISTS +)?{_NAME}{_RESTART}", sql):
        return _set(editor, found[1], int(found[2] or 1), is_called=False)
    if found := re.fullmatch(rf"(?i)ALTER +TABLE +{_NAME} +ALTER +(?:COLUMN +)?{_NAME}{_RESTART}", sql):
        return _set(editor, _sequence(found[1], found[2]), int(found[3] or 1), is_called=False)
    if found := re.fullmatch(rf"(?i)SELECT +(nextval|currval) *\( *'{_NAME}' *\)", sql):
        return _set(editor, found[2], _last_id(editor, found[2]) + (found[1].lower() == "nextval"))
    if found := re.fullmatch(rf"(?i)SELECT +setval *\( *'{_NAME}' *,(.+)", sql):
        # SQLite computes the other arguments, with the statement's own FROM.
        match editor.look_up(f"SELECT json_array({found[2]}") or [["[null]"]]:
            case [*_, [str(arguments)]]:
                return _set(editor, found[1], *json.loads(arguments))
    elif re.match(r"(?i)SELECT +('[^']*'$|.*last_value)", sql):
        return sql
    raise _NoSequence


def _as_table(editor: Any, sequence: str) -> str:
    last = _last_id(editor, sequence)
    return f"(SELECT {max(last, 1)} AS last_value, {last > 0} AS is_called)"


def _sequence(table: str, column: str) -> str:
    """Return the name that PostgreSQL gives the sequence of a column."""
    suffix = f"_{column}_seq"
    return folded(table[: _NAME_LENGTH - len(suffix)] + suffix)


def _table(editor: Any, sequence: str) -> str:
    tables = [table for table, column in editor.look_up(_KEYS) if _sequence(table, column) == folded(sequence)]
    if len(tables) != 1:
        raise _NoSequence
    return str(tables[0])


def _last_id(editor: Any, sequence: str) -> int:
    query = "SELECT ifnull(max(seq), 0) FROM sqlite_sequence WHERE name = ?"
    return int(editor.look_up(query, _table(editor, sequence))[0][0])


def _set(editor: Any, sequence: str, value: int | str | None, is_called: object = True) -> str:
    """Do what ``setval()`` does, and return the query that gives its answer."""
    table = _table(editor, sequence)
    # For example, the value was `max(id)` of an empty table.
    if value is None:
        return "SELECT NULL"
    last = int(value) - bool(re.fullmatch(r"(?i) *(0|f|false|n|no|off) *", str(is_called)))
    editor.look_up("DELETE FROM sqlite_sequence WHERE name = ?", table)
    editor.look_up(f"INSERT INTO sqlite_sequence VALUES (?, {last})", table)
    return f"SELECT {int(value)}"
