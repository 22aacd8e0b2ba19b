"""Runs a project's migrations on temporary databases of this backend, whatever its settings name."""

from __future__ import annotations

import io
import re
import tempfile
import traceback
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, redirect_stdout
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path
from typing import Any, NoReturn

from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import InterfaceError, connections
from django.db.migrations.recorder import MigrationRecorder
from django.test.utils import override_settings

from ...core.common.interruptions import raise_if_interruption
from ...core.node.registry import close_node
from ..configuration import TEST
from ..configuration.engines import ENGINE, is_ours
from ..configuration.environment import MERGED
from ..configuration.setups import POSTGRESQL_OPTIONS
from ..consistency import used_databases
from .advice import OPTION, announcer, file_of
from .comparing.database import compare
from .skipping import Skipped, listed, trial_log

MAX_FAILURES = 5
"""The number of failed migrations at which a trial ends. The later ones mostly follow from the first."""

_KEPT_OPTIONS = ("functions", "collation", "round_decimals", OPTION)
_CONSEQUENCES = {
    "rows": "`raft copy` brings the rows. A database for tests lacks those that the statement would have added.",
    "constraint": "A skipped constraint is not enforced, or not removed. Declare it, unless a model does.",
    "index": "A skipped index is missing, or not removed. Declare it, unless a model does.",
    "trigger": "A skipped trigger never fires. Do its work in the model, or write it for SQLite in a new migration.",
    "function": 'SQL that calls a skipped function fails. Register one of that name with OPTIONS["functions"].',
    "view": "Queries on a skipped view fail. Write it for SQLite in a new migration.",
    "table": "The table stays as it was, or is missing. If the site needs the change, make it in a new migration.",
    "query": "A skipped query returns no rows to its migration.",
    "other": "Read the statement, to see whether the site needs what it does.",
}


@contextmanager
def temporary_databases() -> Iterator[None]:
    """Replace every alias by an empty database of this backend until the block ends. Aliases of one share it.

    Mail, caches, storages and tasks are replaced too, since a project's code may use them.
    """
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftsqlite-trial-")))
        stack.enter_context(override_settings(**_harmless_settings(folder)))
        for connection in connections.all(initialized_only=True):
            stack.enter_context(connection.execute_wrapper(_refuse))
        before = dict(connections.settings)
        paths: dict[object, Path] = {}
        for alias, given in before.items():
            shared = before.get(given["TEST"].get("MIRROR"), given)
            place = tuple(str(shared[key]) for key in ("HOST", "PORT", "NAME")) if shared["NAME"] else alias
            path = paths.setdefault(place, folder / f"{len(paths)}.sqlite3")
            stack.enter_context(_replaced(alias, _temporary(given, shared, path)))
        yield


def _harmless_settings(folder: Path) -> dict[str, Any]:
    backends = {
        "CACHES": "django.core.cache.backends.locmem.LocMemCache",
        "STORAGES": "django.core.files.storage.InMemoryStorage",
        "TASKS": "django.tasks.backends.dummy.DummyBackend",
        "MAILERS": "django.core.mail.backends.dummy.EmailBackend",
    }
    found: dict[str, Any] = {
        setting: {alias: {"BACKEND": backend} for alias in getattr(settings, setting)}
        for setting, backend in backends.items()
        if hasattr(settings, setting)
    }
    if "MAILERS" not in found:
        found["EMAIL_BACKEND"] = backends["MAILERS"]
    # A migration may render a template, and `collectstatic` may not have run here.
    found["STORAGES"]["staticfiles"] = {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}
    return found | {"MEDIA_ROOT": str(folder / "media")}


def _refuse(*_: Any) -> NoReturn:
    raise InterfaceError("This connection to the real database was saved before the trial. Use connections[alias].")


def _temporary(given: Mapping[str, Any], shared: Mapping[str, Any], path: Path) -> dict[str, Any]:
    """Return the settings of an alias's replacement. ``shared`` are its own, or those of the alias it mirrors."""
    options = {name: value for name, value in shared["OPTIONS"].items() if name in _KEPT_OPTIONS}
    engine = ENGINE
    if is_ours(shared["ENGINE"]):
        engine = shared["ENGINE"]
        options["compatibility"] = shared["OPTIONS"].get("compatibility")
    elif not shared["ENGINE"].endswith(("sqlite3", "spatialite")):
        options |= POSTGRESQL_OPTIONS
    server = dict.fromkeys(("HOST", "PORT", "USER", "PASSWORD"), "")
    # MERGED keeps the alias's environment variable from naming the real file again.
    return {**given, **server, "ENGINE": engine, "NAME": str(path), "OPTIONS": options, TEST: True, MERGED: True}


