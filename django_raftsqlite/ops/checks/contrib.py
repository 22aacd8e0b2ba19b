"""System checks of what a project takes from ``django.contrib.postgres``, which is never imported."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

from django.apps import apps
from django.core import checks
from django.db import Error, connections, router
from django.db.migrations import CreateModel
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.operations.base import Operation
from django.db.migrations.recorder import MigrationRecorder
from django.db.models import Field, Index

from ...backend.configuration import Configuration
from ...backend.configuration.purposes import holds_models
from ...backend.configuration.setups import POSTGRESQL_OPTIONS
from ...core.sqlite.determinism.stemmer import NO_STEMMER, stemmer_version
from ..assessing import sources

_PACKAGE: Final = "django.contrib.postgres."
_REFUSED: Final = {
    "RangeField": "Use one field for each end of the range.",
    "HStoreField": "Use a JSONField, and migrate PostgreSQL to it before raft copy. Then review the lookups: "
    'field__key__contains no longer finds a part of the text (use icontains, or contains on KT("field__key")), '
    "field__keys and field__values find nothing, and values are no longer converted to strings.",
    "ExclusionConstraint": "Check the rule in a transaction that has locked a row with select_for_update().",
    "AddConstraintNotValid": "Use AddConstraint.",
    "ValidateConstraint": "Remove the operation, because AddConstraint validates the rows.",
}
"""For each class that cannot work, what to do instead."""
_COLLATION_HINT: Final = 'Register the collation on every node, with OPTIONS["functions"]; see docs/functions.md.'

_SEARCHES: Final = ("SearchVector", "SearchQuery", "SearchRank", "SearchHeadline", "__search")


def _classes(part: Any) -> Iterator[tuple[str, str]]:
    """Yield the name of a part's class with that of each base in the package, also for the fields inside a field."""
    yield from (
        (type(part).__name__, each.__name__) for each in type(part).__mro__ if each.__module__.startswith(_PACKAGE)
    )
    for name in ("base_field", "output_field"):
        if isinstance(inner := vars(part).get(name), Field):
            yield from _classes(inner)


def _parts(alias: str) -> Iterator[tuple[Any, Any]]:
    """Yield each model of an alias with each of its fields, indexes and constraints."""
    for model in apps.get_models() if holds_models(alias) else ():
        meta = model._meta
        if meta.can_migrate(connections[alias]) and router.allow_migrate_model(alias, model):
            yield from ((model, part) for part in (*meta.local_fields, *meta.indexes, *meta.constraints))


def _faults(part: Any, connection: Any) -> Iterator[tuple[str, str]]:
    """Yield what cannot work in a part of a model or a migration, and a hint."""
    from ...backend.postgresql.collation.names import meaning_of  # noqa: PLC0415 - other aliases need none of it

    yield from ((f"{_PACKAGE[:-1]}'s {name}", _REFUSED[base]) for name, base in _classes(part) if base in _REFUSED)
    if (collation := getattr(part, "db_collation", None)) and not meaning_of(collation, connection):
        yield f"the collation {collation!r}", _COLLATION_HINT


