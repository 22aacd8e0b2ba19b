"""Refuses constraints, indexes and generated columns that use the time. SQLite accepts them, and fails each write."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.apps import apps
from django.db import NotSupportedError, models
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor

from .expressions.now import reads_clock


def _parts(model: Any) -> list[Any]:
    return [*model._meta.constraints, *model._meta.indexes, *model._meta.local_fields]


def _uses_clock(part: Any) -> bool:
    return reads_clock([getattr(part, name, None) for name in ("condition", "expression", "expressions")])


def _fault(model: Any, part: Any) -> str:
    kind = "column" if isinstance(part, models.Field) else "index" if isinstance(part, models.Index) else "constraint"
    return (
        f"The {kind} {part.name} of {model._meta.db_table.removeprefix('new__')} uses the present time, which SQLite "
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


def _refuse(model: Any, parts: list[Any]) -> None:
    for part in filter(_uses_clock, parts):
        if not _is_removed_later(model, part):
            raise NotSupportedError(_fault(model, part))


class ClockRefusal(DatabaseSchemaEditor):
    """The part of the schema editor that refuses them by name."""

    def create_model(self, model: Any) -> None:
        _refuse(model, _parts(model))
        super().create_model(model)

    def add_constraint(self, model: Any, constraint: Any) -> None:
        _refuse(model, [constraint])
        super().add_constraint(model, constraint)

    def add_index(self, model: Any, index: Any, *args: Any, **kwargs: Any) -> None:
        _refuse(model, [index])
        super().add_index(model, index, *args, **kwargs)

    def add_field(self, model: Any, field: Any) -> None:
        _refuse(model, [field])
        super().add_field(model, field)