@contextmanager
def _replaced(alias: str, settings_dict: dict[str, Any]) -> Iterator[None]:
    with ExitStack() as stack:
        # The handler's dictionary is the setting itself, unless somebody has overridden that.
        for databases in (connections.settings, settings.DATABASES):
            stack.callback(databases.__setitem__, alias, databases[alias])
            databases[alias] = settings_dict
        if former := [each for each in connections.all(initialized_only=True) if each.alias == alias]:
            stack.callback(connections.__setitem__, alias, former[0])
        else:
            stack.callback(connections.__delitem__, alias)
        connections[alias] = connection = connections.create_connection(alias)
        stack.callback(used_databases.pop, alias, None)
        stack.callback(close_node, Path(settings_dict["NAME"]))
        stack.callback(connection.close)
        yield


@dataclass
class Outcome:
    """The result of the trial of one alias's migrations.

    ``skipped`` has the skipped statements, and ``listed`` the migrations in which the settings already allow
    skipping. ``failures`` describes what fails even so.
    """

    alias: str
    listed: list[str]
    skipped: list[Skipped] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def needed(self) -> list[str]:
        """The migrations that the option must list."""
        return [*dict.fromkeys(str(each.migration) for each in self.skipped if not each.of_empty_table)]

    @property
    def passed(self) -> bool:
        """Whether `migrate` gets through with the option as it is."""
        return not self.failures and set(self.needed) <= set(self.listed)

    def lines(self) -> Iterator[str]:
        for migration, statements in groupby(self.skipped, lambda each: each.migration):
            yield f"{migration} ({file_of(migration)}) has SQL that SQLite refuses:"
            for each in statements:
                yield f"  {'passes, since the table is empty' if each.of_empty_table else each.kind}: {each}"
        if kinds := {each.kind for each in self.skipped if not each.of_empty_table}:
            yield "What skipping means:"
            yield from (f"  {kind}: {text}" for kind, text in _CONSEQUENCES.items() if kind in kinds)
        if not set(self.needed) <= set(self.listed):
            yield "To skip these statements, add this to the settings for this backend:"
            yield f'DATABASES["{self.alias}"]["OPTIONS"]["{OPTION}"] = ['
            yield from (f'    "{name}",' for name in self.needed)
            yield "]"
        yield from self.failures
        yield from self.notes
        if not self.failures:
            condition = "" if self.passed else " with that list"
            yield f'All migrations of "{self.alias}" run on an empty database{condition}.'


def try_migrations(progress: Callable[[str], object] = lambda _: None) -> list[Outcome]:
    """Migrate a temporary database for each of the project's, and skip all that the option could skip.

    ``progress`` gets a line before each migration.
    """
    real = [alias for alias, given in connections.settings.items() if not given["ENGINE"].endswith(".dummy")]
    real.sort(key=lambda alias: (bool(connections.settings[alias]["TEST"].get("MIRROR")), alias != "default"))
    with temporary_databases(), redirect_stdout(io.StringIO()):
        firsts: dict[str, str] = {}
        for alias in real:
            firsts.setdefault(connections.settings[alias]["NAME"], alias)
        return [_try(connections[alias], progress) for alias in firsts.values()]


class _Progress(io.StringIO):
    """Takes the output of `migrate`, which may be any app's command, and passes on the names of the migrations."""

    def __init__(self, alias: str, progress: Callable[[str], object]) -> None:
        super().__init__()
        self._alias = alias
        self._progress = progress

    def write(self, text: str) -> int:
        if found := re.match(r" *Applying (\S+)\.\.\.", text):
            self._progress(f'Trying {found[1]} for "{self._alias}"')
        return len(text)


def _try(connection: Any, progress: Callable[[str], object]) -> Outcome:
    outcome = Outcome(connection.alias, listed(connection))
    with ExitStack() as stack:
        stack.callback(trial_log.reset, trial_log.set(outcome.skipped))
        stack.callback(announcer.reset, announcer.set(lambda *_: None))
        while not _migrate(connection, outcome.failures, _Progress(connection.alias, progress)):
            pass
    if not outcome.failures:
        # The models were loaded for the former database, and an app such as Wagtail's search has others here.
        others = apps.app_configs.keys() - {name.partition(".")[0] for name in outcome.needed}
        for text, remedy in compare(connection, only_migrated=others, skipped=outcome.needed):
            if remedy:
                outcome.failures += [text, remedy]
            else:
                outcome.notes.append(text)
    return outcome


def _migrate(connection: Any, failures: list[str], output: _Progress) -> bool:
    """Run `migrate`, and return whether the trial is over. A migration that fails is named, and marked as applied."""
    try:
        call_command("migrate", database=connection.alias, run_syncdb=True, interactive=False, stdout=output)
    except Exception as error:
        raise_if_interruption(error, foreign=True)
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        migrations = [each.f_locals["migration"] for each in frames if each.f_code.co_name == "apply_migration"]
        what = f"{migrations[0]} ({file_of(migrations[0])})" if migrations else "`migrate`"
        why = "perhaps because of the failure above" if failures else "and the option cannot help"
        failures.append(f"{what} fails, {why}: {type(error).__name__}: {error}")
        if migrations and len(failures) < MAX_FAILURES:
            for app, name in (*migrations[0].replaces, (migrations[0].app_label, migrations[0].name)):
                MigrationRecorder(connection).record_applied(app, name)
            return False
        if migrations:
            failures.append("The later migrations were not tried.")
    return True
