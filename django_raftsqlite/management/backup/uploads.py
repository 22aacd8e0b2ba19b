"""The handling of uploaded files in backups and restores."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from datetime import datetime
from math import inf
from pathlib import Path

from django.core.management.base import CommandError
from django.db import DatabaseError

from ...core.common.wording import seconds
from ...core.sqlite.determinism.connections import open_for_inspection
from ...ops.backups.times import written
from ...storage import GroupStorage
from ...storage.history import SLACK_SECONDS, History, group_storages, names_in_rows, reused_names, site_of
from ...storage.store import TABLES
from ..context import Context

SHOWN = 10
"""How many names of files a message lists."""


def create_tables(alias: str) -> bool:
    """Create the tables of a database for files, and return False for any other database.

    A backup needs tables, and without an earlier backup the archive could not restore the first upload.
    """
    storage = group_storages().get(alias)
    if storage is not None:
        storage.store.database.write(TABLES.statements)
    return storage is not None


def restore_names(context: Context, storage: GroupStorage, moment: datetime) -> None:
    """Point each name at the file that it had at ``moment``, and report the changes. Raises CommandError."""
    files = storage.database
    try:
        outcome = History(storage.store, moment.timestamp()).restore(names_in_rows(files, site_of(files)))
    except DatabaseError as error:
        raise CommandError(
            f"not all files in {files} were restored ({error}). To continue: "
            f"manage.py raft files restore --to {written(moment)}"
        ) from error
    back = f"these files are back: {_some(outcome.revived)}" if outcome.revived else "no file had to be brought back"
    context.inform(f"{files} keeps its later uploads; {back}")
    if outcome.displaced:
        context.inform(
            f"{files}: later files with these names were deleted, and stay recoverable for "
            f"{seconds(storage.keep_deleted)}: {_some(outcome.displaced)}"
        )
    _tell_of_missing(context, files, outcome.missing, "the sweep may have removed them (keep_deleted)")


def check_names(context: Context, storage: GroupStorage, moment: datetime) -> None:
    """Name the files that the rows of ``moment`` refer to, and that are gone. Raises the exceptions of django.db."""
    files = storage.database
    history = History(storage.store, moment.timestamp())
    names = {*names_in_rows(files, site_of(files))}
    lost = {name for name in names if (holder := history.holder(name)) and holder.deleted != inf}
    if lost:  # a file may be overwritten without a write to its row, so only the user knows which one is right
        context.warn(
            f"These files were deleted or replaced after the rows' last write: {_some(sorted(lost))}. To bring them "
            f"back: manage.py raft files restore --to {written(moment)}"
        )
    missing = [name for name in names - lost if storage.store.find(name, ask_leader=False) is None]
    _tell_of_missing(context, files, sorted(missing), "their upload may not have been archived")


def refuse_reused_names(storage: GroupStorage, source: Path, copy: Path) -> None:
    """Raise CommandError if a row of ``source``, whose ``copy`` is about to be loaded, may lead to another's file."""
    changed = max(each.stat().st_mtime for each in (source, Path(f"{source}-wal")) if each.exists())
    try:
        with closing(open_for_inspection(copy)) as rows:
            reused = reused_names(storage, rows, changed + SLACK_SECONDS)
    except DatabaseError as error:
        raise CommandError(
            f"nothing was changed, since the files in {storage.database} cannot be read: {error}"
        ) from error
    if reused:
        raise CommandError(
            f"nothing was changed: rows of {source} refer to names whose uploads in {storage.database} were "
            f"deleted, or may be others now: {_some(reused)}. Add --files-to TIME, with the time at which the "
            "file was saved, to give each name back to its upload of then. If the present uploads are right, add "
            "--keep-files."
        )


def _tell_of_missing(context: Context, files: str, names: Sequence[str], cause: str) -> None:
    if names:
        context.warn(f"{files} lacks files that rows refer to; {cause}: {_some(names)}")


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - SHOWN} more" if len(names) > SHOWN else ""
    return ", ".join(map(repr, names[:SHOWN])) + more
