"""Keeps or names the parts of a table that its model does not declare, such as an index that ``RunSQL`` made.

Django's rebuild of a table drops them all. PostgreSQL never rebuilds a table, so its migrations expect them to stay.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice, pairwise
from typing import Any, NamedTuple

from django.db import transaction
from django.db.backends.utils import strip_quotes

from ..sqlite.service_tables import PREFIX
from ..sqlite.text import folded, located_tokens, names, quoted, tokens

KEPT = "/* kept by a migration */"
"""Marks an index or trigger that Django would have dropped. In a table's SQL, it marks all those of the table."""

announcer: ContextVar[Callable[[int, str], None]] = ContextVar(
    "announcer", default=logging.getLogger("django_raftsqlite.migrations").log
)
"""The function that gets a log level and a sentence for each part that is kept or dropped."""

_PARTS = f"""
SELECT type, name, lower(tbl_name), sql FROM sqlite_schema
WHERE (type = 'trigger' OR type = 'index' AND tbl_name = ? COLLATE NOCASE) AND sql NOT NULL
AND name NOT GLOB '{PREFIX}*' ORDER BY rowid
"""
_VIEWS_AND_TRIGGERS = f"""
SELECT type, name, lower(tbl_name), sql FROM sqlite_schema
WHERE type IN ('view', 'trigger') AND name NOT GLOB '{PREFIX}*' ORDER BY type DESC, rowid
"""
_IS_KEPT = f"""
SELECT 1 FROM sqlite_schema AS part JOIN sqlite_schema AS owner ON owner.name = part.tbl_name COLLATE NOCASE
WHERE part.type = ? AND part.name = ? COLLATE NOCASE AND instr(part.sql || owner.sql, '{KEPT}')
"""
_BY_DJANGO = re.compile(r'CREATE (UNIQUE )?INDEX ".*_[0-9a-f]{8}(?:_uniq)?" ON "[^"]*" \((.*)\)')
"""The index of a field or of ``unique_together``, whose name may be that of a former table or column."""


class Part(NamedTuple):
    """An index, a trigger or a view. ``table`` is in lower case."""

    kind: str
    name: str
    table: str
    sql: str


