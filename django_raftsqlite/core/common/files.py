"""Helpers that create files with exact permissions, replace them atomically, and sync them to the disk."""

from __future__ import annotations

import errno
import fcntl
import os
import re
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .interruptions import suppress

_FULL_SYNC: int | None = getattr(fcntl, "F_FULLFSYNC", None)
_NOT_OFFERED = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY})
"""What the file systems of macOS answer if they do not know F_FULLFSYNC."""


def create(path: Path, mode: int) -> int:
    """Create a file, and return a descriptor to read and write it.

    It has exactly ``mode``, whatever the umask, and is never readable by others, not even for a moment. Raises
    FileExistsError and other kinds of OSError.
    """
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        os.fchmod(descriptor, mode)
    except BaseException:
        os.close(descriptor)
        path.unlink()
        raise
    return descriptor


def sync_descriptor(descriptor: int, *, data_only: bool = False) -> None:
    """Write an open file or folder to the disk, so that it survives a power failure. Raises OSError.

    With ``data_only``, the file's times need not be written. Every sync that is not SQLite's goes through here.
    """
    if _FULL_SYNC is not None:  # the fsync of macOS leaves the data in the drive's cache
        try:
            fcntl.fcntl(descriptor, _FULL_SYNC)
        except OSError as error:
            # After a real failure, a second sync could succeed although the data is lost.
            if error.errno not in _NOT_OFFERED:
                raise
        else:
            return
    if data_only and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


def sync(path: Path) -> None:
    """Sync a file's content, or the names in a folder, to the disk. Raises OSError.

    Do not use this on a database that this process has open. Closing any descriptor of a file drops the process's
    POSIX locks on that file, and so SQLite's locks.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


@contextmanager
def replacing(path: Path, *, draft: Path) -> Iterator[Path]:
    """Yield the free name ``draft`` for the block to write, and then rename that file to ``path``. Raises OSError.

    If anything fails, ``path`` stays as it was, and the draft is removed. Syncing is the caller's matter.
    """
    draft.unlink(missing_ok=True)  # left by a killed process, perhaps of another user
    try:
        yield draft
        draft.replace(path)
    except BaseException:
        with suppress(OSError):
            draft.unlink()
        raise


def put(path: Path, text: str, *, durable: bool, mode: int | None = None, shared: bool = False) -> None:
    """Create or replace a small file in a node's folder, atomically. Raises OSError.

    - With ``durable``, the content is synced before the file gets its name. The caller must sync the folder if the
      name has to survive a power failure too.
    - Without ``mode``, the file gets the read and write permissions of its folder, since the next host may run as
      another user.
    - ``shared`` means that several processes may write the file at the same time. Each then uses its own draft.
    """
    draft = path.with_suffix(f".{os.getpid()}" if shared else ".new")
    mode = path.parent.stat().st_mode & 0o666 if mode is None else mode
    with replacing(path, draft=draft), os.fdopen(create(draft, mode), "w") as file:
        file.write(text)
        if durable:
            file.flush()
            sync_descriptor(file.fileno())


def real_path(path: str | os.PathLike[str]) -> Path:
    """Return a path with its symbolic links resolved.

    ``Path.resolve()`` ignores any OSError, and so would swallow a TimeoutError that a signal handler raises for the
    caller's time limit. If the file exists, this function lets that error pass.
    """
    with suppress(OSError):
        return Path(os.path.realpath(path, strict=True))
    return Path(os.path.realpath(path))


def make_folder(folder: Path, mode: int) -> None:
    """Create a folder, and its parents, for files with the permissions ``mode``. Raises OSError.

    Whoever may read such files may enter the folder. The new folder's name is synced to the disk. An existing folder
    is left as it is.
    """
    folder.parent.mkdir(parents=True, exist_ok=True)
    searchable = mode | (mode & 0o444) >> 2
    try:
        folder.mkdir(searchable)
    except FileExistsError:
        if folder.is_dir():
            return
        raise
    # Undo the umask, but keep an inherited setgid bit. That bit gives new files the folder's Unix group, which
    # several users may share.
    folder.chmod(searchable | folder.stat().st_mode & stat.S_ISGID)
    sync(folder.parent)


def hide_from_git(folder: Path) -> None:
    """Give a folder a .gitignore that covers all of it, unless it has one. A failure is left to the next call."""
    with suppress(OSError):
        if not (path := folder / ".gitignore").exists() or not path.stat().st_size:
            put(path, "*\n", durable=False, shared=True)


def is_mount_point(path: Path) -> bool:
    """Return whether a file is mounted by itself. `os.path.ismount` misses a mount within one file system."""
    name = re.sub(rb"[ \t\n\\]", lambda found: b"\\%03o" % ord(found[0]), os.fsencode(path.resolve()))
    with suppress(OSError):
        return any(line.split(b" ")[4:5] == [name] for line in Path("/proc/self/mountinfo").read_bytes().split(b"\n"))
    return False
