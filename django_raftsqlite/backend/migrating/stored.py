"""Reads what the schema stores about a table: its definition, indexes, triggers and views."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

from django.db import transaction

from ...core.sqlite.service_tables import CHANGES, PREFIX
from ...core.sqlite.sql.create_table import Clause, clauses_of, split
from ...core.sqlite.text import folded, names, quoted

_TABLE = """
SELECT name, sql FROM sqlite_schema
WHERE type = 'table' AND name = ? COLLATE NOCASE AND sql NOT LIKE 'CREATE VIRTUAL%'
"""
_PARTS = f"""
SELECT type, name, lower(tbl_name), sql FROM sqlite_schema
WHERE (type = 'trigger' OR type = 'index' AND tbl_name = ? COLLATE NOCASE) AND sql NOT NULL
AND name NOT GLOB '{CHANGES}*' ORDER BY rowid
"""
_VIEWS_AND_TRIGGERS = f"""
SELECT type, name, lower(tbl_name), sql FROM sqlite_schema
WHERE type IN ('view', 'trigger') AND name NOT GLOB '{PREFIX}*' ORDER BY type DESC, rowid
"""


class Part(NamedTuple):
    """An index, a trigger or a view. ``table`` is in lower case."""

    kind: str
    name: str
    table: str
    sql: str

    @property
    def is_ours(self) -> bool:
        """Whether the package has made the part for its own purposes."""
        return self.name.startswith(PREFIX)


class Table(NamedTuple):
    """A table's definition and ``parts``: its indexes, and the triggers that name it, except the change feed's."""

    name: str
    clauses: list[Clause]
    options: str
    parts: list[Part]

    @property
    def columns(self) -> list[str]:
        """The names of the columns, in lower case."""
        return [*dict.fromkeys(clause.column for clause in self.clauses if clause.column is not None)]


def read_table(editor: Any, table: str) -> Table:
    """Return what is stored about a table. A missing or virtual table has no clauses."""
    parts = [*map(Part._make, editor.look_up(_PARTS, table))]
    parts = [part for part in parts if part.kind == "index" or folded(table) in names(part.sql)]
    for name, sql in editor.look_up(_TABLE, table):
        return Table(name, clauses_of(sql), split(sql)[2], parts)
    return Table(table, [], "", parts)


def after_renaming(editor: Any, table: Table, renamed: Mapping[str, str]) -> Table:
    """Return the table as it would be with its columns ``renamed``.

    Only SQLite can tell which words of the SQL mean a column. So the columns are really renamed, and that is rolled
    back.
    """
    texts = [part.sql for part in table.parts] + [each.sql for each in table.clauses if each.kind != "COLUMN"]
    renamed = {old: new for old, new in renamed.items() if folded(old) in table.columns}
    if not any(folded(old) in names(text) for old in renamed for text in texts):
        return table
    with transaction.atomic(editor.connection.alias):
        for old, new in renamed.items():
            editor.look_up(f"ALTER TABLE {quoted(table.name)} RENAME {quoted(old)} TO {quoted(new)}")
        changed = read_table(editor, table.name)
        transaction.set_rollback(True, editor.connection.alias)
    parts = {(part.kind, part.name): part for part in changed.parts}
    return table._replace(
        clauses=[old._replace(sql=new.sql) for old, new in zip(table.clauses, changed.clauses, strict=True)],
        parts=[parts[part.kind, part.name] for part in table.parts],
    )


def needing(editor: Any, table: Table, column: str) -> Table:
    """Return the table with only those clauses, indexes and triggers that name a column."""
    changed = after_renaming(editor, table, {column: f"{PREFIX}dropped"})

    def select(before: Sequence[Any], after: Sequence[Any], wanted: Callable[[Any], bool]) -> list[Any]:
        pairs = zip(before, after, strict=True)
        return [old for old, new in pairs if f"{PREFIX}dropped" in names(new.sql) and wanted(old)]

    return table._replace(
        clauses=select(table.clauses, changed.clauses, lambda clause: clause.column != folded(column)),
        parts=select(table.parts, changed.parts, lambda part: part.table == folded(table.name) or not part.is_ours),
    )


def views_of(editor: Any, table: str) -> list[Part]:
    """Return the views that may read a table, through any chain of views, and the triggers that name those."""
    parts = [*map(Part._make, editor.look_up(_VIEWS_AND_TRIGGERS))]
    views: set[str] = set()
    while more := {
        folded(part.name)
        for part in parts
        if part.kind == "view" and folded(part.name) not in views and {folded(table), *views} & names(part.sql)
    }:
        views |= more
    return [part for part in parts if not views.isdisjoint(names(part.sql))]


def with_siblings(editor: Any, triggers: Sequence[Part]) -> list[Part]:
    """Return ``triggers`` together with all other triggers of their tables, in the order of their creation.

    That order decides in which order they fire, so they must be dropped and created again together.
    """
    given = {each.name: each for each in triggers}
    tables = {each.table for each in triggers}
    stored = map(Part._make, editor.look_up(_PARTS, "") if triggers else ())
    return [given.get(each.name, each) for each in stored if each.table in tables]


@contextmanager
def savepoint(editor: Any) -> Iterator[None]:
    """Undo the block if it fails, since the migration may skip the failed statement and go on."""
    with editor.one_transaction(), transaction.atomic(editor.connection.alias):
        yield


@contextmanager
def without_parts(editor: Any, parts: Sequence[Part]) -> Iterator[None]:
    """Remove parts until the block ends. The block is one transaction, so nobody else misses them."""
    with editor.one_transaction():
        for part in reversed(parts):
            editor.execute(f"DROP {part.kind.upper()} {quoted(part.name)}", None)
        yield
        for part in parts:
            editor.execute(part.sql, None)
