"""A copy-on-write view of the database: it can be changed like a copy, and nothing is copied to make it.

Pages that were not written are read from the file and its WAL, while a reader keeps both as they are. Written pages
go to a temporary file. SQLite has no call that returns a page of a snapshot, so the WAL's index is read here
(https://sqlite.org/walformat.html).

Closing a file drops all of a process's POSIX locks on it. So this is only for a process that has no other connection
to the database.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import apsw

from ..determinism.connections import Connection, open_for_inspection
from ..determinism.functions import Registrar, register

_NAME = "raftsqlite-overlay"
_TEMPORARY = (
    apsw.SQLITE_OPEN_READWRITE
    | apsw.SQLITE_OPEN_CREATE
    | apsw.SQLITE_OPEN_EXCLUSIVE
    | apsw.SQLITE_OPEN_DELETEONCLOSE
    | apsw.SQLITE_OPEN_TEMP_DB
)
_INDEX_HEADER, _INDEX_BLOCK, _FRAMES_IN_BLOCK = 136, 32_768, 4096
_WAL_HEADER, _FRAME_HEADER = 32, 24


def _frames(index: BinaryIO) -> dict[int, int]:
    """Return the newest frame of each page that the WAL has and the file lacks. The caller holds a snapshot."""
    for _ in range(1000):
        index.seek(0)
        header = index.read(_INDEX_HEADER)
        if header[:48] == header[48:96]:  # otherwise a writer is changing it
            break
    (last,), (copied,) = struct.unpack_from("=I", header, 16), struct.unpack_from("=I", header, 96)
    skipped = _INDEX_HEADER // 4  # the header takes the place of that many frames in the first block
    pages: list[int] = []
    for block in range((last + skipped - 1) // _FRAMES_IN_BLOCK + 1):
        index.seek(block * _INDEX_BLOCK)
        pages += memoryview(index.read(4 * _FRAMES_IN_BLOCK)).cast("I")
    return {page: frame for frame, page in enumerate(pages[skipped + copied : skipped + last], copied)}


class _Snapshot:
    """The pages of one state of the database, as those of a file without a WAL."""

    def __init__(self, reader: Connection, index: BinaryIO) -> None:
        self._reader = reader
        self._frames = _frames(index)
        self.page_size: int = reader.pragma("page_size")
        self.size = int.from_bytes(self.page(1)[28:32]) * self.page_size

    def page(self, number: int) -> bytes:
        """Return a page. The first one has the number 1."""
        size, frame = self.page_size, self._frames.get(number)
        if frame is None:
            found = self._reader.read("main", 0, (number - 1) * size, size)[1]
        else:
            offset = _WAL_HEADER + frame * (_FRAME_HEADER + size) + _FRAME_HEADER
            found = self._reader.read("main", 1, offset, size)[1]
        return found[:18] + b"\1\1" + found[20:] if number == 1 else found


class _File(apsw.VFSFile):
    """A snapshot, and over it the pages that were written."""

    def __init__(self, snapshot: _Snapshot) -> None:
        super().__init__("", None, [_TEMPORARY, 0])
        self._snapshot = snapshot
        self._size: int = snapshot.size
        self._places: dict[int, int] = {}

    def xRead(self, amount: int, offset: int) -> bytes:
        before, within = divmod(offset, self._snapshot.page_size)
        if before in self._places:
            return super().xRead(amount, self._places[before] + within)
        return self._snapshot.page(before + 1)[within : within + amount]

    def xWrite(self, data: Any, offset: int) -> None:
        size = self._snapshot.page_size
        super().xWrite(data, self._places.setdefault(offset // size, len(self._places) * size))
        self._size = max(self._size, offset + size)

    def xFileSize(self) -> int:
        return self._size

    def xTruncate(self, newsize: int) -> None:
        self._size = newsize

    def xFileControl(self, _op: int, _pointer: int) -> bool:
        return False


class _VFS(apsw.VFS):
    """Gives SQLite the overlay as its database, and temporary files for all else."""

    def __init__(self, snapshot: _Snapshot) -> None:
        super().__init__(_NAME, "")
        self._snapshot = snapshot

    def xOpen(self, _name: Any, flags: list[int]) -> apsw.VFSFile:
        if flags[0] & apsw.SQLITE_OPEN_MAIN_DB:
            return _File(self._snapshot)
        return apsw.VFSFile("", None, [_TEMPORARY, 0])

    def xAccess(self, _name: str, _flags: int) -> bool:
        return False

    def xDelete(self, _name: str, _sync: bool) -> None:
        pass


@contextmanager
def open_overlay(path: Path, registrars: Iterable[Registrar]) -> Iterator[Connection]:
    """Lend a connection that sees the present state of the file, and whose writes nobody else ever sees.

    Raises apsw.Error and OSError.
    """
    with ExitStack() as files, closing(open_for_inspection(path)) as reader:
        reader.execute("BEGIN")
        reader.pragma("schema_version")
        index = files.enter_context(Path(f"{reader.filename}-shm").open("rb", buffering=0))  # outlives the reader
        vfs = _VFS(_Snapshot(reader, index))
        files.callback(vfs.unregister)
        with closing(Connection("overlay", vfs=_NAME)) as connection:
            connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)
            connection.pragma("synchronous", "off")
            register(connection, registrars)
            yield connection
