"""Detection of writes to the database file that did not come from this node's apply connection."""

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
    """A detector of changes by other programs, which is consulted before each write to the database file.

    The watch remembers the state in which the apply connection left the file. :meth:`note` must be called after any
    operation that may have run a checkpoint, and :meth:`reset` after another file was installed. ``wal_bytes`` is the
    size of the -wal file at the latest check. The watch belongs to the connection's thread.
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
        """Take the present files and `data_version` as the baseline for detecting other programs' writes."""
        self.note()
        self._data_version = self._read_data_version()

    def note(self) -> None:
        """Record the state of the files, so that this node's checkpoint is not mistaken for a foreign write."""
        with suppress(OSError):  # the next check reports the problem
            before, self._files = self._files, self._identify_files()
            if before[0] != self._files[0]:
                self._written_back = self._count_written_back()

    def excuse(self, only_own_commits: Callable[[], bool]) -> None:
        """After a failed write, take the present ``data_version`` as the baseline if ``only_own_commits()`` is true.

        A failed write changes ``data_version`` just as another program's commit does, because SQLite drops this
        connection's page cache. ``only_own_commits`` must say whether the WAL holds only this connection's commits.
        It is called after the version is read, so that no commit can go unnoticed. Raises apsw.Error.
        """
        version = self._read_data_version()
        if version != self._data_version and only_own_commits():
            self._data_version = version

    def may_have_changed(self) -> bool:
        """Return whether :meth:`check` may find a foreign write. This test is cheap and blocks no other connection.

        Raises ForeignWrite and apsw.Error.
        """
        self.check_files()
        return self._read_data_version() != self._data_version

    def check(self) -> None:
        """Verify that the database file has not been replaced, and that only this connection has written to it.

        The scratch connection must be rolled back first. Raises ForeignWrite and apsw.Error.
        """
        self.check_files()
        self.check_before()

    def check_files(self) -> None:
        """Raise ForeignWrite if the database or -wal file was replaced or removed, or the main file was modified."""
        try:
            current = self._identify_files()
        except OSError as error:
            raise ForeignWrite(f"{error.filename} is gone") from error
        if current != self._files:
            database, wal = (before[:3] == now[:3] for before, now in zip(self._files, current, strict=True))
            if not database or not wal:
                raise ForeignWrite(
                    f"{self._path} or its -wal file was replaced after this node opened it", replaced=not database
                )
            # If SQLite's count of checkpointed frames has changed, another program committed and checkpointed.
            edited = self._count_written_back() not in (0, self._written_back)
            raise ForeignWrite(f"something else wrote to {self._path}", edited=edited, replaced=not edited)

    def check_data_version(self, *, thorough: bool = True) -> None:
        """Raise ForeignWrite if another connection has committed through SQLite.

        Call this method within a transaction of this connection, so that no commit can intervene. A large rollback on
        the scratch connection can look like such a commit. With ``thorough``, the WAL is read to tell the two apart.
        Without it, both raise ForeignWrite.
        """
        # This connection's commits do not change data_version, nor do the rolled-back transactions of the scratch
        # connection (https://sqlite.org/pragma.html#pragma_data_version). The exception is a large scratch
        # transaction that is the first to write after a complete checkpoint, because that transaction restarts the
        # WAL.
        version = self._read_data_version()
        if version != self._data_version:
            if not (thorough and was_restarted(self._wal)):
                raise ForeignWrite(f"something else wrote to {self._path}", edited=True)
            self._data_version = version

    def check_before(self) -> None:
        """Raise ForeignWrite if another connection has committed, using a short transaction for the check.

        Call this method before an operation that changes the WAL outside of a transaction, such as VACUUM.
        """
        self._connection.execute("BEGIN IMMEDIATE")
        try:
            self.check_data_version()
        finally:
            self._connection.execute("ROLLBACK")

    def _read_data_version(self) -> int:
        version: Any = self._connection.execute("PRAGMA data_version").fetchall()[0][0]
        return int(version)

    def _count_written_back(self) -> int:
        """Return the number of WAL frames that have been checkpointed."""
        return self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)[1]

    def _identify_files(self) -> tuple[tuple[int, ...], ...]:
        # The files are examined by name and never opened, since closing a descriptor would drop this process's SQLite
        # locks. Only checkpoints write to the main file, and checkpoints run on this connection. The scratch
        # connection may write to the WAL.
        database, wal = os.stat(self._connection.filename), os.stat(self._connection.filename_wal)  # noqa: PTH116
        self.wal_bytes = wal.st_size
        return (
            (database.st_dev, database.st_ino, database.st_nlink, database.st_size, database.st_mtime_ns),
            (wal.st_dev, wal.st_ino, wal.st_nlink),
        )
