"""How a statement is run: the same way on scratch and on the apply connection, so that results can be compared."""

from __future__ import annotations

from contextlib import suppress
from functools import lru_cache, partial

import apsw

from ..determinism import clock
from ..determinism.connections import Connection
from ..entry import Column, Parameters, Result, Statement
from ..errors import MISSING, MISSING_COLLATION, StatementError, convert_error
from ..tables import forget_own_statistics
from ..text import LONGEST_KEPT, QUERIES, traits

Description = tuple[tuple[str, str], ...]

# https://sqlite.org/rescode.html. Errors that follow from the statement and the data alone, on every machine.
_RESULTS = frozenset(
    {apsw.SQLITE_ERROR, apsw.SQLITE_CONSTRAINT, apsw.SQLITE_MISMATCH, apsw.SQLITE_RANGE, apsw.SQLITE_TOOBIG}
)
# A virtual table's refusals of a statement: FTS5's 'integrity-check' and 'delete', R-Tree's change while it is read.
_EXTENDED_RESULTS = frozenset({apsw.SQLITE_CORRUPT_VTAB, apsw.SQLITE_LOCKED_VTAB})
# What a user function raises because of the machine or the depth of its caller's stack, not of its arguments.
_MACHINE = (MemoryError, RecursionError, OSError, ImportError, SystemError)


def run(connection: Connection, statement: Statement) -> Result:
    """Run one statement to its end under its own clock and seed, and keep all its rows.

    Raises what APSW, or a user function, raises.
    """
    sql, parameters, moment, seed = statement[:4]
    kind = traits(sql)
    described: list[Description] = []
    cursor = connection.cursor()
    clock.enter(moment, seed)
    if statement.counts is not None:
        connection.counters.continue_from(statement.counts)
    try:
        # A cached statement learns of a new schema at its first step, so a query is described after that. Other
        # statements cannot be prepared a second time, which an empty result needs.
        query = kind.may_return and kind.verb in QUERIES
        if kind.may_return and not query:
            cursor.exec_trace = partial(_note_columns, described, True)
        cursor.execute(sql, parameters)
        if query:
            try:
                described.append(cursor.get_description())
            except apsw.ExecutionCompleteError:
                described.append(describe(connection, sql, parameters))
        # To the end: SQLite runs a statement only as far as its rows are asked for.
        rows = cursor.fetchall()
    except BaseException:
        cursor.close(True)  # else the statement continues for as long as anybody keeps the traceback
        raise
    finally:
        clock.leave()
        if statement.counts is not None:
            connection.counters.end_statement()
    if kind.verb == "ANALYZE":
        with connection.counters.uncounted():
            forget_own_statistics(connection)
    columns = (_kept_columns if len(sql) <= LONGEST_KEPT else _columns)(described[0]) if described else None
    if not kind.dml:
        return Result(columns, rows)
    changes = connection.changes()
    return Result(columns, rows, changes, connection.counters.inserted() if kind.insert and changes else None)


def describe(connection: Connection, sql: str, parameters: Parameters) -> Description:
    """Names and declared types of the columns of a query that has just run. It is not run again."""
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
    """The error as a result that every node gets alike; None where it is this machine's own trouble.

    An allow-list: what is not known to follow from the log is a fault of the node. A parameter that does not
    bind follows from it (the author was to refuse it), and so does what a registered function raises. A name that is
    missing here was there on the author's node, so it is this node's settings that lack it; but a collation in a
    trigger, which nobody looked for before statements were ``tried``, may be missing everywhere.
    """
    if isinstance(exc, _MACHINE) or not isinstance(exc, Exception):
        return None
    error = convert_error(exc)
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
