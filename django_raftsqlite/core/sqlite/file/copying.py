"""Consistent copies of the database file: making a copy during writes, reading a copy, and installing a copy."""

from __future__ import annotations

import os
import shutil
import time
import urllib.parse
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import apsw

from ...common import files
from ...common.clock import monotonic
from .. import forking
from ..determinism.connections import SQLiteConnection, open_reader
from ..tables import load_state

BYTES_AT_ONCE = 2 * 1024 * 1024
"""The number of bytes that are copied between two checks for cancellation. The GIL is released meanwhile."""
SYNC_BYTES = 4 * 1024 * 1024
"""The number of bytes written between two fsyncs. One large fsync at the end would delay the disk's other fsyncs."""
MAX_PAUSE_SECONDS = 0.1
SPARE_BYTES = 32 * 1024 * 1024
"""The disk space that must remain free after a copy is made."""


class NoSpace(Exception):
    """The disk has too little space for a copy. The message says how much space is needed and how much is free."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The page size and text encoding, which must match for one database to be copied into another page by page."""

    page_size: int
    encoding: str


@dataclass(frozen=True, slots=True)
class Copied:
    """A database copy's description: the index and term of its last applied entry, and its ``size`` in bytes."""

    index: int
    term: int
    size: int
    layout: Layout


def layout_of(connection: apsw.Connection) -> Layout:
    """Return the page size and text encoding of a connection's database."""
    return Layout(connection.pragma("page_size"), connection.pragma("encoding"))


def need_space(folder: Path, size: int) -> None:
    """Raise NoSpace unless ``size`` bytes fit on the disk of ``folder`` with :data:`SPARE_BYTES` to spare."""
    free = shutil.disk_usage(folder).free
    if free < size + SPARE_BYTES:
        raise NoSpace(
            f"{(size + SPARE_BYTES) >> 20} MiB are needed on the disk of {folder}, {free >> 20} MiB are free"
        )


def copy_database(source: Path, target: Path, mode: int, check_cancelled: Callable[[], object]) -> Copied:
    """Copy a database while other connections write. ``target`` must not exist.

    The copy runs in one read transaction, since otherwise every commit would restart the copy. The WAL cannot be
    reused during that time, so the copy is made as fast as the disk allows. ``check_cancelled`` is called repeatedly,
    and may raise to cancel. Raises NoSpace, OSError and apsw.Error. If the copying fails, ``target`` is removed.
    """
    with closing(open_reader(source, ())) as reader:
        reader.execute("BEGIN")
        page_size = layout_of(reader).page_size
        with _new_file(target, mode, reader.pragma("page_count") * page_size) as descriptor:
            _copy(reader, target, descriptor, page_size, check_cancelled)
            return inspect_copy(target)


@contextmanager
def _new_file(path: Path, mode: int, size: int) -> Iterator[int]:
    """Create a file if ``size`` bytes fit, and yield its descriptor. If the block fails, the file is removed."""
    need_space(path.parent, size)
    descriptor = files.create(path, mode)
    try:
        yield descriptor
    except BaseException:
        path.unlink(missing_ok=True)
        raise
    finally:
        os.close(descriptor)


def _copy(
    reader: apsw.Connection, target: Path, descriptor: int, page_size: int, check_cancelled: Callable[[], object]
) -> None:
    with forking.opening:
        writer = SQLiteConnection(str(target), flags=apsw.SQLITE_OPEN_READWRITE)
    with closing(writer):
        # No journal is needed, because a copy that a crash leaves incomplete is discarded.
        writer.pragma("journal_mode", "off")
        writer.pragma("synchronous", 0)
        synced = None
        with writer.backup("main", reader, "main") as backup:
            while not backup.done:
                check_cancelled()
                backup.step(BYTES_AT_ONCE // page_size)
                synced = backup.remaining if synced is None else synced
                if synced - backup.remaining >= SYNC_BYTES // page_size:
                    synced = backup.remaining
                    pace(lambda: files.sync_descriptor(descriptor, data_only=True))


def pace(sync: Callable[[], object]) -> None:
    """Call ``sync``, then sleep as long as that took, up to :data:`MAX_PAUSE_SECONDS`, to let others use the disk."""
    began = monotonic()
    sync()
    time.sleep(min(monotonic() - began, MAX_PAUSE_SECONDS))


def duplicate(source: int, path: Path, mode: int, check_cancelled: Callable[[], object]) -> Path:
    """Copy an open file durably to a new file beside ``path``, and return that. Raises NoSpace and OSError."""
    size = os.fstat(source).st_size
    sound = path.with_name(f"{path.name}-sound")
    sound.unlink(missing_ok=True)
    with _new_file(sound, mode, size) as target:
        done = 0
        while done < size:
            check_cancelled()
            written = os.pwrite(target, os.pread(source, min(SYNC_BYTES, size - done), done), done)
            if not written:
                raise OSError(f"the source of {sound} became shorter")
            done += written
            pace(lambda: files.sync_descriptor(target, data_only=True))
        files.sync_descriptor(target)
    return sound


def put_in_place(copy: Path, path: Path, mode: int, check_cancelled: Callable[[], object]) -> Callable[[], None]:
    """Duplicate ``copy`` durably beside ``path``, and return a function that moves the duplicate to ``path``.

    That function also removes the old WAL, and must be called only when this process has no connection to ``path``.
    ``copy`` itself is not moved, because closing a descriptor that is still open on it would then drop SQLite's POSIX
    locks on the new database. Raises NoSpace and OSError.
    """
    with copy.open("rb") as source:
        sound = duplicate(source.fileno(), path, mode, check_cancelled)

    def put() -> None:
        # Remove the WAL first, or SQLite would replay the old WAL into the new file.
        for suffix in ("-wal", "-shm"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)
        sound.replace(path)
        files.sync(path.parent)

    return put


def open_copy(path: Path) -> SQLiteConnection:
    """Open a read-only connection to a copy, which must not change while open. Raises apsw.Error."""
    # Without "immutable", SQLite would create a -wal file, since the copied header specifies WAL mode.
    with forking.opening:
        return SQLiteConnection(
            f"file:{urllib.parse.quote(str(path))}?immutable=1",
            flags=apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI,
        )


def inspect_copy(path: Path) -> Copied:
    """Return a description of a copy. Raises apsw.Error if the file is not a copy of a node's database."""
    with closing(open_copy(path)) as connection:
        state = load_state(connection)
        return Copied(state.applied_index, state.applied_term, path.stat().st_size, layout_of(connection))
