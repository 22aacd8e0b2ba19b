"""System checks of what a move to this backend leaves behind: other aliases, and code that asks for its database."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from django.core import checks
from django.db import DEFAULT_DB_ALIAS, connections

from ...backend.configuration import Configuration
from ...backend.configuration.engines import is_ours
from ...backend.own_sql import MARK
from ..assessing import comparisons, ilike, sources


def of_aliases(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Refuse the aliases of other backends that are the database from before the move, and warn if one may be."""
    files = {alias: each.node.name for alias, each in configurations.items()}
    from_postgresql = any(each.compatibility == "postgresql" for each in configurations.values())
    return left_behind(files, postgresql=from_postgresql)


def left_behind(files: Mapping[str, Path | None], *, postgresql: bool) -> Iterator[checks.CheckMessage]:
    """Do as :func:`of_aliases`, given the aliases that move, with their files."""
    for alias, database in connections.settings.items():
        if alias in files or is_ours(database["ENGINE"]):
            continue
        mirrored = database["TEST"].get("MIRROR")
        own = _file(database)
        same = [name for name, file in files.items() if name == mirrored or (file and file.resolve() == own)]
        if same:
            yield checks.Error(
                f'DATABASES["{alias}"] is another way to {same[0]!r}, but keeps the ENGINE {database["ENGINE"]!r}: '
                "after the move, it bypasses the cluster, and may go on reading the old database.",
                hint=f"Remove the alias, and let its routers and using() calls name {same[0]!r}. Every node reads "
                "from its own copy, so no replica is needed.",
                id="raftsqlite.E072",
            )
        elif postgresql and DEFAULT_DB_ALIAS in files and comparisons.POSTGRESQL.search(database["ENGINE"]):
            yield checks.Warning(
                f'DATABASES["{alias}"] stays on PostgreSQL. If that is the old database or its replica, it misses '
                "all changes after the move.",
                hint=f"Once raft copy has finished, remove the alias, and use {DEFAULT_DB_ALIAS!r}. If it is a "
                'separate database, add "raftsqlite.W065" to SILENCED_SYSTEM_CHECKS.',
                id="raftsqlite.W065",
            )


def _file(database: Mapping[str, Any]) -> Path | None:
    name = str(database["NAME"])
    if "sqlite" not in database["ENGINE"]:
        return None
    return Path(unquote(urlsplit(name).path) if name.startswith("file:") else name).resolve()


def of_comparisons(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Warn of the lines whose comparison of ENGINE has another result here, except in tests and migrations."""
    if DEFAULT_DB_ALIAS not in configurations:
        return
    postgresql = configurations[DEFAULT_DB_ALIAS].compatibility == "postgresql"
    places = []
    files = sources.python_files(sources.project_folders())
    for source in sources.mentioning(files, comparisons.may_compare_engine):
        if not sources.is_migration(source.path) and not sources.is_test(source.path):
            with suppress(RecursionError):
                found = comparisons.changed_comparisons(source, postgresql=postgresql)
                lines = {each.node.lineno for each in found if each.subject == "ENGINE"}
                places += [f"{sources.shown(source.path)}:{line}" for line in sorted(lines)]
    if places:
        yield checks.Warning(
            f"These lines compare ENGINE, which has changed, so the site may silently do less: {', '.join(places)}.",
            hint=comparisons.advice(postgresql=postgresql),
            id="raftsqlite.W064",
        )


def of_ilike(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Refuse the code of the project and of its apps that chooses ILIKE only for PostgreSQL, except in tests."""
    if not any(each.compatibility == "postgresql" for each in configurations.values()):
        return
    places = []
    files = sources.python_files([*sources.project_folders(), *(Path(app.path) for app in sources.other_apps())])
    for source in sources.mentioning(files, ilike.may_choose):
        if not sources.is_test(source.path):
            with suppress(RecursionError):
                places += [f"{sources.shown(source.path)}:{line}" for line in ilike.choices(source)]
    if places:
        yield checks.Error(
            "This code asks for the vendor or ENGINE, and seems to use ILIKE only on PostgreSQL. Its LIKE for SQLite "
            f"respects case here, and so silently finds fewer rows: {', '.join(places)}.",
            hint='Use ILIKE here too: ask getattr(connection, "compatibility", connection.vendor) == "postgresql". '
            f"To keep SQLite's LIKE, which ignores the case of ASCII letters, put {MARK} into that SQL. If the code "
            'is right as it is, add "raftsqlite.E076" to SILENCED_SYSTEM_CHECKS.',
            id="raftsqlite.E076",
        )
