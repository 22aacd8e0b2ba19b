"""The transactions that hold the write lease or wait for it: who they are, on all nodes, and how one is ended."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Mapping
from typing import Any, NamedTuple

from ...common.clock import monotonic
from ..api import Ended
from ..messages import Message, RaftPort
from ..threads import Latch
from .leader_client import LeaderClient
from .lease import LeaseQueue, Turn

PREFIX = "node.transactions_"
"""What the types of its messages begin with."""
SHOWN = 20
"""Transactions of which a node tells the others."""
REMEMBERED = 1000

FIELDS = ("id", "process", "thread", "seconds", "state", "statement")
"""What a member reports about each of its transactions, in this order."""


class EndResult(NamedTuple):
    """What came of the wish to end a transaction, in words; ``done``: it was ended by it."""

    done: bool
    text: str


class Transactions:
    """Those of this node's processes. A transaction keeps its id in all the sessions that it needs, so that one that
    was ended is not begun again. Thread-safe; nothing here waits."""

    def __init__(self, lease_queue: LeaseQueue) -> None:
        self._lease_queue = lease_queue
        self._mutex = threading.Lock()
        self._open: dict[str, Turn] = {}
        self._over: deque[tuple[str, str]] = deque(maxlen=REMEMBERED)
        self._ended: dict[str, str] = {}

    def begin(self, turn: Turn) -> None:
        """A session of a transaction begins. Raises Ended."""
        with self._mutex:
            why = self._ended.get(turn.author.transaction)
            if why is not None:
                raise Ended(why)
            self._open[turn.author.transaction] = turn

    def over(self, turn: Turn, how: str) -> None:
        """A session has ended, "committed" or otherwise; harmless when it has ended before."""
        name = turn.author.transaction
        with self._mutex:
            if self._open.get(name) is turn:
                del self._open[name]
                self._over.append((name, STEPPED_ASIDE if turn.steps_aside else how))

    def to_report(self) -> list[tuple[Any, ...]]:
        """What the others are told, the oldest first: see FIELDS."""
        with self._mutex:
            lease_queue = sorted(self._open.values(), key=lambda turn: turn.since)[:SHOWN]
        now = monotonic()
        return [
            (
                turn.author.transaction,
                turn.author.process,
                turn.author.thread,
                round(now - turn.since, 1),
                turn.state,
                turn.latest,
            )
            for turn in lease_queue
        ]

    def end(self, name: str, by: str) -> EndResult | None:
        """End a transaction, or say why that cannot be; None where it was never here."""
        why = f"the transaction was ended by {by}; nothing of it was committed"
        with self._mutex:
            turn = self._open.get(name)
            how = next((how for each, how in reversed(self._over) if each == name), None)
            if turn is None and how is None:
                return None
            if turn is not None and not self._lease_queue.end(turn, why):
                return EndResult(False, f"the transaction {name} is being committed, and can no longer be ended")
            if turn is None and name in self._ended:
                return EndResult(False, f"the transaction {name} has already been ended")
            if turn is None and how not in {ROLLED_BACK, STEPPED_ASIDE}:
                return EndResult(False, f"the transaction {name} {how}: it cannot be ended")
            while len(self._ended) >= REMEMBERED:
                del self._ended[next(iter(self._ended))]
            self._ended[name] = why
        if turn is None and how == ROLLED_BACK:
            return EndResult(False, f"the transaction {name} has already been rolled back")
        what = f"it {how}" if turn is None else f"{turn.who}: {turn.latest}"
        return EndResult(True, f"the transaction {name} was ended: {what}")


COMMITTED = "is committed"
ROLLED_BACK = "was rolled back"
STEPPED_ASIDE = "has stepped aside"
UNKNOWN = "was sent to be committed, and its outcome is not known here"


class EndRequest(Latch[EndResult]):
    """A thread's wish to end the transaction ``name``, and the members that are yet to answer."""

    __slots__ = ("awaited", "by", "name", "token")

    def __init__(self, name: str, by: str) -> None:
        super().__init__()
        self.name = name
        self.by = by
        self.token = os.urandom(16)
        self.awaited: set[str] = set()


class EndRequests:
    """Asks all members in reach for a transaction that is to be ended, and answers them. Owned by the loop thread.

    A member that reports no transactions runs a release that does not know these messages, and gets none.
    """

    def __init__(self, address: str, transactions: Transactions, raft: RaftPort, leader_client: LeaderClient) -> None:
        self._raft = raft
        self._leader_client = leader_client
        self._address = address
        self._transactions = transactions
        self._requests: dict[bytes, EndRequest] = {}

    def submit(self, request: EndRequest) -> None:
        """Have it ended, wherever it is."""
        found = self._transactions.end(request.name, request.by)
        if found is not None:
            request.set(found)
            return
        self._requests[request.token] = request
        message = {"type": f"{PREFIX}end", "token": request.token, "name": request.name, "by": request.by}
        request.awaited = {
            peer for peer in reporting_members(self._leader_client.reports()) if self._raft.send(peer, dict(message))
        }
        self._conclude(request)

    def cancel(self, request: EndRequest) -> None:
        """Its author does not wait any more."""
        self._requests.pop(request.token, None)

    def on_message(self, peer: str, message: Message) -> None:
        """A message whose type begins with PREFIX. Raises KeyError, TypeError or ValueError for a malformed one."""
        match message["type"].removeprefix(PREFIX):
            case "end":
                found = self._transactions.end(str(message["name"]), str(message["by"]))
                done, text = (False, "") if found is None else found
                self._raft.send(
                    peer, {"type": f"{PREFIX}told", "token": bytes(message["token"]), "done": done, "text": text}
                )
            case "told":
                request = self._requests.get(message["token"])
                if request is None:
                    return
                request.awaited.discard(peer)
                if message["text"]:
                    self.cancel(request)
                    request.set(EndResult(bool(message["done"]), str(message["text"])))
                else:
                    self._conclude(request)
            case kind:
                raise ValueError(f"no such message: {kind!r:.40}")

    def _conclude(self, request: EndRequest) -> None:
        if request.awaited:
            return
        self.cancel(request)
        silent = sorted(
            {*self._raft.view.members.by_address} - {self._address, *reporting_members(self._leader_client.reports())}
        )
        but = f"; no answer from {', '.join(silent)}, which is down or runs an older release" if silent else ""
        request.set(EndResult(False, f"there is no transaction {request.name}{but}"))


def reporting_members(heard: Mapping[str, Message]) -> set[str]:
    """The members that tell of their transactions."""
    return {peer for peer, told in heard.items() if told.get("transactions") is not None}
