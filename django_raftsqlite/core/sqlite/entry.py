"""The contents of log entries, and their encoding.

An entry is the unit that Raft orders. An entry holds either several items, which are applied in one SQLite
transaction with a savepoint each, or one *solo* transaction, which cannot share a SQLite transaction
(``foreign_keys=OFF``, ``VACUUM``). The encoding is always msgpack, never pickle. The author of a transaction encodes
it once, and the leader puts the bytes into an entry without decoding.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, lru_cache, partial
from typing import Any, NamedTuple, Protocol

import msgpack

from .errors import MalformedEntry, StatementError

new_packer = partial(msgpack.Packer, unicode_errors="surrogatepass", buf_size=512)
"""A factory of msgpack encoders for SQLite values. The buffer starts small, for quick allocation, and grows."""

SQLiteValue = None | int | float | str | bytes
Parameters = Sequence[SQLiteValue] | Mapping[str, SQLiteValue] | None
Row = tuple[SQLiteValue, ...]


class Base(NamedTuple):
    """The identity of a database state. A version number alone would be ambiguous (the ABA problem).

    ``lineage`` (16 bytes) changes at a restore or recovery. ``version`` counts committed transactions. ``last`` (24
    bytes) is the request id of the transaction that produced this version.
    """

    lineage: bytes
    version: int
    last: bytes


class RequestId(NamedTuple):
    """The id of a request: the ``origin`` (16 random bytes, one per process) and a ``sequence`` number from 1."""

    origin: bytes
    sequence: int

    def to_bytes(self) -> bytes:
        """Return the id as 24 bytes: the origin, then the big-endian sequence number."""
        return self.origin + self.sequence.to_bytes(8, "big")


class Counts(NamedTuple):
    """The results of `last_insert_rowid()`, `changes()` and `total_changes()`.

    A negative ``changes`` encodes the count ``~changes``, so -1 stands for 0 and -3 for 2. SQLite's own counter is
    then set to that count, instead of only overriding the SQL function.
    """

    rowid: int
    changes: int
    total: int


class Statement(NamedTuple):
    """One statement, with all the inputs needed to replay it exactly.

    ``clock`` is the wall clock in milliseconds since the Unix epoch, and ``seed`` is 63 random bits. ``expect`` is
    the :func:`result_digest` (8 bytes) of the result that the application saw, or None if it has seen no result yet.
    If the statement calls `changes()` or a related function, ``counts`` holds their values on the issuing connection
    before the statement.
    """

    sql: str
    parameters: Parameters
    clock: int
    seed: int
    expect: bytes | None = None
    counts: Counts | None = None


class Column(NamedTuple):
    """The name and declared type of a result column. The type of an expression is None."""

    name: str
    decltype: str | None


class NewIds(NamedTuple):
    """The range of ids that an INSERT used up in a table's INTEGER PRIMARY KEY ``column``.

    If the table is ``reservable``, raising its AUTOINCREMENT counter keeps other rows from getting these ids.
    """

    table: str
    column: str
    first: int
    last: int
    reservable: bool


class RowLock(NamedTuple):
    """A lock on a row, a unique value or a whole table, or a request for one. See :mod:`~.lock_modes`."""

    table: str
    key: int
    mode: int


class Pinned(NamedTuple):
    """A write's rewritten form: the SQL ``before``, a VALUES clause with ``width`` columns, and the SQL ``after``.

    - ``values`` holds the values of all rows, one row after the other.
    - ``key_width`` is the number of leading columns that hold a row's key, in an UPDATE whose rows SQLite may write
      in any order. In all other writes it is 0.
    - ``single`` is simpler SQL for just one row, which finds that row by its key. It is empty for an INSERT.
    - ``one_by_one`` means that each row needs a statement of its own, because SQLite might scan the whole table for a
      list of several keys.
    """

    before: str
    after: str
    width: int
    key_width: int
    values: Sequence[SQLiteValue]
    single: str = ""
    one_by_one: bool = False


class Found(NamedTuple):
    """The rows that an UPDATE, a DELETE or a locking SELECT has found.

    ``columns`` has the primary key's columns of each table whose rows it locks, by alias. Each of the ``keys`` has
    their values for one row, which are None for the missing side of an outer join.
    """

    columns: Mapping[str, Sequence[str]]
    keys: Sequence[Row]


class AccessSet(NamedTuple):
    """The locks that a statement needs, and the way to repeat the statement after others have committed.

    - ``references`` has the foreign keys that the statement set or cleared: the child's table and lock key, the
      foreign key's number, and the parent's table and lock key, which is None if there is no parent now.
    - ``pinned`` is the statement's rewritten form, if it has one.
    - ``is_row_local`` means that ``pinned`` makes the same changes as long as ``rows`` are unchanged. If ``pinned``
      is None, there is then nothing to repeat.
    - ``rows`` has each row's table, its primary key, and the hash of the row after the write. The hash is None for a
      row that is only locked.
    - ``digest`` is a hash of the changes of a write that is not row-local.
    - ``unrepeatable`` says why the statement might give another result although its locks were held.
    - ``escalated`` means that a large statement has locked whole tables, and could lock single rows if it ran again.
    - ``passes`` means that the statement has met none of the rows that others have locked in these tables. So the
      tables can be locked *in passing*: all but those rows.
    - ``hides_rowid`` means that the statement's table has a rowid beside the primary key, which a replay may choose
      anew.
    - ``provisional`` has all tables whose new rows may thus get other rowids, also those that a trigger has filled.
    """

    locks: Sequence[RowLock] = ()
    references: Sequence[tuple[str, int, int, str, int | None]] = ()
    pinned: Pinned | None = None
    found: Found | None = None
    is_row_local: bool = False
    rows: Sequence[tuple[str, Row, int | None]] = ()
    digest: bytes = b""
    unrepeatable: str = ""
    escalated: bool = False
    passes: bool = False
    hides_rowid: bool = False
    provisional: Sequence[str] = ()


@dataclass(slots=True)
class Result:
    """The result of a statement. ``columns`` is None for a kind of statement that returns no rows.

    ``rowcount`` is -1 if PEP 249 defines no count. ``lastrowid`` is None unless a row was inserted.
    """

    columns: tuple[Column, ...] | None = None
    rows: list[Row] = field(default_factory=list)
    rowcount: int = -1
    lastrowid: int | None = None
    # Only a session sets these, and they are never stored. ``awaited`` means that other writers wait for the write
    # lock.
    new_ids: NewIds | None = field(default=None, compare=False, repr=False)
    access_set: AccessSet | None = field(default=None, compare=False, repr=False)
    awaited: bool = field(default=False, compare=False, repr=False)


Answer = Result | StatementError
"""The result or error of one statement, in a request that carries several independent writes."""


class Status(enum.IntEnum):
    """The way in which a request ended, which is the same on every node."""

    DONE = 0
    ERROR = 1  # A deterministic SQL error. No changes are kept, except with OR FAIL.
    CONFLICT = 2  # The transaction's base is no longer the current state.
    REPLAY_DIFFERS = 3  # The base matches but the results differ: the author used a nondeterministic feature.
    REFUSED = 4  # The origin is not open, or the request is below the origin's low-water mark.
    INCOMPLETE = 5  # Some parts of the request are missing. The request was certainly not executed.
    FENCED = 6  # The lock that guards the write is no longer held. No changes are kept.
    ABORTED = 7  # No member could apply the request, so the cluster aborted it. No changes are kept.
    NEEDS_DRY_RUN = 8  # The request could have met a row lock. It was not executed.


@dataclass(slots=True)
class Outcome:
    """The status and result of a request. ``code`` is SQLite's extended code for ERROR and ABORTED, otherwise 0.

    If the request carries several independent writes (``LoggedTransaction.groups``), ``groups`` holds one list per
    write, with the result of each statement. The list of a failed write ends with the error.
    """

    status: Status
    result: Result | None = None
    code: int = 0
    message: str = ""
    groups: list[list[Answer]] | None = None


class ChangeFormat(enum.IntEnum):
    """The format of the digest of the rows that a transaction changed in its dry run."""

    COUNTED = 0
    """No digest: only the number of rows is used, because the changes were too large to record."""
    RECORDED = 1
    """The kind of digest that hashes the changes in the order in which SQLite's session extension lists them."""
    BY_ROW = 2
    """The kind of digest that hashes the changed rows in sorted order, for a dry run that rolled back some changes.

    Such changes affect the order of SQLite's session extension but are not in the log, so replay's order could
    differ.
    """
    TABLES = 3
    """The kind of digest that hashes whole tables, for a dry run whose changes could not be recorded."""
    BY_KEY = 4
    """The kind of digest that hashes small changes by their keys, from protocol 10 on."""


