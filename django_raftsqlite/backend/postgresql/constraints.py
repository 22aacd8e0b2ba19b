"""What SQLite cannot declare: ``nulls_distinct=False``, deferrable constraints, and uses of the present time.

In SQLite's unique indexes, no NULL equals another. So the index of ``nulls_distinct=False`` replaces NULL by a value
that the column cannot hold, as in `ifnull(name, x'')`, and an upsert names the same expressions.

Deferrable constraints and uses of the present time are refused. SQLite would accept the time in a constraint, an
index or a generated column, and then fail each write.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import django
from django.apps import apps
from django.db import NotSupportedError
from django.db.backends.ddl_references import Columns
from django.db.models import Field, Func, Index, UniqueConstraint
from django.db.models.expressions import ExpressionList
from django.db.models.indexes import IndexExpression

from ..migrating.rebuild import COPY_PREFIX
from .expressions.now import reads_clock

DEFERRABLE_HINT = (
    "Remove deferrable= from the model, and from the migration that adds the constraint. To swap two values, first "
    "move one of them out of the way."
)


def deferrable_faults(model: Any, constraints: Iterable[Any]) -> Iterator[str]:
    """Yield a sentence for each constraint that is deferrable."""
    for each in constraints:
        if isinstance(each, UniqueConstraint) and getattr(each, "deferrable", None):
            yield (
                f"The unique constraint {each.name} of {model._meta.label} is deferrable, which is not supported, "
                "because SQLite checks uniqueness after each row."
            )


def _substitute(field: Any) -> str:
    """Return the SQL of a value that no value of the field equals."""
    field = field.output_field if getattr(field, "generated", False) else field
    return "0" if field is not None and field.get_internal_type() == "BinaryField" else "x''"


class ColumnsWithEqualNulls(Columns):
    """The columns of an index in which NULL equals NULL."""

    def __init__(self, table: str, fields: list[Any], connection: Any) -> None:
        super().__init__(table, [field.column for field in fields], connection.ops.quote_name)
        self._fields = fields
        self._editor = connection.schema_editor()

    def __str__(self) -> str:
        return ", ".join(map(self._term, self._fields, map(self.quote_name, self.columns)))

    def _term(self, field: Any, column: str) -> str:
        if not field.null and not field.generated:
            return column
        term = f"ifnull({column}, {_substitute(field)})"
        collation = getattr(field, "db_collation", None)
        return f"{term} {self._editor._collate_sql(collation)}" if collation else term


def with_equal_nulls(expression: Any) -> Any:
    """Return the resolved expressions of an index, changed so that NULL equals NULL."""
    wrappers: Any = (ExpressionList, IndexExpression, *IndexExpression.wrapper_classes)
    if isinstance(expression, wrappers):
        copy = expression.copy()
        copy.set_source_expressions([with_equal_nulls(each) for each in expression.get_source_expressions()])
        return copy
    field = expression._output_field_or_none
    return Func(expression, template=f"ifnull(%(expressions)s, {_substitute(field)})", output_field=field)


def with_conflict_target(sql: str, inserted: list[Any], columns: list[str], connection: Any) -> str:
    """Return Django's `ON CONFLICT` clause for these unique columns, with the expressions that their index has."""
    if not (inserted and columns):
        return sql
    meta = inserted[0].model._meta
    for each in meta.constraints:
        if getattr(each, "nulls_distinct", None) is False and not each.condition:
            fields = [meta.get_field(name) for name in each.fields]
            if {field.column for field in fields} == set(columns):
                target = ColumnsWithEqualNulls(meta.db_table, fields, connection)
                before, found, after = sql.partition(f"({', '.join(map(target.quote_name, columns))})")
                if not found:
                    raise NotSupportedError(
                        '"compatibility": "postgresql" cannot find the columns of ON CONFLICT in the SQL of Django '
                        f"{django.__version__}. Upgrade django-raftsqlite, or go back to your previous Django."
                    )
                return f"{before}({target}){after}"
    return sql


# ---- the present time


def _parts(model: Any) -> list[Any]:
    return [*model._meta.constraints, *model._meta.indexes, *model._meta.local_fields]


def _uses_clock(part: Any) -> bool:
    return reads_clock([getattr(part, name, None) for name in ("condition", "expression", "expressions")])


def _fault(model: Any, part: Any) -> str:
    kind = "column" if isinstance(part, Field) else "index" if isinstance(part, Index) else "constraint"
    table = model._meta.db_table.removeprefix(COPY_PREFIX)
    return (
        f"The {kind} {part.name} of {table} uses the present time, which SQLite "
        "allows only in queries and defaults. Remove it from the model, and run makemigrations. A validator can "
        "check new values instead."
    )


def clock_faults(model: Any) -> Iterator[str]:
    """Yield a sentence for each part of a model that uses the time."""
    return (_fault(model, each) for each in _parts(model) if _uses_clock(each))


def _is_removed_later(model: Any, part: Any) -> bool:
    """Return whether a part belongs to an old migration, and the app's present models have no such part."""
    app = apps.app_configs.get(model._meta.app_label)
    if app is None or model.__module__ != "__fake__":
        return False
    return not any(each.name == part.name and _uses_clock(each) for now in app.get_models() for each in _parts(now))


def refuse_clock(model: Any, part: Any = None) -> None:
    """Raise NotSupportedError if ``part``, a constraint, index or field, uses the present time.

    Without ``part``, check all parts of the model. A part that only an old migration still has is accepted.
    """
    for each in filter(_uses_clock, _parts(model) if part is None else [part]):
        if not _is_removed_later(model, each):
            raise NotSupportedError(_fault(model, each))
