"""The part of the schema editor for arrays and the index classes of ``django.contrib.postgres``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.db.models import Value

from ..schema import DatabaseSchemaEditor as PlainSchemaEditor
from .containers import is_array, is_container
from .expressions.text import BYTEWISE


def can_build(method: str, fields: Sequence[Any], opclasses: Sequence[str]) -> bool:
    """Return whether an index of SQLite serves the same queries as one with this method of PostgreSQL's."""
    if method in {"", "btree", "hash", "brin"}:
        return True
    # On ordinary columns, the other methods compare whole values too.
    is_special = any(is_container(each) or each.db_type.__module__.startswith("django.contrib.") for each in fields)
    return bool(fields) and not opclasses and not is_special and (method != "bloom" or len(fields) == 1)


class ContainerSchema(PlainSchemaEditor):
    """A schema editor that declares arrays as text, and builds the indexes for which SQLite has a counterpart."""

    # Without the place for `WITH (...)`, in which the index classes put their options.
    sql_create_index = "CREATE INDEX %(name)s ON %(table)s (%(columns)s)%(include)s%(condition)s"

    def column_type(self, field: Any) -> Any:
        return "text" if is_array(field) else super().column_type(field)

    def _iter_column_sql(self, declared: str, params: Any, model: Any, field: Any, *others: Any) -> Any:
        declared = "text" if is_array(field) else declared
        return super()._iter_column_sql(declared, params, model, field, *others)  # type: ignore[misc]

    def _collate_sql(self, collation: str, *others: Any) -> Any:
        return super()._collate_sql("BINARY" if collation in BYTEWISE else collation, *others)  # type: ignore[misc]

    def add_index(self, model: Any, index: Any, concurrently: bool = False) -> None:  # noqa: ARG002 - PostgreSQL's
        super().add_index(model, index)

    def remove_index(self, model: Any, index: Any, concurrently: bool = False) -> None:  # noqa: ARG002 - the same
        super().remove_index(model, index)

    def _create_index_sql(self, model: Any, *, using: str = "", **options: Any) -> Any:
        if not can_build(using.removeprefix(" USING "), options.get("fields") or (), options.get("opclasses") or ()):
            # An index without entries costs nothing, and later migrations can rename or remove it.
            sql = "CREATE INDEX %(name)s ON %(table)s ((0)) WHERE 0"
            options = {"name": options["name"], "sql": sql, "expressions": Value(0)}  # a rebuild relabels these
        return super()._create_index_sql(model, **options)  # type: ignore[misc]