class SeenChanges(NamedTuple):
    """A digest of the row changes that a transaction made in its dry run, which replay must reproduce.

    ``way`` is the format. ``digest`` has :data:`SEEN_BYTES` bytes, or is empty if ``way`` is COUNTED.
    ``tables`` names the hashed tables if ``way`` is TABLES.
    """

    way: ChangeFormat
    digest: bytes
    tables: tuple[str, ...] = ()


SEEN_BYTES = 16


class Fence(NamedTuple):
    """A cluster-wide lock that must still be held for a write to apply: its name and the writer's fencing token."""

    name: str
    token: int


class RowClaimChange(NamedTuple):
    """What a COMMIT does with a transaction's claim on its row locks: take or renew it (``keep``), or release it."""

    transaction: str
    keep: bool


class CheckedRows(NamedTuple):
    """A transaction's locked rows in one table, which ``select`` finds by their ``keys``.

    ``definition`` is a hash of the table's SQL. ``before`` and ``after`` are hashes of the rows, without and with the
    transaction. ``after`` is None if it need not be compared.
    """

    table: str
    definition: int
    select: str
    keys: Sequence[Row]
    before: int
    after: int | None


class Preconditions(NamedTuple):
    """What must hold for a write set to be applied. See :mod:`~.replay.write_sets`.

    ``owner`` has held the row locks ``since`` a log index. ``definitions`` counts the schema changes that it saw.
    """

    owner: str
    since: int
    lineage: bytes
    definitions: int
    tables: Sequence[CheckedRows]


