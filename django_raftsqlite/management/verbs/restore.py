"""``manage.py raft restore`` replaces the group's content by a backup, or by the state of a past moment."""

from __future__ import annotations

import shlex
from argparse import ArgumentTypeError
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from django.core.management.base import CommandError

from ...backups.keeping import Found, choose, find_backups
from ...backups.manifest import SUFFIX, Manifest
from ...backups.moments import Kept, Target, parse_moment
from ...backups.places import Folder, Place, storage_place
from ...backups.restoring import from_backup, from_moment
from ...sqlite.recognition import find_unlike
from ..arguments import Verbs, add_database
from ..backups import add_replacing, add_storage, backup_errors, owner_for, progress_for, replace_content
from ..context import Context


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "restore", help="replace the whole group's content by a backup; everything written since is lost"
    )
    parser.add_argument(
        "source", nargs="?", metavar="SOURCE", help="a backup's file, a folder (its newest), or with --storage a name"
    )
    moment = parser.add_mutually_exclusive_group()
    moment.add_argument(
        "--to",
        type=_moment,
        metavar="TIME",
        help="the state of that moment, from a backup and the archive, such as 2026-11-20T14:03:00Z",
    )
    moment.add_argument("--to-index", type=int, metavar="N", help="the state after that log entry")
    add_storage(parser)
    add_replacing(parser)
    add_database(parser)


@backup_errors()
def run(context: Context) -> None:
    """Restore the backup or the moment that the arguments name."""
    if context.options["to"] is not None or context.options["to_index"] is not None:
        _restore_moment(context, Target(context.options["to_index"], context.options["to"]))
        return
    place, name = _source(context)
    found, owner = find_backups(place), owner_for(context)
    manifest = choose(found, place, owner, name)
    if name is None:
        _tell_of_newer(context, found, manifest)
    what = f"{manifest.file}, taken {manifest.time} at log index {manifest.index}"
    with from_backup(context.config, place, manifest, progress_for(context)) as ready:
        replace_content(context, ready, what)


def _moment(text: str) -> datetime:
    try:
        return parse_moment(text)
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


def _tell_of_newer(context: Context, found: Sequence[Found], chosen: Manifest) -> None:
    for each in found:
        if each.manifest is not None and each.manifest.moment > chosen.moment:
            context.inform(
                f"{each.name} is newer than {chosen.file}, and not known to be of {context.alias}: write its name "
                "to restore that"
            )


def _restore_moment(context: Context, target: Target) -> None:
    archive = context.config.archive
    if archive is None:
        raise CommandError('OPTIONS["archive"] is not set: there is no log to take a moment from')
    if target.time is not None and target.time > datetime.now(UTC):
        raise CommandError(f"{target} is yet to come")
    kept = archive.open()
    place, name = kept, None
    if context.options["source"] is not None or context.options["storage"] is not None:
        place, name = _source(context)
    found, owner = find_backups(place), owner_for(context)
    if name is None:
        bases = owner.restorable(each.manifest for each in found if each.manifest is not None)
        source = Kept(place, bases, kept, owner.left)
    else:  # a backup that is named may be of any database
        source = Kept(place, [choose(found, place, owner, name)], kept)
    progress = progress_for(context)
    with from_moment(context.config, source, target, progress) as (ready, reached):
        what = f"the state after log index {reached.index}"
        if reached.time is not None:
            what += f", whose last entry was written at {reached.time.isoformat(timespec='milliseconds')}"
        if not reached.complete:
            what += " (the archive ends there: what was written later, up to that moment, is not in it)"
        progress.say(what)
        replace_content(context, ready, what)


def _source(context: Context) -> tuple[Place, str | None]:
    """Return the place to read from, and the file's name (None for the newest)."""
    source, storage = context.options["source"], context.options["storage"]
    if storage is not None:
        return storage_place(storage, context.alias), source
    if source is None:
        raise CommandError("write what to restore: a SOURCE, or --storage with one of STORAGES")
    path = Path(source).absolute()
    if path.is_dir():
        return Folder(path), None
    if path.is_file() and not path.with_name(path.name + SUFFIX).exists() and find_unlike(path) is None:
        raise CommandError(
            f"{path} is a SQLite database without a manifest, so `raft backup` did not write it. To replace "
            f"the group's content with it: manage.py raft load {shlex.quote(source)}"
        )
    return Folder(path.parent), path.name
