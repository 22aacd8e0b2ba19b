"""A copy-on-write view of the database, which can be changed like a copy without the cost of copying.

Unchanged pages are read from the file and the WAL, while a read transaction keeps both stable. Written pages go to a
temporary file. SQLite has no call that returns a page of a snapshot, so this module reads the WAL index directly
(https://sqlite.org/walformat.html).

Closing a file drops all of the process's POSIX locks on that file. So only a process that has no other connection to
the database may use this module.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, BinaryIO

import apsw

from ..determinism.connections import SQLiteConnection, open_for_inspection
from ..determinism.functions import Registrar, register

_NAME = "raftsqlite-overlay"
_TEMPORARY = (
    apsw.SQLITE_OPEN_READWRITE
    | apsw.SQLITE_OPEN_CREATE
    | apsw.SQLITE_OPEN_EXCLUSIVE
    | apsw.SQLITE_OPEN_DELETEONCLOSE
    | apsw.SQLITE_OPEN_TEMP_DB
)
_INDEX_HEADER = 136
_INDEX_BLOCK = 32_768
_FRAMES_IN_BLOCK = 4096
_WAL_HEADER = 32
_FRAME_HEADER = 24


def _frames(index: BinaryIO) -> dict[int, int]:
    """Map each page that awaits a checkpoint to the page's newest WAL frame. The caller holds a snapshot."""
    for _ in range(1000):
        index.seek(0)
        header = index.read(_INDEX_HEADER)
        if header[:48] == header[48:96]:  # the two copies differ while a writer updates the header
            break
    (last,) = struct.unpack_from("=I", header, 16)
    (copied,) = struct.unpack_from("=I", header, 96)
    skipped = _INDEX_HEADER // 4  # the header takes the place of that many frames in the first block
    pages: list[int] = []
    for block in range((last + skipped - 1) // _FRAMES_IN_BLOCK + 1):
        index.seek(block * _INDEX_BLOCK)
        pages += memoryview(index.read(4 * _FRAMES_IN_BLOCK)).cast("I")
    return {page: frame for frame, page in enumerate(pages[skipped + copied : skipped + last], copied)}


class _File(apsw.VFSFile):
    """A virtual database file that has no WAL, in which written pages overlay the pages of ``reader``'s snapshot."""

    def __init__(self, reader: SQLiteConnection, index: BinaryIO) -> None:
        super().__init__("", None, [_TEMPORARY, 0])
        self._reader = reader
        self._frames = _frames(index)
        self._page_size: int = reader.pragma("page_size")
        self._size: int = int.from_bytes(self._page(1)[28:32]) * self._page_size
        self._places: dict[int, int] = {}

    def _page(self, number: int) -> bytes:
        """Return a page of the snapshot by number, counting from 1."""
        size = self._page_size
        frame = self._frames.get(number)
        if frame is None:
            data = self._reader.read("main", 0, (number - 1) * size, size)[1]
        else:
            offset = _WAL_HEADER + frame * (_FRAME_HEADER + size) + _FRAME_HEADER
            data = self._reader.read("main", 1, offset, size)[1]
        return data[:18] + b"\1\1" + data[20:] if number == 1 else data

    def xRead(self, amount: int, offset: int) -> bytes:
        before, within = divmod(offset, self._page_size)
        if before in self._places:
            return super().xRead(amount, self._places[before] + within)
        return self._page(before + 1)[within : within + amount]

    def xWrite(self, data: Any, offset: int) -> None:
        size = self._page_size
        super().xWrite(data, self._places.setdefault(offset // size, len(self._places) * size))
        self._size = max(self._size, offset + size)

    def xFileSize(self) -> int:
        return self._size

    def xTruncate(self, newsize: int) -> None:
        self._size = newsize

    def xFileControl(self, _op: int, _pointer: int) -> bool:
        return False


class _VFS(apsw.VFS):
    """A VFS that opens the overlay as the main database, and a temporary file for every other purpose."""

    def __init__(self, main: _File) -> None:
        super().__init__(_NAME, "")
        self._main = main

    def xOpen(self, _name: Any, flags: list[int]) -> apsw.VFSFile:
        return self._main if flags[0] & apsw.SQLITE_OPEN_MAIN_DB else apsw.VFSFile("", None, [_TEMPORARY, 0])

    def xAccess(self, _name: str, _flags: int) -> bool:
        return False

    def xDelete(self, _name: str, _sync: bool) -> None:
        pass


@contextmanager
def open_overlay(path: Path, registrars: Iterable[Registrar]) -> Iterator[SQLiteConnection]:
    """Yield a connection that sees the present state of the file, and whose writes no other connection ever sees.

    Raises apsw.Error and OSError.
    """
    with ExitStack() as files, closing(open_for_inspection(path)) as reader:
        reader.execute("BEGIN")
        reader.pragma("schema_version")
        index = files.enter_context(Path(f"{reader.filename}-shm").open("rb", buffering=0))  # outlives the reader
        vfs = _VFS(_File(reader, index))
        files.callback(vfs.unregister)
        with closing(SQLiteConnection("overlay", vfs=_NAME)) as connection:
            connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)
            connection.pragma("synchronous", "off")
            register(connection, registrars)
            yield connection
