"""A record of the entry that is being applied, so that an entry that crashes the process causes no crash loop."""

from __future__ import annotations

import logging
import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from ...common import files
from ..integrity import note

logger = logging.getLogger("django_raftsqlite.node")

NAME = "applying"

FIRST_PAUSE_SECONDS = 30.0
MAX_PAUSE_SECONDS = 3600.0
"""The longest delay before retrying an entry that has crashed several processes. Each crash doubles the delay."""

NO_POSITION = 2**32 - 1
"""The value recorded instead of a request's position in the entry, while no request has been executed yet."""

_PRESENT = struct.Struct("<BQI")
_BEFORE = struct.Struct("<QI36s")
_BEFORE_AT = 16
_IDLE = 0
_APPLYING = 1


class ApplyAttempt(NamedTuple):
    """An attempt to apply a request: the log index of the ``entry``, and the request's ``position`` in that entry."""

    entry: int
    position: int


class Attempts:
    """A small file that names the entry being applied, so that the next process can detect a crash at that entry.

    The file is written before each entry. The write is not synced, and so takes only a microsecond.

    The record survives when the process is killed. A record from before a reboot is not counted as a crash, since a
    power failure may lose writes and says nothing about the entry. The death of a process that was asked to stop is
    not counted either. ``index`` is the entry at which the previous process died, ``position`` the request in that
    entry, and ``deaths`` the number of processes in a row that died there.

    Only the thread that applies entries may call the methods, except for :meth:`stop`. Disk errors are never raised.
    """

    def __init__(self, folder: Path, applied: int) -> None:
        """Open the file, and count how many processes in a row have died while applying the same entry.

        ``applied`` is the index of the last entry in the database file.
        """
        self._path = folder / NAME
        self._state = _APPLYING
        self.index = self.deaths = 0
        self._descriptor = self._open()
        state, index, self.position = self._read(_PRESENT, 0)
        at, deaths, boot = self._read(_BEFORE, _BEFORE_AT)
        present = note.boot().encode()
        if state == _APPLYING and index > applied and boot.rstrip(b"\0") == present:
            self.index = index
            self.deaths = deaths + 1 if at == index else 1
        elif at > applied:
            self.index = at
            self.deaths = deaths
        self._write(_BEFORE.pack(self.index, self.deaths, present), _BEFORE_AT)
        self.failed()

    def _open(self) -> int | None:
        try:
            with suppress(FileNotFoundError, PermissionError):
                return os.open(self._path, os.O_RDWR | os.O_CLOEXEC)
            self._path.unlink(missing_ok=True)  # the file belongs to another user
            return files.create(self._path, self._path.parent.stat().st_mode & 0o666)
        except OSError as error:
            logger.warning("the entry that is being applied could not be recorded in %s: %s", self._path, error)
            return None

    def _read(self, form: struct.Struct, offset: int) -> tuple[Any, ...]:
        """Return the fields stored at ``offset``. Missing bytes are read as zeros."""
        data = b""
        if self._descriptor is not None:
            with suppress(OSError):
                data = os.pread(self._descriptor, form.size, offset)
        return form.unpack(data.ljust(form.size, b"\0"))

    def _write(self, data: bytes, offset: int) -> None:
        if self._descriptor is not None:
            with suppress(OSError):
                os.pwrite(self._descriptor, data, offset)

    def begin(self, index: int, position: int = 0) -> None:
        """Record that the request at ``position`` in the entry ``index`` is about to be applied."""
        self._write(_PRESENT.pack(self._state, index, position), 0)

    def failed(self) -> None:
        """Record that no entry is being applied, so that a later crash is not blamed on the failed entry."""
        self._write(bytes([_IDLE]), 0)

    def pause(self, index: int) -> float:
        """Return the seconds to wait before applying entry ``index``, if that entry has crashed several processes.

        Return 0 for any other entry. A process waits only once, so later calls return 0 too.
        """
        if index != self.index or self.deaths < 2:
            return 0.0
        seconds = min(FIRST_PAUSE_SECONDS * 2.0 ** (self.deaths - 2), MAX_PAUSE_SECONDS)
        self.index = 0
        return seconds

    def stop(self) -> None:
        """Record that the process was asked to stop, so that no entry is blamed if the process dies. Any thread."""
        self._state = _IDLE
        self.failed()

    def close(self) -> None:
        """Close the file; idempotent."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)


def last_attempt(folder: Path) -> ApplyAttempt | None:
    """Return the last request that the node in ``folder`` began to apply, or None if that is not recorded."""
    with suppress(OSError, struct.error):  # the file may be too short
        _, index, position = _PRESENT.unpack_from((folder / NAME).read_bytes())
        return ApplyAttempt(index, position)
    return None
