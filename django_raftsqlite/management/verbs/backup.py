"""``manage.py raft backup`` copies the live database to a folder, a file or a storage."""

from __future__ import annotations

import sys

from django.core.management.base import CommandError
from django.db import Error, connections

from ...backend.consistency import reads
from ...backend.nodes import aliases
from ...backend.postgresql.marker import look_up
from ...backend.postgresql.plain_sqlite import SCHEMA, try_schema
from ...core.node.log.archive_keys import NOTE
from ...core.sqlite.service_tables import CHANGES
from ...ops.backups.taking import stop_encrypting, take_backup
from ..arguments import ARCHIVED, Verbs, add_database
from ..backup import drills, nightly
from ..backup.backups import (
    add_storage,
    at_least_one,
    backup_errors,
    destination,
    owner_for,
    progress_for,
    remove_old,
)
from ..backup.scope import covered, for_each, is_site_wide, tell_left_out
from ..context import Context


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "backup", help="copy the live database to a directory, a file or a storage, with a manifest; writes continue"
    )
    parser.add_argument(
        "dest", nargs="?", metavar="DEST", help="an existing directory, or a new file; default: the archive's storage"
    )
    parser.add_argument("--compress", action="store_true", help="with gzip")
    parser.add_argument(
        "--keep",
        type=at_least_one,
        metavar="N",
        help="afterwards, remove all but the newest N of this database; nightly backups are counted separately",
    )
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--stop-encrypting", action="store_true", help="allow plain backups and archives from now on")
    kinds.add_argument(
        "--nightly",
        type=nightly.time_of_day,
        metavar="HH:MM",
        help="do what raft serve does every night: back up each cluster that has an archive, unless a machine has "
        f"done so since that time, and keep {nightly.KEEP} such backups or --keep",
    )
    parser.add_argument(
        "--drill",
        action="store_true",
        help="with --nightly: afterwards, run a drill, unless one has passed on some machine in the last week",
    )
    add_storage(parser)
    add_database(parser, ARCHIVED)


@backup_errors()
def run(context: Context) -> None:
    if context.options["nightly"] is not None:
        _run_nightly(context)
        return
    if context.options["drill"]:
        raise CommandError("--drill needs --nightly. To run a drill now: manage.py raft drill")
    clusters = covered(context)
    for_each(clusters, _back_up)
    if context.options["stop_encrypting"] and is_site_wide(context):  # it counts for those without an archive too
        for alias in aliases():
            (context.of(alias).config.folder / NOTE).unlink(missing_ok=True)
    tell_left_out(context, "backup", [each.alias for each in clusters])


@backup_errors()
def _back_up(context: Context) -> None:
    """Take a backup, then remove the old ones that ``--keep`` does not keep."""
    place, name = destination(context)
    if context.options["stop_encrypting"]:
        stop_encrypting(context.config, place)
    if is_site_wide(context) and owner_for(context).empty and not nightly.has_content(context, place):
        context.inform(f"{context.alias} is empty, so it was not backed up.")
        return
    manifest = take_backup(
        context.alias,
        context.config,
        place,
        name=name,
        compress=context.options["compress"],
        progress=progress_for(context),
    )
    context.inform(f"{manifest.file} in {place}: log index {manifest.index}, {manifest.size / 2**20:.1f} MiB")
    if manifest.key is not None:
        path = context.config.backup_key.path
        context.inform(f"It is encrypted for the key {manifest.key} in {path}. `raft restore --into` decrypts it.")
    if name is not None:
        _try_on_plain_sqlite(context)
    if context.options["keep"] is not None:
        remove_old(context, place, context.options["keep"], manifest)


def _try_on_plain_sqlite(context: Context) -> None:
    """Tell those who want the file for plain SQLite what would not work there."""
    try:
        with reads("local"):
            schema = look_up(connections[context.alias], SCHEMA)
        lines = list(try_schema(schema).lines())
        if any(name.startswith(f"{CHANGES}_on_") for _, name, _ in schema):
            lines.append("It has the change feed's triggers. To move out, use raft restore --into, or Unwatch first.")
    except Error as error:
        lines = [f"The backup is complete, but was not tried on plain SQLite: {error}"]
    for line in lines:
        context.inform(line)


def _run_nightly(context: Context) -> None:
    options = context.options
    if options["dest"] is not None or options["storage"] is not None:
        raise CommandError("--nightly uses the storage of each cluster's archive: leave out DEST and --storage")
    if not nightly.archived_aliases():
        raise CommandError('--nightly has nothing to back up: no database has OPTIONS["archive"]')
    complete = nightly.take_due_backups(context, options["nightly"], options["keep"] or nightly.KEEP)
    if options["drill"]:
        drills.run_due_drills(context)
    if not complete:
        context.inform("the first nightly backup waits until the database has tables")
        sys.exit(nightly.NOT_YET)
