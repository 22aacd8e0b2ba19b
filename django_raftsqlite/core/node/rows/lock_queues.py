"""The lock manager's queues: who waits for which lock, and behind whom."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count

from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import LOCKED, WHOLE
from ..messages.locks import Action
from .lock_table import Holder, LockTable

BLOCKING_SECONDS = 1.0
"""The time for which a migration at first keeps new transactions out, so that the open ones can end."""
BACKOFF_FACTOR = 3
"""The growth of that time whenever small transactions outlast it."""


@dataclass(slots=True)
class TableWait:
    """A wait for a whole table, behind which new transactions queue unless some holders have outlasted it."""

    began: float
    seconds: float
    outlasting: list[Holder] = field(default_factory=list)


class LockQueues:
    """The waiting requests, each in one queue, in order of arrival. Owned by the loop thread."""

    def __init__(self, table: LockTable) -> None:
        self._table = table
        self._places = count()
        self.rows: dict[tuple[str, int], dict[Holder, None]] = {}
        self.tables: dict[Holder, None] = {}  # those that wait for a table, or behind such a wait
        self.deferred: dict[Holder, None] = {}  # until the write lease ends, or the leader has all reports
        self.table_waits: dict[Holder, TableWait] = {}  # those of `tables` that want to lock theirs

    def add(self, holder: Holder, wanted: RowLock | None, queue: dict[Holder, None], now: float) -> bool:
        """Move a holder to the end of a queue. Return False if it is in that queue already."""
        if holder in queue:
            return False
        self.remove(holder)
        queue[holder] = None
        holder.wanted = wanted
        holder.active = now
        holder.place = next(self._places)
        return True

    def add_for(self, holder: Holder, lock: RowLock, now: float) -> bool:
        """Queue a holder for a lock that others have. Return False if it goes on waiting for the same table."""
        if holder.wanted == lock and holder in self.table_waits:
            return False
        self.remove(holder)
        holder.has_waited = holder.is_wanted = True  # others may queue behind it
        if lock.key == WHOLE and lock.mode & LOCKED:
            self.table_waits[holder] = TableWait(now, BLOCKING_SECONDS)
        return self.add(holder, lock, self.tables if lock.key == WHOLE else self.rows.setdefault(lock[:2], {}), now)

    def remove(self, holder: Holder) -> None:
        """End a holder's wait, if it has one."""
        self.deferred.pop(holder, None)
        if holder.wanted is not None:
            row, holder.wanted = holder.wanted[:2], None
            self.tables.pop(holder, None)
            self.table_waits.pop(holder, None)
            if (queue := self.rows.get(row)) is not None:
                del queue[holder]
                if not queue:
                    del self.rows[row]

    def ahead_of(self, holder: Holder) -> list[Holder]:
        """Return the waiters for whole tables behind which a transaction without locks must queue."""
        call = holder.call
        if call is None or holder.held or not call.is_new or holder in self.table_waits:
            return []
        if not (tables := {each.table for each in call.locks[holder.position :]} | {each.table for each in call.ids}):
            return []
        waiters = (waiter for waiter, wait in self.table_waits.items() if not wait.outlasting)
        return [each for each in waiters if each.wanted and each.wanted.table in {"", *tables}]

    def blockers(self, holder: Holder) -> list[Holder]:
        """Return those for whom a holder waits."""
        if holder.wanted is None:
            return []
        return (self.ahead_of(holder) if holder in self.tables else []) or self._table.blockers(holder.wanted, holder)

    def back_off(self, now: float) -> Iterator[Holder]:
        """Yield each migration that has kept new transactions out for long enough, and now lets them pass."""
        for holder, wait in list(self.table_waits.items()):
            if holder.call is not None and holder.call.action is Action.WAIT_WITH_BACKOFF:
                blockers = self.blockers(holder)
                if wait.outlasting:
                    wait.began = now
                    wait.outlasting = [each for each in wait.outlasting if each in blockers]
                elif blockers and now >= wait.began + wait.seconds:
                    wait.outlasting = blockers
                    wait.seconds *= 1 if any(each.owner.is_job for each in blockers) else BACKOFF_FACTOR
                    yield holder
