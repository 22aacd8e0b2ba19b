"""The leader's decisions: in what order writes enter the log, and who holds the write lease.

Pure: no threads, sockets or clock of its own; the caller tells the time (seconds, monotonic). Safety does not
depend on anything here: a transaction's base is checked by every apply. The sequencer only keeps
transactions from colliding, and serves them in order of arrival.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import takewhile
from math import inf

from ...sqlite.entry import Item, ItemKind

MAX_BATCH_ITEMS = 512
MAX_BATCH_BYTES = 512 * 1024

RUN_SECONDS = 0.05
"""Seconds for which one node's transactions may follow each other while others wait for the lease."""

LOCK_TICK = b"lock tick"
"""Names the item that lets the time of locks pass. It queues like a renewal, so it costs no transaction its turn."""


@dataclass(slots=True)
class Write:
    """An item that waits for its place in the log.

    ``request`` (bytes) names it, so that a re-sent copy is not queued twice; ``source`` is the address of the
    member it came from; ``deadline`` (seconds) is when it must be refused if it is still not in the log.
    """

    request: bytes
    item: Item
    solo: bool
    source: str
    deadline: float


@dataclass(slots=True)
class Lease:
    """A node's claim on the write lease, waiting or granted.

    A node holds it for a run of its own transactions, and keeps it until others want it. ``active`` (seconds) is
    when the holder was last heard of; ``who`` describes the transaction at work for messages ("node
    127.0.0.1:7101, process 4711, for 0.2 s: UPDATE ..."); ``asked`` is true once its node was told that others wait,
    ``spare`` that it is to give the lease back as soon as nothing is at work, for the sake of locks; ``arrived`` is
    its place in the order of arrival. ``held`` says that a transaction is at work under it already, since an earlier
    leader, or this one in an earlier session, granted it from that log index on. ``claimed`` (seconds) is when it
    arrived, and ``lags`` says that it was passed over because its node had not acknowledged the log.
    """

    id: bytes
    source: str
    who: str
    nowait: bool = False
    granted: float = 0.0
    active: float = 0.0
    asked: bool = False
    spare: bool = False
    arrived: int = 0
    held: int | None = None
    claimed: float = 0.0
    lags: bool = False

    def run(self, now: float) -> float:
        """Seconds for which the holder may begin further transactions while others wait."""
        return max(self.granted + RUN_SECONDS - now, 0.0) if self.asked else inf


@dataclass(slots=True)
class Refusal:
    """Something that was taken out of the queue without ever entering the log."""

    source: str
    subject: bytes
    reason: str
    text: str


