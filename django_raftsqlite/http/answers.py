"""Encodes results in rqlite's format, and errors without details of other clients."""

from __future__ import annotations

import base64
import json
import logging
import re
import secrets
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from mmap import MAP_PRIVATE, mmap
from typing import Any, NamedTuple

from ..backend.gateway import Row
from ..core.exceptions import (
    CommitOutcomeUnknown,
    DataError,
    Error,
    HostLost,
    LeaseTimeout,
    NotSupportedError,
    ProgrammingError,
    TransactionConflict,
    Unavailable,
    WriteAborted,
)
from .limits import MIB, Refused, Room, WorkerUnavailable, size_of
from .parsing import Options

logger = logging.getLogger("django_raftsqlite.http")

OUTAGES = (Unavailable, LeaseTimeout, TransactionConflict, CommitOutcomeUnknown, HostLost)
"""Cluster errors. Their texts name nodes, processes and other clients' statements."""

_SAID: dict[type[Exception], str] = {
    WorkerUnavailable: "not run: the server's worker processes are busy, or one of them has ended",
    Unavailable: "not written: the cluster cannot be reached",
    LeaseTimeout: "database is locked",
    TransactionConflict: "not written: another transaction came first",
    CommitOutcomeUnknown: (
        "it is not known whether this was written, or will be: send it again only if a unique key or a "
        "condition of the first attempt prevents a duplicate"
    ),
    HostLost: "the node has just stopped",
    WriteAborted: "not written: no member could apply the write, so the cluster aborted it",
}
_INTERNAL = "the node has an internal error"
MISTAKES = (Refused, ProgrammingError, NotSupportedError, DataError, ValueError, TypeError, OverflowError)
"""Errors of a statement that has written nothing, and may not have left this node."""

_TYPES: dict[type, str] = {int: "integer", float: "real", str: "text", bytes: "text"}
_TIMES = frozenset({"date", "datetime", "timestamp"})
_CONVERTED = _TIMES | {"boolean"}
"""The declared types for which :func:`_value` changes more than BLOBs."""
_TEXTS = ("varchar", "varying character", "nchar", "native character", "nvarchar", "clob")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_STRING_OR_INFINITY = re.compile(r'("(?:[^"\\]++|\\.)*+")|Infinity')
_AT_ONCE = 64 * 1024
"""Bytes of rows that are encoded together."""
_NEW_LINE = b"\n" + 12 * b" "
"""Begins a line in a result, with `?pretty`."""


Piece = bytes | mmap
"""A part of an answer's JSON."""


class Table(NamedTuple):
    """The names and types of a statement's columns, and its rows as the pieces that :func:`encode_rows` yields."""

    names: Sequence[str]
    types: Sequence[str]
    rows: Sequence[Piece]


class _Encoded:
    """A list that is JSON already, in pieces and without its brackets."""

    def __init__(self, pieces: Sequence[Piece]) -> None:
        self.pieces = pieces


class Written(NamedTuple):
    """The result of a statement without rows: SQLite's `last_insert_rowid()` and `changes()`."""

    rowid: int
    changes: int


class StatementOutcome(NamedTuple):
    """A statement's result or error, and its duration. ``reads`` means that the statement returns rows."""

    found: Table | Written | Exception
    seconds: float
    reads: bool


def is_of_the_statement(error: Exception) -> bool:
    """Return whether an error is about the client's own statement, so that the client may read its text."""
    known = isinstance(error, MISTAKES) or hasattr(error, "sqlite_errorcode")
    return known and not isinstance(error, OUTAGES)


def explain(error: Exception) -> str:
    """Return an error's text for the client. Errors that are not about its statement are logged under a number."""
    if is_of_the_statement(error):
        return str(error)
    if isinstance(error, Unavailable) and error.reason == "full":
        return logged("not written: database or disk is full", error)
    return logged(next((text for kind, text in _SAID.items() if isinstance(error, kind)), _INTERNAL), error)


def logged(said: str, error: Exception) -> str:
    """Log an error under a new number, and return ``said`` with that number."""
    number = secrets.token_hex(4)
    if isinstance(error, Error):
        logger.warning("HTTP error %s: %s: %s", number, type(error).__name__, error)
    else:
        logger.error("HTTP error %s", number, exc_info=error)
    return f"{said} (error {number} in the node's log)"


def failure(error: Exception, options: Options) -> dict[str, Any]:
    """Return the fields of a result that describe an error. Only the client's own statement has SQLite's codes."""
    text = explain(error)
    detailed: dict[str, Any] = {"message": text}
    if is_of_the_statement(error) and (code := getattr(error, "sqlite_errorcode", None)):
        detailed["sqlite"] = {"code": code & 0xFF, "extended_code": code}
    forms: dict[str, dict[str, Any]] = {"v1": {"error": text}, "v2": {"error_v2": detailed}}
    return forms.get(options.errors, {"error": text, "error_v2": detailed})


def result_of(told: StatementOutcome, options: Options) -> dict[str, Any]:
    """Return one of the response's ``results``."""
    found, seconds, reads = told
    result: dict[str, Any] = {}
    match found:
        case Table():
            result = _table(found, options)
        case Written():
            if found.rowid:
                result["last_insert_id"] = found.rowid
            if found.changes:
                result["rows_affected"] = found.changes
        case _:
            if options.associative and reads:
                result["rows"] = []
            return result | failure(found, options)
    if options.timings:
        result["time"] = max(seconds, 1e-9)
    if options.associative and isinstance(found, Written):
        result["rows"] = None
    return result


