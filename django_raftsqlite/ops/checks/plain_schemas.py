"""Checks of the parts of a schema that Django's SQL for SQLite gets wrong, or leaves out."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from django.apps import apps
from django.core import checks
from django.core.exceptions import FieldError
from django.db import connections, models, router
from django.db.models.sql import Query

from ...backend.configuration import Configuration


def of_models(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Refuse what would store wrong or duplicate rows in the SQLite setup."""
    aliases = [alias for alias, each in configurations.items() if each.compatibility != "postgresql"]
    for model in apps.get_models() if aliases else ():
        meta = model._meta
        if any(meta.can_migrate(connections[each]) and router.allow_migrate_model(each, model) for each in aliases):
            yield from of_model(model)


def of_model(model: Any) -> Iterator[checks.CheckMessage]:
    """Refuse the parts of one model."""
    yield from _of_decimals(model)
    yield from _of_unique_constraints(model)


def _of_decimals(model: Any) -> Iterator[checks.CheckMessage]:
    for name, expression, field in _computed_parts(model):
        if fault := _fault_of(model, expression, field):
            yield checks.Error(
                f"{name} {fault.what}",
                hint=fault.remedy,
                obj=model,
                id="raftsqlite.E060",
            )


def _computed_parts(model: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield the description, the expression and any output field of each generated field and constraint."""
    for field in model._meta.local_fields:
        if getattr(field, "generated", False):
            yield f"The generated field {field.name}", field.expression, field.output_field
    for constraint in model._meta.constraints:
        for each in (getattr(constraint, "condition", None), *getattr(constraint, "expressions", ())):
            if hasattr(each, "resolve_expression"):
                yield f"The constraint {constraint.name}", each, None


def _fault_of(model: Any, expression: Any, field: Any) -> Any:
    from ...backend.lossless.inexact import fault_of  # noqa: PLC0415 - most commands need no translation

    with suppress(FieldError, TypeError, ValueError):  # Django's own checks name a faulty expression
        return fault_of(expression.resolve_expression(Query(model, alias_cols=False), allow_joins=False), field)
    return None


def _of_unique_constraints(model: Any) -> Iterator[checks.CheckMessage]:
    for each in (each for each in model._meta.constraints if isinstance(each, models.UniqueConstraint)):
        options = (
            name for name in ("deferrable", "include", "nulls_distinct") if getattr(each, name) not in (None, ())
        )
        if option := next(options, None):
            yield checks.Error(
                f"Django does not create the unique constraint {each.name} on SQLite, because it has {option}. "
                "So duplicates would be stored.",
                hint=f"Remove {option}.",
                obj=model,
                id="raftsqlite.E061",
            )
