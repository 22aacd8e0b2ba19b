"""What the queries of some packages in ops/packages/table.py mean. The packages' classes stay as they are."""

from __future__ import annotations

from typing import Any, Final

from django.db.models import AutoField, IntegerField

RIGHT_WITHOUT_AS_SQLITE: Final = frozenset({"tree_queries.compiler.TreeArrayContains"})
"""The classes whose ``as_sql()`` is written for SQLite, and computes what their ``as_postgresql()`` does."""


def order_siblings_as_numbers(query: Any) -> None:
    """Add the key to the order of a tree's siblings, if that is one integer which may be negative or NULL.

    For SQLite, django-tree-queries sorts a single integer as padded text. It leaves several fields to the ORM.
    """
    given = getattr(query, "sibling_order", None)
    order = [given] if isinstance(given, str) else given
    if not isinstance(order, list | tuple) or len(order) != 1:
        return
    meta = query.get_meta()
    field = meta.pk if order[0] == "pk" else next((each for each in meta.fields if each.name == order[0]), None)
    if isinstance(field, IntegerField):
        is_unsigned = isinstance(field, AutoField) or field.get_internal_type().startswith("Positive")
        if field.null or not is_unsigned:
            query.sibling_order = [order[0], "pk"]
