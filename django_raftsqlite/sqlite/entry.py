"""Log entries: what is replicated, and how it is written down.

An entry is what Raft orders: a *batch* of items, applied in one SQLite transaction with a savepoint
each, or one *solo* transaction for what cannot share a SQLite transaction (``foreign_keys=OFF``,
``VACUUM``). Everything is msgpack, never pickle. A transaction is encoded once, by its author; the leader
puts the bytes into an entry without looking inside.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any, NamedTuple, Protocol

import msgpack

from .errors import MalformedEntry, StatementError

new_packer = partial(msgpack.Packer, unicode_errors="surrogatepass", buf_size=512)
"""Makes an encoder for SQLite's values. Its buffer starts at a size that Python allocates quickly, and grows."""

SQLiteValue = None | int | float | str | bytes
Parameters = Sequence[SQLiteValue] | Mapping[str, SQLiteValue] | None
Row = tuple[SQLiteValue, ...]


class Base(NamedTuple):
    """The identity of a state, which a number alone is not (ABA).

    ``lineage`` (16 bytes) changes at restore and recovery; ``version`` (int) counts committed
    transactions; ``last`` (24 bytes) is the request id of the transaction that made this version.
    """

    lineage: bytes
    version: int
    last: bytes


class RequestId(NamedTuple):
    """Identifies a request: ``origin`` (16 random bytes, one per process) and its ``sequence`` (from 1)."""

    origin: bytes
    sequence: int

    def to_bytes(self) -> bytes:
        """24 bytes: the origin, then the sequence big-endian."""
        return self.origin + self.sequence.to_bytes(8, "big")


class Counts(NamedTuple):
    """The results of `last_insert_rowid()`, `changes()` and `total_changes()`."""

    rowid: int
    changes: int
    total: int


class Statement(NamedTuple):
    """One statement with all that makes its replay exact.

    ``clock`` is wall-clock milliseconds since the Unix epoch, ``seed`` 63 random bits. ``expect`` is the
    digest (8 bytes, :func:`result_digest`) of what the author saw, or None where the author saw nothing yet.
    ``counts`` are those of the author's connection before it, where the statement asks for them; in the log since
    :data:`COUNTS_SINCE`.
    """

    sql: str
    parameters: Parameters
    clock: int
    seed: int
    expect: bytes | None = None
    counts: Counts | None = None


class Column(NamedTuple):
    """A result column: its name and its declared type (None for an expression)."""

    name: str
    decltype: str | None


@dataclass(slots=True)
class Result:
    """The result of a statement: ``columns`` is None if it is of a kind that returns no rows.

    ``rowcount`` is -1 if PEP 249 has nothing to count; ``lastrowid`` is None unless a row was inserted.
    """

    columns: tuple[Column, ...] | None = None
    rows: list[Row] = field(default_factory=list)
    rowcount: int = -1
    lastrowid: int | None = None


Answer = Result | StatementError
"""What a statement gives its author where others are sent beside it."""


class Status(enum.IntEnum):
    """How a request ended. The same on every node."""

    DONE = 0
    ERROR = 1  # a deterministic SQL error; nothing of the transaction is kept, but see OR FAIL
    CONFLICT = 2  # its base is gone
    REPLAY_DIFFERS = 3  # same base, other results: the author used something replay cannot repeat
    REFUSED = 4  # its origin is not open, or the request is below the origin's low-water mark
    INCOMPLETE = 5  # it came in parts, and they are not all there; surely not executed
    FENCED = 6  # the lock under which it was to be written is not held any more; nothing of it is kept
    ABORTED = 7  # no member could apply it, and the group decided not to; nothing of it is kept


@dataclass(slots=True)
class Outcome:
    """How a request ended. ``code`` is SQLite's extended code for ERROR and ABORTED, otherwise 0.

    ``groups`` has the answers of a transaction with groups: of one that failed, up to the error.
    """

    status: Status
    result: Result | None = None
    code: int = 0
    message: str = ""
    groups: list[list[Answer]] | None = None


class ChangeFormat(enum.IntEnum):
    """How the changes of a transaction are told."""

    COUNTED = 0
    """By the number of rows alone: there is too much for more."""
    RECORDED = 1
    """In the order in which SQLite's session extension has them."""
    BY_ROW = 2
    """In an order of their own. That of SQLite's knows of what was undone, which the log does not."""


