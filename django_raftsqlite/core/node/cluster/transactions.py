"""The list of transactions that hold or await the write lease or row locks, and requests to end one on any node."""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from ...common.clock import monotonic
from ...raft.driver import RaftDriver
from ...sqlite.lock_modes import describe_key
from ..api import Ended
from ..interfaces import NodePart
from ..messages.locks import ID_LENGTH, Wait
from ..messages.members import EndAnswer, EndCommand
from ..rows.lock_client import LockClient
from ..threads import Latch
from .lease import LeaseQueue, WriteLockRequest
from .member_reports import MemberReports

SHOWN = 20
"""The most transactions that a node lists in a report."""
REMEMBERED = 1000

FIELDS = ("id", "process", "thread", "seconds", "state", "statement")
"""The fields that a member reports for each transaction, in order."""


class EndResult(NamedTuple):
    """The outcome of a request to end a transaction: whether the request ended it (``done``), and a message."""

    done: bool
    text: str


class Transactions:
    """The registry of the open write transactions in this node's processes, which an operator can list and end.

    A transaction keeps its id when it gives up the write lock and requests it again, so an ended transaction cannot
    begin again. No method waits. Only the loop thread lists and ends transactions, and the other methods are
    thread-safe.
    """

    def __init__(self, lease_queue: LeaseQueue, row_locks: LockClient, waits: Callable[[], list[Wait]]) -> None:
        self._row_locks = row_locks
        self.waits = waits
        self._lease_queue = lease_queue
        self._mutex = threading.Lock()
        self._open: dict[str, WriteLockRequest] = {}
        self._over: deque[tuple[str, str]] = deque(maxlen=REMEMBERED)
        self._ended: dict[str, str] = {}

    def begin(self, write_lock: WriteLockRequest) -> None:
        """Register a transaction that requests the write lock, for the first time or again after yielding.

        Raises Ended if the transaction has been ended by force.
        """
        with self._mutex:
            why = self._ended.get(write_lock.author.transaction)
            if why is not None:
                raise Ended(why)
            self._open[write_lock.author.transaction] = write_lock

    def over(self, write_lock: WriteLockRequest, how: str) -> None:
        """Record that a write lock request is over. ``how`` is the outcome, in words. A second call is harmless."""
        name = write_lock.author.transaction
        with self._mutex:
            if self._open.get(name) is write_lock:
                del self._open[name]
                self._over.append((name, YIELDED if write_lock.timer.yields else how))

    def open_write_locks(self) -> list[WriteLockRequest]:
        """Return the requests that await or hold the write lock, or whose COMMITs are under way."""
        with self._mutex:
            return list(self._open.values())

    def to_report(self) -> list[tuple[Any, ...]]:
        """Return the open transactions for this node's report, oldest first, as tuples of :data:`FIELDS`."""
        with self._mutex:
            write_locks = sorted(self._open.values(), key=lambda write_lock: write_lock.since)[:SHOWN]
        now = monotonic()
        listed = [
            (
                write_lock.author.transaction,
                write_lock.author.process,
                write_lock.author.thread,
                round(now - write_lock.since, 1),
                write_lock.state,
                write_lock.latest,
            )
            for write_lock in write_locks
        ]
        waits = {wait.waiter: wait for wait in reversed(self.waits())}
        for known in list(self._row_locks.owners.values()):
            owner = known.owner
            name = known.owner.name[:ID_LENGTH]
            if name not in self._open:
                state = "committing" if known.is_committing else _state(waits.get(name))
                seconds = round(owner.age + now - known.heard, 1)
                listed.append((name, owner.process, owner.thread, seconds, state, owner.statement))
        return sorted(listed, key=lambda each: -each[3])[:SHOWN]

    def end(self, name: str, by: str) -> EndResult | None:
        """End the transaction ``name``, or explain why that is impossible. Return None for an unknown name."""
        why = f"the transaction was ended by {by}; nothing of it was committed"
        with self._mutex:
            write_lock = self._open.get(name)
            known = self._row_locks.find(name)
            how = HAS_LOCKS if known is not None else self._outcome(name)
            if write_lock is None and how is None:
                return None
            if (known and known.is_committing) or (
                write_lock is not None and not self._lease_queue.end(write_lock, why)
            ):
                return EndResult(False, f"the transaction {name} is being committed, and can no longer be ended")
            if write_lock is None and (refusal := self._why_too_late(name, how)):
                return EndResult(False, refusal)
            self._remember_ended(name, why)
        if known is not None:
            self._row_locks.end(known.owner.name, why)
        if write_lock is None and how == ROLLED_BACK:
            return EndResult(False, f"the transaction {name} has already been rolled back")
        what = f"it {how}" if write_lock is None else f"{write_lock.who}: {write_lock.latest}"
        return EndResult(True, f"the transaction {name} was ended: {what}")

    def _outcome(self, name: str) -> str | None:
        """Return what became of a transaction without row locks, if that is remembered. Call with the mutex."""
        how = next((how for each, how in reversed(self._over) if each == name), None)
        return how if how == COMMITTED else self._row_locks.outcome(name) or how

    def _why_too_late(self, name: str, how: str | None) -> str | None:
        """Return why a transaction without the write lock cannot be ended, if so. Call with the mutex."""
        if name in self._ended:
            return f"the transaction {name} has already been ended"
        if how not in {ROLLED_BACK, YIELDED, HAS_LOCKS}:
            return f"the transaction {name} {how}: it cannot be ended"
        return None

    def _remember_ended(self, name: str, why: str) -> None:
        while len(self._ended) >= REMEMBERED:
            del self._ended[next(iter(self._ended))]
        self._ended[name] = why


