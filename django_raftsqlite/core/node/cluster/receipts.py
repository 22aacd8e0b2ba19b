"""Receipts, which let the author of a cache write wait until the nearby members have applied the write too.

A visitor's next HTTP request may reach another machine before the commit index does. Safety does not depend on this
wait: members that are distant, slow or disconnected are skipped.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...raft.driver import RaftDriver
from ..interfaces import NodePart
from ..messages.members import Receipt
from ..threads import Applied

NEAR_SECONDS = 0.01
"""The longest round trip, in seconds, at which a member counts as nearby and is waited for."""
MAX_WAIT_SECONDS = 0.1
"""The longest time, in seconds, that a writer waits for nearby members to apply its write.

Later writes do not wait for a member that took longer, until that member has caught up.
"""


@dataclass(slots=True, eq=False)
class _Waiter:
    index: int
    peers: set[str]
    done: Callable[[bool], object]


class Receipts(NodePart):
    """The exchange of receipts: messages in which a member confirms how far it has applied the log.

    ``owed`` maps each member that has requested a receipt from this node to the log index in question. Owned by the
    loop thread, but any thread may read ``owed``.
    """

    prefix = "node.receipt"

    def __init__(self, raft: RaftDriver, applied: Applied) -> None:
        self._raft = raft
        self._applied = applied
        self._waiters: list[_Waiter] = []
        self._requested_index = 0
        self._lagging: set[str] = set()
        self.owed: dict[str, int] = {}

    def request(self, index: int, done: Callable[[bool], object]) -> None:
        """Call ``done`` when the nearby members have applied the entry ``index``."""
        view = self._raft.view
        self._requested_index = max(index, self._requested_index)
        near = {peer for peer in view.connected if view.round_trips.get(peer, 0.0) <= NEAR_SECONDS}
        for peer in sorted(near):
            self._raft.send(peer, Receipt(type="node.receipt_wanted", index=index))
        if awaited := near - self._lagging:
            self._waiters.append(_Waiter(index, awaited, done))
        else:
            done(True)

    def cancel(self, done: Callable[[bool], object]) -> None:
        """End the wait that :meth:`request` began for ``done``, and mark members that owe a receipt as lagging."""
        for waiter in self._waiters:
            if waiter.done == done:
                self._lagging |= waiter.peers
        self._release()

    def on_message(self, peer: str, message: Receipt) -> None:
        """Handle a receipt, or a request for one. Raises KeyError, TypeError or ValueError if malformed."""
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
        """Send this node's applied index to the members that wait for a receipt."""
        for peer in list(self.owed):
            self._answer(peer)

    def _answer(self, peer: str) -> None:
        index = self._applied.index
        if not self._raft.send(peer, Receipt(type="node.receipt", index=index)) or index >= self.owed[peer]:
            del self.owed[peer]

    def _release(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if waiter.peers - self._lagging:
                self._waiters.append(waiter)
            else:
                waiter.done(True)
