"""Transactions that are too large for one log entry, which the sender splits into parts and each node reassembles.

The parts go through the log like any other request. Each node stores them in `_raftsqlite_part` until a final item
arrives, which refers to all parts. The sender sends that item only after its own node has applied the parts. So the
parts precede the final item in the log, and every node has all of the parts.

The sender keeps in memory the statements, one encoded copy of the statements, and a further copy of the largest
statement. A node decodes incrementally, and so holds only one part and the largest statement.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import apsw
import msgpack

from ..entry import (
    ItemKind,
    LoggedTransaction,
    RequestId,
    Statement,
    make_statement,
    make_transaction,
    new_packer,
    statement_to_builtins,
    transaction_head,
)
from ..errors import MalformedEntry, NodeFault
from ..text import traits

PART_BYTES = 520 * 1024
"""The size of every part but the last. An encoded transaction above this size is sent in parts.

Half a MiB of values fits into one request together with its SQL. Nodes accept parts of any size.
"""


class TransactionTooLarge(Exception):
    """A transaction of ``size`` bytes exceeds the size limit."""

    def __init__(self, size: int) -> None:
        super().__init__(size)
        self.size = size


class Part(NamedTuple):
    """One part of a large transaction's encoding. ``number`` is the part's position, counting from 0.

    Each part is a separate request, identified by ``request``. The whole transaction is another request of the same
    process, with the sequence number ``sequence``. ``low_water`` is the lowest sequence number whose outcome that
    process still needs. It stays at or below ``sequence`` until the transaction has an outcome or is abandoned.
    """

    request: RequestId
    low_water: int
    sequence: int
    number: int
    data: bytes


class Parted(NamedTuple):
    """The item that stands for a large transaction whose parts are already in the log.

    ``size`` (in bytes) and ``sha256`` describe the whole encoding, and ``pieces`` is the number of parts.
    """

    request: RequestId
    low_water: int
    size: int
    pieces: int
    sha256: bytes


@dataclass(slots=True)
class Encoded:
    """An encoded transaction ready for sending. A single piece is sent whole, and several are sent as parts."""

    pieces: list[bytes]
    size: int
    sha256: bytes

    def named(self, request: RequestId, low_water: int) -> tuple[ItemKind, bytes]:
        """Return the kind and payload of the log item that executes the transaction.

        A single piece is the payload itself. With several pieces, the item only refers to them and is sent last.
        """
        if len(self.pieces) == 1:
            return ItemKind.TRANSACTION, self.pieces[0]
        return ItemKind.PARTED_TRANSACTION, encode_part(self.parted(request, low_water))

    def parted(self, request: RequestId, low_water: int) -> Parted:
        """Return the final log item of a transaction sent in parts, which makes the nodes reassemble and run it."""
        return Parted(request, low_water, self.size, len(self.pieces), self.sha256)


def encode_pieces(transaction: LoggedTransaction, *, limit: int, part_bytes: int = PART_BYTES) -> Encoded:
    """Encode a transaction in pieces of ``part_bytes``, of which the last may be smaller.

    Raises TransactionTooLarge above ``limit`` bytes, and any exception of :func:`~..entry.pack`.
    """
    packer = new_packer()
    digest = hashlib.sha256()
    pieces: list[bytes] = []
    rest = bytearray()
    size = 0
    for chunk in _chunks(transaction, packer):
        size += len(chunk)
        if size > limit:
            # Drop the data but keep counting, so that the error reports how high the limit would have to be.
            pieces.clear()
            rest.clear()
            continue
        if len(rest) + len(chunk) <= part_bytes:
            rest += chunk
            continue
        view = memoryview(chunk)
        while len(rest) + len(view) > part_bytes:
            space = part_bytes - len(rest)
            pieces.append(bytes(rest) + view[:space] if rest else bytes(view[:space]))
            digest.update(pieces[-1])
            rest.clear()
            view = view[space:]
        rest += view
    if size > limit:
        raise TransactionTooLarge(size)
    pieces.append(bytes(rest))
    digest.update(rest)
    return Encoded(pieces, size, digest.digest())


def _chunks(transaction: LoggedTransaction, packer: msgpack.Packer) -> Iterator[bytes]:
    head = transaction_head(transaction)
    # An empty array encodes as one byte, which is replaced by the header of the array of statements.
    yield packer.pack((*head, ()))[:-1] + packer.pack_array_header(len(transaction.statements))
    for statement in transaction.statements:
        yield packer.pack(statement_to_builtins(statement))


def encode_part(part: Part | Parted) -> bytes:
    """Encode a part, or the final item of a large transaction, as the payload of a log item."""
    packed: bytes = msgpack.packb((*part.request, *part[1:]), use_bin_type=True)
    return packed


def decode_part(data: bytes) -> Part:
    """Decode a payload made by :func:`encode_part`. Raises MalformedEntry."""
    try:
        origin, own, low_water, sequence, number, content = msgpack.unpackb(data)
        return Part(RequestId(origin, own), low_water, sequence, number, content)
    except (TypeError, ValueError, msgpack.UnpackException) as error:
        raise MalformedEntry(f"a part of a transaction cannot be decoded: {error}") from error


def decode_parted(data: bytes) -> Parted:
    """Decode a payload made by :func:`encode_part`. Raises MalformedEntry."""
    try:
        origin, sequence, low_water, size, pieces, sha256 = msgpack.unpackb(data)
        return Parted(RequestId(origin, sequence), low_water, size, pieces, sha256)
    except (TypeError, ValueError, msgpack.UnpackException) as error:
        raise MalformedEntry(f"a transaction in parts cannot be decoded: {error}") from error


class Incomplete(Exception):
    """The parts of a large transaction are missing, or differ from those announced. All nodes find the same."""


class StoredStatements:
    """The statements of a large transaction, which are decoded from the stored parts on each iteration.

    Call :meth:`validate` first. It sets the length, ``verbs`` (the statements' SQL verbs, such as INSERT) and
    ``head`` (the transaction's other fields).
    """

    def __init__(self, read: Callable[[], Iterator[bytes]], size: int) -> None:
        self._read = read
        self._size = size
        self.head: list[Any] = []
        self._count = 0
        self.verbs: frozenset[str] = frozenset()

    def validate(self, pieces: Iterator[bytes]) -> None:
        """Decode all statements once, to check the encoding and to collect the verbs."""
        self.verbs = frozenset({traits(statement.sql).verb for statement in self._decode(pieces)})

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Statement]:
        return self._decode(self._read())

    def _decode(self, pieces: Iterator[bytes]) -> Iterator[Statement]:
        stream = _Stream(pieces)
        try:
            # The default for max_buffer_size is 100 MiB, which a single BLOB may exceed.
            unpacker = msgpack.Unpacker(
                stream,
                read_size=PART_BYTES,
                max_buffer_size=max(self._size, PART_BYTES),
                raw=False,
                strict_map_key=False,
                unicode_errors="surrogatepass",
            )
            fields = unpacker.read_array_header()
            self.head = [unpacker.unpack() for _ in range(fields - 1)]
            self._count = unpacker.read_array_header()
            for _ in range(self._count):
                yield make_statement(unpacker.unpack())
        except (TypeError, ValueError, UnicodeDecodeError, msgpack.UnpackException) as error:
            raise MalformedEntry(f"a transaction in parts cannot be decoded: {error}") from error


class _Stream:
    """A file-like object from which msgpack reads the concatenated pieces."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = memoryview(b"")

    def read(self, size: int) -> bytes:
        if not self._rest:
            self._rest = memoryview(next(self._pieces, b""))
        taken, self._rest = self._rest[:size], self._rest[size:]
        return bytes(taken)


class PartTable:
    """Access to the table that stores the parts of large transactions, for use while one log entry is applied.

    Rows are written immediately, in the entry's SQLite transaction. ``held`` maps each transaction with stored parts
    to the log time of its newest part. That mapping is a copy, which is discarded if the entry is rolled back.
    """

    def __init__(self, connection: apsw.Connection, committed: dict[RequestId, int]) -> None:
        self._connection = connection
        self.held = dict(committed)

    def store(self, part: Part, time: int) -> None:
        """Store a part. A part that is already stored is left unchanged."""
        request = RequestId(part.request.origin, part.sequence)
        self._connection.execute(
            "INSERT OR IGNORE INTO _raftsqlite_part VALUES (?, ?, ?, ?, ?, ?)",
            (*request, part.number, time, _checksum(part.data), part.data),
        )
        self.held[request] = time

    def transaction(self, parted: Parted) -> LoggedTransaction:
        """Reassemble a transaction from the stored parts. Raises Incomplete."""
        statements = StoredStatements(lambda: self._pieces_again(parted), parted.size)
        verified = self.content(parted)
        transaction: LoggedTransaction | MalformedEntry
        try:
            statements.validate(verified)
            transaction = make_transaction(statements.head, statements)
        except MalformedEntry as error:
            transaction = error
        except (TypeError, ValueError) as error:
            transaction = MalformedEntry(f"a transaction in parts cannot be decoded: {error}")
        for _ in verified:  # verify the parts that decoding did not read
            pass
        if isinstance(transaction, MalformedEntry):
            raise transaction
        if transaction.request != parted.request:
            raise Incomplete("its parts are those of another transaction")
        return transaction

    def content(self, parted: Parted) -> Iterator[bytes]:
        """Yield the stored parts' bytes in order. Raises Incomplete if a part is missing or the hash is wrong."""
        digest = hashlib.sha256()
        size = 0
        for number, (checksum, data) in enumerate(self._rows(parted)):
            if checksum != _checksum(data):
                # Unlike a missing part, this damage does not follow from the log: other nodes have an intact part.
                raise NodeFault(f"part {number} of a transaction fails its checksum: this node's file is damaged")
            digest.update(data)
            size += len(data)
            yield data
        if size != parted.size or digest.digest() != parted.sha256:
            raise Incomplete(
                f"its parts are {size} bytes of other content than the {parted.size} that were announced"
            )

    def _rows(self, parted: Parted) -> Iterator[tuple[bytes, bytes]]:
        for number in range(parted.pieces):
            # Fetch one row at a time, so that no query stays open while the transaction's statements run.
            rows: Any = self._connection.execute(
                "SELECT checksum, data FROM _raftsqlite_part WHERE origin = ? AND sequence = ? AND number = ?",
                (*parted.request, number),
            ).fetchall()
            if not rows:
                raise Incomplete(f"part {number} of {parted.pieces} is not there")
            yield rows[0]

    def _pieces_again(self, parted: Parted) -> Iterator[bytes]:
        try:
            for _, data in self._rows(parted):
                yield data
        except Incomplete as incomplete:
            # The parts were verified earlier in this same SQLite transaction.
            raise NodeFault(f"a transaction lost its parts while it was applied: {incomplete}") from incomplete

    def drop(self, request: RequestId) -> None:
        """Delete the stored parts of a transaction, if there are any."""
        if self.held.pop(request, None) is not None:
            self._connection.execute("DELETE FROM _raftsqlite_part WHERE origin = ? AND sequence = ?", request)

    def expire(self, time: int) -> None:
        """Delete the parts of abandoned transactions: those that got no new part after the log time ``time``."""
        for request in [request for request, newest in self.held.items() if newest <= time]:
            self.drop(request)


def _checksum(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=16).digest()
