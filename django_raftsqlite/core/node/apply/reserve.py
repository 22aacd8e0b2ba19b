"""Disk space that is set aside, so that a node with a full disk can still start and abort a request."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ...common import files
from ...common.disks import free_bytes

NAME = "reserve"
SIZE = 1024 * 1024
"""The size of the reserve file in bytes: enough to store an abort's outcome and let the Raft log continue."""
START_NAME = "start-reserve"
START_SIZE = 512 * 1024
"""The size in bytes of a second reserve file, which is deleted during a start so that the node has space to start.

A second file is needed because a running node uses up the first reserve when the disk is full.
"""


class Reserve:
    """A file whose only purpose is to occupy disk space. The methods never raise, and belong to the apply thread.

    ``lacking`` is true while the disk has no space for the file, and may be read by any thread.
    """

    def __init__(self, folder: Path) -> None:
        self.path = folder / NAME
        self.lacking = False
        self._made = False

    def make(self) -> None:
        """Create the reserve file if the file is missing or incomplete."""
        if self._made:
            return
        try:
            if not self.path.exists() or self.path.stat().st_size < SIZE:
                self._write()
        except MemoryError:
            self.release()
        except OSError as error:
            self.release()
            self.lacking = error.errno in {errno.ENOSPC, errno.EDQUOT}
        else:
            self._made = True
            self.lacking = False

    def _write(self) -> None:
        self.path.unlink(missing_ok=True)
        # Writing must not take the last bytes from the log, even for a moment.
        if free_bytes(self.path.parent) < SIZE + SIZE // 2:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        _fill(self.path, SIZE)

    def release(self) -> None:
        """Delete the reserve file, to free disk space for the log and the database."""
        self._made = False
        with suppress(OSError):
            self.path.unlink()


def has_space_to_continue(folder: Path) -> bool:
    """Return whether a starting node has disk space to write: the reserve file exists, or ``SIZE`` bytes are free."""
    return (folder / NAME).exists() or free_bytes(folder) >= SIZE


@contextmanager
def space_to_start(folder: Path) -> Iterator[None]:
    """Free the reserved disk space while a node starts, then renew the reserve for the next start.

    The caller holds the folder's lock.
    """
    for name in (START_NAME, NAME) if free_bytes(folder) < SIZE else (START_NAME,):
        with suppress(OSError):
            (folder / name).unlink()
    try:
        yield
    finally:
        reserve_next_start(folder)


def reserve_next_start(folder: Path) -> None:
    """Set disk space aside for the next start, but take no more than half of the free space. Never raises."""
    path = folder / START_NAME
    with suppress(OSError, MemoryError):
        present = path.stat().st_size if path.exists() else 0
        size = int(min(START_SIZE, present + free_bytes(folder) / 2))
        if size > present:
            path.unlink(missing_ok=True)
            _fill(path, size)


def _fill(path: Path, size: int) -> None:
    with os.fdopen(files.create(path, path.parent.stat().st_mode & 0o666), "wb") as file:
        file.write(os.urandom(size))  # zeros would occupy no space on a file system that compresses
