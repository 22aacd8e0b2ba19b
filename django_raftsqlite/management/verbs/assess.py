"""``manage.py raft assess`` lists what will not carry over when a site moves to this backend."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from importlib.util import find_spec
from itertools import groupby
from pathlib import Path
from textwrap import indent
from typing import TYPE_CHECKING

from django.conf import settings
from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS, connections

from ...backend.configuration.setups import POSTGRESQL_OPTIONS, postgresql_setup, sqlite_setup
from ...backend.nodes import aliases
from ...ops.assessing.sources import shown
from ...ops.packages.table import used
from ..arguments import Verbs, add_settings
from ..context import Context

if TYPE_CHECKING:
    from ...ops.assessment import Assessment, Finding


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "assess",
        help="list what will not carry over to this backend, with file and line; works while the site still runs on "
        "PostgreSQL, changes nothing, and exits with 1 if it finds something",
    )
    parser.add_argument(
        "more", nargs="*", metavar="PATH", help="also read these files, folders or installed packages"
    )
    parser.add_argument(
        "--try-migrations",
        action="store_true",
        help="also run all migrations, with their Python code, on temporary databases",
    )
    add_settings(parser)


def run(context: Context) -> None:
    """Print the findings, what could not be seen, and the settings."""
    from ...backend.migrating.trial import try_migrations  # noqa: PLC0415
    from ...ops.assessment import Assessment  # noqa: PLC0415 - other verbs need none of it

    more = [path for each in context.options["more"] for path in _paths(each)]
    # The trial comes first, since a migration may ask for the vendor when it is imported.
    trial = (
        try_migrations(lambda line: context.command.stderr.write(line, str))
        if context.options["try_migrations"]
        else []
    )
    found = Assessment(more)
    sections = {
        "System checks": found.checks,
        "Code that asks which database it has": found.comparisons,
        "Raw SQL and functions": found.sql,
        "Raw SQL in migrations, which need no edit: --try-migrations prints the option that skips it": (
            [] if trial else found.migrations
        ),
    }
    for title, findings in sections.items():
        _write(context, title, map(str, sorted(findings, key=lambda each: each[:2])))
    _write(
        context,
        "SQL for another database that will not run here; keep it behind its condition",
        _places(found.guarded),
    )
    if found.postgresql and not connections.settings[DEFAULT_DB_ALIAS]["OPTIONS"].get("collation"):
        title = 'Lists ordered by text keep their order only with OPTIONS["collation"] = "en_US", such as'
        _write(context, title, _places(found.ordered_by_text()))
    _write(context, "Packages that were tried on this backend (docs/packages.md)", _packages())
    _write(context, "Not seen", _unseen(found))
    if DEFAULT_DB_ALIAS not in aliases():
        _write(context, "To switch, add these lines at the end of the settings", _setup(postgresql=found.postgresql))
    # After the setup, which would replace the option that the trial prints.
    _write(context, "The trial of the migrations", [line for each in trial for line in each.lines()])
    count = sum(map(len, sections.values())) + any(not each.passed for each in trial)
    scripts = f" and {len(found.sql_files):,} of SQL" * bool(found.sql_files)
    summary = f"{count} finding{'s' * (count != 1)} in {len(found.files):,} Python files{scripts}."
    if count:
        raise CommandError(summary)
    context.write(summary)


def _paths(name: str) -> list[Path]:
    if Path(name).exists():
        return [Path(name)]
    if name.isidentifier() and (module := find_spec(name)) is not None:
        return [Path(each) for each in module.submodule_search_locations or [str(module.origin)]]
    raise CommandError(f"{name} is no file, folder or installed package", returncode=2)


def _write(context: Context, title: str, lines: Iterable[str]) -> None:
    if text := "\n".join(lines):
        context.write(f"{context.command.style.MIGRATE_HEADING(title + ':')}\n{indent(text, '  ')}\n\n")


def _places(findings: Iterable[Finding]) -> Iterator[str]:
    for path, group in groupby(sorted(findings), lambda each: each.path):
        yield f"{path}:{', '.join(str(each.line) for each in group)}"


def _packages() -> Iterator[str]:
    for each in used():
        step = f"After raft copy, run: manage.py {each.after_copy}" if each.after_copy else ""
        yield " ".join(filter(None, [f"{each.name} {each.version} {each.result}.", each.note, step]))


def _unseen(found: Assessment) -> Iterator[str]:
    yield from map(str, sorted(set(found.unseen)))
    for reason in sorted(set(found.left_out.values())):
        folders = sorted(shown(Path(path)) for path, why in found.left_out.items() if why == reason)
        yield f"These folders ({reason}), unless you pass them as arguments: {', '.join(folders)}"
    if names := found.unread_packages():
        yield f"The source of installed packages. To read those of the apps: manage.py raft assess {' '.join(names)}"
    yield "SQL in other files than *.py and *.sql, and the values and parts of SQL that are filled in at run time."
    yield "Your rows, and the triggers and constraints in your database. raft copy names those that do not fit."
    yield "What the site's queries answer, and how fast. Run your tests on the new backend."
    if not found.postgresql:
        yield "These settings use SQLite. If the site runs on PostgreSQL, name those settings with --settings."


def _setup(*, postgresql: bool) -> Iterator[str]:
    if not postgresql:
        yield sqlite_setup()
        return
    options = dict(POSTGRESQL_OPTIONS)
    level = connections.settings[DEFAULT_DB_ALIAS]["OPTIONS"].get("isolation_level")
    if isinstance(level, int):
        from django.db.backends.postgresql.psycopg_any import IsolationLevel  # noqa: PLC0415 - it needs psycopg

        if level in {IsolationLevel.REPEATABLE_READ, IsolationLevel.SERIALIZABLE}:
            options["isolation_level"] = "serializable"
    yield postgresql_setup(options)
    if not hasattr(settings, "BASE_DIR"):
        yield "# These settings have no BASE_DIR. Write any absolute path for NAME."
