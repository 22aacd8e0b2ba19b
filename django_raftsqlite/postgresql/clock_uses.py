"""Refuses constraints, indexes and generated columns that use the time. SQLite accepts them, and fails each write."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.apps import apps
from django.db import NotSupportedError, models

from ..migrating.rebuild import COPY_PREFIX
from .expressions.now import reads_clock


def _parts(model: Any) -> list[Any]:
    return [*model._meta.constraints, *model._meta.indexes, *model._meta.local_fields]


def _uses_clock(part: Any) -> bool:
    return reads_clock([getattr(part, name, None) for name in ("condition", "expression", "expressions")])


def _fault(model: Any, part: Any) -> str:
    kind = "column" if isinstance(part, models.Field) else "index" if isinstance(part, models.Index) else "constraint"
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
    """Raise NotSupportedError if a new part uses the time, or else any part of a new model."""
    for each in filter(_uses_clock, _parts(model) if part is None else [part]):
        if not _is_removed_later(model, each):
            raise NotSupportedError(_fault(model, each))
