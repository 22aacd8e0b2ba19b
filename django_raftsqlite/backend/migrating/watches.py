"""What a database stores for the change feed, and how that follows the schema.

Four triggers on each watched table append to :data:`CHANGES`. They fire when a write is applied, so the ids are
consecutive and in commit order.

:data:`WATCHED` lists the watched tables, since a rebuild drops their triggers. For each, it has the table's SQL, and
in ``since`` the id from which on the triggers have seen all changes.

In a change, the name of the operation is followed by a JSON object. If the table has several foreign keys, and so may
link two other tables, the object has the values of those keys. Otherwise it is empty.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import apsw
from django.db import NotSupportedError, ProgrammingError
from django.db.backends.utils import strip_quotes

from ...core.exceptions import Error
from ...core.sqlite import service_tables
from ...core.sqlite.text import folded, has_keyword, names, quoted, traits
from ..gateway import NodeStatus, gateway
from .rebuild import Participant

MOST_KEPT = 100_000
"""The number of changes that are kept. The older ones are deleted after every :data:`DELETED_AT_ONCE` new ones."""
DELETED_AT_ONCE = 100

CHANGES = service_tables.CHANGES
WATCHED = service_tables.WATCHED
NEWEST = service_tables.NEWEST
POSITIONS = "raftsqlite_followers"
"""The consumers' positions. No trigger writes them, so they are in an ordinary table."""
LOCK = "follower "
"""The prefix of a consumer's lock."""

EXISTS = f"SELECT 1 FROM pragma_table_info('{WATCHED}') LIMIT 1"
_TRIGGERS = f"sqlite_schema WHERE type = 'trigger' AND name GLOB '{CHANGES}_on_*'"
_TRIGGERS_OF = f"SELECT name, sql FROM {_TRIGGERS} AND tbl_name = ?1 COLLATE NOCASE"
_FIRING_FIRST = f"""{_TRIGGERS_OF} AND rowid > (SELECT ifnull(max(rowid), 0) FROM sqlite_schema
    WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE AND {service_tables.NOT_DERIVED})"""
"""Selects our triggers on a table that are newer than all of the project's.

Ours must be: SQLite fires the newest trigger first, and a `RAISE(IGNORE)` in one of the project's skips the rest.
"""
_DEFINITION = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND rootpage AND name = ?1 COLLATE NOCASE"
_COLUMNS = "SELECT name FROM pragma_table_info(?1)"
_FOREIGN_KEYS = f"""{_COLUMNS} WHERE name GLOB '*_id' OR name IN (SELECT "from" FROM pragma_foreign_key_list(?1))"""


class Watched:
    """A base of the watched models in a migration's state. Unlike an option, makemigrations does not compare it."""


def table_of(model: Any) -> str:
    """Return the unquoted name of a model's table."""
    return strip_quotes(model._meta.db_table)


def fits(editor: Any, model: Any) -> bool:
    """Return whether the model's table exists, and has the model's primary key."""
    key = [folded(quoted(field.column)) for field in model._meta.pk_fields]
    return [*map(folded, _key_of(editor, table_of(model)))] == key


def add_watch(editor: Any, model: Any) -> None:
    """Watch a model's table. Raises NotSupportedError."""
    table = table_of(model)
    key = ", ".join(field.column for field in model._meta.pk_fields)
    with editor.one_transaction():
        if not fits(editor, model):
            raise NotSupportedError(f"{table} cannot be watched: it is no table with the primary key {key}.")
        for name, columns in (
            (CHANGES, "id INTEGER PRIMARY KEY, tbl_name TEXT, pk, operation TEXT"),
            (WATCHED, "name TEXT PRIMARY KEY COLLATE NOCASE, definition TEXT, since INTEGER"),
            (POSITIONS, "name TEXT PRIMARY KEY, tables TEXT, lineage TEXT, id INTEGER"),
        ):
            editor.look_up(f"CREATE TABLE IF NOT EXISTS {name} ({columns}) WITHOUT ROWID")
        editor.look_up(
            f"CREATE TRIGGER IF NOT EXISTS {CHANGES}_limit AFTER INSERT ON {CHANGES} "
            f"WHEN new.id % {DELETED_AT_ONCE} = 0 BEGIN DELETE FROM {CHANGES} WHERE id <= new.id - {MOST_KEPT}; END"
        )
        editor.look_up(f"INSERT OR IGNORE INTO {WATCHED} VALUES (?, '', 0)", table)
        update_watches(editor)


