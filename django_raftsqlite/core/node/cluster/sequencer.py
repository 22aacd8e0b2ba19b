"""The leader's decisions on the order in which writes enter the log, and on which node holds the write lease.

This module has no threads, sockets or clock; the caller passes the time in monotonic seconds. Safety does not depend
on this module, because every node checks a transaction's base when applying the transaction. The sequencer only
prevents conflicts between transactions, and serves requests in order of arrival.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from operator import attrgetter

from ...sqlite.entry import Item, ItemKind
from ...sqlite.replay.locks import is_renewal
from ..messages.locks import Access

MAX_BATCH_ITEMS = 512
MAX_BATCH_BYTES = 512 * 1024
"""The limits of one log entry, in items and in bytes of payload. A single larger item gets an entry to itself."""

RUN_SECONDS = 0.05
"""The time, in seconds, for which a node may begin further transactions while other requests wait for the lease."""

LOCK_TICK = b"lock tick"
"""The request id of the extra log item that the leader writes so that locks can expire in an idle cluster.

The item is queued like a lock renewal, which does not force the holder of the write lease to stop its transactions.
"""


@dataclass(slots=True)
class QueuedItem:
    """An item that is waiting to enter the log.

    ``request`` is the request id, which keeps a resent copy from being queued twice. ``source`` is the address of the
    member that sent the item. ``deadline`` is the time, in seconds, at which the write is refused if still queued.
    ``solo`` means that the item needs a log entry of its own. ``access`` is set if the item changes rows, and names
    the row locks that no other transaction may have. ``takes_or_releases`` is set by the sequencer for a request that
    takes or releases one of the application's cluster-wide locks, as opposed to renewing one.
    """

    request: bytes
    item: Item
    solo: bool
    source: str
    deadline: float
    access: Access | None = None
    takes_or_releases: bool = False


@dataclass(slots=True)
class Lease:
    """A node's claim on the write lease, waiting or granted.

    A node holds the lease for a run of transactions, and keeps the lease until another request needs it. Times are in
    seconds.

    - ``who`` describes the running transaction, for messages:
      "node 127.0.0.1:7101, process 4711, for 0.2 s: UPDATE ...".
    - ``granted`` is the time of the grant, and ``active`` the time when the leader last heard from the holder.
    - ``notified`` means that the holder has been told that writes or other claims are waiting.
    - ``spare`` means that the holder has been told to release the lease as soon as it is idle. Waiting requests about
      cluster-wide locks demand no more than that.
    - ``urged`` means that the holder has been told that such a request takes or releases a lock. Unlike a renewal,
      that request keeps a caller waiting.
    - ``arrived`` is the claim's position in the order of arrival, and ``claimed`` the time of arrival.
    - ``held`` is set if a transaction is already running under the claim. The value is the log index from which an
      earlier leader, or this leader in an earlier session, granted the lease.
    - ``lags`` means that the claim was skipped because the claiming node had not acknowledged enough of the log.
    """

    id: bytes
    source: str
    who: str
    nowait: bool = False
    granted: float = 0.0
    active: float = 0.0
    notified: bool = False
    spare: bool = False
    urged: bool = False
    arrived: int = 0
    held: int | None = None
    claimed: float = 0.0
    lags: bool = False

    def run(self, now: float) -> float:
        """Return the seconds for which the holder may still begin transactions before it must give up the lease.

        The result is infinite until the holder has been notified that other writes or claims are waiting.
        """
        return max(self.granted + RUN_SECONDS - now, 0.0) if self.notified else inf

    def reset_notices(self) -> None:
        """Forget what the holder was told about waiting requests, so that the leader tells it again.

        A node forgets those notices whenever it stops relying on its grant.
        """
        self.notified = self.spare = self.urged = False


@dataclass(slots=True)
class Refusal:
    """The rejection of a write that never entered the log, or of a lease claim, with the reason for the sender."""

    source: str
    subject: bytes
    reason: str
    text: str


class Sequencer:
    """The leader's queue of writes and lease claims, served in order of arrival with one lease holder at a time.

    Invariants:

    - While a node holds the lease, ordinary writes and other claims stay in the queue.
    - A COMMIT goes ahead of the queued writes and claims, which may be waiting for that very COMMIT.
    - No request queues behind a node that has yet to apply the log up to the index of its lease.
    - A request id is queued or in flight at most once.
    - This leader has never put a refused request into the log.

    Requests about the application's cluster-wide locks (:mod:`~...sqlite.replay.locks`, not row locks) have their own
    queue. They change nothing that a transaction sees, but every applied entry interrupts the running transaction. So
    such a request waits only for the running transaction, and enters the log just before that transaction's COMMIT.
    The log therefore never advances without the waiting renewals.

    Owned by the loop thread.
    """

    def __init__(self) -> None:
        self._queue: deque[QueuedItem | Lease] = deque()  # writes without the lease, and claims on the lease
        self._commits: deque[QueuedItem] = deque()  # what was sent under the lease; it goes before _queue
        self._locks: deque[QueuedItem] = deque()  # requests about cluster-wide locks; they go before _commits
        self.known: dict[bytes, int] = {}  # the payload's bytes of each queued or uncommitted request, by its id
        self._behind: list[Lease] = []  # deferred claims, whose nodes are behind the log
        self._arrivals = 0
        self.holder: Lease | None = None

    def __len__(self) -> int:
        return len(self._queue) + len(self._commits) + len(self._locks) + len(self._behind)

    def submit(self, write: QueuedItem) -> None:
        """Queue an autocommit write, unless the same request is already queued or in flight."""
        if write.request not in self.known:
            self.known[write.request] = len(write.item.payload)
            if write.item.kind is ItemKind.LOCK or write.request == LOCK_TICK:
                write.takes_or_releases = write.request != LOCK_TICK and not is_renewal(*write.item)
                self._locks.append(write)
            else:
                self._queue.append(write)

    def commit(self, lease: bytes, write: QueuedItem, *, again: bool = False) -> Refusal | None:
        """Queue a transaction's COMMIT ahead of the other writes, or return a refusal.

        The COMMIT is refused here only if another node holds the lease, since the transaction's base is then outdated
        or about to be. A resent COMMIT (``again``) is never refused: an earlier leader may have put the COMMIT into
        the log, and only applying the log reveals that.
        """
        if write.request in self.known:
            return None
        if self.holder is not None and self.holder.id != lease and not again:
            return Refusal(write.source, write.request, "conflict", f"the write lock went to {self.holder.who}")
        self.known[write.request] = len(write.item.payload)
        self._commits.append(write)
        return None

    def request_lease(self, lease: Lease) -> Refusal | None:
        """Queue a claim on the write lease, or return a refusal. A resent claim keeps its position, even if deferred.

        A claim that an earlier leader granted, and whose transaction is still running, goes to the front. Otherwise
        the rows that the transaction has read could change.

        A ``nowait`` claim is refused at once if other requests already wait. If none do, it is queued and the holder
        is notified. An idle holder then releases the lease; if the holder is busy, :meth:`busy` refuses the claim.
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
            self.holder.notified = False
        self._arrivals += 1
        lease.arrived = self._arrivals
        self._queue.append(lease)
        return None

    def defer(self, lease: bytes) -> None:
        """Take the lease back from a holder that must first apply more of the log, and set its claim aside.

        The holder's node sends the claim again after catching up.
        """
        if self.holder is not None and self.holder.id == lease:
            self.holder.reset_notices()
            self._behind.append(self.holder)
            self.holder = None

    def pass_over(self, lags: Callable[[Lease], bool]) -> None:
        """Skip the claims at the front of the queue whose nodes lag behind the log, according to ``lags``.

        A claim that was skipped earlier returns to the front of the queue once its node has caught up.
        """
        for ready in [claim for claim in self._behind if claim.lags and not lags(claim)]:
            self._put_back(ready.id)
        while self.lease_is_next and isinstance(first := self._queue[0], Lease) and lags(first):
            self._queue.popleft()
            first.lags = True
            self._behind.append(first)

    def touch(self, lease: bytes, who: str, now: float) -> bool:
        """Record that the holder of ``lease`` is alive. Return False if that claim does not hold the write lease.

        ``who`` describes the holder's current transaction, for messages.
        """
        if self.holder is None or self.holder.id != lease:
            return False
        self.holder.who = who
        self.holder.active = now
        return True

    def busy(self) -> list[Refusal]:
        """Remove the waiting ``nowait`` claims, because the holder is running a transaction. Return the refusals."""
        refused = [waiting for waiting in self.waiting() if waiting.nowait]
        for lease in refused:
            self.release(lease.id)
        return [self._nowait(lease) for lease in refused]

    def wanted(self, now: float) -> Lease | None:
        """Return the lease holder if the leader must now tell it that other requests are waiting, or else None.

        The holder is marked as notified, so that the notice is not repeated.
        """
        holder = self.holder
        if holder is None or holder.notified:
            return None
        urges = not holder.urged and any(map(attrgetter("takes_or_releases"), self._locks))
        if not (self._queue or urges or (self._locks and not holder.spare)):
            return None
        if not holder.spare:
            holder.active = now  # until now, the holder had no reason to send anything
        holder.notified = bool(self._queue)
        holder.spare = True
        holder.urged = holder.urged or urges
        return holder

    def count_writes(self) -> int:
        """Return the number of queued direct writes."""
        return sum(isinstance(each, QueuedItem) and bool(each.source) for each in self._queue)

    def waiting(self) -> Iterator[Lease]:
        """Return the queued claims, in order."""
        return (waiting for waiting in self._queue if isinstance(waiting, Lease))

    def release(self, lease: bytes) -> None:
        """Free the lease if the claim ``lease`` is the holder; otherwise remove that claim from the queue."""
        if self.holder is not None and self.holder.id == lease:
            self.holder = None
        else:
            self._drop(lambda waiting: waiting.id == lease)

    def settled(self, request: bytes) -> None:
        """Stop checking for duplicates of a committed request. The state machine now recognizes them."""
        self.known.pop(request, None)

    @property
    def lease_is_next(self) -> bool:
        """Whether the lease is free, and a claim is first in line."""
        first = self.holder is None and not self._commits and not self._locks
        return first and bool(self._queue) and isinstance(self._queue[0], Lease)

    @property
    def lease_is_used(self) -> bool:
        """Whether a transaction may be running under the lease, or has a COMMIT that is not in the log yet."""
        first = self._queue[0] if self._queue else None
        is_reclaimed = isinstance(first, Lease) and first.held is not None
        return self.holder is not None or bool(self._commits) or is_reclaimed

    def next_grant(self, now: float) -> Lease | None:
        """Grant the lease to the next claim and return that claim, or None if no claim is due.

        The grant is valid from the last index in the log; the caller sends that index with the grant.
        """
        if self.lease_is_next:
            lease = self._queue.popleft()
            assert isinstance(lease, Lease)
            lease.granted = lease.active = now
            self.holder = lease
            return lease
        return None

    def next_batch(self, *, commits_alone: bool = False) -> tuple[list[QueuedItem], bool]:
        """Remove the writes for the next log entry from the queue, and return (writes, solo).

        ``solo`` is true for a single write that cannot share a SQLite transaction, and so needs its own entry. The
        list is empty if no write may enter the log. With ``commits_alone``, only COMMITs are taken, together with any
        lock requests that precede a COMMIT.
        """
        source: deque[QueuedItem] | deque[QueuedItem | Lease]
        batch: list[QueuedItem] = []
        size = 0
        held = commits_alone or self.holder is not None
        for source in (self._locks, self._commits, self._queue):
            if held and (source is self._queue or (source is self._locks and not self._commits)):
                continue
            while source and isinstance(source[0], QueuedItem):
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
        """Remove the writes whose deadline has passed, and yield a refusal for each.

        ``blocked()`` returns the reason, if any, why no write can enter the log regardless of the lease.
        """
        late = [
            waiting
            for waiting in (*self._locks, *self._queue)
            if isinstance(waiting, QueuedItem) and waiting.deadline <= now
        ]
        for write in late:
            (self._locks if write.item.kind is ItemKind.LOCK else self._queue).remove(write)
            self.known.pop(write.request, None)
            yield self._locked(write, blocked())

    def revoke(self, now: float, silence: float) -> Refusal | None:
        """Revoke the lease if the holder has been silent for ``silence`` seconds and other requests are waiting."""
        holder = self.holder
        if holder is None or not (self._queue or self._locks) or now - holder.active < silence:
            return None
        self.holder = None
        why = f"its holder was silent for {now - holder.active:.1f} s while others waited for it"
        return Refusal(holder.source, holder.id, "revoked", why)

    def forget_source(self, source: str) -> None:
        """Drop the lease and the claims of a member that has disconnected. The member's writes stay queued."""
        if self.holder is not None and self.holder.source == source:
            self.holder = None
        self._drop(lambda waiting: waiting.source == source)

    def clear(self) -> None:
        """Drop all state after the loss of leadership. Each node resends its own requests to the next leader."""
        self._queue.clear()
        self._commits.clear()
        self._locks.clear()
        self.known.clear()
        self._behind.clear()
        self.holder = None

    def _reclaim(self, lease: Lease, held: int) -> None:
        """Put a claim that was already granted once, for example by an earlier leader, at the front of the queue.

        ``held`` is the log index of that grant. If two such claims are waiting, the one granted later goes first.
        """
        later = takewhile(lambda i: isinstance(i, Lease) and i.held is not None and i.held >= held, self._queue)
        self._queue.insert(sum(1 for _ in later), lease)

    def _put_back(self, lease: bytes) -> None:
        """Return a claim that was set aside, because its node lagged behind the log, to the front of the queue.

        The claim was first in line when set aside, so only older claims that were also set aside can precede it.
        """
        ready = next(behind for behind in self._behind if behind.id == lease)
        self._behind.remove(ready)
        ready.lags = False
        earlier = takewhile(lambda i: isinstance(i, Lease) and i.arrived < ready.arrived, self._queue)
        self._queue.insert(sum(1 for _ in earlier), ready)

    def _drop(self, gone: Callable[[Lease], bool]) -> None:
        self._queue = deque(i for i in self._queue if not (isinstance(i, Lease) and gone(i)))
        self._behind = [waiting for waiting in self._behind if not gone(waiting)]

    def _nowait(self, lease: Lease) -> Refusal:
        who = (
            "other transactions are waiting for the write lock"
            if self.holder is None
            else f"the write lock is held by {self.holder.who}"
        )
        return Refusal(lease.source, lease.id, "locked", f"database is locked (NOWAIT): {who}")

    def _locked(self, write: QueuedItem, blocked: str | None) -> Refusal:
        if self.holder is None or blocked is not None:
            text = blocked or "the leader is still committing and applying earlier writes"
            return Refusal(write.source, write.request, "slow", text)
        text = f"database is locked: the write lock is held by {self.holder.who}"
        return Refusal(write.source, write.request, "locked", text)
