"""The part of both schema editors that keeps the triggers and tables in line with the stubs."""

from __future__ import annotations

from itertools import islice
from typing import Any

from django.db.backends.sqlite3.schema import DatabaseSchemaEditor

from ...common.protocols import INVERTED_INDEXES_SINCE
from ...gateway import Gateway
from ...sqlite.service_tables import INVERTED
from ...sqlite.tables import read_protocol
from ...sqlite.text import folded, quoted, tokens
from . import catalog
from .catalog import INDEXES, PENDING, Build, Index, LookUp


class InvertedIndexEditor(DatabaseSchemaEditor):
    """A schema editor whose subclass calls :meth:`update_inverted_indexes` before it exits."""

    look_up: LookUp
    _has_executed = False

    def execute(self, sql: Any, params: Any = ()) -> None:
        if not self.collect_sql:
            sql, self._has_executed = str(sql), True
            match [folded(token.name) for token in islice(tokens(sql), 6)]:
                case ["alter", "table", table, "drop", "column", column]:
                    self._release(table, column)
                case ["alter", "table", table, "drop", column, *_]:
                    self._release(table, column)
        super().execute(sql, params)

    def _release(self, table: str, column: str) -> None:
        """Drop a column's indexes, as PostgreSQL does. SQLite refuses to drop what a stub or a trigger names."""
        for definition, name in list(catalog.declared(self.look_up)):
            if folded(definition.table) == table and column in map(folded, definition.term.columns):
                self.look_up(f"DROP INDEX IF EXISTS {quoted(name)}")
        reconcile(self, creates=False)

    def update_inverted_indexes(self) -> None:
        """Follow the changes that this editor has made."""
        if self._has_executed:
            reconcile(self, creates=getattr(self.connection, "compatibility", None) == "postgresql")


def is_supported(connection: Any) -> bool:
    """Return whether all members know that the triggers and tables take no part in row locks."""
    with connection.wrap_database_errors, Gateway.behind(connection).reading() as reader:
        return read_protocol(reader) >= INVERTED_INDEXES_SINCE


def reconcile(editor: Any, *, creates: bool) -> None:
    """Forget each index that lacks its stub or its triggers. With ``creates``, begin one for each remaining stub.

    Rows may have been written while the triggers were missing, so new triggers never come with old entries.
    """
    look_up = editor.look_up
    wanted, indexes = dict(catalog.declared(look_up)), catalog.stored(look_up)
    intact = {index.definition: index.name for index in indexes if index.is_intact(look_up)}
    if wanted == intact and len(intact) == len(indexes):
        return
    with editor.one_transaction():
        wanted = dict(catalog.declared(look_up))
        for index in catalog.stored(look_up):
            if index.definition not in wanted or not index.is_intact(look_up):
                _forget(look_up, index.definition)
            elif (name := wanted.pop(index.definition)) != index.name:
                index._replace(name=name).save(look_up)
        if creates and wanted and is_supported(editor.connection):
            for table, columns in catalog.TABLES.items():
                look_up(f"CREATE TABLE IF NOT EXISTS {table} ({columns}) WITHOUT ROWID")
            for definition, name in wanted.items():
                _begin(look_up, definition, name)


def _forget(look_up: LookUp, definition: catalog.Definition) -> None:
    """Remove an index. Its entries may be many, and are left to the upkeep."""
    for name in definition.triggers:
        look_up(f"DROP TRIGGER IF EXISTS {name}")
    for table in (INDEXES, PENDING):
        look_up(f"DELETE FROM {table} WHERE id = ?", definition.id)


def _begin(look_up: LookUp, definition: catalog.Definition, name: str) -> None:
    _forget(look_up, definition)  # another tool may have copied the triggers without the tables
    for statement in definition.triggers.values():
        look_up(statement)
    has_rows = look_up(f"SELECT 1 FROM {quoted(definition.table)} LIMIT 1")
    Index(name, definition, definition.version, serving=None if has_rows else Build.new()).save(look_up)


def remove_all(editor: Any) -> None:
    """Drop all triggers and tables."""
    query = "SELECT type, name FROM sqlite_schema WHERE name GLOB ?"
    if editor.look_up(query, f"{INVERTED}_*"):
        with editor.one_transaction():
            for kind, name in editor.look_up(query, f"{INVERTED}_*"):
                editor.look_up(f"DROP {kind} {quoted(name)}")
