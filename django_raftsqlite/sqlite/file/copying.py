"""Consistent copies of the database file: how one is made while others write, and how one is read."""

from __future__ import annotations

import os
import shutil
import time
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import apsw

from ...common import files
from ...common.clock import monotonic
from .. import forking
from ..determinism.connections import Connection, open_reader
from ..tables import load_state

BYTES_AT_ONCE = 2 * 1024 * 1024
"""Copied between two looks at whether to continue; the interpreter is free meanwhile."""
SYNC_BYTES = 4 * 1024 * 1024
"""Written between two fsyncs, so that no other fsync of the disk waits for all of it at the end."""
MAX_PAUSE_SECONDS = 0.1
SPARE_BYTES = 32 * 1024 * 1024
"""Space on the disk that copies leave to others."""


class NoSpace(Exception):
    """The disk has not enough space for a copy. The text says how much is missing."""


@dataclass(frozen=True, slots=True)
class Layout:
    """What two databases must have in common for one to accept the other's pages."""

    page_size: int
    encoding: str


@dataclass(frozen=True, slots=True)
class Copied:
    """The content of a copy: the state after the log entry ``index`` of ``term``; ``size`` is in bytes."""

    index: int
    term: int
    size: int
    layout: Layout


def layout_of(connection: apsw.Connection) -> Layout:
    """The layout of a connection's database."""
    page_size: Any = connection.pragma("page_size")
    encoding: Any = connection.pragma("encoding")
    return Layout(page_size, encoding)


def need_space(folder: Path, size: int) -> None:
    """Raise NoSpace unless ``size`` bytes fit on the disk of ``folder``, and something is left."""
    free = shutil.disk_usage(folder).free
    if free < size + SPARE_BYTES:
        raise NoSpace(
            f"{(size + SPARE_BYTES) >> 20} MiB are needed on the disk of {folder}, {free >> 20} MiB are free"
        )


def copy_database(source: Path, target: Path, mode: int, go_on: Callable[[], object]) -> Copied:
    """Copy a database while others write to it. ``target`` must not exist.

    One read transaction is held meanwhile; otherwise every commit would restart the copy. The WAL cannot be reused
    during that time, so the copy is made as fast as the disk allows. ``go_on`` is called again and again, and may
    raise to end it. Raises NoSpace, OSError, apsw.Error; then the target is gone.
    """
    reader = open_reader(source, ())
    try:
        reader.execute("BEGIN")
        pages: Any = reader.pragma("page_count")
        page_size = layout_of(reader).page_size
        need_space(target.parent, pages * page_size)
        descriptor = files.create(target, mode)
        try:
            _copy(reader, target, descriptor, page_size, go_on)
        except BaseException:
            target.unlink(missing_ok=True)
            raise
        finally:
            os.close(descriptor)
    finally:
        reader.close(True)
    return inspect_copy(target)


def _copy(
    reader: apsw.Connection, target: Path, descriptor: int, page_size: int, go_on: Callable[[], object]
) -> None:
    with forking.opening:
        writer = Connection(str(target), flags=apsw.SQLITE_OPEN_READWRITE)
    try:
        # A copy that a crash leaves half made is thrown away.
        writer.pragma("journal_mode", "off")
        writer.pragma("synchronous", 0)
        synced = None
        with writer.backup("main", reader, "main") as backup:
            while not backup.done:
                go_on()
                backup.step(BYTES_AT_ONCE // page_size)
                synced = backup.remaining if synced is None else synced
                if synced - backup.remaining >= SYNC_BYTES // page_size:
                    synced = backup.remaining
                    pace(lambda: files.sync_descriptor(descriptor, data_only=True))
    finally:
        writer.close(True)


def pace(sync: Callable[[], object]) -> None:
    """Sync, and leave the disk to others for as long as that took."""
    began = monotonic()
    sync()
    time.sleep(min(monotonic() - began, MAX_PAUSE_SECONDS))


def put_in_place(copy: Path, path: Path, mode: int, go_on: Callable[[], object]) -> Callable[[], None]:
    """Write a copy down beside ``path``, on the disk; what is returned puts that in the place of ``path`` and its
    WAL.

    That must be called when no connection of this process is on the file at ``path``. The copy itself stays: whoever
    closes a descriptor of it drops no lock of SQLite's on the new file. Raises NoSpace and OSError.
    """
    size = copy.stat().st_size
    need_space(path.parent, size)
    made = path.with_name(f"{path.name}-sound")
    made.unlink(missing_ok=True)
    source = os.open(copy, os.O_RDONLY | os.O_CLOEXEC)
    try:
        target = files.create(made, mode)
        try:
            done = 0
            while done < size:
                go_on()
                written = os.pwrite(target, os.pread(source, min(SYNC_BYTES, size - done), done), done)
                if not written:
                    raise OSError(f"{copy} became shorter")
                done += written
                pace(lambda: files.sync_descriptor(target, data_only=True))
            files.sync_descriptor(target)
        finally:
            os.close(target)
    except BaseException:
        made.unlink(missing_ok=True)
        raise
    finally:
        os.close(source)

    def put() -> None:
        # The WAL first: SQLite would play the old one into the new file.
        for suffix in ("-wal", "-shm"):
            path.with_name(path.name + suffix).unlink(missing_ok=True)
        made.replace(path)
        files.sync(path.parent)

    return put


def open_copy(path: Path) -> Connection:
    """A connection to a copy, which nobody writes to. Raises apsw.Error."""
    # Immutable: otherwise SQLite would make a WAL beside it, since the copied header says so.
    with forking.opening:
        return Connection(
            f"file:{urllib.parse.quote(str(path))}?immutable=1",
            flags=apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI,
        )


def inspect_copy(path: Path) -> Copied:
    """Return what a copy contains. Raises apsw.Error if it is not one."""
    connection = open_copy(path)
    try:
        state = load_state(connection)
        return Copied(state.applied_index, state.applied_term, path.stat().st_size, layout_of(connection))
    finally:
        connection.close(True)