class Statements(Protocol):
    """An ordered collection of statements that can be iterated more than once."""

    def __iter__(self) -> Iterator[Statement]: ...

    def __len__(self) -> int: ...


@dataclass(slots=True)
class LoggedTransaction:
    """The unit that is applied atomically: one autocommit statement, or the net writes of an ``atomic()`` block.

    - ``base`` is the state that the transaction was written against, or None for an autocommit statement.
    - ``preconditions`` is set for a write set, which needs no base.
    - ``definitions`` is set for a direct write: the count of schema changes (see :class:`~.tables.State`) when the
      write was judged safe without a dry run. The write is not applied if the count has changed since.
    - ``pragmas`` holds the connection's pragmas that differ from their defaults, such as ``{"foreign_keys": 0}``.
    - ``low_water`` is the lowest sequence number whose outcome the sending process may still request. Older outcomes
      are discarded.
    - ``solo`` means that the transaction needs a log entry to itself.
    - ``groups`` is set if the request carries several independent autocommit writes, and holds the number of
      statements in each. A failed write is rolled back, and the others are kept.
    - ``fences`` lists the locks that must be held when the transaction is applied.
    - ``row_claim`` takes effect if the transaction is applied. Only old logs have one.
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
    row_claim: RowClaimChange | None = None
    preconditions: Preconditions | None = None

    @property
    def is_direct(self) -> bool:
        """Whether the statements have not run anywhere before."""
        return self.base is None and self.preconditions is None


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
    REFUSAL = 13
    LOCK_STATE = 14
    REFERENCE = 15
    RESTORE = 20
    BEGIN_ARCHIVE = 21
    CLAIM_BACKUP = 22
    LEAVE_ARCHIVE = 23
    ABORT = 30


_kind = cache(ItemKind)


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
    - REFUSAL: the id of a :class:`~.replay.write_sets.RefusedRequest`.
    - LOCK_STATE: see :func:`~.replay.write_sets.lock_state_item`.
    - REFERENCE: msgpack ``[build, moving]``, for a :class:`~.tables.Reference`.
    - RESTORE: an encoded :class:`~.replay.restoring.Restore`.
    - LEAVE_ARCHIVE: the name of the old archive, the name of the new archive, and the last index (8 bytes) up to
      which the old archive holds this cluster's entries.
    - ABORT: an encoded :class:`~.replay.aborts.Abort`.
    """

    kind: ItemKind
    payload: bytes


