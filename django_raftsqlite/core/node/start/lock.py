"""The lock on a node's folder. The process that holds the lock hosts the node."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
from pathlib import Path

from ...common.file_locks import LockableFile


class FolderLock:
    """A lock on a file in the node's folder. The file also names the holder.

    The lock is not inherited by a forked child, and is released however the process ends.
    """

    def __init__(self, folder: Path, mode: int) -> None:
        self.path = folder / "lock"
        self._mode = mode
        self._file: LockableFile | None = None

    @property
    def holder(self) -> int | None:
        """The id of the process that took the lock last, if known."""
        with contextlib.suppress(OSError, ValueError, TypeError, KeyError):
            return int(json.loads(self.path.read_bytes())["pid"])
        return None

    def acquire(self) -> bool:
        """Take the lock without waiting, and return whether that succeeded."""
        file = LockableFile(self.path, os.O_RDWR | os.O_CREAT, self._mode)
        try:
            with contextlib.suppress(PermissionError):  # another user in the same Unix group created the file
                os.fchmod(file.descriptor, self._mode)
            if not file.lock(fcntl.F_WRLCK):  # on Linux, flock would not exclude a process of an earlier release
                fcntl.flock(file.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BaseException as error:
            file.close()
            if isinstance(error, BlockingIOError):
                return False
            raise
        self._file = file
        with contextlib.suppress(OSError):  # only people and error messages need the holder
            os.ftruncate(file.descriptor, 0)
            os.pwrite(file.descriptor, json.dumps({"pid": os.getpid()}).encode(), 0)
        return True

    def release(self) -> None:
        """Release the lock; idempotent."""
        if self._file is not None:
            self._file.close()
