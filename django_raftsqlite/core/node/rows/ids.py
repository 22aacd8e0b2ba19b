"""The counters from which the lock manager grants ids."""

from collections.abc import Iterable

from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import LOCKED, WHOLE
from .lock_table import Holder

SEQUENCES = RowLock("sqlite_sequence", WHOLE, LOCKED)
"""The lock that stands for the stored counters. Its floor is the last entry that may have raised one."""


class IdCounters(dict[str, int]):
    """The next free id by table, for the tables in which the lock manager has handed out ids.

    A table stays here until its counter is put into the log. Until then, the database's own counter
    (``sqlite_sequence``) may be lower. Owned by the loop thread.
    """

    def advance(self, holder: Holder, table: str, next_id: int) -> None:
        """Record that ``holder`` was given ids of ``table`` up to, but not including, ``next_id``."""
        holder.ids[table] = next_id
        self[table] = max(next_id, self.get(table, 0))

    def take(self, locks: Iterable[RowLock]) -> dict[str, int]:
        """Forget the counters that a write with these locks could use, and return the highest id of each."""
        tables = {lock.table for lock in locks if lock.mode & LOCKED}
        if not tables.isdisjoint(["", SEQUENCES.table]):
            tables = set(self)
        return {table: self.pop(table) - 1 for table in sorted(tables & self.keys())}
