"""Checksums of the database's pages, which say whether the main file has the content that it should have."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from struct import Struct
from typing import NamedTuple
from zlib import crc32

from ...common.file_locks import LockableFile
from ..determinism.connections import SQLiteConnection
from .wal import read_frames

SAMPLE_BYTES = 16 * 1024 * 1024
"""A file of up to this many bytes gets a checksum for every page.

In a larger file, only a sample of the pages and the most recently written pages get one.
"""
RUN_PAGES = 64
"""The most pages that are read at once."""

_INDEX = Struct("=8x I 4x I 12x 8s 56x I 28x I")


class WalIndex(NamedTuple):
    """The header of the -shm file (https://sqlite.org/walformat.html).

    ``commits`` counts the commits of all programs, and no checkpoint changes it. A checkpoint raises ``attempted``
    before it writes, and ``written_back`` afterwards. ``salts`` changes when the WAL begins again.
    """

    commits: int
    frames: int
    salts: bytes
    written_back: int
    attempted: int


class Expected(NamedTuple):
    """The checksums that the main file may have, for each of some page numbers."""

    page_size: int
    pages: list[tuple[int, list[int]]]

    def matches(self, descriptor: int) -> bool:
        """Return whether an open file has such pages. Raises OSError."""
        allowed = dict(self.pages)
        return all(checksum in allowed[page] for page, checksum in read_pages(descriptor, allowed, self.page_size))


def read_pages(descriptor: int, pages: Iterable[int], size: int) -> Iterator[tuple[int, int]]:
    """Yield the numbers and checksums of these pages of an open file, in order. Raises OSError."""
    for _, group in groupby(enumerate(sorted(pages)), lambda each: (each[1] - each[0], each[0] // RUN_PAGES)):
        run = [page for _, page in group]
        data = memoryview(os.pread(descriptor, len(run) * size, (run[0] - 1) * size))
        yield from ((page, crc32(data[at * size : (at + 1) * size])) for at, page in enumerate(run))


class PageChecksums:
    """The checksums of the committed pages. The object belongs to the connection's thread.

    A checkpoint only copies committed frames. So whoever runs it, and however far it gets, each page of the main file
    is a version that was committed. Once a page's last frame is written back, only that version is right.
    """

    def __init__(self, connection: SQLiteConnection) -> None:
        self._connection = connection
        self._page_size: int = connection.pragma("page_size")
        self._limit = SAMPLE_BYTES // self._page_size
        self.wal = LockableFile(connection.filename_wal)
        # For each page number, least recently written first: the serial number of the page's last frame, the checksum
        # of that version, and the checksums of the earlier versions that the main file may still hold. The last is
        # None if those versions are not all known.
        self._pages: dict[int, tuple[int, int, list[int] | None]] = {}
        # _serial counts the frames that were read here, and goes on counting when the WAL begins again. The frames up
        # to the serial number _written_back are in the main file. _size is the database's size in pages.
        self._serial = self._written_back = self._size = 0
        self._index: WalIndex | None = None
        self.follow()

    @property
    def complete(self) -> bool:
        """Whether every page is covered."""
        return len(self._pages) >= self._size

    def read_index(self) -> WalIndex:
        """Return the present header of the -shm file."""
        for _ in range(1000):  # its two copies differ while another process writes them
            data = os.pread(self._connection.files.shm.descriptor, _INDEX.size, 0).ljust(_INDEX.size, b"\0")
            if data[:48] == data[48:96]:
                break
        return WalIndex(*_INDEX.unpack(data))

    def follow(self) -> None:
        """Take in the new frames. Call it after each commit, before a checkpoint can drop them. Raises OSError."""
        now = self.read_index()
        before, self._index = self._index, None
        if before is not None and now.salts != before.salts:
            for earlier in filter(None, (each[2] for each in islice(reversed(self._pages.values()), before.frames))):
                earlier.clear()  # each page's last frame is written back
            before = before._replace(frames=0)
            self._written_back = self._serial
        if before is None or self._take(before.frames, now) != (now.commits - before.commits) % 2**32:
            self._sample()  # another program has checkpointed frames that were never seen here
            if self._take(0, now) is None or self.read_index().salts != now.salts:
                return
        self._written_back = self._serial - max(now.frames - now.written_back, 0)
        self._index = now

    def expected(self) -> Expected:
        """Return what the main file may hold, as of the latest :meth:`follow`."""
        pages = [
            (page, [checksum] if serial <= self._written_back else [checksum, *(earlier or ())])
            for page, (serial, checksum, earlier) in self._pages.items()
            if serial <= self._written_back or earlier
        ]
        return Expected(self._page_size, pages if self._index else [])

    def _sample(self) -> None:
        descriptor = self._connection.files.main.descriptor
        self._size = size = os.fstat(descriptor).st_size // self._page_size
        starts = range(1, size + 1, RUN_PAGES * (size // self._limit + 1))
        pages = {size, *self._pages, *(page for start in starts for page in range(start, start + RUN_PAGES))}
        found = read_pages(descriptor, (page for page in pages if 0 < page <= size), self._page_size)
        self._pages = {page: (0, checksum, None) for page, checksum in found}
        self._written_back = self._serial

    def _take(self, first: int, index: WalIndex) -> int | None:
        """Record the frames after the ``first``. Return the number of their commits, or None if some are gone."""
        commits = 0
        end = self._serial + index.frames - first
        for page, size, data in read_frames(self.wal.descriptor, first, index.frames, index.salts, self._page_size):
            serial, checksum, earlier = self._pages.pop(page, (end, 0, None))
            if serial <= self._written_back:
                earlier = [checksum]
            elif earlier:
                earlier.append(checksum)
            self._serial += 1
            self._pages[page] = self._serial, crc32(data), earlier
            self._size = max(self._size, page)
            if len(self._pages) > 2 * self._limit:
                self._pages = dict(list(self._pages.items())[-self._limit :])
            if size:
                if size < self._size:
                    self._pages = {number: known for number, known in self._pages.items() if number <= size}
                commits = commits + 1
                self._size = size
        return commits if self._serial == end else None
