"""The tables in which services keep their data."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ...core.common.unhooked import UnhookedConnection

ENTRY_TIME = "(SELECT time FROM _raftsqlite_state)"
"""An SQL expression for reads: the log time, in milliseconds, of the newest entry that the read sees."""


class OwnTable:
    """A table that a service creates on first use. ``definitions`` is the SQL that creates the table and indexes.

    The methods' ``cursor`` argument is a Django cursor or an APSW connection.
    """

    def __init__(self, name: str, *definitions: str) -> None:
        self.name = name
        self.statements: list[tuple[str, tuple[Any, ...]]] = [(sql, ()) for sql in definitions]
        """The CREATE statements as (SQL, parameters) pairs, ready to be queued as a batch."""
        self.lookup = f"SELECT 1 FROM sqlite_schema WHERE name = '{name}'"
        """A query that returns a row if the table exists."""

    def is_missing(self, error: BaseException) -> bool:
        """Return whether a statement failed because the table does not exist, as after a restore."""
        return f"no such table: {self.name}" in str(error)

    def exists(self, cursor: Any) -> bool:
        return bool(cursor.execute(self.lookup).fetchall())

    def create(self, cursor: Any) -> None:
        """Create the table and its indexes, within the cursor's transaction if one is open."""
        for sql, _ in self.statements:
            cursor.execute(sql)


def memory_database(clock: Callable[[], int]) -> UnhookedConnection:
    """Open a private database for tests, in which `raftsqlite_time()` and :data:`ENTRY_TIME` follow ``clock``."""
    connection = UnhookedConnection(":memory:")
    connection.create_scalar_function("raftsqlite_time", lambda *_: clock(), 0)
    connection.execute("CREATE VIEW _raftsqlite_state AS SELECT raftsqlite_time() AS time")
    return connection