def with_seen(item: Item, seen: SeenChanges) -> Item:
    """Wrap a transaction's item in a SEEN item, which adds a digest of the rows that the dry run changed."""
    head = bytes([item.kind, seen.way]) + seen.digest
    if seen.way is ChangeFormat.TABLES:
        names = "".join(f"{name}\0" for name in seen.tables).encode()
        head += len(names).to_bytes(4, "big") + names
    return Item(ItemKind.SEEN, head + item.payload)


def without_seen(item: Item) -> tuple[Item, SeenChanges | None]:
    """Split a SEEN item into the transaction's item and the digest of the rows that the dry run changed.

    Any other kind of item is returned unchanged, with None for the digest. Raises MalformedEntry.
    """
    if item.kind is not ItemKind.SEEN:
        return item, None
    try:
        kind = ItemKind(item.payload[0])
        way = ChangeFormat(item.payload[1])
    except (IndexError, ValueError) as error:
        raise MalformedEntry(f"the digest of a transaction's changes cannot be decoded: {error}") from error
    end = 2 if way is ChangeFormat.COUNTED else 2 + SEEN_BYTES
    seen = SeenChanges(way, item.payload[2:end])
    if way is ChangeFormat.TABLES:
        start = end + 4
        end = start + int.from_bytes(item.payload[end:start], "big")
        seen = seen._replace(tables=tuple(item.payload[start:end].decode(errors="replace").split("\0")[:-1]))
    if kind not in {ItemKind.TRANSACTION, ItemKind.PARTED_TRANSACTION} or len(item.payload) < end:
        raise MalformedEntry(f"an item of the kind {kind.name} has an unexpected or truncated digest of changes")
    return Item(kind, item.payload[end:]), seen


@dataclass(slots=True)
class Entry:
    """A log entry. ``time`` is the leader's log time in ms, which never decreases.

    ``clock`` is the leader's wall clock in ms since the Unix epoch. It is used for point-in-time restores, and as the
    starting value of fencing tokens after a restore. ``clock`` is 0 under protocol 1, and in an entry that no leader
    wrote.
    """

    time: int
    items: tuple[Item, ...]
    solo: bool = False
    clock: int = 0


def statement_to_builtins(statement: Statement) -> tuple[Any, ...]:
    """Return a statement as built-in types. Empty ``counts`` are omitted, because older versions lack that field."""
    return statement[:5] if statement.counts is None else statement


def transaction_head(transaction: LoggedTransaction) -> tuple[Any, ...]:
    """Return the fields that precede the statements in an encoded transaction, as built-in types."""
    optional: list[Any] = [transaction.definitions, tuple(transaction.groups), tuple(transaction.fences)]
    optional += transaction.row_claim, transaction.preconditions
    while optional and optional[-1] in (None, ()):  # older versions lack these fields
        optional.pop()
    return (
        transaction.request.origin,
        transaction.request.sequence,
        transaction.low_water,
        transaction.base,
        dict(transaction.pragmas),
        transaction.solo,
        *optional,
    )


