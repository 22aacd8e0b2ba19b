"""The database as one whole file: how a clean stop leaves it, and by what that file is known again."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from struct import Struct
from typing import NamedTuple

import apsw

from . import forking
from .connections import IN_WAL_MODE, Connection, keep_wal, open_beneath, open_plainly
from .tables import load_state

HEADER_BYTES = 100
_COUNTED = Struct(">24x I 12x I")  # changes, and those of the schema; a copy by SQLite's backup API begins again


class Whole(NamedTuple):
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

    def may_follow(self, earlier: Whole) -> bool:
        """Whether a file that was once known by ``earlier`` may have become this one, by nothing but use."""
        if self.applied == earlier.applied and self.digest != earlier.digest:
            return False
        before, now = (_COUNTED.unpack_from(whole.header) for whole in (earlier, self))
        return self.applied >= earlier.applied and all(then <= since for then, since in zip(before, now, strict=True))


def fold(connection: Connection) -> Whole | None:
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


def look(path: Path) -> Whole:
    """Identify a file that no connection of a node uses, without changing it. Raises apsw.Error."""
    connection = open_plainly(path)
    try:
        return known_by(connection)
    finally:
        connection.close()


def look_beneath(path: Path) -> Whole | None:
    """Identify a file without its -wal, which is not read; None if it cannot be read like that."""
    with suppress(apsw.Error), closing(open_beneath(path)) as connection:
        return known_by(connection)
    return None


def sound_beneath(path: Path) -> bool:
    """Whether a file is whole without its -wal. Takes as long as to read it."""
    with suppress(apsw.Error), closing(open_beneath(path)) as connection:
        return bool(connection.execute("PRAGMA quick_check(1)").fetchall() == [("ok",)])
    return False


def known_by(connection: Connection) -> Whole:
    """Identify a file whose -wal is empty, or written back. Raises apsw.Error."""
    # Through SQLite's own descriptor: to close another one would drop the locks of this process.
    _, header = connection.read("main", 0, 0, HEADER_BYTES)
    try:
        state = load_state(connection)
    except apsw.SQLError:
        return Whole(header, -1, b"")
    return Whole(header, state.applied_index, state.digest)
