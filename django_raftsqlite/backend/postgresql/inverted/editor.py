"""Keeps the triggers and tables in line with the stubs, for both schema editors."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from ....core.sqlite.service_tables import INVERTED
from ....core.sqlite.text import quoted
from ...migrating.rebuild import COPY_PREFIX, Participant
from . import catalog
from .catalog import INDEXES, PENDING, Build, Index, LookUp


class KeepingEntries(Participant):
    """Lets an index keep its entries through a rebuild that changes none of its values."""

    _unchanged: Sequence[catalog.Definition] = ()

    @contextmanager
    def around(self) -> Iterator[None]:
        yield
        for definition in self._unchanged:
            for statement in definition.triggers.values():
                self.editor.look_up(statement)

    def before_drop(self) -> None:
        look_up = self.editor.look_up
        indexes = () if self.editor.collect_sql else catalog.stored(look_up, self.rebuild.table)
        intact = [index.definition for index in indexes if index.is_intact(look_up)]
        self._unchanged = [definition for definition in intact if _is_copied(look_up, definition)]


def _is_copied(look_up: LookUp, definition: catalog.Definition) -> bool:
    """Return whether the copy that a rebuild has filled holds exactly the primary keys and values of an index."""
    columns = (definition.pk, *definition.term.columns)
    copy = COPY_PREFIX + definition.table
    described = dict(look_up("SELECT name, pk FROM pragma_table_xinfo(?)", copy))
    if not described.get(definition.pk) or not described.keys() >= set(columns):
        return False
    same = [
        f"new.{name} IS old.{name} COLLATE BINARY AND typeof(new.{name}) = typeof(old.{name})"
        for name in map(quoted, columns)
    ]
    pk = quoted(definition.pk)
    found = f"SELECT 1 FROM {quoted(copy)} AS new WHERE new.{pk} = old.{pk} AND {' AND '.join(same)}"
    return not look_up(f"SELECT 1 FROM {quoted(definition.table)} AS old WHERE NOT EXISTS ({found}) LIMIT 1")


def reconcile(editor: Any, *, creates: bool) -> None:
    """Remove each index that lacks its stub or its triggers.

    With ``creates``, also begin an index for each stub that has none. That index starts without entries, since rows
    may have been written while the triggers were missing.
    """
    look_up = editor.look_up
    wanted = dict(catalog.declared(look_up))
    indexes = catalog.stored(look_up)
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
        if creates and wanted:
            for table, columns in catalog.TABLES.items():
                look_up(f"CREATE TABLE IF NOT EXISTS {table} ({columns}) WITHOUT ROWID")
            for definition, name in wanted.items():
                _begin(look_up, definition, name)


def _forget(look_up: LookUp, definition: catalog.Definition) -> None:
    """Remove an index. Its entries may be many, and are left to maintenance."""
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
