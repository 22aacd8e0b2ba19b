"""The counters behind a Connection's ``last_insert_rowid()``, ``changes()`` and ``total_changes()``.

SQLite's own counters are of no use here, because a Connection spreads its statements over many SQLite connections.
"""

from __future__ import annotations

from ..exceptions import NotSupportedError
from ..sqlite.determinism.functions import NO_ROW, PROVISIONAL
from ..sqlite.entry import Counts


def provisional_rowid(what: str) -> NotSupportedError:
    """Return the error for a way to read a rowid that its row may not keep."""
    return NotSupportedError(f"{what} is refused here: {PROVISIONAL}")


class Inserted:
    """The rowid of an inserted row.

    A revalidation of the transaction may assign a different rowid, as long as the application has not read the first
    one. Nothing keeps one that ``is_provisional``, so the application must not read it.
    """

    __slots__ = ("is_provisional", "rowid", "seen")

    def __init__(self, rowid: int, *, is_provisional: bool = False) -> None:
        self.rowid = rowid
        self.is_provisional = is_provisional
        self.seen = False

    def observe(self) -> int:
        """Return the rowid for the application to read. From now on, a rerun that gives a different rowid fails."""
        self.seen = True
        return self.rowid

    def again(self, rowid: int | None) -> bool:
        """Record the ``rowid`` that a rerun of the statement inserted.

        Return False if the rerun inserted no row, or if the application has already read a different rowid.
        """
        if rowid is None or (self.seen and rowid != self.rowid):
            return False
        self.rowid = rowid
        return True


class Counting:
    """The write counters of one Connection.

    ``total`` resembles :attr:`sqlite3.Connection.total_changes`, but omits rows changed by triggers and foreign key
    actions. Rows that were rolled back count, as in SQLite.
    """

    def __init__(self) -> None:
        self.inserted: Inserted | None = None
        self.changes = 0
        self.total = 0

    def wrote(self, rowcount: int, inserted: Inserted | None) -> None:
        """Record a finished INSERT, UPDATE or DELETE."""
        self.changes = rowcount
        self.total += rowcount
        self.inserted = inserted or self.inserted

    def continue_from(self, counts: Counts) -> None:
        """Take over the counters of an earlier connection."""
        self.inserted = Inserted(counts.rowid, is_provisional=counts.rowid == NO_ROW) if counts.rowid else None
        self.changes = counts.changes
        self.total = counts.total

    def counts(self) -> Counts:
        """Return the current counters, for a statement that may read them.

        The last rowid then counts as read by the application, so a revalidation may no longer change that rowid.
        """
        if self.inserted is not None:
            self.inserted.observe()
        return self.peek()

    def peek(self) -> Counts:
        """Return the current counters, for a statement that is not known to read them.

        They lack a provisional rowid, which the statement could read, or an INSERT could report as its own.
        """
        if (inserted := self.inserted) is None:
            return Counts(0, self.changes, self.total)
        return Counts(NO_ROW if inserted.is_provisional else inserted.rowid, self.changes, self.total)
