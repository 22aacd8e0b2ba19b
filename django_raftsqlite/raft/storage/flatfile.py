"""A small file of checksummed records, each made durable with one write and one sync. Knows no Raft."""

from __future__ import annotations

import errno
import os
import secrets
import struct
import zlib
from pathlib import Path

from ...common import files

SIZE = 256 * 1024
"""Bytes of the file. It never grows, so a sync has no metadata to write."""

_HEADER = struct.Struct("<8sII")  # salt, length, checksum


class SyncFailed(OSError):
    """A record was written and its sync failed, for whatever reason. Nobody knows what the disk holds."""


class FlatFile:
    """Records that follow each other from the beginning of the file, in rounds. Used by one thread.

    Each record carries the random ``salt`` of its round, so that leftovers of earlier rounds never count. Within a
    round no byte is written twice. Like SQLite, this assumes that a power failure harms only the bytes that were
    being written (https://sqlite.org/psow.html). It is a bare descriptor without a buffer or a lock, so a forked
    child can do no harm. Methods raise OSError.
    """

    def __init__(self, path: Path, mode: int) -> None:
        """Create an empty file, replacing any that is there."""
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
        """Begin a round. Before the next :meth:`append`, store the new salt and the old records durably elsewhere."""
        self.salt = secrets.token_bytes(8)
        self._end = 0

    def append(self, body: bytes) -> bool:
        """Make a record durable; False if there is no room for it."""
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
    """Read the records of a round, without a last one that is torn. Raises OSError, and ValueError for damage.

    A record is written only when the one before it is durable. So a bad record with another one behind it is damage.
    """
    data = path.read_bytes()
    if len(data) != SIZE:
        raise ValueError(f"it has {len(data)} bytes instead of {SIZE}")
    found: list[bytes] = []
    at = 0
    while (begin := at + _HEADER.size) <= SIZE:
        its_salt, length, checksum = _HEADER.unpack_from(data, at)
        body = data[begin : begin + length]
        if its_salt != salt or checksum != _checksum(salt, body):
            break
        found.append(body)
        at = begin + length
    if data.find(salt, at + 1) >= 0:
        raise ValueError(f"the record at byte {at} is damaged")
    return found


def _checksum(salt: bytes, body: bytes) -> int:
    return zlib.crc32(body, zlib.crc32(salt))
