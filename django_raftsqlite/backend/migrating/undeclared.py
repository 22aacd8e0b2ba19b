"""Keeps the parts of a table that its model does not declare, such as an index that ``RunSQL`` made.

Django's rebuild of a table drops them all. That loses values and rules, and nobody expects it of an AlterField.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from itertools import islice
from typing import Any

from django.db import ProgrammingError
from django.db.backends.utils import strip_quotes

from ...core.sqlite.sql.create_table import Clause
from ...core.sqlite.text import folded, has_keyword, located_tokens, names, quoted, tokens, traits, without_comments
from .advice import inform, warn_of_drop
from .comparing.rules import spaced
from .dropping import BY_DJANGO, drop_computed_from, drop_parts, needs
from .rebuild import Participant, Rebuild
from .stored import (
    Part,
    Table,
    after_renaming,
    needing,
    read_table,
    savepoint,
    views_of,
    with_siblings,
    without_parts,
)

KEPT = "/* kept by a migration */"
"""Marks an index or trigger that Django would have dropped. In a table's SQL, it marks all those of the table."""
KEPT_COLUMN = "/* kept column */"
"""Marks a column that Django would have dropped."""

_IS_KEPT = f"""
SELECT 1 FROM sqlite_schema AS part JOIN sqlite_schema AS owner ON owner.name = part.tbl_name COLLATE NOCASE
WHERE part.type = ? AND part.name = ? COLLATE NOCASE AND instr(part.sql || owner.sql, '{KEPT}')
"""
_FILLING = re.compile(r"DEFAULT \((?:[-+.\de]+|X?'(?:[^']|'')*')\)")
"""The constant that a field's ``default`` has left in a large table; see :mod:`.in_place`."""

Piece = Clause | Part


