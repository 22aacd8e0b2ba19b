"""Tells which *declarations* of a model still count: its indexes, its constraints and its ``unique_together``.

When a migration removes or renames a field, Django's state keeps the declarations that name the field. These are
*stale*. They do no harm on PostgreSQL, which drops or adapts the index with the column, and never reads the
declaration again. But a rebuild of the table on SQLite would fail on them.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Any

from django.db.models import Model


@contextmanager
def without_stale(model: Any, leaving: Collection[Any] = (), coming: Collection[Any] = ()) -> Iterator[None]:
    """Within the block, hide the model's declarations that need a missing field, or one that is ``leaving``."""
    meta = model._meta
    known = _names(meta.fields) - _names(leaving) | _names(coming)
    together = known | (_names(leaving) if coming else set())  # a rebuild renames the fields in unique_together
    before = {name: getattr(meta, name) for name in ("indexes", "constraints", "unique_together")}
    meta.indexes = [each for each in meta.indexes if known.issuperset(_fields_of(each))]
    meta.constraints = [each for each in meta.constraints if known.issuperset(_fields_of(each))]
    meta.unique_together = tuple(each for each in meta.unique_together if together.issuperset(each))
    try:
        yield
    finally:
        vars(meta).update(before)


def require_fields(editor: Any, model: Any, declaration: Any) -> None:
    """Raise Django's error if a new declaration names a missing field. A rebuild would silently leave it out."""
    if not _fields_of(declaration) <= _names(model._meta.fields):
        declaration.create_sql(model, editor)


def _names(fields: Collection[Any]) -> set[str]:
    return {name for field in fields for name in (field.name, field.attname)}


def _fields_of(declaration: Any) -> set[str]:
    fields, include, expressions = (
        getattr(declaration, name, None) or () for name in ("fields", "include", "expressions")
    )
    found = {name.removeprefix("-") for name in (*fields, *include)}
    for expression in (*expressions, getattr(declaration, "condition", None)):
        found |= {path[0] for path in Model._get_expr_references(expression)}  # type: ignore[operator]
    return found - {"pk"}
