"""The counters behind a Connection's ``last_insert_rowid()``, ``changes()`` and ``total_changes()``.

SQLite's own counters are of no use here, because a Connection spreads its statements over many SQLite connections.
"""

from __future__ import annotations

import warnings

from ..sqlite.entry import Counts
from ..sqlite.sql.classify import may_count
from ..sqlite.text import traits
from .waiting.warning import caller

OMITS_ROWS = "changes() and last_insert_rowid() omit any rows that FAIL has kept. Query the table instead"


class Inserted:
    """The rowid of an inserted row.

    A revalidation of the transaction may assign a different rowid, as long as the application has not read the first
    one. Nothing keeps one that ``may_change``.
    """

    __slots__ = ("_may_change", "rowid", "seen")

    def __init__(self, rowid: int, *, may_change: bool = False) -> None:
        self.rowid = rowid
        self._may_change = may_change
        self.seen = False

    def warn_if_unsafe(self) -> None:
        """Warn an application that asks for a rowid which the row may not keep."""
        if self._may_change:
            warnings.warn(
                f"{caller()}: at read committed, lastrowid and last_insert_rowid() can name another row, unless the "
                "table has an INTEGER PRIMARY KEY. Use the primary key, or INSERT ... RETURNING rowid",
                RuntimeWarning,
                stacklevel=3,
            )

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
        self.may_omit_rows = False  # those that a failed statement has kept

    def wrote(self, rowcount: int, inserted: Inserted | None) -> None:
        """Record a finished INSERT, UPDATE or DELETE."""
        self.changes = rowcount
        self.may_omit_rows = False
        self.total += rowcount
        self.inserted = inserted or self.inserted

    def continue_from(self, counts: Counts) -> None:
        """Take over the counters of an earlier connection."""
        self.inserted = Inserted(counts.rowid) if counts.rowid else None
        self.changes = counts.changes
        self.total = counts.total

    def counts(self, sql: str = "", definitions: str = "") -> Counts:
        """Return the current counters, for the ``sql`` that may read them, itself or through ``definitions``.

        The last rowid then counts as read by the application, so a revalidation may no longer change that rowid.
        """
        if self.may_omit_rows and (may_count(sql) or may_count(definitions)):
            self.may_omit_rows = not (may_count(sql) or traits(sql).dml)  # this view may not be the one
            warnings.warn(f"{caller()}: {OMITS_ROWS}", RuntimeWarning, stacklevel=2)
        if self.inserted is not None and "last_insert_rowid" in (sql + definitions).lower():
            self.inserted.warn_if_unsafe()
        return Counts(0 if self.inserted is None else self.inserted.observe(), self.changes, self.total)

    def peek(self) -> Counts:
        """Return the current counters, for a statement that is not known to read them."""
        return Counts(0 if self.inserted is None else self.inserted.rowid, self.changes, self.total)
