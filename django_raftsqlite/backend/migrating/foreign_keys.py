"""Stands in for SQLite's foreign keys, which are off during a migration.

It runs their ON DELETE actions, and finds the tables whose foreign keys must be checked at the end.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from itertools import islice
from typing import Any

from ...core.driver.errors import borrowed
from ...core.sqlite.service_tables import DERIVED, NOT_DERIVED
from ...core.sqlite.text import DML, Token, folded, outer_tokens, quoted, target_table, tokens, traits
from ...dbapi import Connection
from ..own_sql import is_own, running_own
from .stored import savepoint

_REFERENCES = """
SELECT child.name, lower(key."table"),
    key."to" IS NOT NULL AND NOT EXISTS (SELECT 1 FROM pragma_table_info(key."table") WHERE pk AND name = key."to")
FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS key
WHERE child.type = 'table' AND child.sql NOT LIKE 'CREATE VIRTUAL%'
"""
"""For each foreign key: its table, the table that it refers to, and whether it needs a unique index there."""

_ACTIONS = """
SELECT child.name, group_concat(format('"%w"', key."from")),
    group_concat(format('quote("%w")', parent.name), ' || '','' || '),
    iif(on_delete = 'CASCADE', NULL, group_concat(ifnull(iif(on_delete = 'SET NULL', NULL, own.dflt_value), 'NULL')))
FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS key,
    pragma_table_xinfo(child.name) AS own, pragma_table_xinfo(?1) AS parent
WHERE child.type = 'table' AND child.sql LIKE '%DELETE%' AND key."table" = ?1 COLLATE NOCASE
AND on_delete NOT IN ('NO ACTION', 'RESTRICT') AND own.name = key."from"
AND ifnull(parent.name = key."to" COLLATE NOCASE, parent.pk = key.seq + 1) GROUP BY child.name, key.id
"""
"""For each ON DELETE action: the child table, its columns, SQL for a parent's key as literals, and values to set."""
_KEYS_PER_STATEMENT = 500

_WITH_TRIGGERS = f"SELECT lower(tbl_name) FROM sqlite_schema WHERE type = 'trigger' AND {NOT_DERIVED}"
_HEAD = 12
"""The number of tokens within which a statement names its table and its action."""


class WrittenTables:
    """Observes the writes of a connection until :meth:`close`. Owned by the connection's thread.

    ``names`` are the tables that were written, renamed or dropped, in lower case. ``recorded_migration`` says whether
    a row was added to Django's table of applied migrations.
    """

    def __init__(self, driver: Connection) -> None:
        self.driver = driver
        self.names: set[str] = set()
        self.recorded_migration = False
        # The triggers are read now, because a rebuild drops triggers that may have fired. Within a transaction, a
        # separate reader is used, so as not to take the write lock yet. Outside of one, the driver itself reads,
        # because each further connection must parse the whole schema again after each change.
        with borrowed(driver.node.readers) if driver.in_transaction else nullcontext(driver) as reader:
            found = reader.execute(_WITH_TRIGGERS).fetchall()
        self._with_triggers = {name for (name,) in found}
        self._created_trigger = False
        self._dropped_index = False
        driver.write_observers.append(self._note)

    def close(self) -> None:
        self.driver.write_observers.remove(self._note)

    @contextmanager
    def ignoring(self) -> Iterator[None]:
        """Ignore the writes within the block. The caller knows that they change no foreign key."""
        before = set(self.names)
        yield
        self.names = before

    def to_check(self) -> list[str] | None:
        """Return the tables that may have a broken foreign key, or None if a trigger may have written anywhere."""
        if not self.names and not self._dropped_index:
            return []
        if (self._created_trigger and self.names) or self.names & self._with_triggers:
            return None
        return sorted(
            {
                child
                for child, parent, needs_index in self.driver.execute(_REFERENCES).fetchall()
                if folded(child) in self.names or parent in self.names or (needs_index and self._dropped_index)
            }
        )

    def _note(self, sql: str) -> None:
        verb = traits(sql).verb
        head = list(islice((token for token in tokens(sql) if token.text != ";"), 1, _HEAD))
        words = [token.text.upper() for token in head]
        if verb in DML:
            table = target_table(sql)
            self.names.add(table)
            self.recorded_migration |= (verb, table) == ("INSERT", "django_migrations")
        elif verb == "CREATE":
            self._created_trigger |= "TRIGGER" in words[:2] and not head[1].name.startswith(DERIVED)
        elif verb == "DROP" and words[:1] == ["INDEX"]:
            self._dropped_index = True
        elif verb == "DROP" and words[:1] == ["TABLE"]:
            self.names.add(_table(head[3:] if words[1:3] == ["IF", "EXISTS"] else head[1:]))
        elif verb == "ALTER":
            action = 4 if words[2:3] == ["."] else 2
            if words[action : action + 2] == ["RENAME", "TO"]:
                self.names |= {_table(head[1:]), _table(head[action + 2 :])}
            elif {"REFERENCES", "DEFAULT"} <= {token.text.upper() for token in tokens(sql)}:
                self.names.add(_table(head[1:]))