class SeenChanges(NamedTuple):
    """The changes that a transaction's author saw: a digest of :data:`SEEN_BYTES` bytes, empty if ``way`` is COUNTED.

    See :class:`~.replay.digest.Recorder`.
    """

    way: ChangeFormat
    digest: bytes


SEEN_BYTES = 16


class Fence(NamedTuple):
    """The lock under which something is written, and the token with which its author has it."""

    name: str
    token: int


class Statements(Protocol):
    """Statements in order, however they are kept; may be gone through more than once."""

    def __iter__(self) -> Iterator[Statement]: ...

    def __len__(self) -> int: ...


@dataclass(slots=True)
class Transaction:
    """The unit that is applied or not: one autocommit statement, or the net writes of ``atomic()``.

    ``base`` is None for an autocommit statement; ``definitions`` may then be the number (:attr:`~.tables.State`) of
    the schema for which its author found that it needs no trial. ``pragmas`` are connection-state pragmas that differ
    from their default (``{"foreign_keys": 0}``). ``low_water`` is the lowest sequence of this origin whose
    outcome its author may still ask for; everything below is forgotten. ``solo`` must not share an entry.

    ``groups`` are the numbers of statements that belong together, where one request carries several writes in
    autocommit: a group that fails leaves nothing, and the others stay. In the log since :data:`GROUPS_SINCE`.

    ``fences`` are the locks that must be held where it is applied, since :data:`LOCKS_SINCE`.
    """

    request: RequestId
    low_water: int
    statements: Statements
    base: Base | None = None
    pragmas: Mapping[str, int] = field(default_factory=dict)
    solo: bool = False
    definitions: int | None = None
    groups: Sequence[int] = ()
    fences: Sequence[Fence] = ()


class ItemKind(enum.IntEnum):
    """The kind of an item in an entry."""

    TRANSACTION = 1
    OPEN_ORIGIN = 2
    CLOSE_ORIGIN = 3
    EXPIRE_ORIGINS = 4
    PART = 5
    PARTED_TRANSACTION = 6
    EXPIRE_PARTS = 7
    VERIFY = 8
    PROTOCOL = 9
    LINEAGE = 10
    SEEN = 11
    LOCK = 12
    RESTORE = 20
    BEGIN_ARCHIVE = 21
    CLAIM_BACKUP = 22
    LEAVE_ARCHIVE = 23
    ABORT = 30


_kind = cache(ItemKind)

OLDEST, NEWEST = 1, 4
"""The versions of the protocol that this program speaks. What came with a version is named below, in
:mod:`django_raftsqlite.node.protocol` and in :data:`django_raftsqlite.raft.member.roundtrips.SINCE`."""

SINCE = {
    ItemKind.VERIFY: 2,
    ItemKind.LINEAGE: 2,
    ItemKind.RESTORE: 2,
    ItemKind.BEGIN_ARCHIVE: 2,
    ItemKind.SEEN: 3,
    ItemKind.CLAIM_BACKUP: 3,
    ItemKind.LEAVE_ARCHIVE: 3,
    ItemKind.LOCK: 3,
    ItemKind.ABORT: 4,
}
"""Since which version of the protocol an item may be in the log; those that are not named, since the first."""

BOUNDED_SINCE = 3
"""Since which version of the protocol the digest has the rows of a transaction only up to some number."""

COUNTS_SINCE = 3
"""Since which version of the protocol a statement may say what the connection of its author had counted."""

TRIED_SINCE = 3
"""Since which version of the protocol whatever may fail was tried by its author before it came into the log."""

CLOCK_SINCE = 2
"""Since which version of the protocol an entry may tell its leader's clock."""

DEFINITIONS_SINCE = 3
"""Since which version of the protocol changes of the schema are counted, and transactions may name their number."""

GROUPS_SINCE = 3
"""Since which version of the protocol a transaction may have groups."""

LOCKS_SINCE = 3
"""Since which version of the protocol there are locks, and transactions may have fences."""

