"""Counts what a Connection has written, for `last_insert_rowid()`, `changes()` and `total_changes()`.

Its statements run on many SQLite connections, none of which has seen all of them.
"""

from __future__ import annotations

from ..sqlite.entry import Counts


class Inserted:
    """The rowid of a row that was inserted.

    A transaction that is run again may give another one to the row, as long as nobody has looked.
    """

    __slots__ = ("_rowid", "_seen")

    def __init__(self, rowid: int) -> None:
        self._rowid = rowid
        self._seen = False

    def observe(self) -> int:
        """The rowid, which stays the same from now on, or the transaction fails."""
        self._seen = True
        return self._rowid

    def again(self, rowid: int | None) -> bool:
        """The statement was run again, and inserted ``rowid``. Whether that contradicts nobody."""
        if rowid is None or (self._seen and rowid != self._rowid):
            return False
        self._rowid = rowid
        return True


class Counting:
    """Counts the writes of a Connection.

    Like :attr:`sqlite3.Connection.total_changes`, but without the rows that triggers and foreign key actions changed.
    Rows that were rolled back count, as in SQLite.
    """

    def __init__(self) -> None:
        self.inserted: Inserted | None = None
        self.changes = 0
        self.total = 0

    def wrote(self, rowcount: int, inserted: Inserted | None) -> None:
        """An INSERT, UPDATE or DELETE is over; with 0 rows where it failed."""
        self.changes = rowcount
        self.total += rowcount
        self.inserted = inserted or self.inserted

    def counts(self) -> Counts:
        """Return the numbers for a statement that asks now."""
        return Counts(0 if self.inserted is None else self.inserted.observe(), self.changes, self.total)