def make_transaction(head: Sequence[Any], statements: Statements) -> LoggedTransaction:
    """Build a transaction from a :func:`transaction_head` and statements. Raises TypeError or ValueError."""
    origin, sequence, low_water, base, pragmas, solo, *optional = head
    request = RequestId(origin, sequence)
    known_base = None if base is None else Base(*base)
    transaction = LoggedTransaction(request, low_water, statements, known_base, pragmas, solo, *optional)
    if transaction.fences != ():
        transaction.fences = tuple(Fence(*fence) for fence in transaction.fences)
    if transaction.row_claim is not None:
        transaction.row_claim = RowClaimChange(*transaction.row_claim)
    if transaction.preconditions is not None:
        *fields, tables = optional[-1]
        transaction.preconditions = Preconditions._make([*fields, [*map(CheckedRows._make, tables)]])
    if transaction.groups and (min(transaction.groups) < 1 or sum(transaction.groups) != len(statements)):
        raise ValueError(f"{len(statements)} statements do not match the group sizes {transaction.groups}")
    return transaction


def make_statement(fields: Sequence[Any]) -> Statement:
    """Build a statement from its fields, given as built-in types. Raises TypeError."""
    statement = Statement(*fields)
    return statement if statement.counts is None else statement._replace(counts=Counts(*statement.counts))


def decode_transaction(data: bytes) -> LoggedTransaction:
    """Decode a transaction from its complete msgpack encoding. Raises MalformedEntry."""
    try:
        *head, statements = unpack(data)
        return make_transaction(head, tuple(map(make_statement, statements)))
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"a transaction cannot be decoded: {error}") from error


def encode_entry(entry: Entry) -> bytes:
    """Encode an entry for the log."""
    optional = (entry.clock,) if entry.clock else ()  # older versions treat the extra field as damage
    return pack((entry.time, entry.solo, entry.items, *optional))


def decode_entry(data: bytes) -> Entry:
    """Decode a log entry from bytes. Raises MalformedEntry."""
    try:
        time, solo, items, *clock = unpack(data)
        return Entry(time, tuple([Item(_kind(kind), payload) for kind, payload in items]), solo, *clock)
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"a log entry cannot be decoded: {error}") from error


def encode_result(result: Result | None) -> Any:
    """Return a result as built-in types that msgpack can encode."""
    return None if result is None else (result.columns, result.rows, result.rowcount, result.lastrowid)


def decode_result(value: Any) -> Result | None:
    """Rebuild a result from the value that :func:`encode_result` returned."""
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
    """Encode an outcome for the outcome table and for the network."""
    groups = (
        () if outcome.groups is None else ([[_encode_answer(each) for each in group] for group in outcome.groups],)
    )
    return pack((int(outcome.status), encode_result(outcome.result), outcome.code, outcome.message, *groups))


def decode_outcome(data: bytes) -> Outcome:
    """Decode a request's outcome from bytes. Raises MalformedEntry."""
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
    """Return an 8-byte digest of a statement's error code, rows and rowcount.

    Error messages are left out, because the wording may differ between SQLite versions.
    """
    rows, rowcount = ([], -1) if result is None else (result.rows, result.rowcount)
    return hashlib.blake2b(pack((code, rows, rowcount)), digest_size=8).digest()


@lru_cache(maxsize=64)
def rowcount_digest(rowcount: int) -> bytes:
    """Return the :func:`result_digest` of a write that returns no rows."""
    return result_digest(0, Result(rowcount=rowcount))


def short_hash(values: Sequence[SQLiteValue]) -> int:
    """Return a 56-bit hash of a row or a key.

    Callers combine the hashes of several rows by XOR, so 0 stands for the absence of rows.
    """
    return int.from_bytes(hashlib.blake2b(new_packer().pack(values), digest_size=7).digest())


def pack(value: Any) -> bytes:
    """Encode built-in types. Raises OverflowError for an integer beyond 64 bits, and TypeError for other types."""
    packed: bytes = new_packer().pack(value)
    return packed


def unpack(data: bytes) -> Any:
    """Decode msgpack data into built-in types. Raises ValueError."""
    try:
        return msgpack.unpackb(data, strict_map_key=False, unicode_errors="surrogatepass")
    except (msgpack.UnpackException, UnicodeDecodeError) as error:
        raise ValueError(str(error)) from error