REPEATED_SINCE = 4
"""Since which version of the protocol apply may run a transaction again to measure its rows or compare its rowids."""

ORPHANS_SINCE = 4
"""Since which version of the protocol a transaction that gives orphaned rows their parent is committed."""


class Item(NamedTuple):
    """One item of a log entry. The content of ``payload`` depends on ``kind``:

    - TRANSACTION: an encoded transaction.
    - OPEN_ORIGIN, CLOSE_ORIGIN: the id of the origin (16 bytes).
    - EXPIRE_ORIGINS: msgpack ``[idle_versions, idle_ms]``.
    - PART, PARTED_TRANSACTION: an encoded :class:`~.replay.parts.Part` or :class:`~.replay.parts.Parted`.
    - EXPIRE_PARTS: msgpack ``[idle_ms]``.
    - VERIFY, BEGIN_ARCHIVE, CLAIM_BACKUP: 16 bytes that name a verification, an archive or a backup of this database.
    - PROTOCOL: msgpack ``[version]``, the protocol version that the cluster uses from this item on.
    - LINEAGE: the new lineage (16 bytes).
    - SEEN: a transaction wrapped by :func:`with_seen`.
    - LOCK: an encoded :class:`~.replay.locks.LoggedLockRequest`.
    - RESTORE: an encoded :class:`~.replay.restoring.Restore`.
    - LEAVE_ARCHIVE: the name of the old archive, the name of the new archive, and the last index (8 bytes) up to
      which the old archive holds this cluster's entries.
    - ABORT: an encoded :class:`~.replay.aborts.Abort`.
    """

    kind: ItemKind
    payload: bytes


def with_seen(item: Item, seen: SeenChanges) -> Item:
    """A transaction, whole or in parts, together with what its author saw it change."""
    return Item(ItemKind.SEEN, bytes([item.kind, seen.way]) + seen.digest + item.payload)


def without_seen(item: Item) -> tuple[Item, SeenChanges | None]:
    """The inverse of :func:`with_seen`; other items as they are. Raises MalformedEntry."""
    if item.kind is not ItemKind.SEEN:
        return item, None
    try:
        kind, way = ItemKind(item.payload[0]), ChangeFormat(item.payload[1])
    except (IndexError, ValueError) as error:
        raise MalformedEntry(f"what a transaction changed cannot be decoded: {error}") from error
    end = 2 if way is ChangeFormat.COUNTED else 2 + SEEN_BYTES
    if kind not in {ItemKind.TRANSACTION, ItemKind.PARTED_TRANSACTION} or len(item.payload) < end:
        raise MalformedEntry(f"what an item of the kind {kind.name} changed is told")
    return Item(kind, item.payload[end:]), SeenChanges(way, item.payload[2:end])


@dataclass(slots=True)
class Entry:
    """``time`` is the leader's log time in ms (never goes back).

    ``clock`` is its wall clock, in ms since the Unix epoch: it finds the state of a past moment, and tokens of locks
    continue from it after a restore. 0 where it is not told: before the group uses :data:`CLOCK_SINCE`, and in an
    entry that no leader wrote.
    """

    time: int
    items: tuple[Item, ...]
    solo: bool = False
    clock: int = 0


def statement_to_builtins(statement: Statement) -> tuple[Any, ...]:
    """Return a statement as plain types. Empty fields are left out: older versions do not know counts."""
    return statement[:5] if statement.counts is None else statement


def transaction_head(transaction: Transaction) -> tuple[Any, ...]:
    """All of a transaction but its statements, as plain types; they follow it when it is encoded."""
    told: tuple[Any, ...] = () if transaction.definitions is None else (transaction.definitions,)
    if transaction.groups or transaction.fences:
        told = transaction.definitions, tuple(transaction.groups)  # older versions know of neither
    if transaction.fences:
        told = *told, tuple(transaction.fences)
    return (
        transaction.request.origin,
        transaction.request.sequence,
        transaction.low_water,
        transaction.base,
        dict(transaction.pragmas),
        transaction.solo,
        *told,
    )


