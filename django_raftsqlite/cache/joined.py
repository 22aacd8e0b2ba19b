"""Cache writes as part of the caller's transaction.

A transaction that has written to the cache's own database holds its write lease. No other write is applied until the
transaction ends, so a write that went through the queue would wait for its own author.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any

import apsw

from ..gateway import ENTRY_TIME, Result
from ..gateway.connections import OpenTransaction
from .owed import Key
from .statements import ENTRIES, Asked


def matches(key: str, globs: Iterable[str]) -> bool:
    """Return whether a key matches one of SQLite's GLOB patterns, for which a text ends at NUL."""
    return any(apsw.strglob(glob.partition("\0")[0], key.partition("\0")[0]) == 0 for glob in globs)


class Joined:
    """The cache as one transaction sees it, for the thread of that transaction. Raises django.db's exceptions.

    ``keys`` and ``globs`` (space and pattern) say which entries the transaction has written. Only those need to be
    read from it: a thread that polls any other key leaves the transaction idle, so that other writers get a turn.
    """

    def __init__(self, transaction: OpenTransaction, now: Callable[[], int]) -> None:
        self.transaction = transaction
        self.keys: set[Key] = set()
        self.globs: set[tuple[str, str]] = set()
        self._now = now

    def has(self, space: str, key: str | None) -> bool:
        """Return whether the transaction has written this entry."""
        globs = (glob for where, glob in self.globs if where == space)
        return (space, key) in self.keys or (key is not None and matches(key, globs))

    def look(self, sql: str, values: tuple[Any, ...]) -> list[Any]:
        """Return the rows of a SELECT, or none if there is no table."""
        try:
            return list(self._run(sql, values, self._now()).rows)
        except Exception as error:
            if not ENTRIES.is_missing(error):
                raise
            return []

    def execute(self, statements: Sequence[Asked], keys: Collection[Key]) -> list[Result]:
        self.keys.update(keys)
        now = self._now()
        return [self._run(sql, values, now) for sql, values in statements]

    def _run(self, sql: str, values: tuple[Any, ...], now: int) -> Result:
        # A transaction has no log entry yet, and must get the same answers if it is run again.
        return self.transaction.run(
            sql.replace("raftsqlite_time()", f"({now})").replace(ENTRY_TIME, f"({now})"), values
        )
