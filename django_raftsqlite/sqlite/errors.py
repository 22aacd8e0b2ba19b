"""How SQLite's failures are told apart: the statement's own error, or a fault of this node."""

from __future__ import annotations

import re

import apsw

from .free_space import described


class StatementError(Exception):
    """An error of a statement that is reported to its author.

    ``code`` (int) is SQLite's extended result code, or 0 if the error is not SQLite's (a parameter that does not
    bind). ``kind`` then says which PEP 249 class the driver raises: ``"sqlite"``, ``"binding"``, ``"unicode"``,
    ``"overflow"``, ``"function"`` or ``"unsupported"``.
    """

    def __init__(self, code: int, message: str, kind: str = "sqlite") -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.kind = kind

    @property
    def applied_code(self) -> int:
        """Its code where it is applied, which is never 0."""
        return self.code or apsw.SQLITE_RANGE

    @property
    def keeps(self) -> bool:
        """Return whether the changes that a failed statement had made by then may be kept within a transaction.

        OR FAIL and RAISE(FAIL) keep the rows before the one that failed, and invalid text is found only when it is
        returned. If the statement keeps nothing after all, it fails on every node alike, and changes nothing.
        """
        return self.kind == "unicode" or self.code & 0xFF == apsw.SQLITE_CONSTRAINT


class NodeFault(Exception):
    """This node cannot continue to apply: its disk, its memory or its file failed, not the statement.

    ``retry`` is true if the same entry may be tried again at once (BUSY, INTERRUPT). Only the codes on an allow-list
    are results of a statement; all others are faults of the node.
    """

    def __init__(self, message: str, *, retry: bool = False) -> None:
        super().__init__(message)
        self.retry = retry


class NotBatchable(Exception):
    """An entry needs a SQLite transaction of its own. Nothing of it was done, and its group may be committed."""


class MalformedEntry(NodeFault):
    """A committed log entry cannot be decoded: another version wrote it, or the log is damaged."""


class LostWrite(NodeFault):
    """The disk may lack what was written to the database: an fsync has failed."""


class Distrust(NodeFault):
    """The database file does not hold what the log led to, or may not: nothing may be read from it or applied to
    it.
    """


class ForeignWrite(Distrust):
    """Something else wrote to the database file, or put another file in its place.

    ``edited``: it committed something through SQLite, so that the file is whole. ``replaced``: it did not, and the
    -wal does not belong to what is there now.
    """

    def __init__(self, message: str, *, edited: bool = False, replaced: bool = False) -> None:
        super().__init__(message)
        self.edited = edited
        self.replaced = replaced


class Damaged(Distrust):
    """SQLite finds the database file damaged."""


MISSING_COLLATION = "no such collation sequence: "
MISSING = ("no such function: ", MISSING_COLLATION, "no such module: ")
"""How SQLite's message begins when a name is missing that registrars, not the log, must provide.

Further on, a message may quote anything: a search text, a JSON path.
"""


def convert_error(exc: BaseException) -> StatementError:
    """Return what ``exc``, raised by running a statement through APSW, means for the statement's author.

    MemoryError and everything that is not an Exception (KeyboardInterrupt...) is raised again: it is not an answer.
    """
    if isinstance(exc, StatementError):
        return exc
    if isinstance(exc, MemoryError) or not isinstance(exc, Exception):
        raise exc
    error = _converted(exc)
    error.__cause__ = exc
    return error


def _converted(exc: Exception) -> StatementError:
    # First: a user function may raise what APSW itself raises for a parameter.
    function = user_function(exc)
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


_OF_TEMPORARY_FILES = frozenset({apsw.SQLITE_FULL, apsw.SQLITE_IOERR_GETTEMPPATH})
"""What a statement fails with that finds no room, or no folder, for its temporary files."""

_KINDS: dict[str, tuple[type[Exception], ...]] = {
    "overflow": (OverflowError,),
    "unicode": (UnicodeError,),
    "binding": (TypeError, KeyError),
}


def user_function(exc: BaseException) -> str | None:
    """The name of the SQL function or collation that raised ``exc``; None when none did.

    APSW puts a frame of its own between the statement and the function (`user-defined-scalar-regexp`).
    """
    traceback = exc.__traceback__
    while traceback is not None:
        code = traceback.tb_frame.f_code
        found = _FRAME.match(code.co_name) if code.co_filename.startswith("src/") else None
        if found is not None:
            return found.group(1) or "window function or collation"
        traceback = traceback.tb_next
    return None


_FRAME = re.compile(r"user-defined-(?:scalar|aggregate(?:-step|-final)?)-(.+)|window-function-|Collation_callback")


def _described(exc: BaseException) -> str:
    return f"{type(exc).__name__}: {exc}"
