"""``manage.py raft backup`` copies the live database to a folder, a file or a storage."""

from __future__ import annotations

from collections.abc import Sequence

from ...backups.archived_log import prune_archive
from ...backups.keeping import find_backups, prune
from ...backups.manifest import Manifest
from ...backups.ownership import Owner, OwnerDescription
from ...backups.places import Place
from ...backups.taking import take_backup
from ..arguments import Verbs, add_database
from ..backups import add_storage, backup_errors, destination, owner_for, progress_for
from ..context import Context


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "backup", help="copy the live database to a folder, a file or a storage, with a manifest; writes continue"
    )
    parser.add_argument("dest", nargs="?", metavar="DEST", help="a folder that exists, or a file that does not")
    parser.add_argument("--compress", action="store_true", help="with gzip")
    parser.add_argument(
        "--keep",
        type=_at_least_one,
        metavar="N",
        help="afterwards, remove all but the newest N of this database",
    )
    add_storage(parser)
    add_database(parser)


@backup_errors()
def run(context: Context) -> None:
    """Take a backup, then remove the old ones that ``--keep`` does not keep."""
    place, name = destination(context)
    manifest = take_backup(
        context.alias,
        context.config,
        place,
        name=name,
        compress=context.options["compress"],
        progress=progress_for(context),
    )
    context.inform(f"{manifest.file} in {place}: log index {manifest.index}, {manifest.size / 2**20:.1f} MiB")
    if context.options["keep"] is not None:
        found, owner = find_backups(place), owner_for(context)
        removed = prune(place, found, owner, context.options["keep"])
        for name in removed:
            context.inform(f"removed {name}")
        left = [each.manifest for each in found if each.manifest is not None and each.name not in removed]
        _tell_of_others(context, place, left, owner)
        _prune_archive(context, place, left, owner)


def _at_least_one(text: str) -> int:
    number = int(text)
    if number < 1:
        raise ValueError
    return number


def _tell_of_others(context: Context, place: Place, left: Sequence[Manifest], owner: Owner) -> None:
    """Say which backups --keep leaves alone, if that may surprise."""
    unknown = [each for each in left if owner.whose(each) is OwnerDescription.UNKNOWN and each.alias == context.alias]
    if unknown:
        context.inform(
            f"{len(unknown)} more stay, since it is not known whose they are. Adopt those that are of this "
            "database, and they are counted: raft backups --adopt NAME"
        )
    if any(owner.whose(each) is OwnerDescription.COPY for each in left):
        context.inform(
            f"a copy of this database keeps its backups in {place}, too, so what was taken before those stays. "
            "Give the copy another place, and adopt what it leaves here"
        )


def _prune_archive(context: Context, place: Place, left: Sequence[Manifest], owner: Owner) -> None:
    """Remove the segments that no backup in the same storage needs."""
    archive = context.config.archive
    if archive is not None and context.options["storage"] is not None and str(archive.open()) == str(place):
        removed = prune_archive(left, archive.open(), owner)
        if removed:
            context.inform(f"removed {removed} segments of the log from before the oldest backup")