class Undeclared:
    """The undeclared parts of a model's table. ``former`` are fields that the table has, though the model may not."""

    def __init__(self, editor: Any, model: Any, former: Sequence[Any] = ()) -> None:
        meta = model._meta
        self._editor = editor
        self._table = folded(strip_quotes(meta.db_table))
        fields = [*meta.local_concrete_fields, *former]
        self._columns = {_column(field): field for field in fields}
        self._declared = {each.name for each in (*meta.indexes, *meta.constraints)} | editor.being_removed
        self._keys = {(False, editor.quote_name(field.column)) for field in fields if field.db_index}
        columns = {name: editor.quote_name(field.column) for field in fields for name in (field.name, field.attname)}
        self._keys |= {(True, ", ".join(columns.get(name, "") for name in each)) for each in meta.unique_together}

    @contextmanager
    def across_rebuild(self, rebuild: Rebuild) -> Iterator[list[Clause]]:
        """Yield the clauses that the new table must have too, and create the indexes and triggers after the block."""
        altered = rebuild.altered
        removed = rebuild.deleted
        editor = self._editor
        table = self._read()
        gone, others = self._gone_and_others(table, altered, removed)
        kept = self._kept(table, others, altered)
        parts = [each for each in kept.values() if isinstance(each, Part)]
        ended = self._labels(each for each in others if each not in kept)
        rebuild.given_up |= {name for _, name in (*ended, *map(_label, gone))}
        if any(part.kind == "trigger" for part in parts):  # `*`, or an INSERT without names, goes by position
            rebuild.order = _renamed_columns(table, altered)
        # SQLite renames no table while a trigger names a missing one.
        with without_parts(editor, with_siblings(editor, [part for part in parts if part.table != self._table])):
            yield _as_kept([each for each in kept.values() if isinstance(each, Clause)])
        self._create_missing(parts)
        self.name_as_kept(kept)
        self._warn_of_drops(gone, removed, ended)

    def _gone_and_others(
        self, table: Table, altered: Sequence[tuple[Any, Any]], removed: Any
    ) -> tuple[list[Piece], list[Piece]]:
        """Return the undeclared pieces that need the ``removed`` field's column, and those that do not."""
        users = needing(self._editor, table, _column(removed)) if removed else table._replace(clauses=[], parts=[])
        changes = [*altered, (removed, None)] if removed else altered
        found = [each for each in self._undeclared(table) if not any(self._settles(each, *pair) for pair in changes)]
        gone = [each for each in found if each in (*users.clauses, *users.parts)]
        return gone, [each for each in found if each not in gone]

    def _create_missing(self, parts: list[Part]) -> None:
        """Create those of the kept indexes and triggers that the new table lacks."""
        present = {_label(part) for part in read_table(self._editor, self._table).parts} if parts else set()
        for part in parts:
            if _label(part) not in present:
                self._editor.execute(_marked(part.sql), None)

    def _warn_of_drops(self, gone: list[Piece], removed: Any, ended: list[tuple[str, str]]) -> None:
        for each in gone:
            warn_of_drop(*_label(each), self._table, needs(removed.column))
        for kind, name in ended:
            warn_of_drop(kind, name, self._table, "because the altered field gives it up")

    def _kept(self, table: Table, found: Sequence[Piece], altered: Sequence[tuple[Any, Any]]) -> dict[Piece, Piece]:
        """Return each piece that outlives a rebuild, and its form with the new names of the altered columns."""
        changed = {_column(old): strip_quotes(new.column) for old, new in altered if old.column != new.column}
        renamed = after_renaming(self._editor, table, changed)
        columns = {old: folded(new) for old, new in changed.items()}
        clauses = [each._replace(column=columns.get(each.column or "", each.column)) for each in renamed.clauses]
        pairs: Any = zip((*table.clauses, *table.parts), (*clauses, *renamed.parts), strict=True)
        return {old: new for old, new in pairs if old in found and not any(_ends(new, *pair) for pair in altered)}

    def _undeclared(self, table: Table) -> list[Piece]:
        return [*filter(self._keeps, table.clauses), *table.parts]

    def _keeps(self, clause: Clause) -> bool:
        """Return whether a rebuild must keep a clause, because the model does not account for it."""
        if clause.column is not None and clause.column not in self._columns:
            return True
        if clause.kind == "PRIMARY" or clause.name in self._declared:
            return False
        if clause.column is not None or (clause.kind == "FOREIGN" and len(clause.keys) == 1):
            return clause.keys[0] not in self._columns or self._adds_to(self._columns[clause.keys[0]], clause)
        if _is_plain_unique(clause) and clause.name is None:  # how an old Django wrote unique_together
            return (True, ", ".join(map(quoted, clause.keys))) not in self._keys
        return True

    def _adds_to(self, field: Any, clause: Clause) -> bool:
        """Return whether a clause of a field's column has a default or a rule that the field lacks."""
        if clause.parent:
            acts = field.remote_field and hasattr(field.remote_field.on_delete, "on_delete_sql")  # such as DB_CASCADE
            return not _is_key(field) or (has_keyword(clause.sql, "ON") and not acts)
        own = spaced("{type} CHECK ({check})".format_map(field.db_parameters(self._editor.connection)))
        if spaced(clause.sql.removesuffix(" NULL") if clause.kind == "CHECK" else clause.sql) in own:
            return False
        is_default = not field.has_db_default() and not _FILLING.fullmatch(clause.sql)
        adds = {"CHECK": True, "NOT": field.null, "UNIQUE": not field.unique, "DEFAULT": is_default}
        return bool(adds.get(clause.kind))

    def _settles(self, each: Piece, old: Any, new: Any) -> bool:
        """Return whether a piece is a clause of the ``old`` field's column that need not be kept.

        That is so if the column is removed (``new`` is None), or if the clause adds nothing to the ``new`` field.
        """
        return isinstance(each, Clause) and each.column == _column(old) and not (new and self._adds_to(new, each))

    def _labels(self, found: Iterable[Piece]) -> list[tuple[str, str]]:
        """Return the kind and name of the table's own pieces. An undeclared column stands for its unnamed clauses."""
        own = [each for each in found if isinstance(each, Clause) or each.table == self._table]
        hidden = [each for each in own if isinstance(each, Clause) and each.column not in {None, *self._columns}]
        return [_label(each) for each in own if each not in hidden or each.name or each.kind == "COLUMN"]

    def views(self, leaving: Collection[str]) -> list[Part]:
        """Return the views and their triggers, if a rebuild must remove them for a moment.

        Return none if a view has a `*`, or names a column that is ``leaving``. All views then stay, and SQLite
        refuses the rebuild with an error that names the view.
        """
        parts = views_of(self._editor, self._table)
        if any(re.search(r"(?i)(SELECT|DISTINCT|[.,])\s*\*", part.sql) for part in parts):
            return []  # the order of the columns may change
        gone = {folded(strip_quotes(column)) for column in leaving}
        return parts if all(gone.isdisjoint(names(part.sql)) for part in parts) else []

    def drop_users_of(self, field: Any) -> None:
        """Drop and name the undeclared generated columns and indexes that need a field's column."""
        drop_computed_from(self._editor, self._table, _column(field), spared=self._columns)
        if (table := self._read()).parts:
            drop_parts(self._editor, needing(self._editor, table, _column(field)).parts, field.column)

    def room_for(self, field: Any) -> AbstractContextManager[None]:
        """Return the context in which a field replaces an undeclared column of its name."""
        query = "SELECT 1 FROM pragma_table_xinfo(?) WHERE name = ? COLLATE NOCASE"
        if _column(field) in self._columns or not self._editor.look_up(query, self._table, _column(field)):
            return nullcontext()
        return _replacing_column(self._editor, self._table, _column(field))

    def name_as_kept(self, kept: Iterable[Piece] | None = None) -> None:
        """Tell the user that these pieces, by default all undeclared ones, were kept.

        That matters because a later migration may add them again under other names.
        """
        for kind, name in self._labels(self._undeclared(self._read()) if kept is None else kept):
            inform(f"Kept the {kind} {name} of {self._table}.")

    def _read(self) -> Table:
        """Return the table's whole definition, with the undeclared indexes and the triggers that name the table."""
        table = read_table(self._editor, self._table)
        return table._replace(
            parts=[each for each in table.parts if not each.is_ours and not self._is_declared(each)]
        )

    def _is_declared(self, part: Part) -> bool:
        if part.kind == "index" and part.name in self._declared:
            return True
        found = BY_DJANGO.fullmatch(part.sql)
        return found is not None and (bool(found[1]), found[2]) in self._keys


