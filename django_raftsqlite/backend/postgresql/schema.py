"""The schema editor of an alias that answers as PostgreSQL does."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any, Final, TypeVar

from django.db import NotSupportedError
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from ...core.common.properties import cached_property
from ..schema import DatabaseSchemaEditor as PlainSchemaEditor
from .assignment import assigned
from .collation.names import meaning_of
from .columns import Conversions, generated_sql, with_assigned_default
from .constraints import DEFERRABLE_HINT, ColumnsWithEqualNulls, deferrable_faults, refuse_clock, with_equal_nulls
from .containers import is_array
from .expressions.wide_decimals import as_written
from .inverted.declarations import index_options

_T = TypeVar("_T")
_CHANGING: Final = (
    *("create_model", "delete_model", "alter_db_table", "_remake_table", "add_field", "remove_field", "alter_field"),
    *("add_index", "remove_index", "rename_index", "add_constraint", "remove_constraint"),
    *("alter_unique_together", "alter_index_together", "run_deferred_sql", "update_derived_indexes", "__exit__"),
)
"""The editor's methods that write SQL. That SQL is SQLite's, so they run within ``own_sql()``.

Any other call of ``execute()`` brings a migration's own SQL, which is read as PostgreSQL's.
"""


def _with_own_sql(editor: type[_T]) -> type[_T]:
    def saying_so(method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def call(self: Any, *args: Any, **kwargs: Any) -> Any:
            with self.own_sql():
                return method(self, *args, **kwargs)

        return call

    for name in _CHANGING:
        setattr(editor, name, saying_so(vars(editor).get(name) or _inherited(editor, name)))
    return editor


def _inherited(editor: type, name: str) -> Callable[..., Any]:
    return lambda self, *args, **kwargs: getattr(super(editor, self), name)(*args, **kwargs)


@_with_own_sql
class DatabaseSchemaEditor(PlainSchemaEditor):
    """The schema editor that creates every constraint of a model, and converts values as PostgreSQL does."""

    drops_dependents = True
    skips_foreign_sql = True

    # Without the place for `WITH (...)`, in which the index classes put their options.
    sql_create_index = "CREATE INDEX %(name)s ON %(table)s (%(columns)s)%(include)s%(condition)s"
    sql_delete_index = "DROP INDEX IF EXISTS %(name)s"  # it may have gone with its column

    def create_model(self, model):
        _refuse_deferrable(model, model._meta.constraints)
        refuse_clock(model)
        super().create_model(model)

    # ---- columns

    @cached_property
    def conversions(self) -> Conversions:
        """The conversions of the running ``alter_field()``."""
        return Conversions(self)

    def add_field(self, model, field):
        refuse_clock(model, field)
        super().add_field(model, field)

    def column_type(self, field: Any) -> Any:
        return "text" if is_array(field) else super().column_type(field)

    def _iter_column_sql(self, declared: str, params: Any, model: Any, field: Any, *others: Any) -> Any:
        declared = "text" if is_array(field) else declared
        return super()._iter_column_sql(declared, params, model, field, *others)  # type: ignore[misc]

    def _collate_sql(self, collation: str, *others: Any) -> Any:
        name = meaning_of(collation, self.connection) or collation
        return super()._collate_sql(name if name.isidentifier() else self.quote_name(name), *others)  # type: ignore[misc]

    def quote_value(self, value):
        text = super().quote_value(value)
        return text.replace("inf", "9e999") if isinstance(value, float) else text  # SQLite has no literal inf

    def _effective_default(self, field):
        return as_written(field, super()._effective_default(field))  # type: ignore[misc]

    def effective_default(self, field):
        return assigned(field, super().effective_default(field), self.connection)

    def db_default_sql(self, field):
        return super().db_default_sql(with_assigned_default(self, field))

    def _column_generated_sql(self, field):
        return generated_sql(self, field), ()

    # ---- indexes and constraints

    def add_index(self, model: Any, index: Any, concurrently: bool = False) -> None:  # noqa: ARG002 - PostgreSQL's
        refuse_clock(model, index)
        super().add_index(model, index)

    def remove_index(self, model: Any, index: Any, concurrently: bool = False) -> None:  # noqa: ARG002 - the same
        super().remove_index(model, index)

    def add_constraint(self, model, constraint):
        _refuse_deferrable(model, [constraint])
        refuse_clock(model, constraint)
        if getattr(constraint, "nulls_distinct", None) is None:
            super().add_constraint(model, constraint)
        else:  # an index, which needs no rebuild of the table
            BaseDatabaseSchemaEditor.add_constraint(self, model, constraint)

    def remove_constraint(self, model, constraint):
        if getattr(constraint, "nulls_distinct", None) is None and not getattr(constraint, "include", None):
            super().remove_constraint(model, constraint)
        else:  # the index may be missing, since the SQLite setup skips such a constraint
            self.execute(f"DROP INDEX IF EXISTS {self.quote_name(constraint.name)}", None)

    def _create_unique_sql(self, model, fields, *args, **kwargs):
        statement = super()._create_unique_sql(model, fields, *args, **kwargs)
        if statement is not None and kwargs.get("nulls_distinct") is False:
            if fields:
                statement.parts["columns"] = ColumnsWithEqualNulls(model._meta.db_table, fields, self.connection)
            else:
                statement.parts["columns"].expressions = with_equal_nulls(statement.parts["columns"].expressions)
        return statement

    def _create_index_sql(self, model, *, fields=None, include=None, using="", **kwargs):
        if fields and include:  # SQLite covers a query by the last columns of the key
            by_column = {field.column: field for field in model._meta.local_concrete_fields}
            fields = [*fields, *(by_column[column] for column in include)]
        options = index_options(self.connection, model, using.removeprefix(" USING "), {**kwargs, "fields": fields})
        return super()._create_index_sql(model, **options)

    def _index_include_sql(self, model, columns):  # noqa: ARG002 - Django's signature
        return ""

    def _unique_index_nulls_distinct_sql(self, nulls_distinct):  # noqa: ARG002 - Django's signature
        return ""


def _refuse_deferrable(model, constraints):
    for fault in deferrable_faults(model, constraints):
        raise NotSupportedError(f"{fault} {DEFERRABLE_HINT}")
