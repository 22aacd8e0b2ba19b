"""A queue of rows in a temporary file, in which the unread rows of a SELECT wait without a snapshot."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections import deque
from pathlib import Path
from typing import IO

import apsw
import msgpack

from ..common.disks import NO_SPACE_ERRNOS
from ..common.interruptions import raise_if_interruption, suppress
from ..exceptions import Error, OperationalError
from ..node.disk_space import MAX_FLOOR_BYTES, SHARE
from ..sqlite.entry import Row, pack
from ..sqlite.free_space import best_place
from .errors import coded

MEMORY_BYTES = 1024 * 1024
"""The size up to which a spool needs no file."""


class Spool:
    """Lists of rows, first in, first out. The thread that holds the Connection's lock uses the spool.

    The file lies with SQLite's temporary files for ``database``. It has no name, so not even a killed process leaves
    it behind. The spool stays clear of the node's floor, since the database may be on the same disk.
    """

    def __init__(self, database: Path) -> None:
        self._database = database
        self._folder = database.parent
        self._batches: deque[bytes | tuple[int, int]] = deque()  # the encoded rows, or their size and offset
        self._file: IO[bytes] | None = None
        self._process = 0
        self._in_memory = 0
        self._in_file = 0

    def put(self, rows: list[Row]) -> int:
        """Append rows, and return the bytes that they take. Raise OperationalError if the file cannot take them."""
        data = pack(rows)
        if self._in_memory + len(data) <= MEMORY_BYTES:
            self._in_memory += len(data)
            self._batches.append(data)
            return len(data)
        try:
            self._write(data)
        except OSError as error:
            raise_if_interruption(error)
            raise self._failure(error.strerror or str(error), full=error.errno in NO_SPACE_ERRNOS) from error
        return len(data)

    def _write(self, data: bytes) -> None:
        if self._file is None:
            self._folder = best_place(self._database).folder
            self._file = tempfile.TemporaryFile(buffering=0, dir=self._folder)  # noqa: SIM115 - close() closes it
            self._process = os.getpid()
        disk = shutil.disk_usage(self._folder)
        if disk.free - len(data) < (reserve := 2 * min(disk.total // SHARE, MAX_FLOOR_BYTES)):
            raise self._failure(
                f"the disk is full but for the {reserve >> 20} MiB that are left to others", full=True
            )
        done = 0
        while done < len(data):
            done += os.pwrite(self._file.fileno(), data[done:], self._in_file + done)
        self._batches.append((done, self._in_file))
        self._in_file += done

    def take(self) -> list[Row]:
        """Remove and return the first list, or an empty one. Raise OperationalError if the file cannot be read."""
        if not self._batches:
            self.close()
            return []
        data = self._batches.popleft()
        try:
            if isinstance(data, tuple):
                assert self._file is not None
                data = os.pread(self._file.fileno(), *data)
            return list(msgpack.unpackb(data, use_list=False, unicode_errors="surrogatepass"))
        except (OSError, ValueError) as error:
            raise_if_interruption(error)
            raise self._failure(f"they cannot be read back: {error}", full=False) from error

    def close(self) -> None:
        """Discard the rows, and give their disk space back."""
        self._batches.clear()
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError), file:
                if self._process == os.getpid():
                    file.truncate(0)  # a forked child keeps the file open

    def _failure(self, why: str, *, full: bool) -> Error:
        message = (
            f"the SELECT was ended, because its unread rows cannot wait in a temporary file in {self._folder}: {why}."
            " Free some space there, name another directory in the environment variable SQLITE_TMPDIR, or read the"
            " rows in parts"
        )
        return coded(OperationalError(message), apsw.SQLITE_FULL if full else apsw.SQLITE_IOERR)
