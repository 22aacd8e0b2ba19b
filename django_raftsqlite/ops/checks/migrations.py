"""System checks of what the migrations have built, and of the list of those in which SQL is skipped."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from difflib import get_close_matches
from importlib import import_module
from pkgutil import iter_modules
from typing import Any

from django.core import checks
from django.db import connections
from django.db.migrations.loader import MigrationLoader

from ...backend.configuration import Configuration
from ...backend.migrating.advice import OPTION
from ...backend.migrating.skipping import listed
from ...backend.postgresql.marker import stored_setup
from ...core.common.interruptions import raise_if_interruption

before_migrating: ContextVar[bool] = ContextVar("before_migrating", default=False)
"""Whether `migrate` runs the checks. The tables are then about to change, perhaps by another machine."""


def of_tables(connection: Any) -> list[checks.CheckMessage]:
    """Warn of each table that differs from its model."""
    # Most commands need none of it.
    from ...backend.migrating.comparing.database import Report, compare  # noqa: PLC0415

    try:
        # A database that is made for the other setup has an error of its own.
        reports = compare(connection) if stored_setup(connection) == connection.compatibility else []
    except Exception as error:  # the node may have no content yet, and a migration may fail to load
        raise_if_interruption(error)
        reports = [Report(f"The tables were not compared with the models: {type(error).__name__}: {error}")]
    return [
        checks.Warning(f"{connection.alias}: {text}", hint=remedy, id="raftsqlite.W067")
        if remedy
        else checks.Info(f"{connection.alias}: {text}", id="raftsqlite.I067")
        for text, remedy in reports
    ]


def of_skipped(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Warn of each listed migration that does not exist."""
    for alias in configurations:
        for entry in listed(connections[alias]):
            known = _migrations_of(entry.partition(".")[0])
            if known is not None and entry not in known:
                similar = [each for each in known if each.startswith(entry)] or get_close_matches(entry, known)
                yield checks.Warning(
                    f'{alias}: OPTIONS["{OPTION}"] lists "{entry}", but there is no such migration.',
                    hint="Remove the entry, or write the app's label and the migration's whole name"
                    + (f', such as "{similar[0]}".' if similar else ", as `manage.py showmigrations` prints them."),
                    id="raftsqlite.W068",
                )


def _migrations_of(app: str) -> list[str] | None:
    """Return the names of an app's migrations without importing them, or None if the settings switch them off."""
    try:
        package, _ = MigrationLoader.migrations_module(app)
        if package is None:
            return None
        return [f"{app}.{each.name}" for each in iter_modules(getattr(import_module(package), "__path__", []))]
    except (LookupError, ImportError):
        return []
