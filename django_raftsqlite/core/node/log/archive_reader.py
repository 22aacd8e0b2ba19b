"""Reads the archive's segments for the leader, and tells one bad file from a storage that fails for a moment."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

from ...common.encryption import KeyFile
from ..api import ArchiveStore
from .archive_segments import LogEntry, SegmentName, decode_segment

logger = logging.getLogger("django_raftsqlite.node")

MOST_UNREADABLE = 16
"""If more than this many segments in a row cannot be read, the storage counts as down."""


class UnreadableSegment(Exception):
    """The storage has refused a segment at two tries in a row. The message is the storage's."""


class ArchiveReader:
    """Reads segments from the store that ``opened`` returns. It belongs to the archiver's worker thread.

    The first failure to read a file raises the store's own error, so the step is repeated after a pause. Further
    ones raise UnreadableSegment, and the caller goes on without that file.
    """

    def __init__(self, opened: Callable[[], ArchiveStore], key: KeyFile) -> None:
        self._opened = opened
        self._key = key
        self._refused: set[str] = set()

    def entries(self, archive: bytes, name: SegmentName) -> list[LogEntry]:
        """Return a segment's entries. Raises BadSegment, and what :meth:`fetch` does."""
        return decode_segment(name, archive, self.fetch(name.path(archive)))

    def fetch(self, path: str) -> bytes:
        """Return a file's plain content. Raises UnreadableSegment, UnusableKey, and the store's errors."""
        try:
            with self._opened().open(path) as file:
                data = file.read()
        except Exception as error:
            if path in self._refused:
                raise UnreadableSegment(str(error)) from error
            logger.warning("the archive's segment %s cannot be read: %s", path, error)
            self._refused.add(path)
            raise
        self._refused.discard(path)
        return self._key.decrypted(data, path)

    def holds(self, path: str, data: bytes) -> bool:
        """Return whether a file can be read, and has this content. Raises UnusableKey, and the store's errors."""
        try:
            return self.fetch(path) == data
        except UnreadableSegment:
            return False

    def refused(self, archive: bytes, names: Iterable[SegmentName]) -> list[SegmentName]:
        """Return those of the segments whose last read has failed."""
        return [each for each in names if each.path(archive) in self._refused]
