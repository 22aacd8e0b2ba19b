"""Lets the author of a cache write wait until the nearby members have applied it, too.

A visitor's next request may reach another machine before the commit index does. Nothing is safe because of this
wait: a member that is far, slow or away is left out.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ..messages import Message, RaftPort
from ..threads import Applied

PREFIX = "node.receipt"
NEAR_SECONDS = 0.01
"""Seconds of the longest round trip to a member that is waited for."""
MAX_WAIT_SECONDS = 0.1
"""Seconds that an author waits. A member that takes longer is not waited for again until it has caught up."""


@dataclass(slots=True, eq=False)
class _Waiter:
    index: int
    peers: set[str]
    done: Callable[[bool], object]


class Receipts:
    """Asks the other members how far they have applied the log, and answers their questions.

    Owned by the loop thread. Any thread may read ``owed``, which has the index that each member is waiting for.
    """

    def __init__(self, raft: RaftPort, applied: Applied) -> None:
        self._raft = raft
        self._applied = applied
        self._waiters: list[_Waiter] = []
        self._requested_index = 0
        self._lagging: set[str] = set()
        self.owed: dict[str, int] = {}

    def request(self, index: int, done: Callable[[bool], object]) -> None:
        """Call ``done`` when the nearby members have applied an entry."""
        view, self._requested_index = self._raft.view, max(index, self._requested_index)
        near = {peer for peer in view.connected if view.round_trips.get(peer, 0.0) <= NEAR_SECONDS}
        for peer in sorted(near):
            self._raft.send(peer, {"type": "node.receipt_wanted", "index": index})
        if awaited := near - self._lagging:
            self._waiters.append(_Waiter(index, awaited, done))
        else:
            done(True)

    def cancel(self, done: Callable[[bool], object]) -> None:
        """Stop waiting for the members that have kept this author waiting."""
        for waiter in self._waiters:
            if waiter.done == done:
                self._lagging |= waiter.peers
        self._release()

    def on_message(self, peer: str, message: Message) -> None:
        """Take a question or an answer. Raises KeyError, TypeError or ValueError for a malformed one."""
        index = int(message["index"])
        if message["type"] == "node.receipt_wanted":
            self.owed[peer] = max(index, self.owed.get(peer, 0))
            if self._applied.index >= index:
                self._answer(peer)
            return
        if index >= self._requested_index:
            self._lagging.discard(peer)
        for waiter in self._waiters:
            if index >= waiter.index:
                waiter.peers.discard(peer)
        self._release()

    def on_applied(self) -> None:
        """Tell the members that wait how far this node is."""
        for peer in list(self.owed):
            self._answer(peer)

    def _answer(self, peer: str) -> None:
        index = self._applied.index
        if not self._raft.send(peer, {"type": "node.receipt", "index": index}) or index >= self.owed[peer]:
            del self.owed[peer]

    def _release(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if waiter.peers - self._lagging:
                self._waiters.append(waiter)
            else:
                waiter.done(True)
