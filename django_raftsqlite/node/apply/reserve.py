"""Disk space that a node sets aside, so that it can still start and abort a request when its disk is full."""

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
"""Bytes: enough for the outcome, and for the log to get its headroom back."""
START_NAME = "start-reserve"
START_SIZE = 512 * 1024
"""Bytes that only a start may use. The other reserve is gone if the node has met a full disk while it ran."""


class Reserve:
    """A file that only takes up room. Its methods never raise, and belong to the apply thread.

    ``lacking`` is true while the disk has no room for the file. Any thread may read it.
    """

    def __init__(self, folder: Path) -> None:
        self.path = folder / NAME
        self.lacking = False
        self._made = False

    def make(self) -> None:
        """Make the file, unless it is there."""
        if self._made:
            return
        try:
            if not self.path.exists() or self.path.stat().st_size < SIZE:
                self._write()
        except OSError as error:
            self.release()
            self.lacking = error.errno in {errno.ENOSPC, errno.EDQUOT}
        else:
            self._made, self.lacking = True, False

    def _write(self) -> None:
        self.path.unlink(missing_ok=True)
        # Writing must not take the last bytes from the log, even for a moment.
        if free_bytes(self.path.parent) < SIZE + SIZE // 2:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        _fill(self.path, SIZE)

    def release(self) -> None:
        """Give the room to the log and the database."""
        self._made = False
        with suppress(OSError):
            self.path.unlink()


def has_room_to_continue(folder: Path) -> bool:
    """Return whether a node that is opened now would have room to write, once it has released its reserve."""
    return (folder / NAME).exists() or free_bytes(folder) >= SIZE


@contextmanager
def room_to_start(folder: Path) -> Iterator[None]:
    """Give a starting node the space that was set aside for it. The caller holds the folder's lock."""
    for name in (START_NAME, NAME) if free_bytes(folder) < SIZE else (START_NAME,):
        with suppress(OSError):
            (folder / name).unlink()
    try:
        yield
    finally:
        reserve_next_start(folder)


def reserve_next_start(folder: Path) -> None:
    """Set space aside for the next start, but no more than half of what is free. Never raises."""
    path = folder / START_NAME
    with suppress(OSError):
        present = path.stat().st_size if path.exists() else 0
        size = int(min(START_SIZE, present + free_bytes(folder) / 2))
        if size > present:
            path.unlink(missing_ok=True)
            _fill(path, size)


def _fill(path: Path, size: int) -> None:
    with os.fdopen(files.create(path, path.parent.stat().st_mode & 0o666), "wb") as file:
        file.write(os.urandom(size))  # a file system that compresses would set nothing aside for zeros
