"""How a new leader learns of an earlier leader's locks: from that leader's hints, and from the owners' reports."""

from collections.abc import Iterable

from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import KEY, LOCKED
from ..messages.locks import LockCall
from .hints import Hint
from .ids import IdCounters
from .lock_table import HINTED, LONG_AGO, Holder, LockTable


class Recovery:
    """The locks known from hints, and the check of owners' reports, for the leader of ``term``. Loop thread only.

    ``oldest_term`` is the term of the last write in the log when this term began. Locks that were granted before
    ``oldest_term`` are not accepted. For example:

    1. The leader of term 3 grants a row to transaction A.
    2. A does not report to the leader of term 4, which grants the row to B, and commits B's write.
    3. A reports to the leader of term 5. That leader knows only that term 4 had writes, and so refuses the report.
    """

    def __init__(self, table: LockTable, counters: IdCounters, term: int, oldest_term: int) -> None:
        self._table = table
        self._counters = counters
        self._terms = range(oldest_term, term)
        self.hinted: dict[str, Holder] = {}

    def assume(self, term: int, hints: Iterable[Hint], now: float) -> None:
        """Keep others from the locks that the leader of ``term`` has hinted at. Call this before any request."""
        for owner, source, held, ids in hints if term >= self._terms.start else ():
            hint = self.hinted.setdefault(owner.name, Holder(owner, source, now, HINTED, LONG_AGO))
            for table, next_id in ids.items():
                self._counters.advance(hint, table, next_id)
            for table, keys in held.items():
                for key, mode in keys.items():
                    self._table.add(hint, RowLock(table, key, mode))

    def find_rivals(self, holder: Holder, report: LockCall) -> list[Holder] | None:
        """Check a report of ``holder``. Return the holders that must lose their locks if the report is accepted.

        Return None if the report must be refused, because somebody else may have had one of its locks since the
        grant.
        """
        blockers = (each for lock in report.locks for each in self._table.blockers(lock, holder))
        rivals = [each for each in blockers if each.state is not HINTED]
        # If two transactions report the same lock, the later grant wins: the other one had committed or lost the lock
        # by then, without knowing. But a rival that has already made requests in this term always keeps its locks.
        has_lost = any(each.granted_at >= report.granted_at or each.has_asked for each in rivals)
        return None if has_lost or self._was_used(report) else rivals

    def _was_used(self, report: LockCall) -> bool:
        hint = self.hinted.get(report.owner.name)
        return report.term not in self._terms or any(
            self._table.was_used(lock, is_hinted=hint is not None and _covers(hint, lock)) for lock in report.locks
        )


def _covers(holder: Holder, lock: RowLock) -> bool:
    mode = holder.mode_of(lock.table, lock.key)
    return bool(mode) and not lock.mode & (LOCKED | KEY) & ~mode
