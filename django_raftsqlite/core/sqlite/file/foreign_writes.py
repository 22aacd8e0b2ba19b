"""Detection of changes to the database's content that did not come from this node's apply connection."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

from ...common.file_locks import LockableFile
from ..determinism.connections import SQLiteConnection
from ..errors import ForeignWrite
from .checksums import Expected, PageChecksums, read_pages


class Watch:
    """A detector of changes by other programs, which is consulted before each write to the database file.

    SQLite's counter of commits shows a write through SQLite. The pages' checksums show any other write. They are only
    compared when the main file's size or time has changed, and ``on_match`` is called if they are right.

    ``unsure`` becomes true if no checkpoint explains such a change, and the checksums cover only part of the file.
    ``wal_bytes`` is the size of the -wal file at the latest check. The watch belongs to the connection's thread.
    """

    def __init__(self, connection: SQLiteConnection, on_match: Callable[[], object]) -> None:
        self._connection = connection
        self._on_match = on_match
        self._paths = [connection.filename + suffix for suffix in ("", "-wal", "-shm")]
        self.checksums = PageChecksums(connection)
        opened = connection.files.main, self.checksums.wal, connection.files.shm
        self._opened = [os.fstat(file.descriptor) for file in opened]
        self.wal_bytes = self._opened[1].st_size
        self.unsure = False
        self.note()
        self._commits = self._noted.commits

    def reset(self) -> None:
        """Accept all commits so far, whoever made them."""
        self._commits = self.checksums.read_index().commits

    def committed(self) -> None:
        """Count a commit of this connection, and record its pages."""
        self._commits = (self._commits + 1) % 2**32
        with suppress(OSError):  # the next call begins anew
            self.checksums.follow()

    def note(self) -> None:
        """Record the main file's size and time after this node's own checkpoint, to save a comparison."""
        status = os.fstat(self._connection.files.main.descriptor)
        self._noted = self.checksums.read_index()
        self._stamp = status.st_size, status.st_mtime_ns

    def check(self) -> None:
        """Raise ForeignWrite unless the files are in place, and have only this connection's changes."""
        self.check_files()
        self.check_commits()

    def check_commits(self) -> None:
        """Raise ForeignWrite if another connection has committed. Within a transaction, no commit can follow."""
        if self.checksums.read_index().commits != self._commits:
            raise ForeignWrite(f"something else wrote to {self._paths[0]}", edited=True)

    def check_files(self, *, thorough: bool = True) -> None:
        """Raise ForeignWrite if one of the files was replaced or removed, or the main file was overwritten.

        If the main file's size or time has changed, a ``thorough`` check compares its pages with the checksums. Any
        other check then raises ForeignWrite at once.
        """
        try:
            main, wal, _ = found = [*map(os.stat, self._paths)]
        except OSError as error:
            raise ForeignWrite(f"{error.filename} is gone") from error
        for path, now, opened in zip(self._paths, found, self._opened, strict=True):
            if not os.path.samestat(now, opened):
                raise ForeignWrite(f"{path} was replaced after this node opened it")
        self.wal_bytes = wal.st_size
        if (stamp := (main.st_size, main.st_mtime_ns)) != self._stamp:
            commits = self.checksums.read_index().commits
            if not thorough or all(self.find_mismatch() for _ in range(3)):  # a checkpoint may be writing the page
                edited = self.checksums.read_index().commits != commits  # which outdated the checksums
                raise ForeignWrite(f"something else wrote to {self._paths[0]}", edited=edited)
            index = self.checksums.read_index()
            if not self.checksums.complete and index[2:] == self._noted[2:] and index.attempted <= index.written_back:
                self.unsure = True
                self._connection.release_memory()  # cached pages may be outdated
            self._stamp = stamp
            self._noted = index
            self._on_match()

    def find_mismatch(self) -> Expected | None:
        """Return the expected pages if the file that now has the database's name lacks them. Raises OSError."""
        self.checksums.follow()
        expected = self.checksums.expected()
        own = self._connection.files.main.descriptor
        try:
            if os.path.samestat(os.stat(self._paths[0]), self._opened[0]):  # noqa: PTH116
                return None if expected.matches(own) else expected
            other = LockableFile(self._paths[0])
        except FileNotFoundError:
            return expected
        if not self.checksums.complete and expected.matches(other.descriptor):  # the former file has the other pages
            rest = {*range(1, os.fstat(own).st_size // expected.page_size + 1)} - dict(expected.pages).keys()
            ours, theirs = (read_pages(each, rest, expected.page_size) for each in (own, other.descriptor))
            if differing := next((page for page in ours if page != next(theirs)), None):
                expected.pages.append((differing[0], [differing[1]]))
        return None if expected.matches(other.descriptor) else expected
