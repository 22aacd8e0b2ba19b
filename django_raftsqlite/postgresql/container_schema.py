"""What the schema editor builds for the index classes of ``django.contrib.postgres``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from django.db.models import Value

from ..migrating.rebuild import Participant
from .containers import is_container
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


def index_options(editor: Any, model: Any, method: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the options of SQLite's counterpart of an index with this method."""
    is_wanted = method in METHODS and options.get("name") not in editor.left_empty
    if is_wanted and (terms := terms_of(model, options, editor.connection)):
        by_column = {field.column: field for field in model._meta.concrete_fields}
        fields = [by_column[column] for term in terms for column in term.columns]
        sql = f"CREATE INDEX %(name)s ON %(table)s (%(columns)s) {stub_condition(terms)}"
        return {"name": options["name"], "sql": sql, "fields": fields}
    if can_build(method, options.get("fields") or (), options.get("opclasses") or ()):
        return options
    # An index without entries costs nothing, and later migrations can rename or remove it.
    sql = "CREATE INDEX %(name)s ON %(table)s ((0)) WHERE 0"
    return {"name": options["name"], "sql": sql, "expressions": Value(0)}  # a rebuild relabels these


@contextmanager
def leaving_empty(editor: Any, pairs: list[tuple[Any, Any]]) -> Iterator[None]:
    """Within the block, make the second index of a pair no inverted index if the first is stored as none."""
    query = "SELECT 1 FROM sqlite_schema WHERE name = ? AND NOT instr(sql, ?)"
    if not editor.fills_empty_indexes and not editor.collect_sql:
        editor.left_empty = frozenset(
            new.name for old, new in pairs if old.suffix in METHODS and editor.look_up(query, old.name, STUB_MARK)
        )
    try:
        yield
    finally:
        editor.left_empty = frozenset()


class LeavingEmpty(Participant):
    """Keeps a rebuild from filling the indexes that an earlier release has left empty."""

    def around(self) -> AbstractContextManager[None]:
        return leaving_empty(self.editor, [(index, index) for index in self.rebuild.model._meta.indexes])
