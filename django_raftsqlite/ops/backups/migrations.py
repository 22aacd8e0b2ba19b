"""Finds the migrations between a past state and the live database that may have changed what a row means."""

from __future__ import annotations

from typing import Any

from django.db import connections, migrations
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder

from ...core.common.authorship import is_djangos

_HARMLESS = ("AddField", "CreateModel", "Index", "Constraint", "Together", "Options", "Managers", "Comment")
"""The endings of the class names of Django's migration operations that change no stored value.

A new constraint counts as harmless, because the database checks it when a row comes back.
"""


def migrations_between(past: str, live: str) -> tuple[list[str], dict[tuple[str, str], Any]]:
    """Compare the migrations of two aliases.

    Return the names of those that do more than add things, and the added fields by their model's label and name.
    """
    then, now = (MigrationRecorder(connections[alias]).applied_migrations() for alias in (past, live))
    loader = MigrationLoader(None, ignore_no_migrations=True, replace_migrations=False)
    obstacles = [f"{app}.{name} (unapplied)" for app, name in then if (app, name) not in now]
    added = {}
    for key in (key for key in now if key not in then):
        migration = loader.disk_migrations.get(key)
        if migration is not None and migration.replaces:
            continue  # the migrations that it replaces are recorded, too
        if migration is None or not all(_is_harmless(each, loader, key) for each in migration.operations):
            obstacles.append(".".join(key))
        for each in migration.operations if migration is not None else ():
            if isinstance(each, migrations.AddField):
                added[f"{key[0]}.{each.model_name_lower}", each.name] = each.field
    return obstacles, added


def _is_harmless(operation: Any, loader: MigrationLoader, key: tuple[str, str]) -> bool:
    if type(operation) is not migrations.AlterField:
        is_harmless = is_djangos(type(operation)) and type(operation).__name__.endswith(_HARMLESS)
        return is_harmless or getattr(operation, "code", None) is migrations.RunPython.noop
    model = loader.project_state(key, at_end=False).models.get((key[0], operation.model_name_lower))
    if model is None or operation.name not in model.fields:
        return True  # the same migration has added the field
    old = model.fields[operation.name]
    new = operation.field
    ignored = {*new.non_db_attrs, "auto_now", "auto_now_add", "db_default", "db_index", "default", "unique"}
    ignored |= {"null"} if new.null else set()
    ignored |= {"max_length"} if (new.max_length or 0) >= (old.max_length or 0) else set()
    old_options, new_options = ({**each.deconstruct()[3], **dict.fromkeys(ignored)} for each in (old, new))
    return (type(old), old.db_column, old_options) == (type(new), new.db_column, new_options)