def of_models(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Refuse what cannot work with the setting, and warn of what needs the setting or gets no index."""
    for alias, configuration in configurations.items():
        parts = list(_parts(alias))
        used = [(model, part) for model, part in parts if any(_classes(part))]
        if configuration.compatibility != "postgresql":
            if names := [f"{model._meta.label}.{part.name} ({type(part).__name__})" for model, part in used]:
                yield checks.Warning(
                    f"{alias}: these parts of django.contrib.postgres fail or differ here: {', '.join(names)}.",
                    hint="The setup for a PostgreSQL site supports arrays, search and the index classes: add "
                    f"{json.dumps(POSTGRESQL_OPTIONS)[1:-1]} to OPTIONS; see docs/postgresql.md.",
                    id="raftsqlite.W053",
                )
            continue
        for model, part in parts:
            for what, hint in _faults(part, connections[alias]):
                message = f"{model._meta.label}.{part.name} needs {what}, which {alias!r} does not support."
                yield checks.Error(message, hint=hint, obj=model, id="raftsqlite.E033")
        if names := [f"{model._meta.label}.{part.name}" for model, part in used if _is_empty(model, part, alias)]:
            yield checks.Warning(
                f"{alias}: SQLite has nothing like these indexes, so their queries read the whole table: "
                f"{', '.join(names)}.",
                hint="The answers are the same. docs/postgresql.md says which indexes are served.",
                id="raftsqlite.W054",
            )


def _is_empty(model: Any, part: Any, alias: str) -> bool:
    # For the setting only.
    from ...backend.postgresql.inverted.declarations import can_build, is_served  # noqa: PLC0415

    if not isinstance(part, Index) or is_served(model, part, connections[alias]):
        return False
    names = {name for name, _ in part.fields_orders}
    fields = [field for field in model._meta.local_fields if {field.name, field.attname} & names]
    return not can_build(part.suffix, fields, part.opclasses)


def _migrated_parts(operations: Any) -> Iterator[Any]:
    """Yield operations, with the constraints and the collated fields that they create."""
    for operation in operations:
        if not isinstance(operation, Operation):
            continue  # without psycopg, Django's own tests have mocks here
        yield operation
        yield from _migrated_parts(getattr(operation, "database_operations", ()))
        yield from (getattr(operation, "options", None) or {}).get("constraints", ())
        if hasattr(operation, "constraint"):
            yield operation.constraint
        # A column of ranges or hstore can be created, and a later migration may have removed it.
        fields = dict(operation.fields).values() if isinstance(operation, CreateModel) else ()
        for field in (*fields, getattr(operation, "field", None)):
            if getattr(field, "db_collation", None):
                yield field


def of_migrations(connection: Any, configuration: Configuration, *, readable: bool) -> Iterator[checks.CheckMessage]:
    """Refuse the unapplied migrations that would fail. ``readable`` says whether the database may be asked."""
    if configuration.compatibility != "postgresql":
        return
    loader = MigrationLoader(None, ignore_no_migrations=True)
    faults = [
        (key, fault)
        for key, migration in loader.disk_migrations.items()
        for part in _migrated_parts(migration.operations)
        for fault in _faults(part, connection)
        if router.allow_migrate(connection.alias, key[0])
    ]
    applied: Any = ()
    if faults and readable:
        with suppress(Error):
            applied = MigrationRecorder(connection).applied_migrations()
    for (app, name), (what, hint) in dict.fromkeys(faults):
        if (app, name) not in applied:
            yield checks.Error(
                f"The migration {app}.{name} needs {what}, which {connection.alias!r} does not support.",
                hint=f"Edit the migration. {hint}",
                id="raftsqlite.E034",
            )


def of_stemmer(alias: str, settings_dict: dict[str, Any]) -> Iterator[checks.CheckMessage]:
    """Warn if a site searches without a stemmer, and refuse stored vectors with the wrong one."""
    if settings_dict.get("OPTIONS", {}).get("compatibility") != "postgresql":
        return
    if stemmer_version() == NO_STEMMER and (use := ", ".join(_vectors(alias)) or next(_searches(), None)):
        yield checks.Warning(
            f"No stemmer is installed, so full-text search raises an error, as for {use}.",
            hint='Run pip install "snowballstemmer>=2.2,<3" on all machines. Only the configuration "simple" '
            "works without it.",
            id="raftsqlite.W066",
        )
    yield from of_stored_vectors(alias)


def of_stored_vectors(alias: str) -> Iterator[checks.CheckMessage]:
    """Refuse another stemmer than PostgreSQL 15 has, if an alias of the PostgreSQL setup stores search vectors."""
    if (vectors := _vectors(alias)) and not stemmer_version().startswith((NO_STEMMER, "2.2.")):
        yield checks.Error(
            f"snowballstemmer {stemmer_version()} stems some words differently than PostgreSQL 15, so a search "
            f"misses them in vectors that were made earlier: {', '.join(vectors)}.",
            hint='Run pip install "snowballstemmer>=2.2,<3". To keep this version, add "raftsqlite.E073" to '
            "SILENCED_SYSTEM_CHECKS, and compute all vectors again that it has not made.",
            id="raftsqlite.E073",
        )


def _vectors(alias: str) -> list[str]:
    """Return the names of the fields that store search vectors."""
    from ...backend.postgresql.expressions.search import search_type  # noqa: PLC0415 - other aliases need none of it
    from ...backend.postgresql.expressions.types import column_field  # noqa: PLC0415

    models = [model for model in apps.get_models() if router.allow_migrate_model(alias, model)]
    fields = [each for model in models for each in model._meta.local_fields if not each.is_relation]
    return [str(field) for field in fields if search_type(column_field(field)) == "tsvector"]


def _searches() -> Iterator[str]:
    """Yield the places where the project's source calls a search expression or names the lookup ``search``."""
    files = sources.python_files(sources.project_folders())
    for source in sources.mentioning(files, re.compile("|".join(_SEARCHES).encode()).search):
        for node in source.nodes:
            if isinstance(node, ast.Call | ast.keyword | ast.Constant):
                name = sources.last_name(node) or getattr(node, "arg", None) or getattr(node, "value", None)
                if isinstance(name, str) and name.isidentifier() and name.endswith(_SEARCHES):
                    yield f"{sources.shown(source.path)}:{node.lineno}"
