"""A PEP 249 driver for the replicated database, built on APSW. Django's backend uses it as its ``Database`` module.

- ``connection.py`` and ``cursor.py``: PEP 249's Connection and Cursor.
- ``executor.py``: routes each statement to a local reader, to the open transaction, or to the node.
- ``reading.py``: runs reads on this node's file, and streams long results.
- ``spool.py``: keeps the unread rows of a long SELECT out of memory.
- ``freshness.py``: the read levels, and the wait that each level requires.
- ``transaction.py``: what all transactions share. ``activity.py``: a transaction's id, age and work.
- ``serializable.py``: a serializable transaction, with a drawing of its states.
- ``script.py``: records a transaction's statements and results, so that the transaction can be revalidated.
- ``read_committed/``: transactions whose statements each see the newest state.
- ``locking/``: a transaction's row locks and write set.
- ``pinning.py``: rewrites an INSERT so that a revalidation returns the same ids.
- ``functions.py``: tracks the functions, collations and extensions that only some SQLite connections have.
- ``capabilities.py``: refuses writes that another member would compute differently.
- ``counting.py``: the counters behind ``last_insert_rowid()``, ``changes()`` and ``total_changes()``.
- ``types.py``: adapters for parameters, and converters for results.
- ``literals.py``: inlines parameters when a statement has more than SQLite accepts.
- ``errors.py``: converts the errors of SQLite and APSW to PEP 249's exceptions.
- ``waiting/``: each mode's policy, each statement's deadline, and the warning about long waits.
- ``slow.py``: the log of slow statements.
- ``dump.py``: the implementation of ``iterdump()`` and ``backup()``.
"""

from __future__ import annotations

from collections.abc import Callable
from os import PathLike
from pathlib import Path

import apsw

from ..exceptions import (
    CommitOutcomeUnknown,
    DatabaseError,
    DataError,
    Error,
    HostLost,
    IntegrityError,
    InterfaceError,
    InternalError,
    LeaseTimeout,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    TransactionConflict,
    Unavailable,
    Warning,
)
from ..node.api import Node, NodeConfig
from .connection import Connection
from .cursor import Cursor
from .freshness import CURRENT, Freshness
from .types import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    Binary,
    Date,
    DateFromTicks,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
    register_adapter,
    register_converter,
    text_converter,
)

apilevel = "2.0"
threadsafety = 2  # Threads may share the module and connections, but not cursors.
paramstyle = "qmark"
sqlite_version = apsw.sqlite_lib_version()
"""The version of APSW's SQLite library, which runs all statements."""
sqlite_version_info = tuple(int(part) for part in sqlite_version.split("."))

SQLITE_LIMIT_LENGTH = apsw.SQLITE_LIMIT_LENGTH
SQLITE_LIMIT_SQL_LENGTH = apsw.SQLITE_LIMIT_SQL_LENGTH
SQLITE_LIMIT_COLUMN = apsw.SQLITE_LIMIT_COLUMN
SQLITE_LIMIT_EXPR_DEPTH = apsw.SQLITE_LIMIT_EXPR_DEPTH
SQLITE_LIMIT_COMPOUND_SELECT = apsw.SQLITE_LIMIT_COMPOUND_SELECT
SQLITE_LIMIT_VARIABLE_NUMBER = apsw.SQLITE_LIMIT_VARIABLE_NUMBER


def connect(
    config: NodeConfig | str | PathLike[str],
    *,
    node: Node | None = None,
    timeout: float | None = None,
    reads: Callable[[], Freshness] | None = None,
    transaction_mode: str | None = None,
    isolation_level: str | None = None,
    committed: Callable[[], None] | None = None,
    slow_statement: float | None = None,
) -> Connection:
    """Connect to the database of one node, which this process hosts or attaches to.

    If ``config`` is a path, the database is a cluster of one node. If ``node`` is given, use that node instead of
    opening one. ``timeout`` (seconds) defaults to the timeout in ``config``. See :class:`Connection` for ``reads``,
    ``transaction_mode``, ``isolation_level``, ``committed`` and ``slow_statement``. Without ``reads``, every read is
    current. Raise OperationalError if the node cannot be opened.
    """
    if not isinstance(config, NodeConfig):
        config = NodeConfig(name=Path(config), address="localhost", peers=("localhost",))
    opened = node
    if opened is None:
        from ..node.registry import open_node  # noqa: PLC0415 - a caller with its own node needs no consensus

        opened = open_node(config)
    return Connection(
        opened,
        timeout=config.timeout if timeout is None else timeout,
        reads=reads or (lambda: CURRENT),
        transaction_mode=transaction_mode,
        isolation_level=isolation_level,
        committed=committed,
        slow_statement=slow_statement,
    )


__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "ROWID",
    "SQLITE_LIMIT_COLUMN",
    "SQLITE_LIMIT_COMPOUND_SELECT",
    "SQLITE_LIMIT_EXPR_DEPTH",
    "SQLITE_LIMIT_LENGTH",
    "SQLITE_LIMIT_SQL_LENGTH",
    "SQLITE_LIMIT_VARIABLE_NUMBER",
    "STRING",
    "Binary",
    "CommitOutcomeUnknown",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "HostLost",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "LeaseTimeout",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "TransactionConflict",
    "Unavailable",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "register_adapter",
    "register_converter",
    "sqlite_version",
    "sqlite_version_info",
    "text_converter",
    "threadsafety",
]
