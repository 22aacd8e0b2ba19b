"""``manage.py raft restore`` restores a backup or a past moment, into the cluster or a new file."""

from __future__ import annotations

import re
from argparse import ArgumentTypeError
from contextlib import closing
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError
from django.db import connections

from ...backend.postgresql.marker import SETUP
from ...backend.postgresql.plain_sqlite import SCHEMA, Obstacles, reindex, try_schema
from ...core.sqlite.determinism.connections import open_for_inspection
from ...core.sqlite.replay.indexes import computed_indexes
from ...ops.backups.exporting import check_target, export, latest_migrations
from ...ops.backups.planner import NEWEST, Target
from ...ops.backups.restoring import restore_errors
from ..arguments import ARCHIVED, Verbs, add_database
from ..backup.backups import add_replacing, add_storage, backup_errors, moment, named_path, progress_for
from ..backup.restoring import check_origins, restore
from ..backup.scope import add_key, covered, names_place, tell_left_out, with_data
from ..backup.states import States
from ..context import Context


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "restore",
        help="go back to a backup or a point in time, losing everything written since; an empty site gets everything "
        "that the archives hold",
    )
    parser.add_argument(
        "source",
        nargs="?",
        metavar="SOURCE",
        help="a backup file, a directory (for its newest backup), or a name in --storage; default: the archive's "
        "storage",
    )
    moments = parser.add_mutually_exclusive_group()
    moments.add_argument(
        "--to",
        type=moment,
        metavar="TIME",
        help="point-in-time recovery from a backup and the archive: the time to go back to, such as "
        '2026-11-20T14:03:00Z or "10 min ago"',
    )
    moments.add_argument("--to-index", type=int, metavar="N", help="the state after that log entry")
    parser.add_argument(
        "--from",
        dest="origins",
        action="append",
        type=_origin,
        metavar="ID",
        help="whose backups to restore, if the storage has those of several databases; the command lists the ids",
    )
    parser.add_argument(
        "--into",
        metavar="FILE",
        help="write a new SQLite file, and leave the cluster alone; a directory gets a file for each database",
    )
    add_storage(parser)
    add_key(parser)
    add_replacing(parser)
    add_database(parser, ARCHIVED)


@backup_errors()
def run(context: Context) -> None:
    options = context.options
    target = Target(options["to_index"], options["to"])
    asked = None if target == NEWEST else target
    if options["into"] is None:
        restore(context, asked)
        return
    if options["yes"]:
        raise CommandError("leave --yes out: if --into were ever omitted, --yes would replace the live database")
    into = named_path(options["into"]).expanduser()
    if into.is_dir() or options["into"].endswith("/"):
        _export_site(context, target, into)
        return
    check_target(context.config, into)
    states = States.of(context, for_file=True)
    check_origins(context, [states])
    if _export(states, asked if names_place(context) else target, into).unreadable:
        kept = _options_for(into, connections[context.alias].settings_dict["OPTIONS"])
        settings = {"ENGINE": "django_raftsqlite", "NAME": str(into.absolute()), "OPTIONS": kept}
    else:
        settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{into.absolute().as_uri()}?mode=ro"}
    context.inform(f"To read it with Django: DATABASES['past'] = {settings}")
    tell_left_out(context, "restore --into DIRECTORY/", [context.alias])


def _options_for(path: Path, given: dict[str, Any]) -> dict[str, Any]:
    """Return the options that read a file. It may be from before a switch of the setup."""
    with closing(open_for_inspection(path)) as reader:
        is_postgresql = reader.execute(SETUP).get == "postgresql"
    setup = {"compatibility": "postgresql", "collation": given.get("collation")} if is_postgresql else {}
    return {name: value for name, value in {**setup, "functions": given.get("functions")}.items() if value}


def _origin(text: str) -> str:
    if not re.fullmatch("[0-9a-f]{4,16}", text):
        raise ArgumentTypeError(f"{text!r} is not an id such as 5e1f09aa: run the command without --from to see them")
    return text


def _export_site(context: Context, target: Target, folder: Path) -> None:
    """Write the state of each database into a folder.

    If the arguments name a place, databases without an archive are included too, since a laptop's settings have none.
    """
    clusters = covered(context)
    if names_place(context) and context.options["database"] is None:
        clusters = [context.of(alias) for alias in with_data()]
    found = [States.of(cluster, for_file=True) for cluster in clusters]
    check_origins(context, found)
    if found[0].name is not None or (target.index is not None and len(found) > 1):
        raise CommandError("a named backup or --to-index covers one database: give --into a file, not a directory")
    wanted = [each for each in found if each.alike or each.cluster is context]
    try:
        folder.mkdir(mode=0o700, exist_ok=True)
    except OSError as error:
        raise CommandError(f"the directory {folder} cannot be created: {error}") from error
    for each in wanted:
        check_target(each.cluster.config, folder / f"{each.cluster.alias}.sqlite3")
        each.newest()
    for each in found:
        if each in wanted:
            _export(each, target, folder / f"{each.cluster.alias}.sqlite3")
        else:
            context.inform(f"{each.cluster.alias} was left out: it has no backup in {each.place}.")
    context.inform(f"To load it into another site: manage.py raft load {folder}")
    tell_left_out(context, "restore", [each.alias for each in clusters])


def _export(states: States, target: Target | None, path: Path) -> Obstacles:
    """Write one database's file. Print and return what plain SQLite cannot do with it."""
    cluster = states.cluster
    state = export(cluster.config, states.fetcher(target), path, progress_for(cluster))
    cluster.inform(f"{path} holds {state.what}. The cluster was not changed.")
    states.tell_of_later(state)
    if migrations := latest_migrations(path):
        cluster.inform(f"Its latest migrations: {', '.join(migrations)}")
    with closing(open_for_inspection(path)) as reader:
        schema: Any = reader.execute(SCHEMA).fetchall()
        computed = [index for _, index in computed_indexes(reader)]
    obstacles = try_schema(schema)
    if computed and not obstacles.unreadable:  # the file is for Django's own backend
        with restore_errors():
            reindex(path, computed)
    for line in obstacles.lines():
        cluster.inform(line)
    return obstacles