def _state(wait: Wait | None) -> str:
    if wait is None:
        return "idle, with row locks"
    if not wait.holder:
        return "waiting for the write lock"
    return f"waiting for a row of {wait.holder} ({describe_key(wait.table, wait.key)})"


HAS_LOCKS = "held or awaited row locks"
COMMITTED = "is committed"
ROLLED_BACK = "was rolled back"
YIELDED = "has stepped aside"
UNKNOWN = "was sent to be committed, and its outcome is not known here"


class EndRequest(Latch[EndResult]):
    """A thread's request to end the transaction ``name``, with the members that have yet to answer."""

    __slots__ = ("awaited", "by", "name", "token")

    def __init__(self, name: str, by: str) -> None:
        super().__init__()
        self.name = name
        self.by = by
        self.token = os.urandom(16)
        self.awaited: set[str] = set()


class EndRequests(NodePart):
    """The exchange of operators' requests to end a transaction, which go to all connected members.

    Owned by the loop thread.
    """

    prefix = "node.transactions_"

    def __init__(
        self, address: str, transactions: Transactions, raft: RaftDriver, member_reports: MemberReports
    ) -> None:
        self._raft = raft
        self._member_reports = member_reports
        self._address = address
        self._transactions = transactions
        self._requests: dict[bytes, EndRequest] = {}

    def submit(self, request: EndRequest) -> None:
        """End the requested transaction on this node, or else send the request to the other members."""
        result = self._transactions.end(request.name, request.by)
        if result is not None:
            request.set(result)
            return
        self._requests[request.token] = request
        message = EndCommand(type="node.transactions_end", token=request.token, name=request.name, by=request.by)
        request.awaited = {peer for peer in self._member_reports.recent() if self._raft.send(peer, message)}
        self._conclude(request)

    def cancel(self, request: EndRequest) -> None:
        """Forget a request whose author no longer waits."""
        self._requests.pop(request.token, None)

    def on_message(self, peer: str, message: EndCommand | EndAnswer) -> None:
        match message["type"]:
            case "node.transactions_end":
                result = self._transactions.end(str(message["name"]), str(message["by"]))
                done, text = (False, "") if result is None else result
                self._raft.send(
                    peer,
                    EndAnswer(type="node.transactions_told", token=bytes(message["token"]), done=done, text=text),
                )
            case "node.transactions_told":
                request = self._requests.get(message["token"])
                if request is None:
                    return
                request.awaited.discard(peer)
                if message["text"]:
                    self.cancel(request)
                    request.set(EndResult(bool(message["done"]), str(message["text"])))
                else:
                    self._conclude(request)

    def _conclude(self, request: EndRequest) -> None:
        if request.awaited:
            return
        self.cancel(request)
        silent = sorted({*self._raft.view.members.by_address} - {self._address, *self._member_reports.recent()})
        but = f"; no answer from {', '.join(silent)}, which is unreachable" if silent else ""
        request.set(EndResult(False, f"there is no transaction {request.name}{but}"))
