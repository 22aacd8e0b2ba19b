"""Compares all tables of a database with their models. It only reads."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import cache
from typing import Any, NamedTuple

from django.apps import apps
from django.db import OperationalError, router
from django.db.migrations.executor import MigrationExecutor
from django.db.migrations.state import ProjectState

from ....core.common.interruptions import raise_if_interruption
from ....core.common.properties import cached_property
from ..skipping import listed
from .history import History
from .tables import Comparison


class Report(NamedTuple):
    """What was found about a table. Without a ``remedy`` it is only a note."""

    text: str
    remedy: str | None = None


def compare(connection: Any, *, only_migrated: Collection[str] = (), skipped: Collection[str] = ()) -> list[Report]:
    """Return the reports on a database's tables.

    The tables of the apps in ``only_migrated`` are compared with the models that the applied migrations describe, and
    not with the present models. While a migration is unapplied, that holds for all apps with migrations. The
    migrations in ``skipped`` are treated like those that the option "skip_postgresql_sql" lists.
    """
    return [*_Database(connection, {*skipped, *listed(connection)}).reports(only_migrated)]


def _remedy(found: Comparison) -> str:
    if not found.statements:
        return "Find out whether the table or the model is right. Take a backup before a migration changes the table."
    advice = "To mend the table, put this into a new migration, which PostgreSQL must not run:"
    statements = (f"  {each!r}," for each in found.statements)
    return "\n  ".join([*dict.fromkeys(found.warnings), advice, "migrations.RunSQL([", *statements, "])"])


def _lacks_only_hidden_indexes(model: Any, found: Comparison, migrated: Comparison) -> bool:
    """Return whether the migrations lack only indexes that makemigrations cannot see, such as django-mptt's."""
    hidden = [] if "indexes" in model._meta.original_attrs else [each.name.lower() for each in model._meta.indexes]
    lacking = set(found.differences) - set(migrated.differences)
    return bool(lacking) and all(any(name in text.lower() for name in hidden) for text in lacking)


class _Database:
    def __init__(self, connection: Any, skipped: Collection[str]) -> None:
        executor = MigrationExecutor(connection)
        self._connection = connection
        self._loader = executor.loader
        plan = executor.migration_plan(self._loader.graph.leaf_nodes(), clean_start=True)
        self._applied = [each for each, _ in plan if (each.app_label, each.name) in self._loader.applied_migrations]
        self._is_behind = len(self._applied) < len(plan)
        self._history = cache(lambda: History(self._applied, skipped))
        on_disk = self._loader.disk_migrations
        labels = self._loader.migrated_apps
        known = {*on_disk, *(tuple(key) for each in on_disk.values() for key in each.replaces)}
        self._newer = sorted(".".join(key) for key in {*self._loader.applied_migrations} - known if key[0] in labels)

    def reports(self, only_migrated: Collection[str]) -> Iterator[Report]:
        """Yield the reports in the order of the models."""
        if self._newer:
            yield Report(f"The database is ahead of the code, which lacks the applied {', '.join(self._newer)}.")
        present = self._models(apps)
        tables = self._connection.introspection.table_names()
        for table, model in (self._migrated if self._is_behind else present).items():
            if model._meta.app_label in self._loader.unmigrated_apps:
                model = present.get(table) if table in tables else None  # noqa: PLW2901 - it may await --run-syncdb
            try:
                yield from self._of_model(model, only_migrated) if model else ()
            except OperationalError:
                raise
            except Exception as error:  # a project's field or expression may fail in any way
                raise_if_interruption(error)
                yield Report(f"{table} was not compared with its model: {type(error).__name__}: {error}")

    def _of_model(self, model: Any, only_migrated: Collection[str]) -> Iterator[Report]:
        table = model._meta.db_table
        app = model._meta.app_label
        found = Comparison(self._connection, model, self._history)
        first = ""
        if self._newer:
            first = "The database is ahead of the code. Leave the table, and compare with the newer code."
        elif self._is_behind:
            first = "First run migrate, and compare again."
        elif (found.differences or found.notes) and app in self._loader.migrated_apps:
            known = self._migrated.get(table)
            migrated = Comparison(self._connection, known, self._history) if known else None
            if app in only_migrated:
                if migrated is None:
                    return
                found = migrated
            elif migrated is not None and _lacks_only_hidden_indexes(model, found, migrated):
                found = migrated
            elif migrated is None or not set(found.differences) <= set(migrated.differences):
                first = "The migrations do not describe this model, so first run makemigrations and migrate."
        if found.differences:
            lines = [f"The table {table} differs from its model {model._meta.label}:", *found.differences]
            yield Report("\n  ".join(lines), first or _remedy(found))
        yield from (Report(f"{table}: {note}") for note in found.notes)

    @cached_property
    def _migrated(self) -> dict[str, Any]:
        """The models of the applied migrations. A large project needs seconds for this."""
        state = ProjectState(real_apps=self._loader.unmigrated_apps)
        for migration in self._applied:
            migration.mutate_state(state, preserve=False)
        return self._models(state.apps)

    def _models(self, registry: Any) -> dict[str, Any]:
        connection = self._connection
        return {
            model._meta.db_table: model
            for model in registry.get_models(include_auto_created=True)
            if model._meta.can_migrate(connection)
            # The table of a ManyToManyField is created with that of its owner.
            and (owner := model._meta.auto_created or model)._meta.can_migrate(connection)
            and router.allow_migrate_model(connection.alias, owner)
        }