def _table(table: Table, options: Options) -> dict[str, Any]:
    names, types, rows = table
    if options.associative:
        told: dict[str, Any] = {"types": _by_name(names, types)} if names else {}
        return told | {"rows": _Encoded(rows) if rows else []}
    result: dict[str, Any] = {"columns": list(names), "types": list(types)} if names else {}
    return result | ({"values": _Encoded(rows)} if rows else {})


def types_of(declared: Sequence[str], rows: Sequence[Row]) -> list[str]:
    """Return the declared types of columns. The type of an expression is that of its value in the first row."""
    if not rows:
        return list(declared)
    return [kind or _TYPES.get(type(value), "") for kind, value in zip(declared, rows[0], strict=True)]


def encode_rows(
    names: Sequence[str], declared: Sequence[str], rows: Iterable[Row], options: Options, room: Room | None = None
) -> Iterator[bytes]:
    """Yield rows as JSON, in pieces of about 1 MiB at most. Raises OverLimit if there is no ``room`` left."""
    separator = b""
    for some in _in_batches(rows, room):
        values = _converted(some, declared, options)
        text = encode(
            [_by_name(names, row) for row in values] if options.associative else values, pretty=options.pretty
        )
        del values
        inner = memoryview(text[1:-2].replace(b"\n", _NEW_LINE)) if options.pretty else memoryview(text)[1:-1]
        if room is not None:
            room.take_encoded(len(inner))
        for begin in range(0, len(inner), MIB):
            yield (b"" if begin else separator) + inner[begin : begin + MIB]
        separator = b","


def kept(piece: bytes) -> Piece:
    """Copy a large piece into mapped memory, which returns to the operating system when it is freed.

    The allocator keeps freed memory for each thread, so every thread of a server would keep its largest answer.
    """
    if len(piece) < _AT_ONCE // 4:
        return piece
    mapped = mmap(-1, len(piece), MAP_PRIVATE)
    mapped.write(piece)
    return mapped


def _in_batches(rows: Iterable[Row], room: Room | None) -> Iterator[list[Row]]:
    some: list[Row] = []
    size = 0
    measure = size_of if room is None else room.take
    for row in rows:
        size += measure(row) + len(row)
        some.append(row)
        if size >= _AT_ONCE:
            yield some
            some = []
            size = 0
    if some:
        yield some


def _by_name(names: Sequence[str], values: Sequence[object]) -> dict[str, object]:
    """Return a row as a dictionary sorted by column name. Of columns with the same name, the last one wins."""
    return dict(sorted(dict(zip(names, values, strict=True)).items()))


def _converted(rows: Sequence[Row], declared: Sequence[str], options: Options) -> list[tuple[object, ...]]:
    """Return rows with their values for JSON. Most columns stay as they are, and cost no call for each value."""
    columns = [
        [_value(value, kind, options) for value in column]
        if kind in _CONVERTED or bytes in map(type, column)
        else column
        for column, kind in zip(zip(*rows, strict=True), declared, strict=True)
    ]
    return list(zip(*columns, strict=True))


def _value(value: object, declared: str, options: Options) -> object:
    """Convert a SQLite value for JSON, according to its column's declared type."""
    if declared in _TIMES and isinstance(value, int | str):
        return _time(value)
    if declared == "boolean" and isinstance(value, int):
        return value > 0
    if not isinstance(value, bytes):
        return value
    if declared not in {"", "text", "json"} and not declared.startswith(_TEXTS):
        return list(value) if options.blob_array else base64.b64encode(value).decode()
    try:
        return value.decode()
    except UnicodeDecodeError:  # a client could not tell Base64 from text
        return list(value)


def _time(value: int | str) -> int | str:
    """Return an RFC 3339 time for a SQLite time string, or for seconds or milliseconds since 1970. Others stay."""
    try:
        if isinstance(value, int):
            moment = _EPOCH + timedelta(seconds=value / 1000 if abs(value) > 1e12 else value)
        else:
            moment = datetime.fromisoformat(value)
    except (ValueError, OverflowError):
        return value
    text = moment.replace(microsecond=0, tzinfo=None).isoformat()
    if moment.microsecond:
        text += f".{moment.microsecond:06d}".rstrip("0")
    offset = moment.strftime("%z") if moment.utcoffset() else ""
    return text + (f"{offset[:3]}:{offset[3:5]}" if offset else "Z")


def encode(value: object, *, pretty: bool = False) -> bytes:
    return b"".join(encode_in_pieces(value, pretty=pretty))


def encode_in_pieces(value: object, *, pretty: bool = False) -> list[Piece]:
    """Return a value as JSON, without copying its rows.

    JSON has no infinite number, so infinity becomes a number that every program reads as infinite.
    """
    mark = secrets.token_hex(8)
    lists: list[_Encoded] = []

    def placeholder(encoded: _Encoded) -> str:
        lists.append(encoded)
        return mark

    style: dict[str, Any] = {"indent": 4} if pretty else {"separators": (",", ":")}
    text = json.dumps(value, ensure_ascii=False, default=placeholder, **style)
    if "Infinity" in text:
        text = _STRING_OR_INFINITY.sub(lambda found: found[1] or "9e999", text)
    first, *others = text.encode().split(f'"{mark}"'.encode())
    pieces: list[Piece] = [first]
    for encoded, after in zip(lists, others, strict=True):
        pieces += [b"[", *encoded.pieces, (_NEW_LINE if pretty else b"") + b"]" + after]
    return pieces
