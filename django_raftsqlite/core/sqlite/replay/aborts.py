"""The abort of requests that no member can apply (ADR 13), and their descriptions for the operator."""

from __future__ import annotations

import errno
from collections.abc import Iterable
from enum import StrEnum
from typing import NamedTuple

import apsw

from ..entry import (
    Entry,
    Item,
    ItemKind,
    Outcome,
    RequestId,
    Status,
    decode_entry,
    decode_transaction,
    encode_entry,
    pack,
    unpack,
    without_seen,
)
from ..errors import Distrust, LostWrite, MalformedEntry, NodeFault
from ..file.copying import NoSpace
from ..file.wal import OF_FSYNC
from .parts import decode_parted
from .transactions import verbs

SHOWN = 300
"""The most characters of a statement that a summary shows."""


class Cause(StrEnum):
    """The reason why a request cannot be applied. The process that sent the request gets it in an error message."""

    NO_ROOM = "no room"
    NO_MEMORY = "no memory"
    TOO_SLOW = "too slow"
    CRASH = "it ends the process"
    ERROR = "an error"


_CODES = {Cause.NO_ROOM: apsw.SQLITE_FULL, Cause.NO_MEMORY: apsw.SQLITE_NOMEM, Cause.TOO_SLOW: apsw.SQLITE_INTERRUPT}
_NO_ROOM = frozenset({apsw.SQLITE_FULL, apsw.SQLITE_IOERR_WRITE, apsw.SQLITE_IOERR_SHMSIZE})
"""The error codes that mean a lack of disk space. SQLite reports a quota or file size limit as a failed write."""


class Work(NamedTuple):
    """The request that is being executed, which is at ``position`` in the entry being applied.

    ``budgeted`` means that the cluster may abort the request for running too long.
    """

    position: int
    request: RequestId | None
    budgeted: bool = False


class RequestFault(NodeFault):
    """This node cannot apply an entry because of one of the entry's requests."""

    def __init__(self, message: str, work: Work, cause: Cause) -> None:
        super().__init__(message)
        self.work = work
        self.cause = cause


class Abort(NamedTuple):
    """The decision not to execute the request at ``position`` in the log entry ``entry``.

    ``reason`` is one member's description of the failure. ``operator`` names the person who ordered the abort, and is
    empty if the cluster decided.
    """

    entry: int
    position: int
    cause: Cause
    reason: str
    operator: str = ""

    def __str__(self) -> str:
        who = self.operator or "the group"
        return f"no member could apply the write ({self.cause}), so {who} aborted it: {self.reason}"

    @property
    def outcome(self) -> Outcome:
        """The outcome ABORTED, with an error code and message, that every node records for the aborted request."""
        return Outcome(Status.ABORTED, code=_CODES.get(self.cause, apsw.SQLITE_ABORT), message=str(self))


def encode_abort(abort: Abort) -> bytes:
    """Encode the abort as a log entry of its own.

    The abort takes effect when the aborted request's entry is applied. Its own entry changes only the running digest.
    """
    return encode_entry(Entry(0, (Item(ItemKind.ABORT, pack(abort)),)))


def decode_abort(payload: bytes) -> Abort | None:
    """Return the abort in an entry, or None for any other kind of entry. Raises MalformedEntry."""
    items = decode_entry(payload).items
    if not items or items[0].kind is not ItemKind.ABORT:
        return None
    try:
        entry, position, cause, reason, operator = unpack(items[0].payload)
        return Abort(entry, position, Cause(cause), reason, operator)
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"an abort cannot be decoded: {error}") from error


def aborts_in(entries: Iterable[tuple[int, bytes]]) -> dict[int, Abort]:
    """Return the aborts among the given (index, payload) pairs, keyed by log index. Raises MalformedEntry."""
    return {index: abort for index, payload in entries if payload and (abort := decode_abort(payload)) is not None}


def cause_of(fault: NodeFault) -> Cause | None:
    """Classify a fault that occurred while a request was applied, for use in an abort.

    Return None if no request is to blame: the fault is temporary, or the file, the disk or the entry is damaged.
    """
    error = fault.__cause__
    code = getattr(error, "extendedresult", None)
    if fault.retry or isinstance(fault, Distrust | LostWrite | MalformedEntry) or code in OF_FSYNC:
        return None
    if code in _NO_ROOM or isinstance(fault, NoSpace) or isinstance(error, apsw.FullError | NoSpace):
        return Cause.NO_ROOM
    if isinstance(error, OSError) and error.errno in {errno.ENOSPC, errno.EDQUOT, errno.EFBIG}:
        return Cause.NO_ROOM
    return Cause.NO_MEMORY if isinstance(error, apsw.NoMemError | MemoryError) else Cause.ERROR


def verbs_in(item: Item) -> frozenset[str]:
    """Return the SQL verbs of a transaction item, or an empty set for any other item. Raises MalformedEntry."""
    item, _ = without_seen(item)
    return verbs(decode_transaction(item.payload).statements) if item.kind is ItemKind.TRANSACTION else frozenset()


class RequestSummary(NamedTuple):
    """A description of the transaction, part or restore at ``position`` in an entry."""

    position: int
    text: str


def requests_in(payload: bytes) -> list[RequestSummary]:
    """Describe each request in an entry that can be aborted. Raises MalformedEntry."""
    summaries = []
    for position, (item, _seen) in enumerate(map(without_seen, decode_entry(payload).items)):
        if item.kind is ItemKind.TRANSACTION:
            first, *others = [statement.sql for statement in decode_transaction(item.payload).statements] or [""]
            more = f" (and {len(others)} more)" if others else ""
            summaries.append(RequestSummary(position, f"{' '.join(first[: 4 * SHOWN].split())[:SHOWN]}{more}"))
        elif item.kind is ItemKind.PARTED_TRANSACTION:
            size = decode_parted(item.payload).size
            summaries.append(RequestSummary(position, f"a large transaction of {size >> 20} MiB"))
        elif item.kind is ItemKind.PART:
            summaries.append(RequestSummary(position, "a part of a large transaction"))
        elif item.kind is ItemKind.RESTORE:
            summaries.append(RequestSummary(position, "a restore"))
    return summaries


def statements_in(payload: bytes) -> str:
    """Return the beginning of each different statement in an entry, as far as they are shown."""
    items = (item for item, _ in map(without_seen, decode_entry(payload).items) if item.kind is ItemKind.TRANSACTION)
    texts = (each.sql[: SHOWN // 2] for item in items for each in decode_transaction(item.payload).statements)
    return " ".join("; ".join(dict.fromkeys(texts)).split())[: 3 * SHOWN]
