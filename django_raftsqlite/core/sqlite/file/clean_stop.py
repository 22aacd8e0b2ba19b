"""Merging the WAL into the database file when a node stops, and recognizing that file when the node starts again."""

from __future__ import annotations

from contextlib import closing, suppress
from pathlib import Path
from struct import Struct
from typing import NamedTuple

import apsw

from .. import forking
from ..determinism.connections import IN_WAL_MODE, SQLiteConnection, keep_wal, open_for_inspection, open_without_wal
from ..determinism.functions import Registrar, register
from ..tables import load_state
from .recognition import damage_in

HEADER_BYTES = 100
_COUNTED = Struct(">24x I 12x I")  # the file change counter and the schema cookie; SQLite's backup API resets both


class FileIdentity(NamedTuple):
    """A fingerprint that shows whether a database file has changed. A copy of the file has the same fingerprint.

    ``header`` is SQLite's file header. Outside of WAL mode, it counts every change by any program, but no reads
    (https://sqlite.org/fileformat.html#file_change_counter). ``applied`` and ``digest`` are the applied index and the
    digest of all applied requests, or -1 and empty if the file has no internal tables.
    """

    header: bytes
    applied: int
    digest: bytes

    @property
    def in_wal_mode(self) -> bool:
        """Whether the header says WAL mode, which means that the file was not left by a clean stop of a node.

        The file is then in use, or was copied while in use, for example (https://sqlite.org/fileformat.html).
        """
        return self.header[18:20] == IN_WAL_MODE

    def may_succeed(self, earlier: FileIdentity) -> bool:
        """Return whether this file can be a later version of the file ``earlier``.

        That requires that neither the applied index nor the header's counters went back, and that the digests match
        if the index is the same.
        """
        if self.applied == earlier.applied and self.digest != earlier.digest:
            return False
        before, now = (_COUNTED.unpack_from(identity.header) for identity in (earlier, self))
        return self.applied >= earlier.applied and all(then <= since for then, since in zip(before, now, strict=True))


def merge_wal(connection: SQLiteConnection) -> FileIdentity | None:
    """Checkpoint the whole WAL, remove the -wal file, leave WAL mode, and return the file's identity.

    Return None, and keep the -wal file, if another connection has the database open. Raises apsw.Error.
    """
    keep_wal(connection, keep=False)
    try:
        with forking.opening:
            connection.release_files()
            # Run the statement to completion: SQLite writes the file only after the row has been read.
            modes = connection.execute("PRAGMA journal_mode = DELETE").fetchall()
    except apsw.BusyError:
        keep_wal(connection, keep=True)
        return None
    finally:
        connection.hold_files()
    return known_by(connection) if modes == [("delete",)] else None


def identify(path: Path) -> FileIdentity:
    """Identify a file that no node has open, without changing the file. Raises apsw.Error."""
    with closing(open_for_inspection(path)) as connection:
        return known_by(connection)


def identify_without_wal(path: Path) -> FileIdentity | None:
    """Identify a database file while ignoring the -wal file. Return None if the database is unreadable that way."""
    with suppress(apsw.Error), closing(open_without_wal(path)) as connection:
        return known_by(connection)
    return None


def is_intact_without_wal(path: Path, registrars: tuple[Registrar, ...]) -> bool:
    """Return whether a database file passes SQLite's quick check without the -wal file. This reads the whole file."""
    with suppress(apsw.Error), closing(open_without_wal(path)) as connection:
        register(connection, registrars)  # the check needs the collations and functions of the schema
        return not damage_in(connection, "quick_check")
    return False


def known_by(connection: SQLiteConnection) -> FileIdentity:
    """Identify the connection's database, whose WAL must be empty or fully checkpointed. Raises apsw.Error."""
    # Read through SQLite's own descriptor, because closing another descriptor would drop this process's locks.
    _, header = connection.read("main", 0, 0, HEADER_BYTES)
    try:
        state = load_state(connection)
    except apsw.SQLError:
        return FileIdentity(header, -1, b"")
    return FileIdentity(header, state.applied_index, state.digest)
