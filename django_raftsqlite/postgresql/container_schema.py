"""The part of the schema editor for arrays and the index classes of ``django.contrib.postgres``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from django.db.models import Value

from ..schema import DatabaseSchemaEditor as PlainSchemaEditor
from .collation.names import meaning_of
from .containers import is_array, is_container
from .expressions.types import column_field
from .inverted.catalog import STUB_MARK, stub_condition
from .inverted.declarations import METHODS, terms_of


def can_build(method: str, fields: Sequence[Any], opclasses: Sequence[str]) -> bool:
    """Return whether an index of SQLite serves the same queries as one with this method of PostgreSQL's."""
    if method in {"", "btree", "hash", "brin"}:
        return True
    # On ordinary columns, the other methods compare whole values too.
    fields = [column_field(each) for each in fields]
    is_special = any(is_container(each) or each.db_type.__module__.startswith("django.contrib.") for each in fields)
    return bool(fields) and not opclasses and not is_special and (method != "bloom" or len(fields) == 1)


class ContainerSchema(PlainSchemaEditor):
    """A schema editor that declares arrays as text, and builds the indexes for which SQLite has a counterpart.

    A rebuild or a renaming creates an index anew. If an earlier release left that index empty, it stays so, unless
    the editor ``fills_empty_indexes``.
    """

    fills_empty_indexes = False
    _left_empty: frozenset[str] = frozenset()

    # Without the place for `WITH (...)`, in which the index classes put their options.
    sql_create_index = "CREATE INDEX %(name)s ON %(table)s (%(columns)s)%(include)s%(condition)s"

    def column_type(self, field: Any) -> Any:
        return "text" if is_array(field) else super().column_type(field)

    def _iter_column_sql(self, declared: str, params: Any, model: Any, field: Any, *others: Any) -> Any:
        declared = "text" if is_array(field) else declared
        return super()._iter_column_sql(declared, params, model, field, *others)  # type: ignore[misc]

    def _collate_sql(self, collation: str, *others: Any) -> Any:
        return super()._collate_sql(meaning_of(collation, self.connection) or collation, *others)  # type: ignore[misc]

    def add_index(self, model: Any, index: Any, concurrently: bool = False) -> None:  # noqa: ARG002 - PostgreSQL's
        super().add_index(model, index)

    def remove_index(self, model: Any, index: Any, concurrently: bool = False) -> None:  # noqa: ARG002 - the same
        super().remove_index(model, index)

    def rename_index(self, model: Any, old_index: Any, new_index: Any) -> None:
        with self._leaving_empty([(old_index, new_index)]):
            super().rename_index(model, old_index, new_index)

    def _remake_table(self, model: Any, *args: Any, **kwargs: Any) -> None:
        with self._leaving_empty([(index, index) for index in model._meta.indexes]):
            super()._remake_table(model, *args, **kwargs)

    @contextmanager
    def _leaving_empty(self, pairs: list[tuple[Any, Any]]) -> Iterator[None]:
        """Within the block, make the second index of a pair no inverted index if the first is stored as none."""
        query = "SELECT 1 FROM sqlite_schema WHERE name = ? AND NOT instr(sql, ?)"
        if not self.fills_empty_indexes and not self.collect_sql:
            self._left_empty = frozenset(
                new.name for old, new in pairs if old.suffix in METHODS and self.look_up(query, old.name, STUB_MARK)
            )
        try:
            yield
        finally:
            self._left_empty = frozenset()

    def _create_index_sql(self, model: Any, *, using: str = "", **options: Any) -> Any:
        method = using.removeprefix(" USING ")
        is_wanted = method in METHODS and options.get("name") not in self._left_empty
        if is_wanted and (terms := terms_of(model, options, self.connection)):
            by_column = {field.column: field for field in model._meta.concrete_fields}
            fields = [by_column[column] for term in terms for column in term.columns]
            sql = f"CREATE INDEX %(name)s ON %(table)s (%(columns)s) {stub_condition(terms)}"
            options = {"name": options["name"], "sql": sql, "fields": fields}
        elif not can_build(method, options.get("fields") or (), options.get("opclasses") or ()):
            # An index without entries costs nothing, and later migrations can rename or remove it.
            sql = "CREATE INDEX %(name)s ON %(table)s ((0)) WHERE 0"
            options = {"name": options["name"], "sql": sql, "expressions": Value(0)}  # a rebuild relabels these
        return super()._create_index_sql(model, **options)
