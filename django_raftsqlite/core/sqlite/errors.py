"""The two kinds of SQLite failure: an error of the statement, and a fault of this node."""

from __future__ import annotations

import re
from traceback import walk_tb
from types import TracebackType
from typing import Any

import apsw

from ..common.interruptions import raise_if_interruption
from ..exceptions import DataError, Error, NotSupportedError, ProgrammingError
from .free_space import described


class StatementError(Exception):
    """An error of a statement, which is reported to the code that issued the statement.

    ``code`` is SQLite's extended result code, or 0 if the error is not SQLite's, as when a parameter cannot be bound.
    ``kind`` then selects the PEP 249 class that the driver raises. The kinds are ``"sqlite"``, ``"binding"``,
    ``"unicode"``, ``"overflow"``, ``"function"`` and ``"unsupported"``.

    ``access_set`` is set if a write has collided with an existing row in a dry run. Another transaction may be
    changing that row, so the error is final only once the lock manager has answered the requests in the access set.
    """

    access_set: Any = None

    def __init__(self, code: int, message: str, kind: str = "sqlite") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.kind = kind

    @property
    def applied_code(self) -> int:
        """The code to record in outcomes and digests: ``code``, or SQLITE_RANGE if SQLite gave no code."""
        return self.code or apsw.SQLITE_RANGE

    @property
    def keeps(self) -> bool:
        """Whether the failed statement may have left changes behind, which the transaction can still commit.

        OR FAIL and RAISE(FAIL) keep the rows before the failing row. Invalid UTF-8 is detected only when a row is
        returned, after the write. A false positive is harmless: the statement is replicated, and fails in the same
        way on every node.
        """
        return self.kind == "unicode" or self.code & 0xFF == apsw.SQLITE_CONSTRAINT


UNKNOWN_SYNTAX = "malformed database schema"  # SQLite's message for damage, and for the syntax of a later version


class NodeFault(Exception):
    """A failure of this node's disk, memory or database file, which stops the node from applying entries.

    While an entry is applied, any SQLite error that is not on an allow-list of statement errors becomes a NodeFault.
    ``retry`` is true if the same entry may be tried again at once (BUSY, INTERRUPT).
    """

    def __init__(self, message: str, *, retry: bool = False) -> None:
        super().__init__(message)
        self.retry = retry


class NotBatchable(Exception):
    """The entry was not applied, because it needs its own SQLite transaction. The open batch can be committed."""


class MalformedEntry(NodeFault):
    """A committed log entry cannot be decoded: another version wrote it, or the log is damaged."""


class LostWrite(NodeFault):
    """An fsync has failed, so the disk may lack data that was written to the database."""


class Distrust(NodeFault):
    """The database file may not match the log, so the node must neither read the file nor apply entries."""


class ForeignWrite(Distrust):
    """Another program wrote to the database file, or replaced the file.

    ``edited`` means that the program committed through SQLite, so the file is consistent.
    """

    def __init__(self, message: str, *, edited: bool = False) -> None:
        super().__init__(message)
        self.edited = edited


class Damaged(Distrust):
    """SQLite reports that the database file is corrupt."""


MISSING_COLLATION = "no such collation sequence: "
MISSING = ("no such function: ", MISSING_COLLATION, "no such module: ")
"""The prefixes of SQLite's messages about a missing function, collation or module.

Each node's settings provide these, so the error may not occur on other nodes. Match only the start of a message,
because the rest may quote user input, such as a search text or a JSON path.
"""


def convert_error(exc: BaseException) -> StatementError:
    """Convert an exception that APSW raised while running a statement into a StatementError.

    MemoryError and interruptions are not results of the statement, and are raised again.
    """
    # A TimeoutError may be a SQL function's own, so it does not count as the caller's time limit here.
    raise_if_interruption(exc, foreign=True)
    return replayed_error(exc)


def replayed_error(exc: BaseException) -> StatementError:
    """Convert an exception as :func:`convert_error` does, on a thread that no caller can interrupt."""
    if isinstance(exc, StatementError):
        return exc
    if isinstance(exc, MemoryError) or not isinstance(exc, Exception):
        raise exc
    error = _converted(exc)
    error.__cause__ = exc
    return error


def _converted(exc: Exception) -> StatementError:
    # Check for a user function first, because a function may raise the same exceptions as APSW's parameter binding.
    function = user_function(exc)
    if (
        function is not None
        and (function.startswith(POSTGRESQL_PREFIXES) or _is_ours(exc.__traceback__))
        and isinstance(exc, Error)
        and type(exc) in POSTGRESQL_CODES
    ):
        return StatementError(POSTGRESQL_CODES[type(exc)], str(exc), "function")
    if function is not None:
        message = f"user-defined function {function} raised {_described(exc)}"
        return StatementError(apsw.SQLITE_ERROR, message, "function")
    if isinstance(exc, apsw.Error):
        code = getattr(exc, "extendedresult", None)
        if code in _OF_TEMPORARY_FILES:
            return StatementError(code, f"{exc} ({described()})")
        return StatementError(0, str(exc), "binding") if code is None else StatementError(code, str(exc))
    for kind, classes in _KINDS.items():
        if isinstance(exc, classes):
            return StatementError(0, f"no value for parameter {exc}" if isinstance(exc, KeyError) else str(exc), kind)
    return StatementError(apsw.SQLITE_ERROR, _described(exc), "function")


POSTGRESQL_PREFIXES = ("pg1_", "pg2_", "pg3_")
"""The beginnings of the names of the SQL functions that compute PostgreSQL's answers."""
POSTGRESQL_MODULES = "django_raftsqlite.backend.functions."
POSTGRESQL_CODES: dict[type[Error], int] = {
    error: apsw.SQLITE_ERROR | number << 8
    for number, error in enumerate((DataError, NotSupportedError, ProgrammingError), start=200)
}
"""The exceptions of those functions that reach the application, each with an extended code that SQLite lacks."""

_OF_TEMPORARY_FILES = frozenset({apsw.SQLITE_FULL, apsw.SQLITE_IOERR_GETTEMPPATH})
"""The error codes of a statement that finds no disk space, or no folder, for temporary files."""

_KINDS: dict[str, tuple[type[Exception], ...]] = {
    "overflow": (OverflowError,),
    "unicode": (UnicodeError,),
    "binding": (TypeError, KeyError),
}


def user_function(exc: BaseException) -> str | None:
    """Return the name of the SQL function or collation that raised ``exc``, or None if the source is different.

    APSW inserts a traceback frame between the statement and the function, such as `user-defined-scalar-regexp`.
    """
    traceback = exc.__traceback__
    while traceback is not None:
        code = traceback.tb_frame.f_code
        match = _FRAME.match(code.co_name) if code.co_filename.startswith("src/") else None
        if match is not None:
            return match.group(1) or _unnamed(traceback)
        traceback = traceback.tb_next
    return None


def _unnamed(traceback: TracebackType) -> str:
    """Describe a window function or a collation, whose name APSW omits. Its module shows whether it is ours."""
    return "pg1_*" if _is_ours(traceback) else "window function or collation"


def _is_ours(traceback: TracebackType | None) -> bool:
    return any(frame.f_globals.get("__name__", "").startswith(POSTGRESQL_MODULES) for frame, _ in walk_tb(traceback))


_FRAME = re.compile(r"user-defined-(?:scalar|aggregate(?:-step|-final)?)-(.+)|window-function-|Collation_callback")


def _described(exc: BaseException) -> str:
    return f"{type(exc).__name__}: {exc}"
