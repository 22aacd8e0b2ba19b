"""Gives a column's values the column's type, length, places and range, as PostgreSQL does in a migration."""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.db import DataError, NotSupportedError, models
from django.db.backends.base.schema import _related_non_m2m_objects  # type: ignore[attr-defined]
from django.db.models.expressions import Col
from django.db.models.sql import Query
from django.utils.ipv6 import clean_ipv6_address

from .assignment import assigned, assigned_expression
from .containers import element_type, is_array, is_container
from .expressions.containers import as_container
from .expressions.search import search_type
from .expressions.types import NUMBERS, OTHER, column_field, type_of_field
from .expressions.wide_decimals import as_written


def literal_sql(connection: Any, query: Any, expression: Any) -> str:
    """Return the SQL of a resolved expression, without parameters."""
    sql, params = query.get_compiler(connection=connection).compile(expression)
    return str(sql % tuple(map(connection.schema_editor().quote_value, params)))


def _limits(field: Any) -> tuple[float, ...]:
    """Return the two limits of a column's type. If either shrinks, stored values may no longer fit.

    For a decimal, they are its digits after and before the point. For any other type, they are its bits or its
    length, and infinity.
    """
    found = type_of_field(field)
    column = column_field(field)
    if found.kind == "numeric" and None not in (column.max_digits, column.decimal_places):
        return column.decimal_places, column.max_digits - column.decimal_places
    # Old migrations may have a max_length such as "50".
    limited = found.kind == "text" and not isinstance(column, models.TextField) and column.max_length
    return found.bits or int(limited or 0) or float("inf"), float("inf")


def _changes_values(old: Any, new: Any) -> bool:
    """Return whether the new field may change or reject a value that the old field holds."""
    kinds = {type_of_field(old).kind, type_of_field(new).kind}
    if new.generated:
        return False
    if is_container(old) or is_container(new):
        return (is_array(old), element_type(old)) != (is_array(new), element_type(new))
    if "other" in kinds:
        return "text" in kinds and search_type(new) is not None
    return len(kinds) > 1 or any(before > after for before, after in zip(_limits(old), _limits(new), strict=True))


def _as_built_in(field: Any, connection: Any) -> Any:
    """Return Django's field for a custom one whose column is a text, or else the field itself."""
    is_custom = type_of_field(field) == OTHER and not field.generated
    found = is_custom and re.fullmatch(r"(?i)text|varchar(?:\((\d+)\))?", field.db_type(connection) or "")
    return models.CharField(max_length=int(found[1] or 0) or None) if found else field


def with_assigned_default(editor: Any, field: Any) -> Any:
    """Return a copy of a field whose ``db_default`` has the column's type."""
    default, field = field._db_default_expression, copy.copy(field)
    if not isinstance(default, models.Value):
        field._db_default_expression = assigned_expression(field, default)
    elif type_of_field(field).kind in {*NUMBERS, "text"}:
        value = field.get_db_prep_save(as_written(field, default.value), editor.connection)
        field._db_default_expression = models.Value(assigned(field, value, editor.connection))
    elif default.value is not None:
        # The result stays a constant, which ADD COLUMN needs and plain SQLite understands.
        sql = literal_sql(editor.connection, Query(None), assigned(field, default, editor.connection))
        field._db_default_expression = models.Value(editor.look_up(f"SELECT {sql}")[0][0])
    return field


def generated_sql(editor: Any, field: Any) -> str:
    """Return the clause of a generated column."""
    expression = assigned_expression(field, field.expression.resolve_expression(field._query, allow_joins=False))
    sql = literal_sql(editor.connection, field._query, expression)
    return f"GENERATED ALWAYS AS ({sql}) {'STORED' if field.db_persist else 'VIRTUAL'}"


