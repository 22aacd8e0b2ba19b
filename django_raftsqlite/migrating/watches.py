"""What a database stores for the change feed, and how that follows the schema.

Four triggers on each watched table append to :data:`CHANGES`. They fire at apply, so the ids are consecutive and in
commit order. :data:`WATCHED` lists those tables, since a rebuild drops their triggers. It has each one's definition,
and the id ``since`` which the triggers have seen all changes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import apsw
from django.db import NotSupportedError

from ..common.protocols import CHANGE_FEED_SINCE
from ..exceptions import Error
from ..gateway import Gateway, NodeStatus, gateway
from ..sqlite import service_tables
from ..sqlite.tables import read_protocol
from ..sqlite.text import quoted, traits
from .rebuild import Participant

MOST_KEPT = 100_000
"""The number of changes that are kept. The older ones are deleted after every :data:`DELETED_AT_ONCE` new ones."""
DELETED_AT_ONCE = 100

CHANGES = service_tables.CHANGES
WATCHED = f"{CHANGES}_tables"
FOLLOWERS = "raftsqlite_followers"
"""The followers' positions. No trigger writes them, so they are in an ordinary table."""
LOCK = "follower "
"""The prefix of a follower's lock."""

NEWEST = f"(SELECT ifnull(max(id), 0) FROM {CHANGES})"
EXISTS = f"SELECT 1 FROM pragma_table_info('{WATCHED}') LIMIT 1"
TRIGGERS = f"sqlite_schema WHERE type = 'trigger' AND name GLOB '{CHANGES}_on_*'"
_DEFINITION = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND rootpage AND name = ? COLLATE NOCASE"


def add(editor: Any, table: str, key: Sequence[str]) -> None:
    """Watch a table whose model has its primary key in the columns ``key``. Raises NotSupportedError."""
    with editor.connection.wrap_database_errors, Gateway.behind(editor.connection).reading() as reader:
        if read_protocol(reader) < CHANGE_FEED_SINCE:
            raise NotSupportedError(
                f"Watch needs protocol version {CHANGE_FEED_SINCE}. Start all members with this release, and run "
                "migrate again when `manage.py raft status` shows that version."
            )
    with editor.one_transaction():
        if [*map(str.lower, _key_of(editor, table))] != [quoted(column).lower() for column in key]:
            raise NotSupportedError(
                f"{table} cannot be watched: it is no table with the primary key {', '.join(key)}."
            )
        for name, columns in (
            (CHANGES, "id INTEGER PRIMARY KEY, tbl_name TEXT, pk, operation TEXT"),
            (WATCHED, "name TEXT PRIMARY KEY COLLATE NOCASE, definition TEXT, since INTEGER"),
            (FOLLOWERS, "name TEXT PRIMARY KEY, tables TEXT, lineage TEXT, id INTEGER"),
        ):
            editor.look_up(f"CREATE TABLE IF NOT EXISTS {name} ({columns}) WITHOUT ROWID")
        editor.look_up(
            f"CREATE TRIGGER IF NOT EXISTS {CHANGES}_limit AFTER INSERT ON {CHANGES} "
            f"WHEN new.id % {DELETED_AT_ONCE} = 0 BEGIN DELETE FROM {CHANGES} WHERE id <= new.id - {MOST_KEPT}; END"
        )
        editor.look_up(f"INSERT OR IGNORE INTO {WATCHED} VALUES (?, '', 0)", table)
        update_watches(editor)


def remove(editor: Any, table: str) -> None:
    """Stop watching a table, if it is watched."""
    with editor.one_transaction():
        if editor.look_up(EXISTS):
            _drop_triggers(editor, table)
            editor.look_up(f"DELETE FROM {WATCHED} WHERE name = ?", table)


