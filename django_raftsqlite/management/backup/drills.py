"""Running a drill on a cluster: by hand, or once a week after the nightly backup."""

from __future__ import annotations

import io
import shutil
import time
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from django.core.management.base import CommandError
from django.db import Error

from ...core.common import files, wording
from ...core.node.log.archive_watch import drill_note, read_drills
from ...core.node.registry import hosted_status
from ...locks import lock
from ...ops.backups.drill import Drill, Passed
from ...ops.backups.keeping import STAMP, find_backups
from ...ops.backups.places import Place, PlaceError
from ...ops.backups.taking import hosted_edits
from ..context import Context
from .backups import backup_errors, owner_for, progress_for
from .nightly import LOCK_WAIT_SECONDS, archived_aliases
from .scope import archive_beside, key_for, names_place, source

MAX_AGE = timedelta(days=2)
LOCK = "weekly drill"
PAUSES = {"passed": timedelta(days=6, hours=12), "failed": timedelta(hours=12)}
"""The time until the next scheduled drill, by the last one's outcome.

Drills run at night. So after a success the next one comes in the seventh night, and after a failure in the next
night.
"""
FLOOR = 2**30
"""The bytes that a scheduled drill leaves free on the node's disk, or a tenth of the disk if that is less."""


def drill(context: Context, max_age: timedelta) -> None:
    """Run the drill, and note its outcome for the status and the metrics. Raises CommandError."""
    context.check_database()
    try:
        passed = _drill(context, max_age)
    except CommandError as error:
        if error.returncode == 1:  # an interrupted drill has no outcome
            _note(context, "failed")
        raise CommandError(f"the drill failed: {error}", returncode=error.returncode) from error
    except Exception:
        _note(context, "failed")
        raise
    if _would_hide_failure(context):
        context.inform("raft status goes on reporting the failed drill, until one passes on the archive's storage.")
    else:
        _note(context, "passed")
    what = passed.backup.file
    if passed.reached is not None:
        what += f" and the archive up to log index {passed.reached.index}"
    context.inform(f"The drill passed: {what} took {wording.seconds(passed.seconds)} to fetch, restore and check.")


def _would_hide_failure(context: Context) -> bool:
    """Return whether the last drill has failed, and this one has not tried the archive's storage."""
    config = context.config
    if config.archive is None or not names_place(context):
        return False
    told = [read_drills(config.folder)]
    with suppress(Error):
        if (status := hosted_status(config)) and status["archive"]:
            told.append(status["archive"].get("drills", {}))
    if max(each.get("failed", 0.0) for each in told) <= max(each.get("passed", 0.0) for each in told):
        return False
    with suppress(PlaceError):
        storage = config.archive.open()
        return str(storage) != str(source(context)[0]) and bool(find_backups(storage))
    return True


@backup_errors()
def has_nothing_to_restore(context: Context) -> bool:
    """Return whether this machine's node of a cluster is empty, and the cluster has no backup."""
    return context.config.name.exists() and owner_for(context).empty and not find_backups(source(context)[0])


def run_due_drills(context: Context) -> None:
    """Run the drill on each archived cluster for which it is due. A failure is reported, and waits for next night."""
    for alias in archived_aliases():
        try:
            _drill_if_due(context.of(alias))
        except (CommandError, Error) as error:
            context.warn(f"{alias}: {error}")


@backup_errors()
def _drill_if_due(context: Context) -> None:
    """Run the drill if it is due. The machines take turns under a lock, and a mark in the storage records a run."""
    owner = owner_for(context)
    place = source(context)[0]
    folder = f"drills/{owner.database}"
    if owner.empty or not _is_due(place, folder):
        return
    with lock(LOCK, wait=LOCK_WAIT_SECONDS, using=context.alias):
        if not _is_due(place, folder) or not _has_room(context):
            return
        # A drill that ends its process counts as failed, so that the other machines do not repeat it at once.
        _mark(place, folder, "failed")
        drill(context, MAX_AGE)
        _mark(place, folder, "passed")


def _is_due(place: Place, folder: str) -> bool:
    now = datetime.now(UTC)
    marks = place.names(folder)
    return not any(
        mark.endswith(outcome) and f"{now - pause:{STAMP}}" < mark < f"{now + pause:{STAMP}}"
        for mark in marks
        for outcome, pause in PAUSES.items()
    )


def _mark(place: Place, folder: str, outcome: str) -> None:
    for old in place.names(folder):
        place.delete(f"{folder}/{old}")
    place.write(f"{folder}/{datetime.now(UTC):{STAMP}}-{outcome}", io.BytesIO(b"\n"), lambda _: None)


def _has_room(context: Context) -> bool:
    disk = shutil.disk_usage(context.config.folder)
    needed = 2 * context.config.name.stat().st_size + min(FLOOR, disk.total // 10)
    if disk.free < needed:
        _note(context, "skipped")
        context.inform(
            f"the weekly drill of {context.alias} was skipped on this machine: it needs {wording.size(needed)} of "
            f"free space, and the disk has {wording.size(disk.free)}"
        )
    return disk.free >= needed


@backup_errors()
def _drill(context: Context, max_age: timedelta) -> Passed:
    place, name = source(context)
    if name is not None:
        raise CommandError(f"a drill takes a directory of backups or --storage, and {name} is not a directory")
    archive = archive_beside(context, place)
    edits = hosted_edits(context.config)
    drill = Drill(context.config, owner_for(context), place, archive, progress_for(context), key_for(context), edits)
    return drill.run(max_age)


def _note(context: Context, outcome: str) -> None:
    """Note the time of a drill for the status and the metrics, if this machine has a node."""
    folder = context.config.folder
    mode = context.config.mode
    try:
        if folder.is_dir():
            files.put(drill_note(folder, outcome), repr(time.time()), durable=False, mode=mode, shared=True)
    except OSError as error:
        context.warn(f"the result of this drill was not recorded for the metrics: {error}")