class Undeclared:
    """The undeclared parts of a model's table. ``former`` are fields that the table has, though the model may not."""

    def __init__(self, editor: Any, model: Any, former: Sequence[Any] = ()) -> None:
        meta = model._meta
        self._editor, self._table = editor, folded(strip_quotes(meta.db_table))
        fields = [*meta.local_concrete_fields, *former]
        self._columns = {folded(strip_quotes(field.column)) for field in fields}
        self._declared = {each.name for each in (*meta.indexes, *meta.constraints)} | editor.being_removed
        self._keys = {(False, editor.quote_name(field.column)) for field in fields if field.db_index}
        columns = {name: editor.quote_name(field.column) for field in fields for name in (field.name, field.attname)}
        self._keys |= {(True, ", ".join(columns.get(name, "") for name in each)) for each in meta.unique_together}

    @contextmanager
    def across_rebuild(self, altered: Sequence[tuple[Any, Any]]) -> Iterator[None]:
        """Create the indexes and triggers again after the block, if the editor keeps them. Name all the rest."""
        editor, parts, lost = self._editor, [], self._undeclared_columns()
        dropped = [("column", name) for name in lost]
        dropped += (("constraint", name) for name in self.constraints() if name not in self._declared)
        if editor.keeps_undeclared:
            self.drop_users_of(lost)
            parts = self._after_renaming({old.column: new.column for old, new in altered if old.column != new.column})
            dropped += ((part.kind, part.name) for part in parts if any(_ends(part, *pair) for pair in altered))
            parts = [part for part in parts if (part.kind, part.name) not in dropped]
        else:
            dropped += ((part.kind, part.name) for part in self.parts() if part.table == self._table)
        with without_parts(editor, [part for part in parts if part.table != self._table]):
            yield  # SQLite renames no table while a trigger names a missing one
        present = {(part.kind, part.name) for part in parts_of(editor, self._table)}
        for part in parts:
            if (part.kind, part.name) not in present:
                editor.execute(_marked(part.sql), None)
        self.name_as_kept(parts)
        for kind, name in dropped:
            self._warn(kind, name, "because the table was rebuilt, and its model does not declare it")

    def views(self, leaving: Collection[str]) -> list[Part]:
        """Return the views and their triggers, if a rebuild must remove them for a moment.

        If one of them may need a column that is ``leaving``, all stay, and SQLite refuses the rebuild by its name.
        """
        parts = [*map(Part._make, self._editor.look_up(_VIEWS_AND_TRIGGERS))] if self._editor.keeps_undeclared else []
        views: set[str] = set()
        while more := {
            folded(part.name)
            for part in parts
            if part.kind == "view" and folded(part.name) not in views and {self._table, *views} & set(names(part.sql))
        }:
            views |= more
        parts = [part for part in parts if not views.isdisjoint(names(part.sql))]
        if not parts or any(re.search(r"(?i)(SELECT|DISTINCT|[.,])\s*\*", part.sql) for part in parts):
            return []  # the order of the columns may change
        gone = {*(folded(strip_quotes(column)) for column in leaving), *self._undeclared_columns()}
        return parts if all(gone.isdisjoint(names(part.sql)) for part in parts) else []

    def _undeclared_columns(self) -> list[str]:
        columns = self._editor.look_up("SELECT lower(name) FROM pragma_table_xinfo(?)", self._table)
        return [name for (name,) in columns if name not in self._columns]

    def drop_users_of(self, columns: Collection[str]) -> None:
        """Drop and name the table's indexes and triggers that need one of these columns."""
        for column in columns:
            for part in self._after_renaming({column: f"{PREFIX}dropped"}):
                if part.table == self._table and f"{PREFIX}dropped" in names(part.sql):
                    self._editor.execute(f"DROP {part.kind} {quoted(part.name)}", None)
                    self._warn(part.kind, part.name, f"because it needs the removed column {column}")

    def name_as_kept(self, parts: Sequence[Part] | None = None) -> None:
        """Name the table's indexes and triggers, since a later migration may add the same under another name."""
        for part in self.parts() if parts is None else parts:
            if part.table == self._table:
                announcer.get()(logging.INFO, f"Kept the {part.kind} {part.name} of {self._table}.")

    def constraints(self) -> list[str]:
        """Return the names of all constraints in the table's definition."""
        query = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE"
        pairs = (pair for (sql,) in self._editor.look_up(query, self._table) for pair in pairwise(tokens(sql)))
        return [name.name for word, name in pairs if word.text.upper() == "CONSTRAINT"]

    def _warn(self, kind: str, name: str, reason: str) -> None:
        text = f"Dropped the {kind} {name} of {self._table}, {reason}. If you need it, add it in a later migration."
        announcer.get()(logging.WARNING, text)

    def parts(self) -> list[Part]:
        """Return the undeclared indexes, and the triggers that name the table."""
        return [part for part in parts_of(self._editor, self._table) if not self._is_declared(part)]

    def _is_declared(self, part: Part) -> bool:
        if part.kind == "index" and part.name in self._declared:
            return True
        found = _BY_DJANGO.fullmatch(part.sql)
        return found is not None and (bool(found[1]), found[2]) in self._keys

    def _after_renaming(self, renamed: Mapping[str, str]) -> list[Part]:
        """Return the parts with other names for columns. Only SQLite can tell which words mean those columns."""
        parts, alias = self.parts(), self._editor.connection.alias
        renamed = {strip_quotes(old): strip_quotes(new) for old, new in renamed.items()}
        if not any(folded(old) in names(part.sql) for part in parts for old in renamed):
            return parts
        with transaction.atomic(alias):
            for old, new in renamed.items():
                self._editor.look_up(f"ALTER TABLE {quoted(self._table)} RENAME {quoted(old)} TO {quoted(new)}")
            changed = {(part.kind, part.name): part for part in parts_of(self._editor, self._table)}
            transaction.set_rollback(True, alias)
        return [changed[part.kind, part.name] for part in parts]


def parts_of(editor: Any, table: str) -> list[Part]:
    """Return a table's indexes, and all triggers that name the table. The package's own are left out."""
    parts = map(Part._make, editor.look_up(_PARTS, table))
    return [part for part in parts if part.kind == "index" or folded(table) in names(part.sql)]


@contextmanager
def without_parts(editor: Any, parts: Sequence[Part]) -> Iterator[None]:
    """Remove triggers or views until the block ends. The block is one transaction, so nobody else misses them."""
    with editor.one_transaction():
        for part in reversed(parts):
            editor.execute(f"DROP {part.kind.upper()} {quoted(part.name)}", None)
        yield
        for part in parts:
            editor.execute(part.sql, None)


def _ends(part: Part, old: Any, new: Any) -> bool:
    """Return whether a field gives up an index of this kind. On PostgreSQL, Django then drops it under any name."""
    given_up = old.unique > new.unique if part.sql.startswith("CREATE UNIQUE") else old.db_index > new.db_index
    ending = [folded(token.name) for token in tokens(part.sql)][-4:]
    return bool(given_up) and ending == [part.table, "(", folded(new.column), ")"]


def _marked(sql: str) -> str:
    place = next(start for start, token in located_tokens(sql) if token.text.upper() == "ON")
    return sql if KEPT in sql else f"{sql[:place]}{KEPT} {sql[place:]}"


def replacing_kept(editor: Any, execute: Callable[..., Any], sql: str, *others: Any) -> Any:
    """Wrap a migration's statement, so that a CREATE replaces a kept index or trigger of the same name."""
    head = " ".join(token.text for token in islice(tokens(str(sql)), 9))
    if found := re.match(r"(?i)CREATE (?:UNIQUE )?(INDEX|TRIGGER) (?:IF NOT EXISTS )?(?:main \. )?(.+)", head):
        kind, name = found[1].lower(), next(tokens(found[2])).name
        if editor.look_up(_IS_KEPT, kind, name):
            with editor.one_transaction():
                editor.execute(f"DROP {kind} {quoted(name)}", None)
                return execute(sql, *others)
    return execute(sql, *others)
