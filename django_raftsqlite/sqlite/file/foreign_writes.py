"""Whether something else than this node's apply connection has written to the file."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import apsw

from ..determinism.connections import Connection
from ..errors import ForeignWrite
from .wal import was_restarted


class Watch:
    """Notices changes by other programs before the file is written to again.

    It remembers the file as its connection left it: :meth:`note` must be called after anything that may have run a
    checkpoint, :meth:`reset` after another file was installed. ``wal_bytes`` is the size of the -wal file at the
    latest look. Belongs to the connection's thread.
    """

    def __init__(self, path: Path, connection: Connection) -> None:
        self._path = path
        self._connection = connection
        self._wal = Path(connection.filename_wal)
        self.wal_bytes = 0
        self._data_version = self._read_data_version()
        self._files = self._identify_files()
        self._written_back = self._count_written_back()

    def reset(self) -> None:
        """Accept what is there now."""
        self.note()
        self._data_version = self._read_data_version()

    def note(self) -> None:
        """A checkpoint may have written to the file."""
        with suppress(OSError):  # the next check will tell
            before, self._files = self._files, self._identify_files()
            if before[0] != self._files[0]:
                self._written_back = self._count_written_back()

    def excuse(self, only_own_commits: Callable[[], bool]) -> None:
        """Accept the present ``data_version`` if the WAL holds no commit of anybody else. Raises apsw.Error.

        A write that fails makes SQLite drop this connection's page cache, which changes ``data_version`` as another
        program's commit does. The WAL is asked second, so that no commit can slip in unnoticed.
        """
        found = self._read_data_version()
        if found != self._data_version and only_own_commits():
            self._data_version = found

    def may_have_changed(self) -> bool:
        """Whether :meth:`check` may find something; cheap, and keeps nobody waiting. Raises ForeignWrite,
        apsw.Error.
        """
        self.check_files()
        return self._read_data_version() != self._data_version

    def check(self) -> None:
        """Look whether the file is still the one that this connection alone wrote to. Raises ForeignWrite and
        apsw.Error.

        Scratch must be rolled back.
        """
        self.check_files()
        self.check_before()

    def check_files(self) -> None:
        """Whether they are the same files, and nobody wrote to them beside SQLite. Raises ForeignWrite."""
        try:
            found = self._identify_files()
        except OSError as error:
            raise ForeignWrite(f"{error.filename} is gone") from error
        if found != self._files:
            database, wal = (before[:3] == now[:3] for before, now in zip(self._files, found, strict=True))
            if not database or not wal:
                raise ForeignWrite(
                    f"{self._path} or its -wal is another file than the one this node opened", replaced=not database
                )
            # Another program's checkpoint, which it does at its commits: SQLite has counted it.
            edited = self._count_written_back() not in (0, self._written_back)
            raise ForeignWrite(f"something else wrote to {self._path}", edited=edited, replaced=not edited)

    def check_data_version(self, *, thorough: bool = True) -> None:
        """Whether nobody committed through SQLite; within a transaction of this connection's, so that nothing can
        happen in between. Raises ForeignWrite; unless ``thorough``, also if only reading the WAL rules it out.
        """
        # Own commits do not change it, nor do transactions of scratch, which are rolled back
        # (https://sqlite.org/pragma.html#pragma_data_version), but for a large one that was the first to write after
        # a complete checkpoint: it begins the WAL again.
        found = self._read_data_version()
        if found != self._data_version:
            if not (thorough and was_restarted(self._wal)):
                raise ForeignWrite(f"something else wrote to {self._path}", edited=True)
            self._data_version = found

    def check_before(self) -> None:
        """:meth:`check_data_version`, before what changes the WAL outside of our transactions."""
        self._connection.execute("BEGIN IMMEDIATE")
        try:
            self.check_data_version()
        finally:
            self._connection.execute("ROLLBACK")

    def _read_data_version(self) -> int:
        version: Any = self._connection.execute("PRAGMA data_version").fetchall()[0][0]
        return int(version)

    def _count_written_back(self) -> int:
        """How many frames of the WAL are in the file."""
        return self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)[1]

    def _identify_files(self) -> tuple[tuple[int, ...], ...]:
        # By name, never opened: closing a descriptor would drop SQLite's locks in this process. Only checkpoints
        # write to the database itself, and they run on this connection; scratch may write to the WAL.
        database, wal = os.stat(self._connection.filename), os.stat(self._connection.filename_wal)  # noqa: PTH116
        self.wal_bytes = wal.st_size
        return (
            (database.st_dev, database.st_ino, database.st_nlink, database.st_size, database.st_mtime_ns),
            (wal.st_dev, wal.st_ino, wal.st_nlink),
        )
