"""The lock on a node's folder. The process that holds the lock hosts the node."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
from pathlib import Path
from typing import Any

_held: set[str] = set()


class FolderLock:
    """A POSIX record lock on a file in the node's folder. The file also names the holder.

    A record lock is not inherited by a forked child, and is released however the process ends. The lock is also
    released when the process closes *any* descriptor of the file. So only this class opens the file, and never while
    this process holds the lock: within a process, the instances exclude each other through ``_held``.

    ``holder`` is the id of the process that held the lock at the last failed :meth:`acquire`, if known.
    """

    def __init__(self, folder: Path, mode: int) -> None:
        self.path = folder / "lock"
        self.holder: int | None = None
        self._mode = mode
        self._descriptor: int | None = None
        self._key = os.path.realpath(self.path)

    def acquire(self) -> bool:
        """Take the lock without waiting, and return whether that succeeded."""
        if self._key in _held:
            self.holder = os.getpid()
            return False
        _held.add(self._key)
        try:
            descriptor = self._take()
        except BaseException:
            _held.discard(self._key)
            raise
        if descriptor is None:
            _held.discard(self._key)
            return False
        self._descriptor = descriptor
        self.note({"pid": os.getpid()})
        return True

    def _take(self) -> int | None:
        descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, self._mode)
        try:
            with contextlib.suppress(PermissionError):  # another user in the same Unix group created the file
                os.fchmod(descriptor, self._mode)
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            with contextlib.suppress(ValueError, TypeError, AttributeError):
                self.holder = json.loads(os.pread(descriptor, 1024, 0)).get("pid")
            os.close(descriptor)
            return None
        except BaseException:
            os.close(descriptor)
            raise
        return descriptor

    def note(self, holder: dict[str, Any]) -> None:
        """Write the holder into the lock file, for people and error messages. Disk errors are ignored."""
        assert self._descriptor is not None
        with contextlib.suppress(OSError):
            os.ftruncate(self._descriptor, 0)
            os.pwrite(self._descriptor, json.dumps(holder).encode(), 0)

    def release(self) -> None:
        """Release the lock; idempotent."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None
            _held.discard(self._key)


os.register_at_fork(after_in_child=_held.clear)  # the locks stayed with the parent
