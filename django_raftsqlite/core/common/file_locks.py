"""File locks that belong to one descriptor.

A process loses its POSIX locks on a file when it closes *any* descriptor of that file, as a view does that packs the
project. Linux's open file description locks last, and they conflict with POSIX locks (fcntl(2)).
"""

from __future__ import annotations

import fcntl
import os
import struct
import sys
import weakref
from contextlib import suppress

SQLITE_SHARED_BYTES = (0x40000002, 510)
"""The start and length of the range in a database file that SQLite's connections lock."""

_open: weakref.WeakSet[LockableFile] = weakref.WeakSet()


class LockableFile:
    """An open file. It is closed by ``close()``, by its garbage collection, and in a forked child."""

    def __init__(self, path: str | os.PathLike[str], flags: int = os.O_RDONLY, mode: int = 0o600) -> None:
        self.descriptor = os.open(path, flags | os.O_CLOEXEC, mode)
        self.close = weakref.finalize(self, _close, self.descriptor, os.getpid())
        self.close.atexit = False  # exit handlers still use the file
        _open.add(self)

    def lock(self, kind: int, start: int = 0, length: int = 0) -> bool:
        """Set a range's lock without waiting. Return False on a system without such locks. Raises BlockingIOError."""
        return _lock(self.descriptor, kind, start, length)


def _lock(descriptor: int, kind: int, start: int, length: int) -> bool:
    if sys.platform == "linux":
        fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", kind, 0, start, length, 0))
    return sys.platform == "linux"


def _close(descriptor: int, owner: int) -> None:
    if os.getpid() == owner:  # a child that was just forked may still have the descriptor
        with suppress(OSError):
            _lock(descriptor, fcntl.F_UNLCK, 0, 0)
    os.close(descriptor)


def keep_exclusive_lock(database: os.PathLike[str]) -> LockableFile:
    """Replace the lock of this process's connection in EXCLUSIVE locking mode by one that lasts. Raises OSError."""
    file = LockableFile(database, os.O_RDWR)
    if sys.platform == "linux":
        fcntl.lockf(file.descriptor, fcntl.LOCK_UN, *reversed(SQLITE_SHARED_BYTES))
        file.lock(fcntl.F_WRLCK, *SQLITE_SHARED_BYTES)
    return file


def _close_inherited() -> None:
    for file in list(_open):  # or the parent's locks would last as long as the child
        file.close()


os.register_at_fork(after_in_child=_close_inherited)
