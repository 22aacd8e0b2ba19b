"""The database as one whole file: how a clean stop leaves it, and by what that file is known again."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from struct import Struct
from typing import NamedTuple

import apsw

from .. import forking
from ..determinism.connections import IN_WAL_MODE, Connection, keep_wal, open_for_inspection, open_without_wal
from ..tables import load_state

HEADER_BYTES = 100
_COUNTED = Struct(">24x I 12x I")  # changes, and those of the schema; a copy by SQLite's backup API begins again


class FileIdentity(NamedTuple):
    """Identifies a complete file, wherever it was copied to.

    SQLite counts in its ``header`` every change by any program to a file that is not in WAL mode
    (https://sqlite.org/fileformat.html#file_change_counter); reading changes nothing. ``applied`` and ``digest`` are
    those of our own state, -1 and empty if there is none.
    """

    header: bytes
    applied: int
    digest: bytes

    @property
    def in_wal_mode(self) -> bool:
        """Whether it was copied from a file that was in use, or is one (https://sqlite.org/fileformat.html)."""
        return self.header[18:20] == IN_WAL_MODE

    def may_succeed(self, earlier: FileIdentity) -> bool:
        """Whether a file that was once known by ``earlier`` may have become this one, by nothing but use."""
        if self.applied == earlier.applied and self.digest != earlier.digest:
            return False
        before, now = (_COUNTED.unpack_from(whole.header) for whole in (earlier, self))
        return self.applied >= earlier.applied and all(then <= since for then, since in zip(before, now, strict=True))


def merge_wal(connection: Connection) -> FileIdentity | None:
    """Put all of the WAL into the file, take the -wal away, and leave WAL mode.

    None where another connection is on the file: then the -wal stays. Raises apsw.Error.
    """
    keep_wal(connection, keep=False)
    try:
        with forking.opening:
            # To its end: the file is written when the row has been read.
            modes = connection.execute("PRAGMA journal_mode = DELETE").fetchall()
    except apsw.BusyError:
        keep_wal(connection, keep=True)
        return None
    return known_by(connection) if modes == [("delete",)] else None


def identify(path: Path) -> FileIdentity:
    """Identify a file that no connection of a node uses, without changing it. Raises apsw.Error."""
    connection = open_for_inspection(path)
    try:
        return known_by(connection)
    finally:
        connection.close()


def identify_without_wal(path: Path) -> FileIdentity | None:
    """Identify a file without its -wal, which is not read; None if it cannot be read like that."""
    with suppress(apsw.Error), closing(open_without_wal(path)) as connection:
        return known_by(connection)
    return None


def is_intact_without_wal(path: Path) -> bool:
    """Whether a file is whole without its -wal. Takes as long as to read it."""
    with suppress(apsw.Error), closing(open_without_wal(path)) as connection:
        return bool(connection.execute("PRAGMA quick_check(1)").fetchall() == [("ok",)])
    return False


def known_by(connection: Connection) -> FileIdentity:
    """Identify a file whose -wal is empty, or written back. Raises apsw.Error."""
    # Through SQLite's own descriptor: to close another one would drop the locks of this process.
    _, header = connection.read("main", 0, 0, HEADER_BYTES)
    try:
        state = load_state(connection)
    except apsw.SQLError:
        return FileIdentity(header, -1, b"")
    return FileIdentity(header, state.applied_index, state.digest)
