"""How busy the cluster's write lock is, and for whom most writers wait."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from ...sqlite.text import target_table
from ..cluster.lease import LeaseQueue
from ..cluster.sequencer import Sequencer
from ..messages.locks import Wait
from ..messages.members import WriteLockReport
from ..status_types import WriteLockStatus


def write_lock_report(queue: LeaseQueue, sequencer: Sequencer) -> WriteLockReport:
    """Return what a node tells the others about its use of the write lock. The leader also counts direct writes."""
    write_lock = queue.holder
    holder = ("", "") if write_lock is None else (write_lock.author.transaction, target_table(write_lock.what))
    return round(queue.utilization(), 3), len(queue) + sequencer.count_writes(), *holder


def write_lock_status(reports: Iterable[WriteLockReport], waits: Iterable[Wait]) -> WriteLockStatus:
    """Add up the members' reports, and find the longest queue, for the write lock or for one transaction's rows."""
    waiters = Counter({wait.waiter: (wait.holder, wait.table) for wait in waits}.values())
    deferred = waiters.pop(("", ""), 0)
    shares, queued, transactions, tables = zip(*reports, strict=True)
    waiters[max(zip(transactions, tables, strict=True))] += sum(queued) + deferred
    ((transaction, table), most), *_ = waiters.most_common(1)
    return {
        "held": round(min(sum(shares), 1.0), 3),
        "waiting": waiters.total(),
        "most_awaited": {"transaction": transaction or None, "table": table or None, "waiting": most}
        if most
        else None,
    }
