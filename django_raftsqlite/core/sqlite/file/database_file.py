"""The apply connection to the database file, and the maintenance of the file's WAL."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

import apsw

from .. import free_space
from ..determinism.connections import PAGE_SIZE, open_writer
from ..determinism.functions import Registrar
from ..tables import create
from .clean_stop import FileIdentity, known_by, merge_wal
from .copying import layout_of
from .foreign_writes import Watch
from .wal import WriteAheadLog, truncate


class DatabaseFile:
    """The open database file, with the operations that checkpoint the WAL. This class does not handle log entries.

    :meth:`open` creates ``connection``, ``wal``, ``watch`` and ``layout``, and creates new ones after the file was
    replaced, so other objects should not keep references to them. ``watch`` detects writes by other programs.
    ``wal_budget`` is the disk space that is available to the WAL.

    The object belongs to the thread that uses the state machine. Any thread may read ``layout`` and ``wal.size``, and
    call ``wal.sync()``.
    """

    def __init__(
        self, path: Path, registrars: Iterable[Registrar], *, mode: int, durable: bool, page_size: int = PAGE_SIZE
    ) -> None:
        self.path = path
        self.registrars = tuple(registrars)
        self.mode = mode
        self.wal_budget = sys.maxsize
        self._durable = durable
        self._page_size = page_size
        self._written_back: Callable[[FileIdentity], object] = lambda _whole: None

    def open(self) -> None:
        """Open the file, creating the file and the package's tables if missing. Raises apsw.Error."""
        self.connection = open_writer(
            self.path, self.registrars, self.mode, self._durable, applies=True, page_size=self._page_size
        )
        try:
            free_space.use_best_temporary_folder(self.path)
            create(self.connection)
            self.watch = Watch(self.connection, self._report_identity)
            self.wal = WriteAheadLog(
                self.connection, durable=self._durable, written=self.note_written_back, on_commit=self.watch.committed
            )
            self.layout = layout_of(self.connection)
        except BaseException:
            self.connection.close(True)
            raise

    def observe_checkpoints(self, observer: Callable[[FileIdentity], object]) -> None:
        """Call ``observer`` with the file's identity whenever the WAL is fully checkpointed, starting now."""
        self._written_back = observer
        self.note_written_back()

    def note_written_back(self) -> None:
        """Record that this node's checkpoint wrote to the main file, and tell the observer if it was complete."""
        with suppress(apsw.Error, OSError):  # the files are closed once the WAL is merged
            self.watch.note()
        self._report_identity()

    def _report_identity(self) -> None:
        with suppress(apsw.Error):
            frames, written = self.wal.frames()
            if frames == written >= 0:
                self._written_back(known_by(self.connection))

    @property
    def wal_seen(self) -> int:
        """The size of the -wal file as of the latest entry. Reading this property needs no system call."""
        return max(self.watch.wal_bytes, self.wal.committed_bytes)

    def page_bytes(self) -> tuple[int, int]:
        """Return the database's size in bytes, including pages still in the WAL, and the bytes in free pages.

        Raises apsw.Error.
        """
        pages = self.connection.pragma("page_count")
        free = self.connection.pragma("freelist_count")
        return pages * self.layout.page_size, free * self.layout.page_size

    def will_shrink(self) -> bool:
        """Return whether a full checkpoint will shrink the file, as happens after VACUUM.

        Raises OSError and apsw.Error.
        """
        pages: Any = self.connection.execute("PRAGMA page_count").fetchall()[0][0]
        return self.path.stat().st_size > pages * self.layout.page_size and self.wal.size > 0

    def empty_wal(self, keep_waiting: Callable[[], bool]) -> bool:
        """Checkpoint the whole WAL and truncate the -wal file. Return False if readers did not finish in time.

        The speculative connection must be rolled back first, and no connection can write meanwhile. ``keep_waiting``
        is called repeatedly while a reader blocks the checkpoint, and may sleep. Raises LostWrite, ForeignWrite and
        apsw.Error. Frames that were not checkpointed then stay in the WAL.
        """
        self.watch.check_commits()
        return self.wal.empty(keep_waiting)

    def trim_wal(self) -> None:
        """Truncate the -wal file to its committed frames. Unlike a checkpoint, this needs no extra disk space.

        The speculative connection must be rolled back first. Raises ForeignWrite, OSError and apsw.Error.
        """
        frames, _ = self.wal.frames()
        self.connection.execute("BEGIN IMMEDIATE")
        try:
            self.watch.check_commits()  # ensures that no commit has followed these frames
            if frames >= 0:
                truncate(self.connection, frames)
        finally:
            self.connection.execute("ROLLBACK")

    def merge_wal(self) -> FileIdentity | None:
        """Merge the WAL into the database file, so that the file alone is complete, and return the file's identity.

        Return None if another connection has the file open. The WAL then stays, and is checkpointed as far as
        possible. The speculative connection must be closed first, and no entry may be applied afterwards. Raises
        LostWrite, Damaged and apsw.Error.
        """
        self.wal.repair()
        with self.wal.noticing():
            identity = merge_wal(self.connection)
        if identity is None:
            self.wal.write_back()
        return identity

    def leave_wal(self) -> None:
        """Prevent :meth:`close` from checkpointing, because the WAL is damaged or belongs to another file."""
        self.connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)

    def close(self) -> None:
        """Close the connection. The -wal file stays. Idempotent."""
        if self.wal.lost is not None:
            with suppress(apsw.ConnectionClosedError):
                self.leave_wal()
        self.watch.checksums.wal.close()
        self.connection.close(True)