def require(editor: Any, model: Any) -> str:
    """Bring a watch up to date, and return its name. An automatic many-to-many table needs only its owner's."""
    look_up = editor.look_up
    table = folded(table_of(model))
    owner = model._meta.auto_created or model
    if not (look_up(EXISTS) and look_up(f"SELECT 1 FROM {WATCHED} WHERE name IN (?, ?)", table, table_of(owner))):
        advice = f'Add Watch("{owner._meta.label}") to a new migration, and run migrate.'
        raise ProgrammingError(f"follow(): the table {table_of(owner)} is not watched. {advice}")
    is_known = look_up(f"SELECT 1 FROM {WATCHED} WHERE name = ?1 AND definition = ({_DEFINITION})", table)
    if not (is_known and fits(editor, model) and dict(look_up(_FIRING_FIRST, table)) == _triggers(editor, table)):
        add_watch(editor, model)
    return table


def remove(editor: Any, table: str) -> None:
    """Stop watching a table, if it is watched."""
    with editor.one_transaction():
        if editor.look_up(EXISTS):
            _drop_triggers(editor, table)
            editor.look_up(f"DELETE FROM {WATCHED} WHERE name = ?", table)


def update_watches(editor: Any, *, final: bool = False) -> None:
    """Give each watched table the triggers for its name and columns, and let its consumers reload if it changed.

    A table that is gone may return within the migration, so it stays on the list until the ``final`` call.
    """
    look_up = editor.look_up
    if editor.collect_sql or not look_up(EXISTS):
        return
    with editor.one_transaction():
        known = dict(look_up(f"SELECT lower(name), definition FROM {WATCHED}"))
        stale = []
        moved = look_up(f"SELECT lower(tbl_name), 1 FROM {_TRIGGERS}")  # triggers move with a renamed table
        for table in sorted({*known, *dict(moved)}):
            if found := look_up(_DEFINITION, table):
                stored = dict(look_up(_FIRING_FIRST, table))
                wanted = _triggers(editor, table)
                if (reloads := known.get(table) != found[0][0] or stored.keys() != wanted.keys()) or stored != wanted:
                    _drop_triggers(editor, table)
                    stale.append((table, found[0][0], wanted, reloads))
            elif final:
                remove(editor, table)
        for table, definition, wanted, reloads in stale:
            for sql in wanted.values():
                look_up(sql)
            if reloads:
                look_up(f"INSERT INTO {CHANGES} VALUES ({NEWEST} + 1, ?, NULL, 'reload')", table)
                look_up(f"REPLACE INTO {WATCHED} VALUES (?, ?, {NEWEST})", table, definition)


def keeping_watches(editor: Any, execute: Callable[..., Any], sql: str, *others: Any) -> Any:
    """Wrap a migration's statement, so that an ALTER TABLE and its effect on the watches commit together."""
    if editor._rebuild is not None or traits(sql).verb != "ALTER" or not editor.look_up(EXISTS):
        return execute(sql, *others)
    with editor.one_transaction():
        for table in names(sql) if has_keyword(sql, "DROP") else ():  # SQLite keeps a column that a trigger names
            _drop_triggers(editor, table)
        result = execute(sql, *others)
        update_watches(editor)
    return result


class KeepingWatches(Participant):
    """Gives a rebuilt table its triggers back, within the rebuild's transaction."""

    @contextmanager
    def around(self) -> Iterator[None]:
        yield
        update_watches(self.editor)


