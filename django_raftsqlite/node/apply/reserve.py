"""Disk space that a node sets aside, so that a full disk can still hold the decision to abort a request."""

from __future__ import annotations

import errno
import os
import shutil
from contextlib import suppress
from pathlib import Path

from ...common import files

NAME = "reserve"
SIZE = 1024 * 1024
"""Bytes: enough for the outcome, and for the log to get its headroom back."""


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
        if shutil.disk_usage(self.path.parent).free < SIZE + SIZE // 2:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        with os.fdopen(files.create(self.path, self.path.parent.stat().st_mode & 0o666), "wb") as file:
            file.write(os.urandom(SIZE))  # a file system that compresses would set nothing aside for zeros

    def release(self) -> None:
        """Give the room to the log and the database."""
        self._made = False
        with suppress(OSError):
            self.path.unlink()
