"""A note of what is being applied, so that an entry that ends the process does not end the next one at once."""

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
"""Seconds that a node waits before an entry at which two processes in a row have ended; each time twice as long."""

NO_POSITION = 2**32 - 1
"""The position of an attempt that has not executed any request yet."""

_PRESENT = struct.Struct("<BQI")
_BEFORE = struct.Struct("<QI36s")
_BEFORE_AT = 16
_IDLE, _APPLYING = 0, 1


class ApplyAttempt(NamedTuple):
    """The request at ``position`` in the log entry ``entry``."""

    entry: int
    position: int


class Attempts:
    """Writes down each entry before it is applied: a few bytes, without a sync, which cost a microsecond.

    The system keeps them when the process is killed, and may lose them with the machine's power: what was under way
    then says nothing about the entry. Nor does the end of a process that was asked to stop. ``index`` is the entry at
    which the process before this one ended, ``position`` the request in it, and ``deaths`` how many have done so in a
    row.

    Belongs to the thread that applies, except for :meth:`stop`. Never raises for a fault of the disk.
    """

    def __init__(self, folder: Path, applied: int) -> None:
        """``applied`` is the last entry in the database file."""
        self._path = folder / NAME
        self._state = _APPLYING
        self.index = self.deaths = 0
        self._descriptor = self._open()
        state, index, self.position = self._read(_PRESENT, 0)
        at, deaths, boot = self._read(_BEFORE, _BEFORE_AT)
        present = note.boot().encode()
        if state == _APPLYING and index > applied and boot.rstrip(b"\0") == present:
            self.index, self.deaths = index, deaths + 1 if at == index else 1
        elif at > applied:
            self.index, self.deaths = at, deaths
        self._write(_BEFORE.pack(self.index, self.deaths, present), _BEFORE_AT)
        self.failed()

    def _open(self) -> int | None:
        try:
            with suppress(FileNotFoundError, PermissionError):
                return os.open(self._path, os.O_RDWR | os.O_CLOEXEC)
            self._path.unlink(missing_ok=True)  # another user's
            return files.create(self._path, self._path.parent.stat().st_mode & 0o666)
        except OSError as error:
            logger.warning("the entry that is being applied could not be recorded in %s: %s", self._path, error)
            return None

    def _read(self, form: struct.Struct, offset: int) -> tuple[Any, ...]:
        """Return what is written there; zeros if nothing is."""
        found = b""
        if self._descriptor is not None:
            with suppress(OSError):
                found = os.pread(self._descriptor, form.size, offset)
        return form.unpack(found.ljust(form.size, b"\0"))

    def _write(self, data: bytes, offset: int) -> None:
        if self._descriptor is not None:
            with suppress(OSError):
                os.pwrite(self._descriptor, data, offset)

    def begin(self, index: int, position: int = 0) -> None:
        """The request at ``position`` is about to be applied."""
        self._write(_PRESENT.pack(self._state, index, position), 0)

    def failed(self) -> None:
        """It is not being applied any more, and the process lives."""
        self._write(bytes([_IDLE]), 0)

    def pause(self, index: int) -> float:
        """Seconds to wait before the entry is tried; asked once, since then it is."""
        if index != self.index or self.deaths < 2:
            return 0.0
        seconds = min(FIRST_PAUSE_SECONDS * 2.0 ** (self.deaths - 2), MAX_PAUSE_SECONDS)
        self.index = 0
        return seconds

    def stop(self) -> None:
        """The process was asked to end: whatever ends it now, it is not the entry. Any thread."""
        self._state = _IDLE
        self.failed()

    def close(self) -> None:
        """Close the file; idempotent."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)


def last_attempt(folder: Path) -> ApplyAttempt | None:
    """Return what was being applied when the node was stopped, or tried last, if that is known."""
    with suppress(OSError):
        found = (folder / NAME).read_bytes()[: _PRESENT.size]
        if len(found) == _PRESENT.size:
            _, index, position = _PRESENT.unpack(found)
            return ApplyAttempt(index, position)
    return None
