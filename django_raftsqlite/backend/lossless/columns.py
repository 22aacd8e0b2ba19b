"""Converts a column's values when a migration alters its field.

Django copies the values unchanged, and the new field could misread them.
"""

from __future__ import annotations

from typing import Any, Final

from django.db import models
from django.db.models.sql import InsertQuery, Query

from ..postgresql import columns
from ..postgresql.expressions.dialects import in_dialect
from ..postgresql.expressions.types import NUMBERS, type_of_field
from .assignment import assigned
from .dialect import SQLITE
from .types import has_own_column

_TIMES: Final = ("date", "datetime", "time")
_SOURCES: Final = {
    **dict.fromkeys(("numeric", "boolean"), (*NUMBERS, "boolean", "text")),
    **dict.fromkeys(_TIMES, (*_TIMES, "text")),
    "integer": ("text",),
    "text": ("numeric",),
    "duration": ("float", "numeric"),
    "uuid": ("text",),
}
"""For each kind of new field, the old kinds whose values may need a conversion. All others are copied unchanged."""


class Conversions(columns.Conversions):
    """Converts the stored values of altered fields in the SQLite setup, for example from text to a decimal.

    Unlike in the PostgreSQL setup, a shorter ``max_length`` or a smaller integer field leaves the values unchanged.
    """

    def of_added(self, model: Any, field: Any) -> str | None:
        is_computed = field.has_db_default() and not isinstance(field._db_default_expression, models.Value)
        if not is_computed or type_of_field(field).kind not in {"numeric", *_TIMES}:
            return None
        query = InsertQuery(model)
        return self._literal(query, field._db_default_expression.resolve_expression(query, for_save=True), field)

    def _converts(self, old: Any, new: Any) -> bool:
        before = type_of_field(old).kind
        after = type_of_field(new).kind
        if before not in _SOURCES.get(after, ()) or has_own_column(new) or before == after != "numeric":
            return False
        return has_own_column(old) or super()._converts(old, new)

    def _assigned(self, read: Any, new: Any) -> str:
        return self._literal(Query(None), read, new)

    def _literal(self, query: Any, node: Any, field: Any) -> str:
        connection = self._editor.connection
        return in_dialect(SQLITE, columns.literal_sql, connection, query, assigned(field, node, connection))
