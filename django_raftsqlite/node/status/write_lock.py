"""How busy the cluster's write lock is, and for whom most writers wait."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from ...sqlite.replay.row_locks import Holders
from ...sqlite.text import target_table
from ..cluster.lease import LeaseQueue
from ..cluster.sequencer import Sequencer
from ..messages import TurnsReport
from ..status_types import WriteLockStatus


def turns_report(queue: LeaseQueue, sequencer: Sequencer) -> TurnsReport:
    """Return what a node tells the others about its own turns. The leader also counts direct writes."""
    turn = queue.holder
    holder = ("", "") if turn is None else (turn.author.transaction, target_table(turn.what))
    return round(queue.utilization(), 3), len(queue) + queue.held_back + sequencer.count_writes(), *holder


def write_lock_status(reports: Iterable[TurnsReport], holders: Holders) -> WriteLockStatus:
    """Add up the members' turns, and find the longest queue, for the turn or for one transaction's rows."""
    waiters: Counter[tuple[str, str]] = Counter()
    for last, count in holders.queues():
        if (wanted := holders[last].wanted) is not None and (blockers := list(holders.awaited_by(last))):
            # A waiter that has got its row is still the first of the queue, until it steps aside.
            first = blockers[0] if holders[blockers[0]].holds(wanted) else blockers[-1]
            waiters[first, wanted.table] += count - (holders[first].wanted == wanted)
    shares, queued, transactions, tables = zip(*reports, strict=True)
    waiters[max(zip(transactions, tables, strict=True))] += sum(queued)
    ((transaction, table), most), *_ = waiters.most_common(1)
    return {
        "held": round(min(sum(shares), 1.0), 3),
        "waiting": waiters.total(),
        "most_awaited": {"transaction": transaction or None, "table": table or None, "waiting": most}
        if most
        else None,
    }
