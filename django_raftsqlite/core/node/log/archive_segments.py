"""Segments of the archive: files of committed log entries, each named after an index range and a hash.

A segment also stores the leader's digest after each entry, so that a replay of the entries can be verified. The
digests are in the comment of the gzip header (RFC 1952), which older releases ignore. Putting the digests in the body
would change the format, and older releases would delete such a segment as damaged.
"""

from __future__ import annotations

import gzip
import hashlib
import re
import zlib
from collections.abc import Iterator, Mapping, Sequence
from io import BytesIO
from typing import NamedTuple

import msgpack

from ..api import ArchiveStore

FORMAT = 1
ROOT = "log"
SUFFIX = ".entries.gz"
LARGEST = 64 * 1024 * 1024
"""The maximum size in bytes of a decompressed segment. A larger file is rejected."""
BLOCK_BITS = 16
"""The number of log indexes that one folder of segments covers, as a power of two: 65,536.

A segment is stored in the folder that covers its first entry.
"""
DIGEST_BYTES = 4
"""The number of bytes of each digest that a segment stores.

A few bytes suffice: each digest covers all earlier entries, so a later digest catches a difference that one misses.
"""

_HEADER_BYTES = 10
_FLAGS = 3  # the position of the flags in the header
_HAS_COMMENT = 0x10
_DIGESTS = b"raftsqlite digests 1:"
"""The prefix of the gzip comment that holds the digests.

One hexadecimal field per entry follows the prefix. The field is empty if the entry's digest is unknown.
"""
_NAME = re.compile(rf"(\d{{20}})-(\d{{20}})-([0-9a-f]{{32}}){re.escape(SUFFIX)}")

LogEntry = tuple[int, int, bytes]
"""A log entry: index, term and payload. An empty payload marks an internal Raft entry."""


class BadSegment(ValueError):
    """A file's content does not match the segment's name. The message gives the reason."""


class SegmentName(NamedTuple):
    """The name of a segment: the indexes of the ``first`` and ``last`` entries, and a hash of the file."""

    first: int
    last: int
    sha256: str

    def __str__(self) -> str:
        return f"{self.first:020d}-{self.last:020d}-{self.sha256}{SUFFIX}"

    @property
    def folder(self) -> str:
        """The name of the segment's folder within the archive."""
        return f"{self.first >> BLOCK_BITS:012x}"

    def path(self, archive: bytes) -> str:
        """Return the segment's path in the storage."""
        return f"{folder_of(archive)}/{self.folder}/{self}"


def folder_of(archive: bytes) -> str:
    """Return the folder of the archive with the given 16-byte name."""
    return f"{ROOT}/{archive.hex()}"


def parse_name(name: str) -> SegmentName | None:
    """Parse the result of ``str(SegmentName)``. Return None for any other file name."""
    match = _NAME.fullmatch(name)
    if match is None or int(match[1]) > int(match[2]):
        return None
    return SegmentName(int(match[1]), int(match[2]), match[3])


def archives_in(store: ArchiveStore) -> list[bytes]:
    """Return the names of the archives in a store."""
    return [bytes.fromhex(name) for name in store.folders(ROOT) if re.fullmatch("[0-9a-f]{32}", name)]


def newest_first(store: ArchiveStore, archive: bytes) -> Iterator[SegmentName]:
    """Yield the names of an archive's segments, the newest first."""
    for folder in sorted(store.folders(root := folder_of(archive)), reverse=True):
        names = filter(None, map(parse_name, store.names(f"{root}/{folder}")))
        yield from sorted(names, key=lambda each: each.last, reverse=True)


def encode_segment(
    archive: bytes, entries: Sequence[LogEntry], digests: Mapping[int, bytes] | None = None
) -> tuple[SegmentName, bytes]:
    """Return the name and content of a segment of one or more consecutive entries.

    ``digests`` maps a log index to the digest after that entry, where the digest is known.
    """
    packed: bytes = msgpack.packb([FORMAT, archive, entries], use_bin_type=True)
    data = gzip.compress(packed, 6, mtime=0)
    if digests:
        fields = ",".join(digests.get(index, b"")[:DIGEST_BYTES].hex() for index, _, _ in entries)
        header = bytearray(data[:_HEADER_BYTES])
        header[_FLAGS] |= _HAS_COMMENT
        data = b"".join((header, _DIGESTS, fields.encode(), b"\0", data[_HEADER_BYTES:]))
    return SegmentName(entries[0][0], entries[-1][0], hashlib.sha256(data).hexdigest()[:32]), data


def decode_segment(name: SegmentName, archive: bytes, data: bytes) -> list[LogEntry]:
    """Return the entries in a segment of the given archive. Raises BadSegment."""
    if hashlib.sha256(data).hexdigest()[:32] != name.sha256:
        raise BadSegment("it is incomplete or damaged")
    try:
        with gzip.GzipFile(fileobj=BytesIO(data)) as file:
            packed = file.read(LARGEST + 1)
        if len(packed) > LARGEST:
            raise BadSegment("it is too large")
        form, of, found = msgpack.unpackb(packed)
        entries = [(int(index), int(term), bytes(payload)) for index, term, payload in found]
    except BadSegment:
        raise
    except (OSError, EOFError, zlib.error, TypeError, ValueError, msgpack.UnpackException) as error:
        raise BadSegment(f"it cannot be read: {error}") from error
    if (form, of) != (FORMAT, archive):
        raise BadSegment("it has another format, or belongs to another archive")
    if [index for index, _, _ in entries] != list(range(name.first, name.last + 1)):
        raise BadSegment("its entries do not match its name")
    return entries


def decode_digests(name: SegmentName, data: bytes) -> dict[int, str]:
    """Return the shortened digests that a segment stores, in hexadecimal, by log index. Raises BadSegment."""
    if not data.startswith(_DIGESTS, _HEADER_BYTES):
        return {}
    start = _HEADER_BYTES + len(_DIGESTS)
    try:
        fields = data[start : data.index(0, start)].decode().split(",")
        numbered = zip(range(name.first, name.last + 1), fields, strict=True)
        return {index: field for index, field in numbered if field}
    except ValueError as error:
        raise BadSegment(f"its digests cannot be read: {error}") from error
