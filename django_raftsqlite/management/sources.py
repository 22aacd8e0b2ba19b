"""Where the verbs ``restore`` and ``drill`` find the backups and the archive."""

from __future__ import annotations

import shlex
from pathlib import Path

from django.core.management.base import CommandError

from ..backups.manifest import SUFFIX
from ..backups.places import Folder, Place, storage_place
from ..node.log.archive_segments import ROOT
from ..sqlite.recognition import find_unlike
from .context import Context


def source(context: Context) -> tuple[Place, str | None]:
    """Return the place that SOURCE or ``--storage`` names, and the file's name (None for the newest)."""
    named, storage = context.options["source"], context.options["storage"]
    if storage is not None:
        return storage_place(storage, context.alias), named
    if named is None:
        raise CommandError("name what to restore: a SOURCE, or --storage with one of STORAGES")
    path = Path(named).absolute()
    if path.is_dir():
        within = path / "raftsqlite" / context.alias  # as in a copy of a whole storage
        return Folder(within if within.is_dir() and not any(path.glob(f"*.sqlite3*{SUFFIX}")) else path), None
    if path.is_file() and not path.with_name(path.name + SUFFIX).exists() and find_unlike(path) is None:
        raise CommandError(
            f"{path} is a SQLite database without a manifest, so `raft backup` did not write it. To replace the "
            f"cluster's content with it: manage.py raft load {shlex.quote(named)}"
        )
    return Folder(path.parent), path.name


def source_or_archive(context: Context) -> tuple[Place, str | None]:
    """As :func:`source`, but use the archive's storage if the arguments name no place."""
    archive = context.config.archive
    if archive is not None and context.options["source"] is None and context.options["storage"] is None:
        return archive.open(), None
    return source(context)


def archive_beside(context: Context, place: Place) -> Place | None:
    """Return the backups' own place if it has an archive, and otherwise the archive of the settings, if any."""
    if ROOT in place.folders():
        return place
    return None if context.config.archive is None else context.config.archive.open()
