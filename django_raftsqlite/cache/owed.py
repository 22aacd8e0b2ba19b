"""Pending cache deletions ("owed" keys), kept in files in the node's folder so that they outlive their process.

Each process with pending deletions has one file, and holds a lock on it. A file without a lock is an orphan, which
any other process of the machine takes over.
"""

from __future__ import annotations

import fcntl
import json
import logging
import os
import secrets
from collections.abc import Callable, Collection
from pathlib import Path

from ..common import files
from ..common.interruptions import raise_if_interruption, suppress

logger = logging.getLogger("django_raftsqlite.cache")

Key = tuple[str, str | None]
"""A space and a key. None stands for all of the space's keys, except lasting ones and those changed since."""

SUFFIX = ".owed"


class OwedFile:
    """This process's file. Without a ``folder``, nothing is written. The caller's lock guards it."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._open: tuple[Path, int] | None = None
        self._keys: set[Key] = set()
        self._lines = 0
        self._failing = False

    def add(self, keys: Collection[Key]) -> None:
        """Record keys in the file. If the write fails, they are kept only in this process's memory."""
        new = [key for key in keys if key not in self._keys]
        self._keys.update(new)
        if not new or self._folder is None:
            return
        try:
            if self._open is None or self._failing or self._lines > 2 * len(self._keys):
                self._replace(self._folder)
            else:
                self._append(self._open[1], new)
        except OSError as error:
            raise_if_interruption(error)
            if not self._failing:
                logger.warning(
                    "cannot record the cache keys to delete; if this process exits, stale values may remain: %s",
                    error,
                )
            self._failing = True

    def discard(self, keys: Collection[Key]) -> None:
        """Forget keys that the cluster has written or deleted, and remove the file when no key is left."""
        self._keys.difference_update(keys)
        if not self._keys:
            self._remove()

    def close(self) -> None:
        """Leave the file to another process."""
        opened, self._open = self._open, None
        if opened is not None:
            os.close(opened[1])

    def _replace(self, folder: Path) -> None:
        draft = folder / f"cache-{secrets.token_hex(8)}.new"
        descriptor = files.create(draft, folder.stat().st_mode & 0o666)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)  # before it has the name that others look for
            self._lines = 0
            self._append(descriptor, self._keys)
            path = draft.replace(draft.with_suffix(SUFFIX))
        except OSError:
            os.close(descriptor)
            draft.unlink()
            raise
        self._remove()
        self._open, self._failing = (path, descriptor), False

    def _append(self, descriptor: int, keys: Collection[Key]) -> None:
        with open(descriptor, "a", closefd=False) as file:
            file.writelines(f"{json.dumps(key)}\n" for key in keys)
        self._lines += len(keys)

    def _remove(self) -> None:
        if self._open is not None:
            with suppress(OSError):
                self._open[0].unlink()
            self.close()


def adopt_orphans(folder: Path, take: Callable[[list[Key]], object]) -> None:
    """Pass the keys of each file whose process has ended to ``take``, and then remove the file."""
    with suppress(OSError):
        for name in os.listdir(folder):  # noqa: PTH208 - every process does this once a second
            if name.endswith(SUFFIX):
                with suppress(OSError), (folder / name).open("rb") as file:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    if os.fstat(file.fileno()).st_nlink:  # or its owner has just finished with it
                        take([key for line in file if (key := _parsed(line)) is not None])
                        (folder / name).unlink()


def _parsed(line: bytes) -> Key | None:
    with suppress(ValueError):  # the process was killed within its last line
        match json.loads(line):
            case [str(space), str() | None as key]:
                f"{space}{key}".encode()  # 0.9.0 recorded keys that cannot be sent
                return space, key
    return None