class Conversions:
    """Converts the stored values of the fields that a schema editor alters.

    ``_pending`` has a pair of the old and the new field for each column that is not yet converted.
    """

    def __init__(self, editor: Any) -> None:
        self._editor = editor
        self._pending: list[tuple[Any, Any]] = []

    @contextmanager
    def altering(self, old_field: Any, new_field: Any) -> Iterator[None]:
        """Convert the field that the block alters, and the keys that refer to it."""
        if not self._converts(old_field, new_field):
            yield
            return
        related = _related_non_m2m_objects(old_field, new_field) if new_field.unique else ()
        self._pending = pairs = [(old_field, new_field), *((old.field, new.field) for old, new in related)]
        try:
            with self._editor.one_transaction():
                self._refuse_to_cut_elements(old_field, new_field)
                yield
                while self._pending:
                    self._convert_remaining(*self._pending[0])
                for _, new in pairs if type_of_field(new_field).kind == "inet" else ():
                    self._shorten_addresses(new)
        finally:
            self._pending = []

    def take(self, table: str) -> dict[str, str]:
        """Return the SQL that converts each of a table's pending columns, by the column's name.

        Those columns are no longer pending afterwards, so the caller must store the converted values.
        """
        table = self._editor.quote_name(table)
        own = [(old, new) for old, new in self._pending if self._table(old) == table]
        self._pending = [(old, new) for old, new in self._pending if self._table(old) != table]
        return {old.column: self._converted(old, old, new) for old, new in own}

    def of_added(self, _model: Any, _field: Any) -> str | None:
        """Return the SQL of a new column's values, or None if its stored default is right."""
        return None

    def _converts(self, old: Any, new: Any) -> bool:
        return _changes_values(old, _as_built_in(new, self._editor.connection))

    def _assigned(self, read: Any, new: Any) -> str:
        """Return the SQL that converts a column for a field."""
        connection = self._editor.connection
        target = _as_built_in(new, connection)
        value = as_container(read, new, cuts=False) if is_array(new) else assigned(target, read, connection)
        return literal_sql(connection, Query(None), value)

    def _convert_remaining(self, old: Any, new: Any) -> None:
        """Convert a column whose table Django has not rebuilt."""
        same_table = self._table(old) == self._table(new)
        if old.is_relation and same_table and type_of_field(old).kind != type_of_field(new).kind:
            # Django 5.2 overlooks hidden relations, and keys that refer to keys.
            self._editor._remake_table(new.model)
            return
        self._pending = self._pending[1:]
        column = self._editor.quote_name(new.column)
        value = self._converted(new, old, new)
        self._editor.execute(f"UPDATE {self._table(new)} SET {column} = {value} WHERE {column} IS NOT {value}", None)

    def _shorten_addresses(self, field: Any) -> None:
        """Spell IPv6 addresses as lookups do. The cast in SQL only checks them."""
        table = self._table(field)
        column = self._editor.quote_name(field.column)
        query = f"SELECT rowid, {column} FROM {table} WHERE instr({column}, ':')"
        for rowid, text in () if self._editor.collect_sql else self._editor.look_up(query):
            if (short := clean_ipv6_address(text, max_length=len(text))) != text:
                self._editor.execute(f"UPDATE {table} SET {column} = %s WHERE rowid = %s", [short, rowid])

    def _refuse_to_cut_elements(self, old: Any, new: Any) -> None:
        """Raise DataError if an array has too long a text, which the conversion would cut."""
        if is_array(new) and element_type(new).startswith("text(") and not self._editor.collect_sql:
            unlimited = copy.copy(new)
            unlimited.base_field = models.TextField()
            cut, whole = (self._converted(old, old, each) for each in (new, unlimited))
            if self._editor.look_up(f"SELECT 1 FROM {self._table(old)} WHERE {cut} IS NOT {whole} LIMIT 1"):
                raise DataError(f"value too long for type {new.db_type(self._editor.connection)} (in {new})")

    def _table(self, field: Any) -> str:
        return str(self._editor.quote_name(field.model._meta.db_table))

    def _converted(self, stored: Any, old: Any, new: Any) -> str:
        """Return the SQL that reads the column of ``stored`` as the field ``old``, and converts it for ``new``.

        If there is no such conversion, raise NotSupportedError, unless the column has only NULLs.
        """
        try:
            return self._assigned(Col(None, stored, old), new)  # type: ignore[arg-type]
        except NotSupportedError as error:
            column: str = self._editor.quote_name(stored.column)
            if not self._editor.collect_sql and self._editor.look_up(
                f"SELECT 1 FROM {self._table(stored)} WHERE {column} NOT NULL LIMIT 1"
            ):
                raise NotSupportedError(f"{new} cannot change its type. {error}") from None
            return column
