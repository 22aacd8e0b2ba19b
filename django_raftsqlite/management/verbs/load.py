"""``manage.py raft load`` replaces the cluster's content by any SQLite file."""

from __future__ import annotations

import hashlib
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

from django.core.management.base import CommandError

from ...ops.backups.manifest import SUFFIX, ManifestError, decode_manifest
from ...ops.backups.restoring import from_file
from ...storage import GroupStorage
from ...storage.history import group_storages, storages_of
from ..arguments import Verbs, add_database
from ..backup import uploads
from ..backup.backups import (
    Replacement,
    add_replacing,
    backup_errors,
    moment,
    named_path,
    owner_for,
    progress_for,
    replace_contents,
)
from ..backup.scope import with_data
from ..context import Context
from ..planner import update_statistics


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("load", help="replace the cluster's entire content with any SQLite file")
    parser.add_argument(
        "source",
        metavar="FILE",
        help="a SQLite file, such as one of django.db.backends.sqlite3, or the directory of raft restore --into",
    )
    files = parser.add_mutually_exclusive_group()
    files.add_argument(
        "--files-to",
        type=moment,
        metavar="TIME",
        help="give each name in a GroupStorage back to its upload of that time; default: the time of the site's own "
        "backup, if the file is one",
    )
    files.add_argument("--keep-files", action="store_true", help="leave the uploads as they are")
    add_replacing(parser)
    add_database(parser, "default, or each database that has a file in the directory")


@backup_errors()
def run(context: Context) -> None:
    """Replace the cluster's content by the file, or that of each cluster by its file in the directory."""
    source = named_path(context.options["source"])
    paths = _files_in(context, source) if source.is_dir() else {context.alias: source}
    with ExitStack() as stack:
        replacements = []
        moments: list[tuple[GroupStorage, datetime | None]] = []
        for alias, path in reversed(paths.items()):
            cluster = context.of(alias)
            ready = stack.enter_context(from_file(cluster.config, path, progress_for(cluster)))
            replacements.append(Replacement(cluster, ready, str(path)))
            for storage in storages_of(alias):
                if storage.database not in paths:
                    moments.append((storage, _moment_of_uploads(cluster, storage, path, ready.path)))
        replace_contents(replacements)
    for storage, saved in moments:
        if saved is None:
            context.inform(f"The uploads in {storage.database} were left as they are.")
        else:
            uploads.restore_names(context, storage, saved)
    for each in replacements:
        update_statistics(each.cluster)


def _moment_of_uploads(cluster: Context, storage: GroupStorage, source: Path, copy: Path) -> datetime | None:
    """Return the time whose uploads the rows of ``source`` need, or None for the present ones.

    Raises CommandError if that time is unknown, and matters.
    """
    if cluster.options["keep_files"]:
        return None
    saved: datetime | None = cluster.options["files_to"] or _moment_of_own_backup(cluster, source)
    if saved is None:
        uploads.refuse_reused_names(storage, source, copy)
    return saved


def _moment_of_own_backup(cluster: Context, source: Path) -> datetime | None:
    """Return when this site has taken the file as a backup, or None if no manifest beside it shows that."""
    try:
        manifest = decode_manifest(source.with_name(source.name + SUFFIX).read_bytes())
    except (OSError, ManifestError):
        return None
    owner = owner_for(cluster)
    if owner.empty or not owner.restorable([manifest]):
        return None
    with source.open("rb") as file:
        return manifest.moment if hashlib.file_digest(file, "sha256").hexdigest() == manifest.sha256 else None


def _files_in(context: Context, folder: Path) -> dict[str, Path]:
    wanted = with_data() if context.options["database"] is None else [context.alias]
    if context.options["database"] is None and (context.options["keep_files"] or context.options["files_to"]):
        wanted = [alias for alias in wanted if alias not in group_storages()]
    found = {path.stem: path for path in sorted(folder.glob("*.sqlite3"))}
    if not found.keys() & wanted:
        raise CommandError(f"the directory {folder} has no file {' or '.join(f'{each}.sqlite3' for each in wanted)}")
    for alias in found.keys() - wanted:
        context.inform(f"{found[alias]} is left out: this command loads {', '.join(wanted)}.")
    return {alias: found[alias] for alias in wanted if alias in found}