def _key_of(editor: Any, table: str) -> list[str]:
    """Return the quoted columns of the primary key. A table has none while a migration replaces its key."""
    found = editor.look_up(f"{_COLUMNS} WHERE pk ORDER BY pk", table)
    return [quoted(name) for (name,) in found] or ["_rowid_"]


def _drop_triggers(editor: Any, table: str) -> None:
    for name, _ in editor.look_up(_TRIGGERS_OF, table):
        editor.look_up(f"DROP TRIGGER {quoted(name)}")


def _triggers(editor: Any, table: str) -> dict[str, str]:
    """Return a table's triggers by their names. A change of the key is a delete and an insert."""

    def values(columns: Sequence[str], *rows: str) -> str:
        listed = (f"{row}.{column}" for row in rows for column in columns)
        parts = ", ".join(f"iif(typeof({each}) = 'blob', json_array(hex({each})), {each})" for each in listed)
        return f"json_array({parts})"

    def append(operation: str, *rows: str) -> str:
        pk = f"{rows[-1]}.{key[0]}" if len(key) == 1 else values(key, rows[-1])
        pairs = (f"{apsw.format_sql_value(end.lower())}, {values([quoted(end)], *rows)}" for (end,) in ends)
        more = f" || json_object({', '.join(pairs) * (len(ends) > 1)})"
        change = f"{NEWEST} + 1, {apsw.format_sql_value(table)}, {pk}, '{operation}'{more}"
        return f"INSERT INTO {CHANGES} VALUES ({change});"

    key = _key_of(editor, table)
    ends = editor.look_up(_FOREIGN_KEYS, table)
    old, new = ([f"{row}.{quoted(name)}" for (name,) in editor.look_up(_COLUMNS, table)] for row in ("old", "new"))
    differs = " OR ".join(  # of whole rows, since a long OR would be too deep; only their types tell 1 from 1.0
        f"({', '.join(map(form.format, old))}) IS NOT ({', '.join(map(form.format, new))})"
        for form in ("{} COLLATE BINARY", "typeof({})")
    )
    rekeyed = " OR ".join(f"old.{column} IS NOT new.{column} COLLATE BINARY" for column in key)
    updated = f"NOT ({rekeyed}) AND ({differs})"
    on = f"ON {quoted(table)}"
    aliases = ", ".join([*key, "rowid", "_rowid_", "oid"])
    kinds = {
        "insert": (f"INSERT {on}", append("insert", "new")),
        "update": (f"UPDATE {on} WHEN {updated}", append("update", "old", "new")),
        "rekey": (f"UPDATE OF {aliases} {on} WHEN {rekeyed}", append("delete", "old") + append("insert", "new")),
        "delete": (f"DELETE {on}", append("delete", "old")),
    }
    return {
        (name := f"{CHANGES}_on_{kind}_{table}"): f"CREATE TRIGGER {quoted(name)} AFTER {event} BEGIN {body} END"
        for kind, (event, body) in kinds.items()
    }


def from_json(values: list[Any]) -> list[Any]:
    """Return the values that a trigger has written as JSON. That has no bytes, so those are in a list, as hex."""
    return [bytes.fromhex(each[0]) if isinstance(each, list) else each for each in values]


def read_consumers(alias: str, status: NodeStatus) -> dict[str, dict[str, Any]]:
    """Return whether each consumer is "running", and its "lag" in changes, or nothing if the node cannot be read."""
    held = {lock["name"] for lock in status.get("locks", ()) if lock["holder"]}
    try:
        rows = gateway(alias).rows(f"SELECT name, {NEWEST} - id FROM {POSITIONS}") if status.get("ready") else []
    except Error:  # nothing is watched, or the status names the node's trouble
        return {}
    return {name: {"lag": lag, "running": LOCK + name in held} for name, lag in rows}
