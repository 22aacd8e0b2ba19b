"""Free disk space, and the choice of a folder for SQLite's temporary files.

SQLite journals a statement's changes in a temporary file, so that the statement can be undone. VACUUM, CREATE INDEX
and large sorts also use temporary files (https://sqlite.org/tempfiles.html). A member without disk space for such
files cannot apply entries, and all members are usually deployed alike. So if the system's temporary folder is small,
unwritable or missing, the database's folder is used instead.
"""

from __future__ import annotations

import logging
import os
import shutil
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import apsw

from ..common.interruptions import raise_if_interruption
from ..common.unhooked import UnhookedConnection
from . import forking

logger = logging.getLogger("django_raftsqlite.sqlite")

MIN_TEMPORARY_BYTES = 64 * 1024 * 1024
"""The least free space that SQLite's temporary files should have. For a larger database, its size is the minimum."""

NO_FOLDER = "SQLite has no writable directory for its temporary files: set SQLITE_TMPDIR to one"

_OF_DISKS = (apsw.FullError, apsw.IOError, apsw.CantOpenError, apsw.ReadOnlyError, OSError)
_OF_MEMORY = (apsw.NoMemError, MemoryError)


class Place(NamedTuple):
    """A folder for temporary files, and the number of free bytes there."""

    folder: Path
    free: int


def disk_space(folder: Path) -> tuple[int, int]:
    """Return the size of a folder's disk, and the bytes that are free there. Raises OSError."""
    usage = shutil.disk_usage(folder)
    return usage.total, usage.free


def temporary_folder() -> Path | None:
    """Return the folder of SQLite's temporary files, or None (https://sqlite.org/tempfiles.html, section 5)."""
    with forking.opening, closing(UnhookedConnection(":memory:")) as connection:
        chosen = connection.pragma("temp_store_directory")
    named = (chosen, os.environ.get("SQLITE_TMPDIR"), os.environ.get("TMPDIR"))
    for folder in (*named, "/var/tmp", "/usr/tmp", "/tmp", "."):  # noqa: S108 - SQLite's own search list
        if isinstance(folder, str) and Path(folder).is_dir() and os.access(folder, os.W_OK | os.X_OK):
            return Path(folder)
    return None


def best_place(database: Path) -> Place:
    """Return the best folder for temporary files. Raises OSError.

    SQLite's own choice is kept, unless that folder has too little free space and the database's folder has more.
    """
    beside = Place(database.parent, shutil.disk_usage(database.parent).free)
    folder = temporary_folder()
    if folder is None:
        return beside
    present = Place(folder, shutil.disk_usage(folder).free)
    return present if present.free >= min(needed(database), beside.free) else beside


def needed(database: Path) -> int:
    """Return the number of bytes that temporary files may need."""
    return max(database.stat().st_size, MIN_TEMPORARY_BYTES)


def temporary_space_warning(database: Path) -> str | None:
    """Return a warning if even the best folder may have too little space for temporary files. Raises OSError."""
    place = best_place(database)
    wanted = needed(database)
    if place.free >= wanted:
        return None
    return (
        f"{place.free >> 20} MiB are free in {place.folder}, where SQLite's temporary files go, and VACUUM, CREATE "
        f"INDEX and statements that change many rows may need {wanted >> 20} MiB"
    )


def use_best_temporary_folder(database: Path) -> bool:
    """Make SQLite put temporary files in the database's folder if the usual folder has too little space.

    Do so only if the database's folder has more. The setting is process-wide. Return whether the folder changed.
    """
    try:
        place = best_place(database)
        before = temporary_folder()
        if place.folder == before:
            return False
        with forking.opening, closing(UnhookedConnection(":memory:")) as connection:
            quoted = str(place.folder.absolute()).replace("'", "''")
            connection.execute(f"PRAGMA temp_store_directory = '{quoted}'")
    except (OSError, apsw.Error) as error:
        raise_if_interruption(error)
        logger.warning("cannot change the directory of SQLite's temporary files: %s", error)
        return False
    logger.info(
        "SQLite's temporary files go to %s: %s",
        place.folder,
        "there is no other writable directory" if before is None else f"there is more disk space than in {before}",
    )
    return True


def explain(error: BaseException, database: Path) -> str:
    """Return an error's message, adding the free disk space or a note on memory if a shortage may be the cause."""
    causes = (error, error.__cause__)
    if any(map(of_disks, causes)):
        return f"{error} ({_free(database.parent)} in {database.parent}; {described()})"
    if any(isinstance(cause, _OF_MEMORY) for cause in causes):
        return f"{error} (this process has reached its memory limit, or the machine is out of memory)"
    return str(error)


def of_disks(error: BaseException | None) -> bool:
    """Return whether a lack of disk space or of file permissions may have caused the error."""
    return isinstance(error, _OF_DISKS)


def described() -> str:
    """Return a description of the folder for temporary files and of the free space there."""
    folder = temporary_folder()
    return NO_FOLDER if folder is None else f"{_free(folder)} in {folder}, where SQLite's temporary files go"


def _free(folder: Path) -> str:
    try:
        return f"{shutil.disk_usage(folder).free >> 20} MiB are free"
    except OSError as error:
        raise_if_interruption(error)
        return f"the free space is unknown ({error.strerror})"
