"""The time for which this node's transactions and requests have kept other writers waiting."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from ...common.clock import monotonic
from ...raft.config import RaftView
from ..apply.applier import Applier
from ..cluster.lease import LeaseQueue
from ..interfaces import NodePart, Tick
from ..messages.locks import Wait
from ..messages.members import MemberReport

REMEMBERED = 1000


class Delays(NodePart):
    """A record of who was in the way of other writers at each tick.

    A transaction is named by its id, and a request by the bytes of its id. The loop thread calls :meth:`tick`, and
    any thread may call :meth:`longest`.
    """

    def __init__(self, lease_queue: LeaseQueue, applier: Applier, waits: Callable[[], list[Wait]]) -> None:
        self._lease_queue = lease_queue
        self._applier = applier
        self._waits = waits
        self._since: dict[str | bytes, float] = {}
        self._longest: dict[str | bytes, float] = {}

    def longest(self, name: str | bytes) -> float:
        """Return the most seconds for which a transaction or request has kept others waiting without a break."""
        return self._longest.get(name, 0.0)

    def tick(self, tick: Tick) -> None:
        """Note who keeps others waiting now."""
        view, reports = tick
        now = monotonic()
        self._since = {name: self._since.get(name, now) for name in self._blocking(view, reports)}
        for name, since in self._since.items():
            if now - since > self.longest(name):
                self._longest[name] = now - since
        while len(self._longest) > REMEMBERED:
            del self._longest[next(iter(self._longest))]

    def _blocking(self, view: RaftView, reports: Mapping[str, MemberReport]) -> Iterator[str | bytes]:
        """Yield those for whose write lock, rows or log entry another writer is waiting."""
        queue = self._lease_queue
        write_lock = queue.holder
        working = self._applier.working()
        if write_lock is not None and write_lock.timer.ran and queue.wanted:
            yield write_lock.author.transaction
        yield from {wait.holder for wait in self._waits() if wait.holder}
        if working is not None and (request := working[1].request) is not None:
            # No transaction can work while an entry is applied, not even one that has the write lock.
            elsewhere = any(report.get("transactions") for report in reports.values())
            later = view.last_index > working[0]
            if write_lock is not None or len(queue) or elsewhere or later:
                yield request.to_bytes()
