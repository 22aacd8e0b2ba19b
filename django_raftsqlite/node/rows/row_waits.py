"""The waits of this node's transactions for row locks. An entry wakes only those that may go on."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from math import inf

from ...common.clock import monotonic
from ...common.interruptions import on_interruption
from ...exceptions import HostLost, TransactionConflict
from ...sqlite.replay.row_locks import Holders, describe
from ..api import Blockers, Ended
from ..threads import Applied, Signal
from .deadlocks import WaitGraph

DEADLOCK_SECONDS = 1.0
"""The time after which a waiter may become a deadlock's victim, as with PostgreSQL's ``deadlock_timeout``."""
SEARCH_SECONDS = 0.2
"""The time between two searches for deadlocks."""


@dataclass(slots=True, eq=False)
class _Waiter:
    """A thread's wait. It is checked again when the record of its transaction or of its ``blocker`` changes."""

    transaction: str
    only: Collection[str]
    began: float
    signal: Signal
    blocker: str | None = None
    error: Exception | None = None


class RowWaits:
    """The threads that wait for row locks. One of them watches the applied entries for all, and the others sleep.

    Any thread may call the methods. The mutex guards all state, and is never held during a wait.
    """

    def __init__(
        self, holders: Callable[[], Holders], applied: Applied, why_ended: Callable[[str], str | None]
    ) -> None:
        self._read = holders
        self._applied = applied
        self._why_ended = why_ended
        self._mutex = threading.Lock()
        self._holders = Holders()  # the state by which all waiters' blockers were chosen
        self._waiters: dict[_Waiter, None] = {}
        self._concerned: dict[str, dict[_Waiter, None]] = {}  # by transaction and by blocker
        self._watcher: _Waiter | None = None
        self._searched = -inf
        self.closed = False

    def wait(self, transaction: str, only: Collection[str], waited: float, timeout: float) -> Blockers | None:
        """Implement :meth:`~..api.Node.wait_for_row`."""
        waiter, ends = _Waiter(transaction, frozenset(only), monotonic() - waited, Signal()), monotonic() + timeout
        on_interruption(partial(self._end, waiter))
        try:
            with self._mutex:
                self._follow()
                self._check(waiter)
            while True:
                with self._mutex:
                    index = self._applied.index
                    self._follow()
                    self._search()
                    if self._is_over(waiter):
                        return None
                    if (left := ends - monotonic()) <= 0:
                        return self._blockers(waiter)
                    watcher = self._watcher = self._watcher or waiter
                if watcher is waiter:
                    self._await_entry(index, min(left, SEARCH_SECONDS))
                else:
                    waiter.signal.wait(left)
        finally:
            self._end(waiter)

    def _end(self, waiter: _Waiter) -> None:
        with self._mutex:
            self._leave(waiter)

    def _await_entry(self, index: int, seconds: float) -> None:
        ends = monotonic() + seconds
        self._applied.wait(index + 1, lambda: ends - monotonic())

    # ---- under the mutex

    def _is_over(self, waiter: _Waiter) -> bool:
        if (why := self._why_ended(waiter.transaction)) is not None:
            raise Ended(why)
        if waiter.error is not None:
            raise waiter.error
        if self.closed:
            raise HostLost("the process that hosts the node is about to end")
        return waiter.blocker is None

    def _blockers(self, waiter: _Waiter) -> Blockers | None:
        holders, name = self._holders, waiter.transaction
        first = waiter.blocker if waiter.only else next(holders.awaited_by(name), None)
        if first is None or name not in holders or (wanted := holders[name].wanted) is None:
            return None
        holding = [other for other in holders.holding(wanted) if other != name]
        largest = max(holding or [first], key=lambda other: (holders[other].work, -holders[other].began))
        return Blockers(holding, describe(holders, largest), holders[largest].work)

    def _follow(self) -> None:
        before, self._holders = self._holders, self._read()
        for name in sorted(self._holders.changes_since(before)) if self._waiters else ():
            for waiter in list(self._concerned.get(name, ())):
                self._check(waiter)

    def _check(self, waiter: _Waiter) -> None:
        """Choose the waiter's blocker anew, and wake the waiter if there is none."""
        self._forget(waiter)
        if waiter.only:
            waiter.blocker = next(
                filter(waiter.only.__contains__, self._holders.awaited_by(waiter.transaction)), None
            )
        else:
            waiter.blocker = self._holders.last_awaited_by(waiter.transaction)
        if waiter.blocker is None:
            waiter.signal.set()
            return
        self._waiters[waiter] = None
        for name in (waiter.transaction, waiter.blocker):
            self._concerned.setdefault(name, {})[waiter] = None

    def _forget(self, waiter: _Waiter) -> None:
        self._waiters.pop(waiter, None)
        for name in (waiter.transaction, waiter.blocker or ""):
            concerned = self._concerned.get(name, {})
            concerned.pop(waiter, None)
            if not concerned:
                self._concerned.pop(name, None)

    def _leave(self, waiter: _Waiter) -> None:
        self._forget(waiter)
        if self._watcher is waiter:
            self._watcher = next(reversed(self._waiters), None)  # the latest will probably stay longest
            if self._watcher is not None:
                self._watcher.signal.set()

    def _search(self) -> None:
        if (now := monotonic()) < self._searched + SEARCH_SECONDS:
            return
        self._searched, graph = now, WaitGraph(self._holders)
        for name in sorted(graph.suspects()):
            for waiter in self._concerned.get(name, ()):
                is_due = waiter.transaction == name and now - waiter.began >= DEADLOCK_SECONDS
                if is_due and (circle := graph.circle_of(name)):
                    waits = ", which waits for ".join(describe(self._holders, each) for each in circle[1:])
                    waiter.error = TransactionConflict(
                        f"deadlock detected: {describe(self._holders, name)} waits for {waits}, which waits for "
                        f"transaction {name}; transaction {name} was rolled back and can be retried as a whole"
                    )
                    waiter.signal.set()