class Sequencer:
    """Order of arrival, one lease at a time.

    Invariants: while a node holds the lease nothing but its COMMITs leaves the queue; COMMITs never queue behind
    those who wait for them, and nobody behind a node that has yet to apply up to the lease; a request id is in the
    queue or in flight at most once; what was refused was never in the log on this leader's word.

    What is asked of locks (:mod:`~...sqlite.replay.locks`) changes nothing that a transaction sees, but each entry that is
    applied interrupts the one at work. So it never waits for others but that one, and goes before its COMMIT: the log
    does not live on without the renewals that wait.

    Owned by the thread that runs the node's loop.
    """

    def __init__(self) -> None:
        self._queue: deque[Write | Lease] = deque()
        self._commits: deque[Write] = deque()
        self._locks: deque[Write] = deque()
        self.known: dict[bytes, int] = {}  # the sizes of the requests that are queued or in flight
        self._behind: list[Lease] = []  # their nodes have not applied what they were offered
        self._arrivals = 0
        self.holder: Lease | None = None

    def __len__(self) -> int:
        return len(self._queue) + len(self._commits) + len(self._locks) + len(self._behind)

    def submit(self, write: Write) -> None:
        """Queue an autocommit write; a copy of one that is queued or in flight is dropped."""
        if write.request not in self.known:
            self.known[write.request] = len(write.item.payload)
            if write.item.kind is ItemKind.LOCK or write.request == LOCK_TICK:
                self._locks.append(write)
            else:
                self._queue.append(write)

    def commit(self, lease: bytes, write: Write, *, again: bool = False) -> Refusal | None:
        """Queue a transaction's COMMIT, ahead of the queue.

        Refused early only when another node holds the lease: then its base is surely gone or about to be. Not when
        it was sent before (``again``): an earlier leader may have put it into the log, and apply alone can tell.
        """
        if write.request in self.known:
            return None
        if self.holder is not None and self.holder.id != lease and not again:
            return Refusal(write.source, write.request, "conflict", f"the write lease went to {self.holder.who}")
        self.known[write.request] = len(write.item.payload)
        self._commits.append(write)
        return None

    def request_lease(self, lease: Lease) -> Refusal | None:
        """Queue a claim. A claim that its node sends again keeps its place, and one that was deferred is ready.

        A claim with a transaction at work goes before those that have not begun, since what that one has read under
        the lease would change otherwise. One with ``nowait`` is refused if others already wait. Otherwise the
        holder's node is asked: it may have nothing at work, and answers with :meth:`busy` if it has.
        """
        if self.holder is not None and self.holder.id == lease.id:
            return None
        if any(behind.id == lease.id for behind in self._behind):
            self._put_back(lease.id)
            return None
        if any(waiting.id == lease.id for waiting in self.waiting()):
            return None
        if lease.held is not None:
            self._reclaim(lease, lease.held)
            return None
        if lease.nowait and self._queue:
            return self._nowait(lease)
        if lease.nowait and self.holder is not None:
            self.holder.asked = False
        self._arrivals += 1
        lease.arrived = self._arrivals
        self._queue.append(lease)
        return None

    def defer(self, lease: bytes) -> None:
        """Let those behind use the lease: the holder's node has not applied up to it, and will ask again."""
        if self.holder is not None and self.holder.id == lease:
            self.holder.asked = self.holder.spare = False
            self._behind.append(self.holder)
            self.holder = None

    def pass_over(self, lags: Callable[[Lease], bool]) -> None:
        """Let others pass the claims whose nodes lag. A claim gets its place back when its node has caught up."""
        for ready in [claim for claim in self._behind if claim.lags and not lags(claim)]:
            self._put_back(ready.id)
        while self.lease_is_next and isinstance(first := self._queue[0], Lease) and lags(first):
            self._queue.popleft()
            first.lags = True
            self._behind.append(first)

    def touch(self, lease: bytes, who: str, now: float) -> bool:
        """The holder's node is alive, and ``who`` is at work; False when it holds the lease no longer."""
        if self.holder is None or self.holder.id != lease:
            return False
        self.holder.who, self.holder.active = who, now
        return True

    def busy(self) -> list[Refusal]:
        """The holder has a transaction at work: who would not wait is refused."""
        refused = [waiting for waiting in self.waiting() if waiting.nowait]
        for lease in refused:
            self.release(lease.id)
        return [self._nowait(lease) for lease in refused]

    def wanted(self, now: float) -> Lease | None:
        """The holder, when others wait and its node was not told so yet."""
        holder = self.holder
        if holder is None or holder.asked or not (self._queue or (self._locks and not holder.spare)):
            return None
        if not holder.spare:
            holder.active = now  # it was not asked to say anything before
        holder.asked, holder.spare = bool(self._queue), True
        return holder

    def waiting(self) -> Iterator[Lease]:
        """The claims that wait."""
        return (waiting for waiting in self._queue if isinstance(waiting, Lease))

    def release(self, lease: bytes) -> None:
        """The node gives the lease back, or no longer waits for it."""
        if self.holder is not None and self.holder.id == lease:
            self.holder = None
        else:
            self._drop(lambda waiting: waiting.id == lease)

    def settled(self, request: bytes) -> None:
        """The request is committed, so that its id may be forgotten: from here on apply knows it."""
        self.known.pop(request, None)

    @property
    def lease_is_next(self) -> bool:
        """Whether the lease is free, and a claim is first in line."""
        first = self.holder is None and not self._commits and not self._locks
        return first and bool(self._queue) and isinstance(self._queue[0], Lease)

    def next_grant(self, now: float) -> Lease | None:
        """Give the lease to the next claim and return it; None if there is none.

        The grant is valid from the last index in the log on; the caller sends that index with it.
        """
        if self.lease_is_next:
            lease = self._queue.popleft()
            assert isinstance(lease, Lease)
            lease.granted = lease.active = now
            self.holder = lease
            return lease
        return None

    def next_batch(self, *, commits_alone: bool = False) -> tuple[list[Write], bool]:
        """The writes of the next entry, and whether it is a solo one; empty when nothing may go.

        ``commits_alone``: only COMMITs may.
        """
        source: deque[Write] | deque[Write | Lease]
        batch: list[Write] = []
        size = 0
        held = commits_alone or self.holder is not None
        for source in (self._locks, self._commits, self._queue):
            if held and (source is self._queue or (source is self._locks and not self._commits)):
                continue
            while source and isinstance(source[0], Write):
                write = source[0]
                if write.solo and batch:
                    return batch, False
                size += len(write.item.payload)
                if batch and (size > MAX_BATCH_BYTES or len(batch) == MAX_BATCH_ITEMS):
                    return batch, False
                source.popleft()
                batch.append(write)
                if write.solo:
                    return batch, True
        return batch, False

    def expire(self, now: float, blocked: Callable[[], str | None] = lambda: None) -> Iterator[Refusal]:
        """Refuse the writes whose deadline has passed.

        ``blocked()`` says why nobody's writes enter the log, whoever holds the lease.
        """
        late = [
            waiting
            for waiting in (*self._locks, *self._queue)
            if isinstance(waiting, Write) and waiting.deadline <= now
        ]
        for write in late:
            (self._locks if write.item.kind is ItemKind.LOCK else self._queue).remove(write)
            self.known.pop(write.request, None)
            yield self._locked(write, blocked())

    def revoke(self, now: float, silence: float) -> Refusal | None:
        """Take the lease from a node that has not been heard for ``silence`` seconds, if others wait for it."""
        holder = self.holder
        if holder is None or not (self._queue or self._locks) or now - holder.active < silence:
            return None
        self.holder = None
        why = f"its holder was silent for {now - holder.active:.1f} s while others waited for it"
        return Refusal(holder.source, holder.id, "revoked", why)

    def forget_source(self, source: str) -> None:
        """A member's session ended: its lease and its claims are gone; its writes keep their place."""
        if self.holder is not None and self.holder.source == source:
            self.holder = None
        self._drop(lambda waiting: waiting.source == source)

    def clear(self) -> None:
        """Leadership is lost: everything waits with its own node, which sends it to the next leader."""
        self._queue.clear()
        self._commits.clear()
        self._locks.clear()
        self.known.clear()
        self._behind.clear()
        self.holder = None

    def _reclaim(self, lease: Lease, held: int) -> None:
        """Of two that say that they hold it, the one that was granted it later is right."""
        later = takewhile(lambda i: isinstance(i, Lease) and i.held is not None and i.held >= held, self._queue)
        self._queue.insert(sum(1 for _ in later), lease)

    def _put_back(self, lease: bytes) -> None:
        """It was the first when it was deferred, so only those that were deferred as well may be before it."""
        ready = next(behind for behind in self._behind if behind.id == lease)
        self._behind.remove(ready)
        ready.lags = False
        earlier = takewhile(lambda i: isinstance(i, Lease) and i.arrived < ready.arrived, self._queue)
        self._queue.insert(sum(1 for _ in earlier), ready)

    def _drop(self, gone: Callable[[Lease], bool]) -> None:
        self._queue = deque(i for i in self._queue if not (isinstance(i, Lease) and gone(i)))
        self._behind = [waiting for waiting in self._behind if not gone(waiting)]

    def _nowait(self, lease: Lease) -> Refusal:
        who = "others wait for it" if self.holder is None else f"the write lease is held by {self.holder.who}"
        return Refusal(lease.source, lease.id, "locked", f"database is locked (NOWAIT): {who}")

    def _locked(self, write: Write, blocked: str | None) -> Refusal:
        if self.holder is None or blocked is not None:
            text = blocked or "the leader has yet to commit and apply what came before it"
            return Refusal(write.source, write.request, "slow", text)
        text = f"database is locked: the write lease is held by {self.holder.who}"
        return Refusal(write.source, write.request, "locked", text)