class KeepingUndeclared(Participant):
    """Carries a table's undeclared parts and its views across a rebuild."""

    _kept: Sequence[Clause] = ()

    @contextmanager
    def around(self) -> Iterator[None]:
        if self.editor.collect_sql:
            yield
            return
        altered = self.rebuild.altered
        deleted = self.rebuild.deleted
        undeclared = Undeclared(self.editor, self.rebuild.model, [old for old, _ in altered])
        leaving = [old.column for old, new in altered if old.column != new.column]
        views = undeclared.views(leaving + ([deleted.column] if deleted else []))
        with without_parts(self.editor, views), undeclared.across_rebuild(self.rebuild) as self._kept:
            yield

    def clauses(self) -> Sequence[Clause]:
        return self._kept


def _renamed_columns(table: Table, altered: Sequence[tuple[Any, Any]]) -> list[str]:
    """Return a table's columns in their stored order, with the names that the altered fields give them."""
    renamed = {_column(old): _column(new) for old, new in altered}
    return [renamed.get(column, column) for column in table.columns]


def _column(field: Any) -> str:
    return folded(strip_quotes(field.column))


def _label(each: Piece) -> tuple[str, str]:
    if isinstance(each, Part):
        return each.kind, each.name
    text = f"{each.sql} on {each.column}" if each.column else each.sql
    return ("column", str(each.column)) if each.kind == "COLUMN" else ("constraint", each.name or text)


def _is_key(field: Any) -> bool:
    return bool(field.remote_field and field.db_constraint)


def _is_plain_unique(clause: Clause) -> bool:
    return clause.kind == "UNIQUE" and not any(has_keyword(clause.sql, each) for each in ("COLLATE", "ASC", "DESC"))


