"""The conversion of SQLite's and the node's errors to the PEP 249 exceptions that CPython's sqlite3 would raise."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import apsw

from ..common.interruptions import raise_if_interruption
from ..exceptions import (
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    TransactionConflict,
)
from ..sqlite.determinism.connections import SQLiteConnection
from ..sqlite.errors import POSTGRESQL_CODES, StatementError, convert_error
from ..sqlite.file.readers import ReaderPool
from ..sqlite.sql.classify import Classified, Kind

_BY_PRIMARY_CODE: dict[int, type[Error]] = {
    apsw.SQLITE_INTERNAL: InternalError,
    apsw.SQLITE_NOTFOUND: InternalError,
    apsw.SQLITE_ERROR: OperationalError,
    apsw.SQLITE_PERM: OperationalError,
    apsw.SQLITE_ABORT: OperationalError,
    apsw.SQLITE_BUSY: OperationalError,
    apsw.SQLITE_LOCKED: OperationalError,
    apsw.SQLITE_READONLY: OperationalError,
    apsw.SQLITE_INTERRUPT: OperationalError,
    apsw.SQLITE_IOERR: OperationalError,
    apsw.SQLITE_FULL: OperationalError,
    apsw.SQLITE_CANTOPEN: OperationalError,
    apsw.SQLITE_PROTOCOL: OperationalError,
    apsw.SQLITE_EMPTY: OperationalError,
    apsw.SQLITE_SCHEMA: OperationalError,
    apsw.SQLITE_CORRUPT: DatabaseError,
    apsw.SQLITE_TOOBIG: DataError,
    apsw.SQLITE_CONSTRAINT: IntegrityError,
    apsw.SQLITE_MISMATCH: IntegrityError,
    apsw.SQLITE_MISUSE: InterfaceError,
    apsw.SQLITE_RANGE: InterfaceError,
}

_BY_OWN_CODE = {code: error for error, code in POSTGRESQL_CODES.items()}

_BY_KIND: dict[str, type[Error]] = {
    "binding": ProgrammingError,
    "unicode": OperationalError,
    "function": OperationalError,
    "unsupported": NotSupportedError,
}

TOO_DEEP = "triggers nested too deep"
"""The start of SQLite's message for too long a chain of triggers or cascades."""

_LIMITS = {
    TOO_DEEP: "SQLite follows at most 1,000 triggers or cascades in a row. Delete a longer chain of rows in parts, "
    "from its end. In a ring of rows, first set one key to NULL",
    "too many terms in compound SELECT": "SQLite combines at most 500 queries. Join their filters with | instead",
    "too many columns": "SQLite allows 2,000 columns. Select fewer, with only() or values()",
    "at most 64 tables in a join": "use prefetch_related() for select_related(), or Exists() for chained filters",
    "too many arguments on function": "SQLite allows 1,000 arguments. Nest several calls",
    "Expression tree is too large": "nest fewer subqueries and operators, or join the conditions as Q objects",
    "LIKE or GLOB pattern too complex": "SQLite allows 50,000 bytes. Set max_length on the search form",
}
"""The advice for each limit of SQLite that the ORM can exceed, by the start of SQLite's message."""

_READING = frozenset(
    {
        *(Kind.READ, Kind.STATE_PRAGMA, Kind.EMPTY),
        *(Kind.BEGIN, Kind.COMMIT, Kind.ROLLBACK, Kind.SAVEPOINT, Kind.RELEASE, Kind.ROLLBACK_TO),
    }
)


def code_name(code: int) -> str:
    """Return SQLite's name for an extended or primary result code."""
    name = apsw.mapping_extended_result_codes.get(code) or apsw.mapping_result_codes.get(code)
    return name if isinstance(name, str) else "SQLITE_ERROR"


def coded(error: Error, code: int) -> Error:
    """Set SQLite's result code and the code's name on ``error``, and return ``error``."""
    error.sqlite_errorcode = code
    error.sqlite_errorname = code_name(code)
    return error


def operational(message: str) -> Error:
    """Return an OperationalError with the code SQLITE_ERROR, as if SQLite had reported it."""
    return coded(OperationalError(message), apsw.SQLITE_ERROR)


def private_write_too_late(advice: str = "") -> NotSupportedError:
    """Return the error for a write to a temporary or an attached table that a rollback could not undo."""
    return NotSupportedError(
        "Temporary and attached tables exist on this connection only; they cannot be written in a"
        f" transaction that has written to the database, or within a savepoint.{advice}"
    )


def read_only_error(what: str) -> Error:
    """Return SQLite's error for a write on a read-only connection, with ``what`` was refused."""
    message = (
        f'attempt to write a readonly database: {what} needs an alias whose OPTIONS["init_command"] lacks '
        "PRAGMA query_only = ON"
    )
    return coded(OperationalError(message), apsw.SQLITE_READONLY)


def refuse_unless_reading(classified: Classified) -> None:
    """Raise :func:`read_only_error` for a statement that writes anywhere, takes a lock, or sets ``query_only``."""
    if classified.for_update:
        raise read_only_error("FOR UPDATE")
    pragma = None if classified.pragma is None else classified.pragma[0]
    only_tunes = classified.kind is Kind.LOCAL and pragma not in {None, "query_only"} and not classified.private
    if classified.kind not in _READING and not only_tunes:
        raise read_only_error(f"this {classified.keyword}")


def rolled_back(why: str) -> TransactionConflict:
    """Return the error for a transaction that cannot go on."""
    return TransactionConflict(f"the transaction was rolled back: {why}; it can be retried as a whole")


def from_statement(error: StatementError) -> Exception:
    """Return the exception to raise to the application for a StatementError."""
    if error.code:
        primary = error.code & 0xFF
        if primary == apsw.SQLITE_NOMEM:
            return MemoryError(error.message)
        kind = _BY_OWN_CODE.get(error.code) or _BY_PRIMARY_CODE.get(primary, DatabaseError)
        advice = [text for start, text in _LIMITS.items() if error.message.startswith(start)]
        return coded(kind(": ".join([error.message, *advice])), error.code)
    if error.kind == "overflow":
        return OverflowError(error.message)
    return _BY_KIND.get(error.kind, DatabaseError)(error.message)


def from_reader(error: Exception) -> Exception:
    """Return the exception to raise for an error from APSW while a statement was prepared, bound or stepped.

    As in :mod:`sqlite3`, an OverflowError or UnicodeEncodeError from binding a parameter is returned unchanged. If a
    user-defined SQL function raised one of these, the error is converted like any other failure of that function.
    """
    raise_if_interruption(error)
    if isinstance(error, Error | MemoryError | RecursionError):
        return error
    converted = convert_error(error)
    if converted.kind in {"overflow", "unicode"} and isinstance(error, OverflowError | UnicodeEncodeError):
        return error
    return from_statement(converted)


@contextmanager
def borrowed(pool: ReaderPool) -> Iterator[SQLiteConnection]:
    """Lend a reader to a ``with`` block, and convert the block's APSW errors to PEP 249's exceptions.

    A transaction that the block leaves open is rolled back.
    """
    try:
        reader = pool.acquire()
        try:
            yield reader
        finally:
            try:
                if reader.in_transaction:  # now, so that an interruption of release() leaves no snapshot
                    reader.execute("ROLLBACK")
            finally:
                pool.release(reader)
    except apsw.Error as error:
        raise from_reader(error) from error
