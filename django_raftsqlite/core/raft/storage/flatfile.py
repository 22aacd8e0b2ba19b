"""A small file of checksummed records, each made durable with one write and one sync. The records are opaque."""

from __future__ import annotations

import errno
import os
import secrets
import struct
import zlib
from pathlib import Path

from ...common import files

SIZE = 256 * 1024
"""The file's fixed size in bytes. The file never grows, so a sync has no metadata to write."""

_HEADER = struct.Struct("<8sII")  # salt, length, checksum


class SyncFailed(OSError):
    """The sync after writing a record failed, so the content of the disk is unknown."""


class FlatFile:
    """A fixed-size file to which records are appended, and which :meth:`rewind` makes reusable from the beginning.

    Each record carries a random tag, ``salt``, which changes at every rewind so that older records are ignored.
    Between two rewinds no byte is written twice. Like SQLite, this class assumes that a power failure harms only the
    bytes that were being written (https://sqlite.org/psow.html). The file is unbuffered and unlocked, so a forked
    child that inherits the descriptor can do no harm. Only one thread uses an instance. Methods raise OSError.
    """

    def __init__(self, path: Path, mode: int) -> None:
        """Create a file without records, replacing any existing file."""
        path.unlink(missing_ok=True)
        self._descriptor = files.create(path, mode)
        self.rewind()
        try:
            self._write(bytes(SIZE))
            files.sync(path.parent)
        except OSError:
            self.close()
            path.unlink()
            raise

    def rewind(self) -> None:
        """Invalidate all records by choosing a new random tag (``salt``), and append at the file's beginning again.

        Before the next :meth:`append`, the caller must store the new salt and the old records durably elsewhere.
        """
        self.salt = secrets.token_bytes(8)
        self._end = 0

    def append(self, body: bytes) -> bool:
        """Write and sync a record, and return True. Return False if the file has too little space left."""
        end = self._end + _HEADER.size + len(body)
        if end > SIZE:
            return False
        self._write(_HEADER.pack(self.salt, len(body), _checksum(self.salt, body)) + body)
        self._end = end
        return True

    def _write(self, data: bytes) -> None:
        if os.pwrite(self._descriptor, data, self._end) < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        try:
            self._sync()
        except OSError as error:
            raise SyncFailed(f"a sync failed: {error}") from error

    def _sync(self) -> None:
        files.sync_descriptor(self._descriptor, data_only=True)

    def close(self) -> None:
        """Close the descriptor; the file stays."""
        os.close(self._descriptor)


def records(path: Path, salt: bytes) -> list[bytes]:
    """Return the file's records that are tagged with ``salt``, omitting a last record that was only partly written.

    A record is written only after the previous one is durable, so a bad record that is followed by another record
    means damage. Raises ValueError for damage, and OSError.
    """
    data = path.read_bytes()
    if len(data) != SIZE:
        raise ValueError(f"it has {len(data)} bytes instead of {SIZE}")
    bodies: list[bytes] = []
    at = 0
    while (begin := at + _HEADER.size) <= SIZE:
        record_salt, length, checksum = _HEADER.unpack_from(data, at)
        body = data[begin : begin + length]
        if record_salt != salt or checksum != _checksum(salt, body):
            break
        bodies.append(body)
        at = begin + length
    if data.find(salt, at + 1) >= 0:
        raise ValueError(f"the record at byte {at} is damaged")
    return bodies


def _checksum(salt: bytes, body: bytes) -> int:
    return zlib.crc32(body, zlib.crc32(salt))
