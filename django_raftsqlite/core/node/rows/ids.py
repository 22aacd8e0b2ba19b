"""The counters from which the lock manager grants ids."""

from collections.abc import Iterable

from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import LOCKED, WHOLE
from .lock_table import Holder

SEQUENCES = RowLock("sqlite_sequence", WHOLE, LOCKED)
"""The lock that stands for the stored counters. Its floor is the last entry that may have raised one."""


class IdCounters(dict[str, int]):
    """The next id of each table whose stored counter may be lower. Owned by the loop thread."""

    def advance(self, holder: Holder, table: str, next_id: int) -> None:
        """Record that a holder has ids below this one."""
        holder.ids[table] = next_id
        self[table] = max(next_id, self.get(table, 0))

    def take(self, locks: Iterable[RowLock]) -> dict[str, int]:
        """Forget the counters that a write with these locks could use, and return the highest id of each."""
        tables = {lock.table for lock in locks if lock.mode & LOCKED}
        if not tables.isdisjoint(["", SEQUENCES.table]):
            tables = set(self)
        return {table: self.pop(table) - 1 for table in sorted(tables & self.keys())}
