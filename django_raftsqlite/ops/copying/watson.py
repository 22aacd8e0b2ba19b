"""Respells the keys in django-watson's index. It writes a UUID with dashes on PostgreSQL, and without elsewhere."""

from __future__ import annotations

from collections.abc import Callable
from uuid import UUID

from django.apps import apps

from ...backend.postgresql.expressions.types import column_field
from .engines import Engine, Postgresql, Rows
from .tables import Table

LABEL = "watson.SearchEntry"


def respelling(old: Table, target: Engine) -> Callable[[Rows], Rows]:
    """Return a function that gives the index's rows the keys by which watson will look for them in the target."""
    with_uuids = {
        (model._meta.app_label, model._meta.model_name)
        for model in apps.get_models()
        if column_field(model._meta.pk).get_internal_type() == "UUIDField"
    }
    types = old.engine.run("SELECT id, app_label, model FROM django_content_type")
    respelled = {number for number, app, name in types if (app, name) in with_uuids}
    kind = old.columns.index("content_type_id")
    key = old.columns.index("object_id")

    def spelled(text: str) -> str:
        try:
            value = UUID(text)
        except ValueError:  # an entry from before the model had such a key
            return text
        return str(value) if isinstance(target, Postgresql) else value.hex

    return lambda rows: [
        (*row[:key], spelled(row[key]), *row[key + 1 :]) if row[kind] in respelled else row for row in rows
    ]
