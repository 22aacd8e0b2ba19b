"""``manage.py raft restore`` puts a backup, or the state of a past moment, into the group or into a new file."""

from __future__ import annotations

from argparse import ArgumentTypeError
from collections.abc import Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from django.core.management.base import CommandError
from django.utils.timezone import get_default_timezone

from ...backups.exporting import check_target, export, latest_migrations
from ...backups.keeping import Found, choose, find_backups
from ...backups.manifest import Manifest
from ...backups.moments import Kept, Reached, Target, replay
from ...backups.ownership import Owner
from ...backups.restoring import fetch_backup, from_backup, from_moment
from ...backups.times import parse_moment
from ..arguments import Verbs, add_database
from ..backups import add_replacing, add_storage, backup_errors, owner_for, progress_for, replace_content
from ..context import Context
from ..sources import archive_beside, source, source_or_archive


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "restore",
        help="replace the cluster's entire content with a backup, losing everything written since, or restore the "
        "backup to a file",
    )
    parser.add_argument(
        "source",
        nargs="?",
        metavar="SOURCE",
        help="a backup file, a directory (for its newest backup), or a name in --storage",
    )
    moment = parser.add_mutually_exclusive_group()
    moment.add_argument(
        "--to",
        type=_moment,
        metavar="TIME",
        help="point-in-time recovery from a backup and the archive: the time to go back to, such as "
        '2026-11-20T14:03:00Z or "10 min ago"',
    )
    moment.add_argument("--to-index", type=int, metavar="N", help="the state after that log entry")
    parser.add_argument("--into", metavar="FILE", help="write a new SQLite file, and leave the cluster alone")
    add_storage(parser)
    add_replacing(parser)
    add_database(parser)


@backup_errors()
def run(context: Context) -> None:
    """Restore the backup or the moment that the arguments name."""
    into = None if context.options["into"] is None else Path(context.options["into"]).expanduser()
    if into is not None:
        if context.options["yes"]:
            raise CommandError("leave --yes out: if a script lost its --into, --yes would replace the live database")
        check_target(context.config, into)
    if context.options["to"] is not None or context.options["to_index"] is not None:
        _restore_moment(context, Target(context.options["to_index"], context.options["to"]), into)
    else:
        _restore_backup(context, into)


def _moment(text: str) -> datetime:
    try:
        return parse_moment(text, get_default_timezone())
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


def _restore_backup(context: Context, into: Path | None) -> None:
    place, name = source(context)
    found, progress = find_backups(place), progress_for(context)
    manifest = choose(found, place, _owner(context, found, into), name)
    if name is None:
        _tell_of_newer(context, found, manifest)
    what = f"{manifest.file}, taken {manifest.time} at log index {manifest.index}"
    if into is not None:
        export(context.config, partial(fetch_backup, place, manifest, progress), into, progress)
        _tell_of_file(context, into, what)
        return
    with from_backup(context.config, place, manifest, progress) as ready:
        replace_content(context, ready, what)


def _restore_moment(context: Context, target: Target, into: Path | None) -> None:
    if target.time is not None and target.time > datetime.now(UTC):
        raise CommandError(f"{target} is in the future")
    kept, progress = _kept(context, into), progress_for(context)
    if into is not None:
        get = partial(replay, context.config, kept, target, progress=progress)
        _tell_of_file(context, into, _described(export(context.config, get, into, progress)))
        return
    with from_moment(context.config, kept, target, progress) as (ready, reached):
        progress.say(_described(reached))
        replace_content(context, ready, _described(reached))


def _kept(context: Context, into: Path | None) -> Kept:
    """Return the backups and the archive from which a moment can be restored."""
    configured = context.config.archive
    if configured is None and into is None:
        raise CommandError('OPTIONS["archive"] is not set: point-in-time recovery needs an archive')
    place, name = source_or_archive(context)
    archive = configured.open() if configured is not None and into is None else archive_beside(context, place)
    if archive is None:
        raise CommandError(f'{place} has no directory "log", and OPTIONS["archive"] is not set: there is no archive')
    found = find_backups(place)
    owner = _owner(context, found, into)
    if name is not None:  # a backup that is named may be of any database
        return Kept(place, [choose(found, place, owner, name)], archive)
    return Kept(place, owner.restorable(_manifests(found)), archive, owner.left)


def _owner(context: Context, found: Sequence[Found], into: Path | None) -> Owner:
    """Return whose backups count. For a file, a developer's own database must not hide those of production."""
    owner = owner_for(context)
    return owner if into is None or owner.restorable(_manifests(found)) else Owner(context.alias)


def _manifests(found: Sequence[Found]) -> list[Manifest]:
    return [each.manifest for each in found if each.manifest is not None]


def _described(reached: Reached) -> str:
    what = f"the state after log index {reached.index}"
    if reached.time is not None:
        what += f", whose last entry was written at {reached.time.isoformat(timespec='milliseconds')}"
    if not reached.complete:
        what += " (the archive ends there: it lacks any later writes up to the requested time)"
    return what


def _tell_of_newer(context: Context, found: Sequence[Found], chosen: Manifest) -> None:
    for each in found:
        if each.manifest is not None and each.manifest.moment > chosen.moment:
            context.inform(
                f"{each.name} is newer than {chosen.file}, but is not known to belong to {context.alias}: name it to "
                "restore it"
            )


def _tell_of_file(context: Context, path: Path, what: str) -> None:
    context.inform(f"{path} holds {what}. The cluster was not changed.")
    if migrations := latest_migrations(path):
        context.inform(f"Its latest migrations: {', '.join(migrations)}")
    settings = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{path.absolute().as_uri()}?mode=ro"}
    context.inform(f"To read it with Django: DATABASES['past'] = {settings}")
