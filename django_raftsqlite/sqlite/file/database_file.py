"""The database file as the apply connection has it open, and the upkeep of its WAL."""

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
from .wal import WriteAheadLog


class DatabaseFile:
    """Opens and closes the file, and writes its WAL back. It knows nothing of entries.

    :meth:`open` makes ``connection``, ``wal``, ``watch`` and ``layout``, and makes them again after the file was
    replaced, so nobody else should keep them. ``watch`` finds out whether another program wrote to the file.
    ``wal_room`` is the size that the disk can afford for the WAL.

    It belongs to the thread that uses the state machine. Any thread may read ``layout`` and ``wal.size``, and call
    ``wal.sync()``.
    """

    def __init__(
        self, path: Path, registrars: Iterable[Registrar], *, mode: int, durable: bool, page_size: int = PAGE_SIZE
    ) -> None:
        self.path = path
        self.registrars = tuple(registrars)
        self.mode = mode
        self.wal_room = sys.maxsize
        self._durable = durable
        self._page_size = page_size
        self._written_back: Callable[[FileIdentity], object] = lambda _whole: None

    def open(self) -> None:
        """Open the file, and create it and our tables if they are missing. Raises apsw.Error."""
        self.connection = open_writer(
            self.path, self.registrars, self.mode, self._durable, applies=True, page_size=self._page_size
        )
        try:
            free_space.use_best_temporary_folder(self.path)
            create(self.connection)
            self.wal = WriteAheadLog(self.connection, durable=self._durable, written=self.note_written_back)
            self.watch = Watch(self.path, self.connection)
            self.layout = layout_of(self.connection)
        except BaseException:
            self.connection.close(True)
            raise

    def observe_checkpoints(self, tell: Callable[[FileIdentity], object]) -> None:
        """Call ``tell`` with what identifies the file without its WAL, now and whenever all of it is written back."""
        self._written_back = tell
        self.note_written_back()

    def note_written_back(self) -> None:
        """Accept what a checkpoint may have written to the file, and report it if the file now has everything."""
        self.watch.note()
        with suppress(apsw.Error):
            frames, written = self.wal.frames()
            if frames == written >= 0:
                self._written_back(known_by(self.connection))

    def accept(self) -> None:
        """Take the present content for this connection's own, after it has replaced all of it."""
        self.watch.reset()
        self.wal.own_frames = self.wal.frames()[0]

    def after_failed_write(self) -> None:
        """Keep a write that failed and was rolled back from looking like another program's."""
        with suppress(apsw.Error):
            # The failed write may have begun the WAL again. A checkpoint by another program would show in the file.
            self.watch.excuse(lambda: self.wal.frames()[0] in {0, self.wal.own_frames})

    @property
    def wal_seen(self) -> int:
        """The size of the -wal file as of the latest entry. Reading it needs no system call."""
        return max(self.watch.wal_bytes, self.wal.committed_bytes)

    def page_bytes(self) -> tuple[int, int]:
        """Return the bytes of all pages, including those in the WAL, and of the free pages. Raises apsw.Error."""
        pages, free = self.connection.pragma("page_count"), self.connection.pragma("freelist_count")
        return pages * self.layout.page_size, free * self.layout.page_size

    def will_shrink(self) -> bool:
        """Return whether the file gets shorter when all of the WAL is written back, as it does after VACUUM.

        Raises OSError and apsw.Error.
        """
        pages: Any = self.connection.execute("PRAGMA page_count").fetchall()[0][0]
        return self.path.stat().st_size > pages * self.layout.page_size and self.wal.size > 0

    def empty_wal(self, keep_waiting: Callable[[], bool]) -> bool:
        """Write all of the WAL back and truncate it. Return False if its readers did not end in time.

        Scratch must be rolled back, and nobody can write meanwhile. ``keep_waiting`` is called repeatedly while a
        reader is in the way, and may sleep. Raises LostWrite, ForeignWrite and apsw.Error. What was not written back
        then stays in the WAL.
        """
        self.watch.check_before()
        return self.wal.empty(keep_waiting)

    def trim_wal(self) -> None:
        """Cut off the WAL behind its last commit. Unlike a checkpoint, that needs no room in the file.

        Scratch must be rolled back. Raises ForeignWrite, OSError and apsw.Error.
        """
        frames, _ = self.wal.frames()
        self.connection.execute("BEGIN IMMEDIATE")
        try:
            self.watch.check_data_version()  # so nobody has committed behind these frames
            if frames >= 0:
                self.wal.truncate(frames)
        finally:
            self.connection.execute("ROLLBACK")

    def merge_wal(self) -> FileIdentity | None:
        """Leave one whole file, which can be read, copied and moved. Nothing may be applied afterwards.

        Return None if somebody else has the file open. The WAL then stays, and as much as possible is written back.
        Scratch must be closed. Raises LostWrite, Damaged and apsw.Error.
        """
        self.wal.repair()
        with self.wal.noticing():
            whole = merge_wal(self.connection)
        if whole is None:
            self.wal.write_back()
        return whole

    def leave_wal(self) -> None:
        """Keep :meth:`close` from writing the WAL back, because it is damaged or belongs to another file."""
        self.connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)

    def close(self) -> None:
        """Close the connection. The -wal file stays. Idempotent."""
        if self.wal.lost is not None:
            with suppress(apsw.ConnectionClosedError):
                self.leave_wal()
        self.connection.close(True)