def _ends(each: Piece, old: Any, new: Any) -> bool:
    """Return whether altering a field from ``old`` to ``new`` gives up an index or a constraint on its column.

    An example is a unique index when the field loses ``unique=True``. On PostgreSQL, Django drops such a piece
    whatever its name is, so it is not kept here either.
    """
    if isinstance(each, Clause):
        given_up = _is_key(old) if each.parent else _is_plain_unique(each) and old.unique > new.unique
        return given_up and each.keys == [_column(new)]
    given_up = old.unique > new.unique if each.sql.startswith("CREATE UNIQUE") else old.db_index > new.db_index
    ending = [folded(token.name) for token in tokens(each.sql)][-4:]
    return bool(given_up) and ending == [each.table, "(", _column(new), ")"]


def _marked(sql: str) -> str:
    place = next(start for start, token in located_tokens(sql) if token.text.upper() == "ON")
    return sql if KEPT in sql else f"{sql[:place]}{KEPT} {sql[place:]}"


def _as_kept(clauses: Sequence[Clause]) -> list[Clause]:
    """Return the clauses to keep, with KEPT_COLUMN in each column's definition.

    A former primary key becomes merely UNIQUE and loses NOT NULL: the model has another key, so new rows get no
    value.
    """
    keys = {clause.column for clause in clauses if clause.kind == "PRIMARY"}
    kept = []
    for clause in clauses:
        if clause.kind == "PRIMARY":
            kept.append(clause._replace(sql="UNIQUE"))
        elif clause.kind == "COLUMN":
            name = next(tokens(clause.sql)).text
            rest = without_comments(clause.sql)
            kept.append(clause._replace(sql=f"{name} {KEPT_COLUMN} {rest.removeprefix(name).strip()}"))
        elif clause.kind != "NOT" or clause.column not in keys:
            kept.append(clause)
    return kept


def _has_values(editor: Any, table: str, column: str) -> bool:
    return bool(editor.look_up(f"SELECT 1 FROM {quoted(table)} WHERE {quoted(column)} NOT NULL LIMIT 1"))


@contextmanager
def _replacing_column(editor: Any, table: str, column: str) -> Iterator[None]:
    """Drop a column that the block adds again, or raise ProgrammingError if it has values."""
    with savepoint(editor):
        if _has_values(editor, table, column):
            raise ProgrammingError(
                f'column "{column}" of relation "{table}" already exists, and has values. To keep them, put the '
                "operation into state_operations of SeparateDatabaseAndState. Otherwise, first drop it with RunSQL."
            )
        editor.execute(f"ALTER TABLE {quoted(table)} DROP COLUMN {quoted(column)}", None)
        yield
    inform(f"Replaced the column {column} of {table}, which had no values.")


def replacing_kept(editor: Any, execute: Callable[..., Any], sql: str, *others: Any) -> Any:
    """Wrap a migration's statement, so that it replaces a kept index, trigger or empty column of the same name."""
    if traits(str(sql)).dml:
        return execute(sql, *others)
    words = list(islice(tokens(str(sql)), 9))
    head = " ".join(token.text for token in words)
    if found := re.match(r"(?i)CREATE (?:UNIQUE )?(INDEX|TRIGGER) (?:IF NOT EXISTS )?(?:main \. )?(.+)", head):
        kind = found[1].lower()
        name = next(tokens(found[2])).name
        if editor.look_up(_IS_KEPT, kind, name):
            with savepoint(editor):
                editor.execute(f"DROP {kind} {quoted(name)}", None)
                return execute(sql, *others)
    elif found := re.match(r"(?i)ALTER TABLE \S+ ADD (?:COLUMN )?(.+)", head):
        table = words[2].name
        column = folded(next(tokens(found[1])).name)
        if any(each.column == column and KEPT_COLUMN in each.sql for each in read_table(editor, table).clauses):
            with _replacing_column(editor, table, column):
                return execute(sql, *others)
    return execute(sql, *others)
