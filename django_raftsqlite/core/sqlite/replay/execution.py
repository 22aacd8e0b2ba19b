"""The execution of one statement. Dry runs and the replay of the log share this code, so results match."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache, partial
from itertools import islice

import apsw

from ..determinism import clock
from ..determinism.connections import SQLiteConnection
from ..determinism.vfs import raise_dropped
from ..entry import Column, Parameters, Result, Row, Statement, new_packer
from ..errors import MISSING, MISSING_COLLATION, StatementError, replayed_error
from ..tables import forget_own_statistics
from ..text import MAX_CACHED_LENGTH, QUERIES, traits

Description = tuple[tuple[str, str], ...]

# Errors that depend only on the statement and the data, on every machine (https://sqlite.org/rescode.html).
_RESULTS = frozenset(
    {apsw.SQLITE_ERROR, apsw.SQLITE_CONSTRAINT, apsw.SQLITE_MISMATCH, apsw.SQLITE_RANGE, apsw.SQLITE_TOOBIG}
)
# A virtual table rejects a statement: FTS5's 'integrity-check' and 'delete', or a write to an R-Tree during a read.
_EXTENDED_RESULTS = frozenset({apsw.SQLITE_CORRUPT_VTAB, apsw.SQLITE_LOCKED_VTAB})
# Exceptions that a user function raises because of the machine or the stack depth, not because of the arguments.
_MACHINE = (MemoryError, RecursionError, OSError, ImportError, SystemError)


class RowHash:
    """A running hash of rows, which does not depend on how many rows are added at a time."""

    def __init__(self, rows: Iterable[Row] = ()) -> None:
        self._hash = hashlib.blake2b(digest_size=16)
        self._count = 0
        self.add(rows)

    def add(self, rows: Iterable[Row]) -> None:
        """Add further rows."""
        for packed in map(new_packer().pack, rows):
            self._hash.update(packed)
            self._count += 1

    def row(self) -> Row:
        """Return the number of the rows, and their hash."""
        return self._count, self._hash.digest()


def run(connection: SQLiteConnection, statement: Statement, hashed_rows: int | None = None) -> Result:
    """Run one statement to completion, and return all rows, or the :class:`RowHash` of a query's first rows.

    SQL's time and random functions use the time and seed stored in the statement, so all nodes get the same values.
    Exceptions from APSW and from user functions propagate.
    """
    sql, parameters, moment, seed = statement[:4]
    kind = traits(sql)
    described: list[Description] = []
    cursor = connection.cursor()
    clock.enter(moment, seed)
    try:
        if statement.counts is not None:
            connection.counters.continue_from(statement.counts)
        # A cached statement notices a new schema only at the first step, so a query is described after that step. An
        # empty result requires preparing the query again. Other statements do not allow that, and are described
        # first.
        query = kind.may_return and kind.verb in QUERIES
        if kind.may_return and not query:
            cursor.exec_trace = partial(_note_columns, described, True)
        cursor.execute(sql, parameters)
        if query:
            try:
                described.append(cursor.get_description())
            except apsw.ExecutionCompleteError:
                described.append(describe(connection, sql, parameters))
        if hashed_rows is not None:
            rows = [RowHash(islice(cursor, hashed_rows)).row()]
            cursor.close(True)
        else:  # Fetch all rows, because SQLite runs a statement only as far as the rows are fetched.
            rows = cursor.fetchall()
    except BaseException:
        cursor.close(True)  # otherwise the statement stays active for as long as the traceback is referenced
        raise
    finally:
        clock.leave()
        if statement.counts is not None:
            connection.counters.end_statement()
        raise_dropped()
    if kind.verb == "ANALYZE":
        with connection.counters.uncounted():
            forget_own_statistics(connection)
    columns = (_kept_columns if len(sql) <= MAX_CACHED_LENGTH else _columns)(described[0]) if described else None
    if not kind.dml:
        return Result(columns, rows)
    changes = connection.changes()
    return Result(columns, rows, changes, connection.counters.inserted() if kind.insert and changes else None)


def describe(connection: SQLiteConnection, sql: str, parameters: Parameters) -> Description:
    """Return the column names and declared types of a query that has just run, without running the query again."""
    described: list[Description] = []
    cursor = connection.cursor()
    cursor.exec_trace = partial(_note_columns, described, False)
    try:
        with suppress(apsw.ExecTraceAbort):
            cursor.execute(sql, parameters)
    finally:
        cursor.close(True)
    return described[0] if described else ()


def _note_columns(described: list[Description], runs: bool, cursor: apsw.Cursor, *_: object) -> bool:
    if description := cursor.get_description():
        described.append(description)
    return runs


def _columns(description: Description) -> tuple[Column, ...] | None:
    return tuple(Column(*column) for column in description) or None


_kept_columns = lru_cache(maxsize=256)(_columns)


def result_of(exc: BaseException, *, tried: bool = True) -> StatementError | None:
    """Convert a statement's exception to a StatementError if all nodes would raise it, and otherwise return None.

    None means that this node is at fault. Only errors on an allow-list count as the same on all nodes, such as a
    constraint violation, a parameter that cannot be bound, or an exception from a registered function.

    A missing function, collation or module is a fault of this node's settings, because the name existed on the node
    that sent the statement. ``tried`` is false under old protocol versions, whose senders did not check the
    collations in triggers. A missing collation then counts as the statement's error, since every node may lack it.
    """
    if isinstance(exc, _MACHINE) or not isinstance(exc, Exception):
        return None
    error = replayed_error(exc)
    if error.kind == "function":
        return error
    if error.kind != "sqlite":
        return StatementError(error.applied_code, error.message, error.kind)
    primary = error.code & 0xFF
    missing = primary == apsw.SQLITE_ERROR and error.message.startswith(MISSING)
    if missing and not tried and error.message.startswith(MISSING_COLLATION):
        return error
    known = error.code in _EXTENDED_RESULTS or (primary in _RESULTS and not missing)
    return error if known else None
