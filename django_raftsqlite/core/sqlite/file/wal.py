"""The database's write-ahead log (WAL) as a file on disk (https://sqlite.org/fileformat2.html#walformat)."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from struct import Struct

import apsw

from ...common import files
from ..determinism.connections import BUSY_TIMEOUT_MS, SQLiteConnection
from ..errors import Damaged, LostWrite

logger = logging.getLogger("django_raftsqlite.sqlite")

CHECKPOINT_PAGES = 4000
"""The number of WAL pages between two checkpoints, about 16 MiB.

Checkpoints are rare because each needs two fsyncs, and every entry writes the same few pages.
"""

_PIECE = 1024 * 1024

_HEADER_BYTES = 32
_FRAME = Struct(">2I 8s")  # page number; size of the database after a commit, otherwise 0; salts
_FRAME_BYTES = 24
_CHECKED_HEADER = Struct(">I 4x I 4x 8s")  # magic, page size, salts
_SUMS = Struct(">2I")


def read_frames(file: int, start: int, stop: int, salts: bytes, page_size: int) -> Iterator[tuple[int, int, bytes]]:
    """Yield each frame's page number, the database's size in pages if the frame commits or else 0, and the page.

    The frames end early if the WAL was truncated, or has begun again with other ``salts``. Raises OSError.
    """
    size = _FRAME_BYTES + page_size
    for first in range(start, stop, _PIECE // size):
        data = os.pread(file, min(stop - first, _PIECE // size) * size, _HEADER_BYTES + first * size)
        for at in range(0, len(data) - size + 1, size):
            page, pages, found = _FRAME.unpack_from(data, at)
            if found != salts:
                return
            yield page, pages, data[at + _FRAME_BYTES : at + size]


def sync(path: Path) -> None:
    """Sync the WAL and the folder, so that no earlier commit can be lost. Raises OSError.

    A checkpoint syncs the database before the WAL is reused, so the two files together hold every commit. A passive
    checkpoint alone is not enough, because SQLite may then sync nothing.
    """
    files.sync(path)
    files.sync(path.parent)


def truncate(connection: SQLiteConnection, frames: int) -> None:
    """Truncate the WAL to ``frames`` frames. The connection must hold SQLite's write lock. Raises OSError."""
    size = _HEADER_BYTES + frames * (_FRAME_BYTES + connection.pragma("page_size"))
    descriptor = os.open(connection.filename_wal, os.O_RDWR | os.O_CLOEXEC)
    try:
        if os.fstat(descriptor).st_size > size:
            os.ftruncate(descriptor, size)
    finally:
        os.close(descriptor)


def intact(path: Path, frames: int) -> bool:
    """Return whether the first ``frames`` frames of the WAL are unchanged, according to the cumulative checksums.

    The check takes about a second for 80 MiB.
    """
    with path.open("rb") as file:
        header = file.read(_HEADER_BYTES)
        magic, page_size, salts = _CHECKED_HEADER.unpack_from(header)
        order = ">" if magic & 1 else "<"
        head = Struct(f"{order}2I")
        page = Struct(f"{order}{page_size // 4}I")
        checksum = _checksum(Struct(f"{order}6I").unpack_from(header), 0, 0)
        if checksum != _SUMS.unpack_from(header, 24):
            return False
        for _ in range(frames):
            frame = file.read(_FRAME_BYTES + page_size)
            if len(frame) < _FRAME_BYTES + page_size or frame[8:16] != salts:
                return False
            checksum = _checksum(head.unpack_from(frame), *checksum)
            checksum = _checksum(page.unpack_from(frame, _FRAME_BYTES), *checksum)
            if checksum != _SUMS.unpack_from(frame, 16):
                return False
    return True


def _checksum(words: tuple[int, ...], first: int, second: int) -> tuple[int, int]:
    pairs = iter(words)
    for one, other in zip(pairs, pairs, strict=True):
        first = (first + one + second) & 0xFFFFFFFF
        second = (second + other + first) & 0xFFFFFFFF
    return first, second


