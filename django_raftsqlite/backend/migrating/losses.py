"""Compares a table's definition before and after its rebuild, and refuses a loss that nobody has planned.

The new table comes from the model, and :mod:`.undeclared` adds what it can. This finds the rest, such as a collation
that only ``RunSQL`` has given to a field's column.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from django.db import NotSupportedError
from django.db.backends.utils import strip_quotes

from ...core.sqlite.sql.create_table import ColumnClauses, columns_of
from ...core.sqlite.text import folded, has_keyword, names, quoted, tokens
from .dropping import BY_DJANGO
from .rebuild import COPY_PREFIX, Participant
from .stored import read_table, views_of

_IS_VIRTUAL = "SELECT 1 FROM sqlite_schema WHERE name = ? COLLATE NOCASE AND sql LIKE 'CREATE VIRTUAL%'"
_PRIMARY_KEY = "SELECT lower(name) FROM pragma_table_info(?) WHERE pk ORDER BY pk"
_UNIQUE_INDEXES = """
SELECT list.name, list.partial, lower(term.name), lower(term.coll)
FROM pragma_index_list(?) AS list, pragma_index_xinfo(list.name) AS term
WHERE list."unique" AND list.origin = 'c' AND term.key ORDER BY list.name, term.seqno
"""


class _Definition(NamedTuple):
    """What is compared. ``named`` has the kind of each index, trigger, view and declared constraint by its name."""

    options: frozenset[str]
    columns: dict[str, ColumnClauses]
    primary_key: list[str]
    named: dict[str, str]
    unique_terms: dict[str, list[tuple[Any, ...]]]


class RefusingLosses(Participant):
    """Raises NotSupportedError within a rebuild's transaction, so that the table stays as it was."""

    _before: _Definition

    @contextmanager
    def around(self) -> Iterator[None]:
        if self.editor.collect_sql:
            yield
            return
        if self.editor.look_up(_IS_VIRTUAL, self.rebuild.table):
            self._refuse(["its module, since it is a virtual table"])
        self._before = self._read()
        yield
        after = self._read()
        comparisons = self._of_table, self._of_columns, self._of_altered, self._of_named
        self._refuse([loss for compare in comparisons for loss in compare(after)])

    def before_drop(self) -> None:
        """Refuse the rebuild if a column's new type has changed a text, such as "01067" to the integer 1067."""
        if self.editor.collect_sql or not self.editor.copies_rows:
            return
        table = self.rebuild.table
        copy = COPY_PREFIX + self.rebuild.table
        new = columns_of(read_table(self.editor, copy).clauses)
        untouched = self._untouched()
        for name, old in self._before.columns.items():
            if name in untouched and name in new and old.type != new[name].type and not _is_computed(new[name]):
                column = quoted(name)
                changed = (
                    f"SELECT {column} COLLATE BINARY FROM {quoted(table)} WHERE typeof({column}) = 'text' "
                    f"EXCEPT SELECT CAST({column} AS text) FROM {quoted(copy)} LIMIT 1"
                )
                if self.editor.look_up(changed):
                    self._refuse([f"the spelling of values in {name}, whose type is not its field's"])

    def _read(self) -> _Definition:
        editor = self.editor
        name = self.rebuild.table
        meta = self.rebuild.model._meta
        table = read_table(editor, name)
        declared = {each.name for each in meta.constraints}
        parts = [part for part in (*table.parts, *views_of(editor, name)) if not part.is_ours]
        named = {part.name: part.kind for part in parts if not BY_DJANGO.fullmatch(part.sql)}
        named |= {str(clause.name): "constraint" for clause in table.clauses if clause.name in declared}
        unique_terms: dict[str, list[tuple[Any, ...]]] = {}
        for index, *term in editor.look_up(_UNIQUE_INDEXES, name):
            unique_terms.setdefault(index, []).append(tuple(term))
        key = [column for (column,) in editor.look_up(_PRIMARY_KEY, name)]
        return _Definition(names(table.options), columns_of(table.clauses), key, named, unique_terms)

    def _changing(self) -> list[Any]:
        """Return the fields that the rebuild is meant to add, remove or alter."""
        rebuild = self.rebuild
        key = self.rebuild.model._meta.pk
        altered = (field for pair in rebuild.altered for field in pair)
        fields = [field for field in (rebuild.created, rebuild.deleted, *altered) if field]
        replaces_key = key.auto_created and any(field.primary_key and field.name != key.name for field in fields)
        return [*fields, key] if replaces_key else fields

    def _untouched(self) -> set[str]:
        """Return the columns that must stay as they are. Those of foreign keys follow the columns they refer to."""
        relations = (field for field in self.rebuild.model._meta.local_concrete_fields if field.remote_field)
        return self._before.columns.keys() - {_column(field) for field in (*self._changing(), *relations)}

    def _of_table(self, after: _Definition) -> Iterator[str]:
        before = self._before
        if lost := before.options - after.options:
            yield "the option STRICT" if "strict" in lost else "the option WITHOUT ROWID"
        changes_key = any(field.primary_key or _column(field) in before.primary_key for field in self._changing())
        # A key that the model has left behind stays unique.
        is_models = any(_column(field) in before.primary_key for field in self.rebuild.model._meta.local_fields)
        if is_models and {*before.primary_key} != {*after.primary_key} and not changes_key:
            yield f"the primary key ({', '.join(before.primary_key)})"

    def _of_columns(self, after: _Definition) -> Iterator[str]:
        changing = {*map(_column, self._changing())}
        untouched = self._untouched()
        for name, old in self._before.columns.items():
            if name not in after.columns and name not in changing:
                yield f"the column {name}"
            elif name in untouched or not (name in changing or self.editor.alters_key):
                yield from (f"{each} of the column {name}" for each in _traits(old) - _traits(after.columns[name]))

    def _of_altered(self, after: _Definition) -> Iterator[str]:
        for fields in self.rebuild.altered:
            name, new_name = map(_column, fields)
            if name in self._before.columns and new_name in after.columns:
                lost = _traits(self._before.columns[name]) - _traits(after.columns[new_name])
                yield from (f"{each} of the column {name}" for each in lost if self._is_unasked(each, *fields))

    def _is_unasked(self, trait: str, *fields: Any) -> bool:
        """Return whether the migration did not ask for the loss of a column's ``trait``, such as its collation.

        That is so if neither the old nor the new field declares such a trait.
        """
        if trait.startswith("the collation"):
            return not any(each.db_parameters(self.editor.connection).get("collation") for each in fields)
        return trait != "the expression" or not any(each.generated for each in fields)

    def _of_named(self, after: _Definition) -> Iterator[str]:
        changing = {*map(_column, self._changing())}
        for name, kind in self._before.named.items():
            if name in self.rebuild.given_up:
                continue
            terms = self._before.unique_terms.get(name, [])
            is_comparable = terms and changing.isdisjoint(column for _, column, _ in terms)
            if name not in after.named:
                yield f"the {kind} {name}"
            elif is_comparable and after.named[name] == kind and after.unique_terms.get(name) != terms:
                yield f"the rule of the unique index {name}"

    def _refuse(self, losses: list[str]) -> None:
        if losses:
            raise NotSupportedError(
                f"The table {self.rebuild.table} is not changed, because a rebuild from its model would lose "
                f"{'; '.join(losses)}. Make the model declare what the table has, or change the table with RunSQL. "
                "For either, put the operation into state_operations of SeparateDatabaseAndState."
            )


def _column(field: Any) -> str:
    return folded(strip_quotes(field.column or ""))


def _is_computed(column: ColumnClauses) -> bool:
    return any(clause.is_computed for clause in column.clauses)


def _traits(column: ColumnClauses) -> set[str]:
    """Return what a column has that cannot simply be added to its field's definition."""
    collation = next(tokens(column.collation or "binary")).name.upper()
    found = {
        f"the collation {collation}": collation != "BINARY",
        "the expression": _is_computed(column),
        "the clause ON CONFLICT": any(has_keyword(clause.sql, "CONFLICT") for clause in column.clauses[1:]),
    }
    return {name for name, is_present in found.items() if is_present}