def update_watches(editor: Any, *, final: bool = False) -> None:
    """Give each watched table the triggers for its present name and key, and let its followers reload if it changed.

    A table that is gone may return within the migration, so it stays on the list until the ``final`` call.
    """
    look_up = editor.look_up
    if editor.collect_sql or not look_up(EXISTS):
        return
    with editor.one_transaction():
        known, stale = dict(look_up(f"SELECT lower(name), definition FROM {WATCHED}")), []
        stored = look_up(f"SELECT lower(tbl_name), sql FROM {TRIGGERS}")  # these move with a renamed table
        for table in sorted({*known, *dict(stored)}):
            if found := look_up(_DEFINITION, table):
                wanted = _triggers(table, _key_of(editor, table))
                if known.get(table) != found[0][0] or {sql for name, sql in stored if name == table} != {*wanted}:
                    _drop_triggers(editor, table)
                    stale.append((table, found[0][0], wanted))
            elif final:
                remove(editor, table)
        for table, definition, wanted in stale:
            for sql in wanted:
                look_up(sql)
            look_up(f"INSERT INTO {CHANGES} VALUES ({NEWEST} + 1, ?, NULL, 'reload')", table)
            look_up(f"REPLACE INTO {WATCHED} VALUES (?, ?, {NEWEST})", table, definition)


def keeping_watches(editor: Any, execute: Callable[..., Any], sql: str, *others: Any) -> Any:
    """Wrap a migration's statement, so that an ALTER TABLE and its effect on the watches commit together."""
    if editor._rebuild is not None or traits(sql).verb != "ALTER" or not editor.look_up(EXISTS):
        return execute(sql, *others)
    with editor.one_transaction():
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
    found = editor.look_up("SELECT name FROM pragma_table_info(?) WHERE pk ORDER BY pk", table)
    return [quoted(name) for (name,) in found] or ["_rowid_"]


def _drop_triggers(editor: Any, table: str) -> None:
    for (name,) in editor.look_up(f"SELECT name FROM {TRIGGERS} AND tbl_name = ? COLLATE NOCASE", table):
        editor.look_up(f"DROP TRIGGER {quoted(name)}")


def _triggers(table: str, key: Sequence[str]) -> list[str]:
    """Return the statements that create a table's triggers. A change of the key is a delete and an insert."""

    def append(row: str, operation: str) -> str:
        values = [f"{row}.{column}" for column in key]
        parts = ", ".join(f"iif(typeof({each}) = 'blob', json_array(hex({each})), {each})" for each in values)
        pk = values[0] if len(key) == 1 else f"json_array({parts})"
        change = f"{NEWEST} + 1, {apsw.format_sql_value(table)}, {pk}, '{operation}'"
        return f"INSERT INTO {CHANGES} VALUES ({change});"

    rekeyed = " OR ".join(f"old.{column} IS NOT new.{column} COLLATE BINARY" for column in key)
    on, names = f"ON {quoted(table)}", ", ".join([*key, "rowid", "_rowid_", "oid"])
    kinds = {
        "insert": (f"INSERT {on}", append("new", "insert")),
        "update": (f"UPDATE {on} WHEN NOT ({rekeyed})", append("new", "update")),
        "rekey": (f"UPDATE OF {names} {on} WHEN {rekeyed}", append("old", "delete") + append("new", "insert")),
        "delete": (f"DELETE {on}", append("old", "delete")),
    }
    return [
        f"CREATE TRIGGER {quoted(f'{CHANGES}_on_{kind}_{table}')} AFTER {event} BEGIN {body} END"
        for kind, (event, body) in kinds.items()
    ]


def split_key(stored: str) -> list[Any]:
    """Return the values in a stored key of several columns. JSON has no bytes, so those are in a list, as hex."""
    return [bytes.fromhex(each[0]) if isinstance(each, list) else each for each in json.loads(stored)]


def read_followers(alias: str, status: NodeStatus) -> dict[str, dict[str, Any]]:
    """Return whether each follower is "running", and its "lag" in changes, or nothing if the node cannot be read."""
    held = {lock["name"] for lock in status.get("locks", ()) if lock["holder"]}
    try:
        rows = gateway(alias).rows(f"SELECT name, {NEWEST} - id FROM {FOLLOWERS}") if status.get("ready") else []
    except Error:  # nothing is watched, or the status names the node's trouble
        return {}
    return {name: {"lag": lag, "running": LOCK + name in held} for name, lag in rows}