def cascading(editor: Any, execute: Callable[..., Any], sql: str, *others: Any) -> Any:
    """Wrap a migration's statement, so that a DELETE has the ON DELETE actions of the foreign keys.

    Foreign keys cannot simply be on, because the DROP TABLE of a rebuild would then delete all children.
    """
    table = target_table(sql) if traits(sql).verb == "DELETE" else ""
    actions = table and editor.look_up(_ACTIONS, table)
    params, many, context = others
    connection = editor.connection
    is_the_orms = is_own(connection, sql, params)
    if not actions or not (editor.skips_foreign_sql or is_the_orms):
        return execute(sql, *others)  # raw SQL that was written for SQLite may rely on having no actions
    cursor = context["cursor"].cursor
    rows = []
    prepared = None
    with savepoint(editor), connection.wrap_database_errors:
        connection.connection.keep_turn()
        for each in params if many else [params]:
            prepared = None if is_the_orms else connection._prepare(sql, each, connection)
            text, values = (sql, each) if prepared is None else prepared[:2]
            with running_own(connection):
                rows += cursor.execute(_with_keys(text, actions), values)
        _act(editor, actions, [row[-len(actions) :] for row in rows])
    cursor.rowcount = len(rows)
    cursor.description = (cursor.description or ())[: -len(actions)] or None
    own_rows = [row[: -len(actions)] for row in rows if cursor.description]
    cursor._rows = iter(own_rows) if prepared is None else prepared.converted(own_rows, connection)
    return cursor


def _with_keys(sql: str, actions: list[Any]) -> str:
    """Return a DELETE that also returns the key of each row, once for each action."""
    places = {token.text.upper(): start for start, token in outer_tokens(sql)}
    end = min(places.get(word, len(sql)) for word in ("ORDER", "LIMIT", ";"))
    return f"{sql[:end]}\n{',' if 'RETURNING' in places else 'RETURNING'} {_keys(actions)} {sql[end:]}"


def _act(editor: Any, actions: list[Any], deleted: list[Any]) -> None:
    """Run the actions for deleted rows, and then those for their children. A row has one key for each action."""
    pending = [(actions, deleted)]
    while pending:
        actions, deleted = pending.pop()
        for place, (child, columns, _, values) in enumerate(actions):
            table = quoted(child)
            further = [] if values else editor.look_up(_ACTIONS, child)
            write = f"UPDATE {table} SET ({columns}) = ({values})" if values else f"DELETE FROM {table}"
            for start in range(0, len(deleted), _KEYS_PER_STATEMENT):
                keys = ", ".join(f"({row[place]})" for row in deleted[start : start + _KEYS_PER_STATEMENT])
                returning = f" RETURNING {_keys(further)}" if further else ""
                pending.append((further, editor.look_up(f"{write} WHERE ({columns}) IN ({keys}){returning}")))


def _keys(actions: list[Any]) -> str:
    return ", ".join(key for _, _, key, _ in actions)


def _table(words: list[Token]) -> str:
    """Return the name of the table with which the tokens begin, without its schema."""
    if len(words) > 2 and words[1].text == ".":
        words = words[2:]
    return folded(words[0].name) if words else ""
