"""The schema editor of an alias that answers as PostgreSQL does."""

from __future__ import annotations

from django.db import NotSupportedError
from django.db.backends.base.schema import BaseDatabaseSchemaEditor

from .clock_uses import ClockRefusal
from .columns import ColumnEditor
from .constraints import DEFERRABLE_HINT, ColumnsWithEqualNulls, deferrable_faults, with_equal_nulls
from .marker import MARK, stored_compatibility


class DatabaseSchemaEditor(ClockRefusal, ColumnEditor):
    """The schema editor that creates every constraint which a model declares."""

    keeps_undeclared = True
    skips_foreign_sql = True
    sql_delete_index = "DROP INDEX IF EXISTS %(name)s"  # it may have gone with its column

    def create_model(self, model):
        _refuse_deferrable(model, model._meta.constraints)
        if not self.collect_sql and stored_compatibility(self.connection) is None:
            self.execute(MARK, None)  # a new database needs no switch
        super().create_model(model)

    def add_constraint(self, model, constraint):
        _refuse_deferrable(model, [constraint])
        if getattr(constraint, "nulls_distinct", None) is None:
            super().add_constraint(model, constraint)
        else:  # an index, which needs no rebuild of the table
            BaseDatabaseSchemaEditor.add_constraint(self, model, constraint)

    def remove_constraint(self, model, constraint):
        if getattr(constraint, "nulls_distinct", None) is None and not getattr(constraint, "include", None):
            super().remove_constraint(model, constraint)
        else:  # an alias without the setting has skipped it
            self.execute(f"DROP INDEX IF EXISTS {self.quote_name(constraint.name)}", None)

    def _create_unique_sql(self, model, fields, *args, **kwargs):
        statement = super()._create_unique_sql(model, fields, *args, **kwargs)
        if statement is not None and kwargs.get("nulls_distinct") is False:
            if fields:
                statement.parts["columns"] = ColumnsWithEqualNulls(model._meta.db_table, fields, self.connection)
            else:
                statement.parts["columns"].expressions = with_equal_nulls(statement.parts["columns"].expressions)
        return statement

    def _create_index_sql(self, model, *, fields=None, include=None, **kwargs):
        if fields and include:  # SQLite covers a query by the last columns of the key
            by_column = {field.column: field for field in model._meta.local_concrete_fields}
            fields = [*fields, *(by_column[column] for column in include)]
        return super()._create_index_sql(model, fields=fields, **kwargs)

    def _index_include_sql(self, model, columns):  # noqa: ARG002 - Django's signature
        return ""

    def _unique_index_nulls_distinct_sql(self, nulls_distinct):  # noqa: ARG002 - Django's signature
        return ""


def _refuse_deferrable(model, constraints):
    for fault in deferrable_faults(model, constraints):
        raise NotSupportedError(f"{fault} {DEFERRABLE_HINT}")
