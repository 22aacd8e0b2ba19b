"""The exceptions that applications catch: the driver's operational errors as subclasses of Django's.

::

    django.db.OperationalError
    ├── Unavailable             no leader, no quorum, or too slow; surely not executed
    ├── LeaseTimeout            "database is locked"
    ├── TransactionConflict     rolled back because of a concurrent one; may be retried as a whole
    ├── CommitOutcomeUnknown    it may or may not have been committed
    ├── WriteAborted            no member could apply it; nothing of it is kept
    ├── LockTimeout             another process has the lock
    ├── LockLost                the lock is not held any more
    └── HostLost                the process that hosted this machine's node ended before it answered

Each class also inherits from the driver's class of the same name in :mod:`~.exceptions`, so either one catches it.
"""

from __future__ import annotations

import re
from types import TracebackType
from typing import Any

from django.db.utils import DatabaseErrorWrapper, Error, NotSupportedError, OperationalError, ProgrammingError

from .core import exceptions
from .core.sqlite.errors import MISSING_COLLATION

__all__ = [
    "DJANGO_CLASS",
    "CommitOutcomeUnknown",
    "ErrorWrapper",
    "HostLost",
    "LeaseTimeout",
    "LockLost",
    "LockTimeout",
    "TransactionConflict",
    "Unavailable",
    "WriteAborted",
]


class Unavailable(OperationalError, exceptions.Unavailable):
    """The cluster could not take the request before its deadline, and certainly did not execute it.

    ``reason`` (str) is ``"no leader"``, ``"no quorum"``, ``"too slow"``, ``"full"``, ``"stuck"``, ``"failed"`` or
    ``"suspect"``.
    """

    reason: str = ""  # type: ignore[assignment]

    def __init__(self, *args: object) -> None:
        Exception.__init__(self, *args)  # the driver's constructor requires a reason, and Django's does not


class LeaseTimeout(OperationalError, exceptions.LeaseTimeout):
    """Another transaction held the write lock or a row lock until the deadline ("database is locked")."""


class TransactionConflict(OperationalError, exceptions.TransactionConflict):
    """The transaction was rolled back because of a concurrent one; it can be retried as a whole."""


class CommitOutcomeUnknown(OperationalError, exceptions.CommitOutcomeUnknown):
    """The deadline passed while a write was under way: it may have been committed, or may still be."""


class WriteAborted(OperationalError, exceptions.WriteAborted):
    """No member could apply the write, so the cluster aborted it. Do not retry it unchanged."""


class LockTimeout(OperationalError, exceptions.LockTimeout):
    """Another process held the lock for longer than ``wait``."""


class LockLost(OperationalError, exceptions.LockLost):
    """The lock is no longer held, and the writes that needed it were not committed."""


class HostLost(OperationalError, exceptions.HostLost):
    """The process that hosted this machine's node ended before it answered; the next query uses its successor."""


DJANGO_CLASS: dict[type[BaseException], type[OperationalError]] = {
    exceptions.Unavailable: Unavailable,
    exceptions.LeaseTimeout: LeaseTimeout,
    exceptions.TransactionConflict: TransactionConflict,
    exceptions.CommitOutcomeUnknown: CommitOutcomeUnknown,
    exceptions.WriteAborted: WriteAborted,
    exceptions.LockTimeout: LockTimeout,
    exceptions.LockLost: LockLost,
    exceptions.HostLost: HostLost,
}
"""Maps each of the driver's classes to the class that reaches the application."""


class ErrorWrapper(DatabaseErrorWrapper):
    """Translates the driver's errors as Django does, but keeps our subclasses of OperationalError."""

    wrapper: Any

    def __exit__(
        self, exc_type: type[BaseException] | None, exc_value: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if exc_type is None or issubclass(exc_type, Error):  # an inner wrapper has already translated it
            return
        if exc_type is exceptions.OperationalError and getattr(self.wrapper, "compatibility", None) == "postgresql":
            _raise_as_postgresql(exc_value)
        django_class = next(filter(None, map(DJANGO_CLASS.get, exc_type.__mro__)), None)
        if django_class is None or exc_value is None:
            super().__exit__(exc_type, exc_value, traceback)
            return
        error: Any = django_class(*exc_value.args)
        if isinstance(exc_value, exceptions.Unavailable):
            error.reason = exc_value.reason
        self.wrapper.errors_occurred = True
        raise error.with_traceback(traceback) from exc_value


_ABOUT_TEXT = re.compile(
    r"no such (table|column|function|index|view|window)|(misuse of|aggregate functions are not|ambiguous column name)"
    r"|near \".*\": syntax error|unrecognized token|incomplete input|wrong number of arguments|duplicate column name"
    r"|table .* has no column named|(table|index|view) .* already exists|ON CONFLICT clause does not match",
    re.DOTALL,
)
"""The beginnings of SQLite's messages for which PostgreSQL raises ProgrammingError. They all have one error code."""


def _raise_as_postgresql(error: BaseException | None) -> None:
    """Raise the class that PostgreSQL has for one of SQLite's errors, if that is not OperationalError."""
    if getattr(error, "sqlite_errorname", None) == "SQLITE_ERROR" and _ABOUT_TEXT.match(str(error)):
        raise ProgrammingError(str(error)) from error
    if str(error).startswith(MISSING_COLLATION):
        raise NotSupportedError(
            f"The collation {str(error).removeprefix(MISSING_COLLATION)!r} is not supported here. docs/postgresql.md "
            "lists those for Collate() and db_collation in the PostgreSQL setup. "
            'To register another one on every node, use OPTIONS["functions"].'
        ) from error