class WriteAheadLog:
    """The apply connection's WAL, with the operations that sync, checkpoint and repair the WAL.

    The operating system reports a failed fsync only once, and then treats the unwritten pages as written, so a later
    successful fsync proves nothing. It is then unsafe to checkpoint, since a crash could leave neither file complete,
    and unsafe to truncate the Raft log, since a power failure could still undo applied entries. So ``lost`` keeps the
    error message, and checkpoints and :meth:`sync` fail until :meth:`repair` has rewritten the whole WAL.

    SQLite's automatic checkpoints discard errors, so :meth:`committed` runs the checkpoints instead. ``written`` is
    called whenever the main file may have changed, and ``on_commit`` after each commit of this connection.

    Any thread may use :meth:`sync` and ``size``. Everything else belongs to the connection's thread.
    """

    def __init__(
        self,
        connection: SQLiteConnection,
        *,
        durable: bool,
        written: Callable[[], object],
        on_commit: Callable[[], object],
    ) -> None:
        self._connection = connection
        self._database = connection.filename
        self._path = Path(connection.filename_wal)
        self._durable = durable
        self._written = written
        self._on_commit = on_commit
        self._pages = 0
        self._frame_bytes: int = _FRAME_BYTES + connection.pragma("page_size")
        self._syncing = threading.Lock()
        self._writing_back = threading.Lock()
        self.lost: str | None = None
        connection.set_wal_hook(self._count)
        if durable:
            # An fsync may have failed in an earlier process. The system's cache stays correct until the machine
            # stops, and rewriting the same bytes makes the system write the cached pages to disk again.
            with suppress(LostWrite):
                self._write_again(self.frames()[0])

    def _count(self, _connection: object, _schema: str, pages: int) -> int:
        self._pages = pages
        self._on_commit()
        return apsw.SQLITE_OK

    def frames(self) -> tuple[int, int]:
        """Return the number of frames in the WAL, and the number of checkpointed frames.

        Both are -1 if the database is not in WAL mode.
        """
        return self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)

    @property
    def size(self) -> int:
        """The size of the -wal file in bytes. Raises OSError."""
        return self._path.stat().st_size

    @property
    def committed_bytes(self) -> int:
        """A lower bound for the size of the -wal file in bytes, as of the latest commit."""
        return self._pages * self._frame_bytes

    @property
    def needs_disk(self) -> bool:
        """Whether slow disk work is due: a checkpoint of a long WAL, or a repair after a failed fsync."""
        return self.lost is not None or self._pages >= CHECKPOINT_PAGES

    def committed(self) -> None:
        """Run a checkpoint after a commit if the WAL has grown long. Errors are left for a later call to report."""
        if self._pages >= CHECKPOINT_PAGES:
            with suppress(apsw.Error, LostWrite):
                self.write_back()

    def write_back(self) -> tuple[int, int]:
        """Run a passive checkpoint, which never waits. Return the numbers of all frames and of checkpointed frames.

        Some frames remain if a reader still uses an older state. Raises LostWrite and apsw.Error.
        """
        with self.noticing():
            return self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)

    def empty(self, keep_waiting: Callable[[], bool]) -> bool:
        """Checkpoint the whole WAL and truncate the -wal file. Return False if readers did not finish in time.

        ``keep_waiting`` is called repeatedly while a reader blocks the checkpoint. Raises LostWrite and apsw.Error.
        """
        self._connection.set_busy_handler(lambda _attempt: keep_waiting())
        try:
            with self.noticing():
                self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)
        except apsw.BusyError:
            return False
        finally:
            self._connection.set_busy_timeout(BUSY_TIMEOUT_MS)
        self._pages = 0
        return True

    @contextmanager
    def noticing(self) -> Iterator[None]:
        """Wrap a block that runs a checkpoint, and turn a failed fsync in the block into LostWrite.

        The failure is remembered. Until the WAL is repaired, LostWrite is raised before the block runs.
        """
        with self._writing_back:
            if self.lost is not None:
                raise self._lost_write()
            try:
                yield
            except apsw.IOError as error:
                if getattr(error, "extendedresult", None) not in OF_FSYNC:
                    raise
                self.lost = str(error)
                raise self._lost_write() from error
            finally:
                self._written()

    def sync(self) -> None:
        """Make all earlier commits durable. Raises OSError, after which the content of the disk is unknown."""
        if not self._durable:
            return
        with self._syncing:
            try:
                sync(self._path)
            except OSError as error:
                if error.filename is None:  # a failure to open the file loses no data
                    self.lost = self.lost or str(error)
                raise
        with self._writing_back:  # a concurrent checkpoint may have received the fsync error instead
            if self.lost is not None:
                raise OSError(str(self._lost_write()))

    def repair(self) -> None:
        """Write and sync the WAL again after a failed fsync. Roll the speculative connection back first.

        Raises LostWrite if that fails too, and Damaged if the system's cache no longer holds the written frames.
        """
        if self.lost is None:
            return
        with self._syncing, self._writing_back:
            frames, _ = self.frames()
            if frames and not intact(self._path, frames):
                raise Damaged(
                    f"{self._path} lost data because an fsync failed: {self.lost}. Stop all processes that use the "
                    "database; the next process to start recovers the data from the Raft log"
                )
            self._write_again(frames)
            logger.warning("all of %s is synced to disk now, after an fsync that failed: %s", self._path, self.lost)
            self.lost = None

    def _write_again(self, frames: int) -> None:
        if not frames:
            return
        self._connection.execute("BEGIN IMMEDIATE")  # keeps other writers out of the WAL
        try:
            _write_again(self._path, _HEADER_BYTES + frames * self._frame_bytes)
        except OSError as error:
            self.lost = str(error)
            raise self._lost_write() from error
        finally:
            self._connection.execute("ROLLBACK")

    def _lost_write(self) -> LostWrite:
        return LostWrite(
            f"writes to {self._database} may not be on disk, because an fsync of the file or its -wal failed: "
            f"{self.lost}. Nothing is lost yet: the Raft log has the writes. Check the system log for disk errors"
        )


OF_FSYNC = frozenset({apsw.SQLITE_IOERR_FSYNC, apsw.SQLITE_IOERR_DIR_FSYNC})


def _write_again(path: Path, size: int) -> None:
    descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        for offset in range(0, size, _PIECE):
            os.pwrite(descriptor, os.pread(descriptor, min(_PIECE, size - offset), offset), offset)
        files.sync_descriptor(descriptor)
    finally:
        os.close(descriptor)
