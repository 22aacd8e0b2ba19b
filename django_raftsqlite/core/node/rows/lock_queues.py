"""The lock manager's queues: who waits for which lock, and behind whom."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count

from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import LOCKED, WHOLE
from ..messages.locks import Action
from .lock_table import Holder, LockTable

BLOCKING_SECONDS = 1.0
"""How long a request for a whole table at first keeps new transactions out of it, so that its holders can end."""
BACKOFF_FACTOR = 3
"""The factor by which that time grows whenever the table's holders have not all ended within it.

For example:

1. A migration asks for a table in which transaction A has a row. New transactions queue behind the migration.
2. After 1 s, A is still open. The new transactions may now go ahead, so that they do not all wait for A.
3. A ends, but others have rows by now. New transactions queue again, this time for up to 3 s.

The time does not grow on the first occasion on which a large transaction (``Owner.is_job``) is among the holders.
"""


@dataclass(slots=True)
class TableWait:
    """A request's wait to lock a whole table. Transactions without a lock in that table queue behind the request.

    They do so for up to ``seconds`` from the time ``began``. ``outlasting`` then has the holders that are still in
    the way, and nobody queues until those have ended. The ``passing`` transactions never queue behind this request,
    because that was found to be a deadlock. BACKOFF_FACTOR explains ``has_met_job``.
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
        # A dict whose values are None serves as an ordered set.
        self.rows: dict[tuple[str, int], dict[Holder, None]] = {}  # the waiters for each row, by table and key
        self.tables: dict[Holder, None] = {}  # the waiters for a whole table, and those who queue behind them
        self.deferred: dict[Holder, None] = {}  # the waiters for the end of the write lease, or for all reports
        self.table_waits: dict[Holder, TableWait] = {}  # the members of `tables` that want to lock a whole table
        # The members of `tables` that *probe* a table: they want no lock, and only wait until its writers have ended.
        # The value has the writers that were there when the wait began.
        self.probes: dict[Holder, set[Holder]] = {}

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
        """Return whether ``holder`` probes a whole table with ``lock``, and the writers that it met have all ended.

        A probe does not keep new writers out of the table, so it would never end if it waited for those too.
        """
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
        """Return the holders for which ``holder`` waits: those that it queues behind, or else those with the lock."""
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

    The request must queue behind anybody who waits to lock one of these tables as a whole. If the transaction already
    has locks elsewhere, the result is empty unless the action is WAIT and the transaction lacks the write lease.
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