def make_transaction(head: Sequence[Any], statements: Statements) -> Transaction:
    """The transaction with this :func:`transaction_head`; raises TypeError or ValueError."""
    origin, sequence, low_water, base, pragmas, solo, *told = head
    request, found = RequestId(origin, sequence), None if base is None else Base(*base)
    transaction = Transaction(request, low_water, statements, found, pragmas, solo, *told)
    if transaction.fences != ():
        transaction.fences = tuple(Fence(*fence) for fence in transaction.fences)
    if transaction.groups and (min(transaction.groups) < 1 or sum(transaction.groups) != len(statements)):
        raise ValueError(f"{len(statements)} statements are not {transaction.groups}")
    return transaction


def make_statement(fields: Sequence[Any]) -> Statement:
    """The inverse of :func:`statement_to_builtins`; raises TypeError."""
    statement = Statement(*fields)
    return statement if statement.counts is None else statement._replace(counts=Counts(*statement.counts))


def decode_transaction(data: bytes) -> Transaction:
    """The inverse of :func:`~.replay.parts.encode_pieces`, of all pieces together; raises MalformedEntry."""
    try:
        *head, statements = unpack(data)
        return make_transaction(head, tuple(map(make_statement, statements)))
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"a transaction cannot be decoded: {error}") from error


def encode_entry(entry: Entry) -> bytes:
    """Encode an entry for the log."""
    told = (entry.clock,) if entry.clock else ()  # versions that do not know of it take it for damage
    return pack((entry.time, entry.solo, entry.items, *told))


def decode_entry(data: bytes) -> Entry:
    """The inverse of :func:`encode_entry`; raises MalformedEntry."""
    try:
        time, solo, items, *clock = unpack(data)
        return Entry(time, tuple([Item(_kind(kind), payload) for kind, payload in items]), solo, *clock)
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"a log entry cannot be decoded: {error}") from error


def encode_result(result: Result | None) -> Any:
    """A result as plain msgpack types."""
    if result is None:
        return None
    return (result.columns, result.rows, result.rowcount, result.lastrowid)


def decode_result(value: Any) -> Result | None:
    """The inverse of :func:`encode_result`."""
    if value is None:
        return None
    columns, rows, rowcount, lastrowid = value
    return Result(
        None if columns is None else tuple(Column(*column) for column in columns),
        [tuple(row) for row in rows],
        rowcount,
        lastrowid,
    )


def encode_outcome(outcome: Outcome) -> bytes:
    """An outcome for the outcome table and for the wire."""
    groups = (
        () if outcome.groups is None else ([[_encode_answer(each) for each in group] for group in outcome.groups],)
    )
    return pack((int(outcome.status), encode_result(outcome.result), outcome.code, outcome.message, *groups))


def decode_outcome(data: bytes) -> Outcome:
    """The inverse of :func:`encode_outcome`; raises MalformedEntry."""
    try:
        status, result, code, message, *groups = unpack(data)
        answers = [[_decode_answer(each) for each in group] for group in groups[0]] if groups else None
        return Outcome(Status(status), decode_result(result), code, message, answers)
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"an outcome cannot be decoded: {error}") from error


def _encode_answer(answer: Answer) -> Any:
    return (answer.code, answer.message) if isinstance(answer, StatementError) else encode_result(answer)


def _decode_answer(value: Any) -> Answer:
    answer = StatementError(*value) if len(value) == 2 else decode_result(value)
    assert answer is not None
    return answer


def result_digest(code: int, result: Result | None) -> bytes:
    """8 bytes that stand for what the author of a statement saw: its code, rows and rowcount.

    Error texts are not part of it: they may differ between SQLite versions.
    """
    rows, rowcount = ([], -1) if result is None else (result.rows, result.rowcount)
    return hashlib.blake2b(pack((code, rows, rowcount)), digest_size=8).digest()


def pack(value: Any) -> bytes:
    """Encode plain types. Raises OverflowError for an integer beyond 64 bits and TypeError for a foreign type."""
    packed: bytes = new_packer().pack(value)
    return packed


def unpack(data: bytes) -> Any:
    """The inverse of :func:`pack`; raises ValueError."""
    try:
        return msgpack.unpackb(data, strict_map_key=False, unicode_errors="surrogatepass")
    except (msgpack.UnpackException, UnicodeDecodeError) as error:
        raise ValueError(str(error)) from error
