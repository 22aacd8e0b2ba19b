"""The lock manager's queues: who waits for which lock, and behind whom."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count

from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import LOCKED, WHOLE
from ..messages.locks import Action
from .lock_table import Holder, LockTable

BLOCKING_SECONDS = 1.0
"""The time for which a wait for a table at first keeps newcomers out, so that the table's holders can end."""
BACKOFF_FACTOR = 3
"""The growth of that time whenever holders outlast it. The first job among them counts as an exception."""


@dataclass(slots=True)
class TableWait:
    """A wait for a whole table, behind which newcomers to that table queue unless some holders have outlasted it.

    The ``passing`` transactions do not queue either, since that would be a deadlock.
    """

    began: float
    seconds: float
    outlasting: list[Holder] = field(default_factory=list)
    passing: set[Holder] = field(default_factory=set)
    has_met_job: bool = False


class LockQueues:
    """The waiting requests, each in one queue, in order of arrival. Owned by the loop thread."""

    def __init__(self, table: LockTable) -> None:
        self._table = table
        self._places = count()
        self.rows: dict[tuple[str, int], dict[Holder, None]] = {}
        self.tables: dict[Holder, None] = {}  # those that wait for a table, or behind such a wait
        self.deferred: dict[Holder, None] = {}  # until the write lease ends, or the leader has all reports
        self.table_waits: dict[Holder, TableWait] = {}  # those of `tables` that want to lock theirs
        self.probes: dict[Holder, set[Holder]] = {}  # those that only probe theirs, with the writers that they met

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
        if holder.wanted == lock and self.has_own_wait(holder):
            return False
        self.remove(holder)
        holder.has_waited = holder.is_wanted = True  # others may queue behind it
        if lock.key == WHOLE and lock.mode & LOCKED:
            self.table_waits[holder] = TableWait(now, BLOCKING_SECONDS)
        elif lock.key == WHOLE:
            self.probes[holder] = set(self._table.blockers(lock, holder))
        return self.add(holder, lock, self.tables if lock.key == WHOLE else self.rows.setdefault(lock[:2], {}), now)

    def remove(self, holder: Holder) -> None:
        """End a holder's wait, if it has one."""
        self.deferred.pop(holder, None)
        if holder.wanted is not None:
            row, holder.wanted = holder.wanted[:2], None
            self.tables.pop(holder, None)
            self.table_waits.pop(holder, None)
            self.probes.pop(holder, None)
            if (queue := self.rows.get(row)) is not None:
                del queue[holder]
                if not queue:
                    del self.rows[row]

    def has_own_wait(self, holder: Holder) -> bool:
        """Return whether a holder waits for a whole table itself, and not only behind such a wait."""
        return holder in self.table_waits or holder in self.probes

    def has_outwaited(self, holder: Holder, lock: RowLock) -> bool:
        """Return whether a table's probe is over. It holds no newcomers back, so it does not wait for them."""
        return holder in self.probes and holder.wanted == lock and not self.blockers(holder)

    def ahead_of(self, holder: Holder) -> list[Holder]:
        """Return the waiters for whole tables behind which a transaction must queue."""
        if holder in self.table_waits or not (tables := _entered_tables(holder)):
            return []
        waits = self.table_waits.items()
        waiters = (waiter for waiter, wait in waits if not wait.outlasting and holder not in wait.passing)
        return [each for each in waiters if each.wanted and each.wanted.table in tables]

    def let_pass(self, holder: Holder) -> None:
        """Let a transaction go ahead of the waiters for whole tables behind which it queues."""
        for waiter in self.ahead_of(holder):
            self.table_waits[waiter].passing.add(holder)

    def is_behind_table_wait(self, holder: Holder) -> bool:
        """Return whether only the order of arrival keeps a waiter from asking for its locks."""
        return holder in self.tables and bool(self.ahead_of(holder))

    def blockers(self, holder: Holder) -> list[Holder]:
        """Return those for whom a holder waits."""
        if holder.wanted is None:
            return []
        if holder in self.tables and (ahead := self.ahead_of(holder)):
            return ahead
        blockers = self._table.blockers(holder.wanted, holder)
        return [each for each in blockers if each in self.probes[holder]] if holder in self.probes else blockers

    def back_off(self, now: float) -> Iterator[Holder]:
        """Yield each waiter for a table that has kept newcomers out for long enough, and now lets them pass."""
        for holder, wait in list(self.table_waits.items()):
            blockers = self.blockers(holder)
            if wait.outlasting:
                wait.began = now
                wait.outlasting = [each for each in wait.outlasting if each in blockers]
            elif blockers and now >= wait.began + wait.seconds:
                wait.outlasting = blockers
                if not wait.has_met_job and any(each.owner.is_job for each in blockers):
                    wait.has_met_job = True
                else:
                    wait.seconds *= BACKOFF_FACTOR
                yield holder


def _entered_tables(holder: Holder) -> set[str]:
    """Return the tables in which a request would take its owner's first lock. "" stands for the whole database.

    A transaction that has locks elsewhere counts only if it is ready to wait, and is not under the write lease.
    """
    if (call := holder.call) is None:
        return set()
    locks = call.locks[holder.position :]
    with_ids = {each.table for each in call.ids}
    if not holder.held:
        tables = with_ids.union(each.table for each in locks)
        return {"", *tables} if tables and call.is_new else set()
    if call.action is not Action.WAIT or call.lease or "" in holder.held:
        return set()
    return with_ids.union(each.table for each in locks if each.mode & LOCKED).difference(holder.held)
