"""System checks of what a site would lose silently: triggers and column types."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from types import SimpleNamespace
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.db import connections, router

from ...backend.configuration import Configuration
from ...core.common.interruptions import raise_if_interruption

_KNOWN_TYPE: Final = re.compile(
    r"(text|varchar|char|character|(small|big)?int(eger|[248])?|real|double|float[48]?|numeric|decimal|bool(ean)?"
    r"|date|time|datetime|timestamp(tz)?|blob|bytea|tsvector|tsquery|hstore|(int[48]|num|tstz|date)range)\b",
    re.IGNORECASE,
)
"""The column types that keep their meaning, and those that E033 refuses."""


def of_project(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Report what has no effect on the aliases with ``"compatibility": "postgresql"``."""
    aliases = [alias for alias, each in configurations.items() if each.compatibility == "postgresql"]
    for alias in aliases:
        yield from of_models(alias)


def of_models(alias: str) -> Iterator[checks.CheckMessage]:
    """Refuse the triggers and column types of PostgreSQL that would have no effect, or would change values."""
    metas = [model._meta for model in apps.get_models() if router.allow_migrate_model(alias, model)]
    yield from _of_triggers(alias, metas)
    yield from _of_types(alias, metas)


def _of_triggers(alias: str, metas: Sequence[Any]) -> Iterator[checks.CheckMessage]:
    triggers = [(meta.label, each) for meta in metas for each in getattr(meta, "triggers", None) or ()]
    if names := [f"{label}.{getattr(each, 'name', each)}" for label, each in triggers]:
        yield checks.Error(
            f"{alias}: these triggers are written for PostgreSQL, and will not exist: {', '.join(names)}.",
            hint="Nothing is protected, recorded or kept from deletion by them. Write each rule in Python, or as a "
            'trigger for SQLite with RunSQL. Then remove them, or add "raftsqlite.E070" to SILENCED_SYSTEM_CHECKS.',
            id="raftsqlite.E070",
        )


def _of_types(alias: str, metas: Sequence[Any]) -> Iterator[checks.CheckMessage]:
    fields = [field for meta in metas if meta.can_migrate(connections[alias]) for field in meta.local_fields]
    if names := [f"{field} ({lost})" for field in fields if (lost := _lost_type(field, connections[alias]))]:
        yield checks.Error(
            f"{alias}: SQLite does not know the types of these columns: {', '.join(names)}.",
            hint="citext respects case here: use a TextField with iexact and UniqueConstraint(Lower(...)). Other "
            'types are not checked, and may store the text "1.10" as the number 1.1: let db_type() return "text". '
            'If neither matters for your values, add "raftsqlite.E071" to SILENCED_SYSTEM_CHECKS.',
            id="raftsqlite.E071",
        )


def _lost_type(field: Any, connection: Any) -> str | None:
    """Return a field's column type if SQLite gives it another meaning."""
    try:
        declared = field.db_parameters(connection)["type"]
        if declared and not _KNOWN_TYPE.match(declared):
            return str(declared)
        # Some fields fall back to plain text on other vendors.
        if field.db_type(SimpleNamespace(vendor="postgresql")).lower().startswith("citext"):
            return "citext"
    except Exception as error:  # a library's field may need its own backend, which must not stop the checks
        raise_if_interruption(error)
    return None
