"""Temporary folders that are locked while in use, so that those of killed processes can be removed at once.

The lock is `flock`, which ends with its process, and also keeps out the other threads. A network file system may
hide it from other machines. So names in a folder that machines may share include :func:`machine_tag`.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import socket
import tempfile
import zlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

SCRATCH = "backup-"
"""The prefix of the folders, within a node's folder, that hold a temporary copy of the database."""


def machine_tag() -> str:
    """Return a short word for this machine that is safe in file names and patterns."""
    return f"{zlib.crc32(os.fsencode(socket.gethostname())):08x}"


def mark_in_use(descriptor: int) -> bool:
    """Lock an open file or folder until it is closed. Return False if somebody is removing it."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:  # on a file system without locks, nothing counts as abandoned
        return not isinstance(error, BlockingIOError)
    return True


def abandoned(parent: Path, pattern: str) -> Iterator[Path]:
    """Yield the matching files and folders that no process has marked as in use."""
    for path in parent.glob(pattern):
        with suppress(OSError), _opened(path) as descriptor:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
            yield path


def remove_abandoned(parent: Path, prefix: str) -> None:
    """Remove the folders of :func:`locked_folder` whose processes have ended."""
    for folder in abandoned(parent, f"{prefix}*"):
        shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def locked_folder(parent: Path, prefix: str) -> Iterator[Path]:
    """Remove the abandoned folders with this prefix, and yield a new one for the block. Raises OSError."""
    remove_abandoned(parent, prefix)
    while True:  # another process may remove a new folder before it is locked
        folder = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
        with ExitStack() as stack:
            try:
                descriptor = stack.enter_context(_opened(folder))
            except FileNotFoundError:
                continue
            if mark_in_use(descriptor) and folder.exists():
                stack.callback(shutil.rmtree, folder, ignore_errors=True)
                yield folder
                return


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
