"""The PEP 249 module of the replicated database, which Django's backend uses as its ``Database``."""

from __future__ import annotations

from collections.abc import Callable
from os import PathLike
from pathlib import Path

import apsw

from .core.driver.connection import Connection
from .core.driver.cursor import Cursor
from .core.driver.freshness import CURRENT, Freshness
from .core.driver.types import (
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
from .core.exceptions import (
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
from .core.node.api import Node, NodeConfig
from .core.sqlite.supported import require_supported_apsw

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
    require_supported_apsw()
    if not isinstance(config, NodeConfig):
        config = NodeConfig(name=Path(config), address="localhost", peers=("localhost",))
    opened = node
    if opened is None:
        from .core.node.registry import open_node  # noqa: PLC0415 - a caller with its own node needs no consensus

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
