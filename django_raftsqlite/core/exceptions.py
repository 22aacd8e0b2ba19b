"""The exceptions of all layers, in the hierarchy of PEP 249.

::

    Exception
    ├── Warning
    └── Error
        ├── InterfaceError
        └── DatabaseError
            ├── DataError
            ├── OperationalError
            │   ├── Unavailable             no leader, no quorum, or too slow
            │   ├── LeaseTimeout            "database is locked"
            │   ├── TransactionConflict     the transaction may be retried
            │   ├── CommitOutcomeUnknown    it may or may not have been committed
            │   ├── WriteAborted            no member could apply it; nothing of it is kept
            │   ├── LockTimeout             another process has the lock
            │   ├── LockLost                the lock is not held any more
            │   └── HostLost                the process that hosted the node ended
            ├── IntegrityError
            ├── InternalError
            ├── ProgrammingError
            └── NotSupportedError

This module imports nothing, so that every layer may raise what a caller can catch. The ORM raises the classes of
``django.db`` and :mod:`~.errors` instead. The latter inherit from the eight subclasses of OperationalError above.
"""

from __future__ import annotations

from typing import Literal

__all__ = [
    "CommitOutcomeUnknown",
    "DataError",
    "DatabaseError",
    "Error",
    "HostLost",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "LeaseTimeout",
    "LockLost",
    "LockTimeout",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "TransactionConflict",
    "Unavailable",
    "Warning",
    "WriteAborted",
]


class Warning(Exception):  # noqa: A001, N818, RUF100 - the name is PEP 249's
    """Something the caller should know, such as truncated data."""


class Error(Exception):
    """The base of all errors of this driver.

    ``sqlite_errorcode`` (int, SQLite's extended result code) and ``sqlite_errorname`` (str, such as
    ``"SQLITE_CONSTRAINT_UNIQUE"``) are set where SQLite gave a code, as on :mod:`sqlite3`.
    """

    sqlite_errorcode: int
    sqlite_errorname: str


class InterfaceError(Error):
    """The driver was misused."""


class DatabaseError(Error):
    """An error of the database."""


class DataError(DatabaseError):
    """A value is out of range or too big."""


class OperationalError(DatabaseError):
    """An operation failed, not necessarily through the programmer's fault."""


class IntegrityError(DatabaseError):
    """A constraint failed."""


class InternalError(DatabaseError):
    """The database is in a state it should not be in."""


class ProgrammingError(DatabaseError):
    """The statement, or the way the driver was called, is wrong."""


class NotSupportedError(DatabaseError):
    """Something a replicated SQLite database cannot do."""


class Unavailable(OperationalError):
    """The cluster could not accept the request before its deadline, and has certainly not executed it.

    ===============  ======================================================================================
    ``reason``       meaning
    ===============  ======================================================================================
    ``"no leader"``  none is known
    ``"no quorum"``  a majority of the members is not in reach
    ``"too slow"``   there is a leader, but no answer in time
    ``"full"``       too few voters have room on their disks; the message names them
    ``"stuck"``      this node cannot apply what is committed, and keeps trying; the message has the reason
    ``"failed"``     this node stopped itself; the message has the reason
    ``"suspect"``    its content differs from the cluster's, or may differ: it serves no reads either
    ===============  ======================================================================================
    """

    long_outage = False
    """Whether the node has been without a working leader for so long that its calls no longer wait for one."""

    def __init__(
        self,
        message: str,
        reason: Literal["no leader", "no quorum", "too slow", "full", "stuck", "failed", "suspect"],
    ) -> None:
        super().__init__(message)
        self.reason = reason


class LeaseTimeout(OperationalError):
    """database is locked: another transaction held the write lease until the deadline."""


class TransactionConflict(OperationalError):
    """The transaction was rolled back because of a concurrent one; it can be retried as a whole."""


class CommitOutcomeUnknown(OperationalError):
    """The deadline passed while a write was under way: it may or may not have been committed."""


class WriteAborted(OperationalError):
    """No member could apply the write, so the cluster aborted it. Nothing of it is kept; the message has the cause.

    Do not retry it unchanged: each attempt holds up all other writes.
    """


class LockTimeout(OperationalError):
    """Another process held the lock for longer than ``wait``."""


class LockLost(OperationalError):
    """The lock is no longer held, and the writes that needed it were not committed."""


class HostLost(OperationalError):
    """The process that hosted this machine's node ended before it answered."""
