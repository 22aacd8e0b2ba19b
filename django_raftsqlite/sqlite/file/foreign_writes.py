"""Detection of writes to the database file that did not come from this node's apply connection."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import apsw

from ...common.clock import monotonic
from ..determinism.connections import Connection
from ..errors import ForeignWrite
from .wal import read_salt, was_restarted

CHECKPOINT_WAIT_SECONDS = 2.0
POLL_SECONDS = 0.02
MAX_RESTARTS = 100
"""The most restarts of the WAL between two checks. A salt that differs by more was drawn at random."""


class WalPosition(NamedTuple):
    """The WAL's first salt, its number of frames, and the number of those that have been checkpointed."""

    salt: int | None
    frames: int
    written_back: int

    def shows_checkpoint(self, since: WalPosition) -> bool:
        """Return whether only a checkpoint can have brought the WAL from ``since`` to this position."""
        if self.written_back > 0:
            return (self.salt, self.written_back) != (since.salt, since.written_back)
        if since.salt is None:
            return False
        if self.salt is None:
            return self.frames == 0  # it was truncated
        # Each restart needs a complete checkpoint, and the first of those may have come before ``since``.
        due = 1 if since.frames == since.written_back else 0
        return due < (self.salt - since.salt) % 2**32 <= MAX_RESTARTS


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
        self._position = self._read_position()
        self._files = self._identify_files()

    def reset(self) -> None:
        """Take the present files and `data_version` as the baseline for detecting other programs' writes."""
        self.note()
        self._data_version = self._read_data_version()

    def note(self) -> None:
        """Record the state of the files, so that this node's checkpoint is not mistaken for a foreign write."""
        with suppress(OSError):  # the next check reports the problem
            self._position = self._read_position()  # first, so that a checkpoint that ends meanwhile still shows
            self._files = self._identify_files()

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
            database, wal = self._are_same_files(current)
            if not database or not wal:
                raise ForeignWrite(
                    f"{self._path} or its -wal file was replaced after this node opened it", replaced=not database
                )
            edited = self._was_checkpointed()
            raise ForeignWrite(f"something else wrote to {self._path}", edited=edited, replaced=not edited)
        self._follow_restart()

    def await_checkpoint(self) -> bool:
        """Return whether a main file that seems overwritten turns out to be written by another program's checkpoint.

        SQLite counts the checkpointed frames only at the end, so this waits for up to CHECKPOINT_WAIT_SECONDS.
        """
        deadline = monotonic() + CHECKPOINT_WAIT_SECONDS
        with suppress(OSError):
            while all(self._are_same_files(self._identify_files())) and monotonic() < deadline:
                time.sleep(POLL_SECONDS)
                if self._was_checkpointed():
                    return True
        return False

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

    def _read_position(self) -> WalPosition | None:
        try:
            return WalPosition(
                read_salt(self._wal), *self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
            )
        except (OSError, apsw.Error):
            return None

    def _follow_restart(self) -> None:
        """Renew the position of a WAL that was empty or fully checkpointed, since a write gives it another salt."""
        before = self._position
        if before is not None and before.frames == before.written_back:
            now = self._read_position()
            if now is not None and not now.shows_checkpoint(before):
                self._position = now

    def _was_checkpointed(self) -> bool:
        """Return whether another program has certainly run a checkpoint since :meth:`note`."""
        now = self._read_position()
        return now is not None and self._position is not None and now.shows_checkpoint(self._position)

    def _are_same_files(self, current: tuple[tuple[int, ...], ...]) -> list[bool]:
        return [before[:3] == now[:3] for before, now in zip(self._files, current, strict=True)]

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
