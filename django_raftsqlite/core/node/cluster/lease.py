"""This node's queue for the write lock.

The leader grants the write lease to one node at a time. That node then gives the write lock to its own transactions,
one after the other. A *claim* is the node's request for the lease, and has a random id.
"""

from __future__ import annotations

import secrets
import threading
from bisect import insort
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from math import inf
from operator import attrgetter
from typing import Protocol

from ...common.clock import monotonic
from ...exceptions import LeaseTimeout
from ...sqlite.text import shortened
from ..api import NOBODY, UNLIMITED, Author, Ended, LockTimeouts, Yields
from ..telemetry.metrics import Utilization
from ..threads import Applied, Latch
from .health import RequestRefused
from .write_lock_timer import WriteLockTimer

UNUSABLE_LEASE_SECONDS = 0.1
"""The time, in seconds, that a node may keep the lease while it is still applying earlier log entries.

The limit applies only while other nodes wait for the lease.
"""


class Behind(Exception):
    """Raised when a transaction gets the write lock, but times out waiting for this node to catch up on the log."""


class WriteLockRequest(Latch[int | RequestRefused]):
    """A transaction's request for the write lock, and the transaction's state while it holds that lock.

    A waiting thread receives the log index that must be applied first, or a :class:`RequestRefused`. Points in time
    are monotonic seconds. The following attributes describe the transaction:

    - ``who`` is a description for messages ("node 127.0.0.1:7101, process 4711"), and ``author`` the owner.
    - ``what`` is the first statement, and ``last`` the latest one.
    - ``timer`` has the time limits, and knows when the transaction should yield, that is, let waiting writers pass.
    - ``gone()`` returns whether the transaction's process has ended, and may be called from any thread.
    - ``since`` is the time when the transaction began. ``began`` is the time when this request was made, and is set
      again when the write lock is granted.
    - ``place`` orders the queue. It is the time of the request, less the time that the author has already waited.
    - ``claim`` is the id of the lease under which the write lock was granted, and is empty before the grant.
    - ``ended`` says who ended the transaction by force. Once ``committing`` is true, nobody can end it by force.

    The code that runs statements on the speculative connection maintains the other attributes:

    - ``lost`` is the reason why the write lock was revoked.
    - ``meets_locks`` means that other transactions may have row locks.
    - ``moved`` means that the speculative connection was rolled back to apply an entry, while the lock was held.
    - ``needs_committed`` means that the transaction must not run on top of COMMITs that are still under way.
    """

    __slots__ = (
        "author",
        "began",
        "claim",
        "committing",
        "ended",
        "gone",
        "last",
        "lost",
        "meets_locks",
        "moved",
        "needs_committed",
        "nowait",
        "place",
        "since",
        "timer",
        "what",
        "who",
    )

    def __init__(
        self,
        who: str,
        what: str,
        *,
        nowait: bool = False,
        timeouts: LockTimeouts = UNLIMITED,
        gone: Callable[[], bool] = lambda: False,
        author: Author = NOBODY,
    ) -> None:
        super().__init__()
        self.who = who
        self.what = " ".join(what.split())[:120]
        self.nowait = nowait
        self.timer = WriteLockTimer(timeouts, takes_locks=author.takes_locks)
        self.gone = gone
        self.author = author
        self.last = what
        self.ended: str | None = None
        self.committing = False
        self.claim = b""
        self.lost: str | None = None
        self.moved = self.meets_locks = False
        self.needs_committed = author.needs_committed
        self.began = monotonic()
        self.since = self.began - author.age
        self.place = self.began - author.waited

    @property
    def state(self) -> str:
        """The transaction's current state, in words. Any thread may read this; the value may change at once."""
        if self.committing:
            return "committing"
        if not self.decided:
            return "waiting for the write lock"
        if self.lost is not None:
            return "idle, without the write lock"
        return "running" if self.timer.busy else "idle, with the write lock"

    @property
    def latest(self) -> str:
        """The statement that the transaction ran last, or is about to run first, shortened for display."""
        return shortened(self.last)

    def __str__(self) -> str:
        return f"{self.who}, for {monotonic() - self.began:.1f} s: {self.what}"


class LeaseHost(Protocol):
    """What :class:`LeaseQueue` asks of the hosted node, on any thread. No method waits for a thread.

    These calls and COMMITs reach the loop thread in the order in which they were made.
    """

    @property
    def term(self) -> int:
        """The newest term that this member has seen."""

    def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
        """Request the write lease from the leader, under the id ``claim``. ``who`` describes the transaction."""

    def release_lease(self, claim: bytes) -> None:
        """Release the write lease, after first sending any COMMITs that are still queued under it."""

    def defer_lease(self, claim: bytes, index: int) -> None:
        """Let other nodes use the write lease until this node has caught up to log index ``index``."""

    def interrupt(self, write_lock: WriteLockRequest) -> None:
        """Stop the statement of a transaction that has lost the write lock."""


class LeaseQueue:
    """This node's queue of transactions that wait for the write lease, in order of arrival.

    Autocommit writes alternate with the transactions, so that they do not wait behind a long queue of transactions.

    The lease belongs to the node, so the write lock passes from one local transaction to the next without a message
    to the leader. If no transaction waits, the node keeps the lease until another node requests it or the host
    releases it. When other nodes wait, the leader says for how long this node may still begin transactions, and the
    node releases the lease once that time is over and the write lock is free. ``finished`` is the time, in monotonic
    seconds, when the write lock was last released.

    Invariants: there is one holder at a time; a claim exists exactly while the node holds or awaits the lease; the
    release of a lease never overtakes a COMMIT that was sent under that lease.

    The callers' threads use :meth:`take`, :meth:`begin`, :meth:`finish`, :meth:`defer`, :meth:`committing`,
    :meth:`leave` and :meth:`next_to_yield`, and any thread may call :meth:`end`. The methods from
    :meth:`granted` on are for the loop thread.
    """

    def __init__(
        self,
        host: LeaseHost,
        held: Callable[[float], object] = lambda _seconds: None,
        lease_timeout: float | None = None,
    ) -> None:
        """Create the queue.

        ``held`` is called, under the mutex, with the seconds that the write lock was held, at each normal release.
        """
        self._host = host
        self._held = held
        self._lease_timeout = inf if lease_timeout is None else lease_timeout
        # All points in time are monotonic seconds.
        self._closes = inf  # when the write lock must be free, once the host is about to exit
        self._mutex = threading.Lock()
        self._waiting: deque[WriteLockRequest] = deque()
        self._holder: WriteLockRequest | None = None
        self._autocommit_is_due = False  # true if the write lock last went to a transaction
        self._claim: bytes | None = None
        # The log index that must be applied before a transaction begins. Set exactly while the lease is held.
        self._index: int | None = None
        self._term = 0  # the term in which the lease was granted
        # The time from which this node may begin no further transaction under its lease. None until the leader
        # reports waiting requests. Infinite if only requests about cluster-wide locks wait: the lease is then
        # released after the last queued transaction.
        self._ends: float | None = None
        self._lock_requested = False  # whether a request to take or release a cluster-wide lock waits for this lease
        self._elsewhere: str | None = None  # the leader's description of the lease's holder, for error messages
        # When this node made its claim, and the earliest time since which requests at the leader may have waited.
        self._claimed = self._oldest_remote = inf
        # For each waiting call of next_to_yield(), by watcher id: the condition that wakes it, and when it times out.
        self._watchers: dict[str, tuple[threading.Condition, float]] = {}
        self.finished = -inf
        self._utilization = Utilization()

    def __len__(self) -> int:
        return len(self._waiting)

    def waiting(self) -> list[str]:
        """Describe the transactions that are currently waiting on this node, in order. Any thread."""
        with self._mutex:
            return [str(write_lock) for write_lock in self._waiting]

    def utilization(self) -> float:
        """Return the share of the last minute for which a transaction of this node had the write lock. Any thread."""
        with self._mutex:
            return self._utilization.share()

    @property
    def holder(self) -> WriteLockRequest | None:
        """The request that now holds the write lock, or None. Any thread may read this."""
        return self._holder

    @property
    def wanted(self) -> bool:
        """Whether a transaction or autocommit write, on any node, is waiting for the current transaction to finish.

        Requests for the application's cluster-wide locks do not count.
        """
        return self._ends not in (None, inf) or bool(self._waiting)

    @property
    def awaited(self) -> bool:
        """Whether the lease is :attr:`wanted`, or somebody waits to take or release a cluster-wide lock."""
        return self.wanted or (self._lock_requested and self._ends is not None)

    # The transactions -------------------------------------------------------------------------------------

    def take(self, write_lock: WriteLockRequest) -> None:
        """Queue a transaction. The caller then waits on ``write_lock`` until it is granted or denied.

        Raises LeaseTimeout if the transaction would have to wait but asked not to (NOWAIT).
        """
        with self._mutex:
            if write_lock.nowait and (self._holder is not None or self._waiting):
                first = self._holder or self._waiting[0]
                raise LeaseTimeout(f"database is locked (NOWAIT): the write lock is held by {first}")
            insort(self._waiting, write_lock, key=attrgetter("place"))
            self._next()

    def _remove(self, write_lock: WriteLockRequest) -> bool:
        if is_queued := write_lock in self._waiting:
            self._waiting.remove(write_lock)
        return is_queued

    def begin(self, write_lock: WriteLockRequest, index: int) -> bool:
        """Return whether a granted transaction may begin, now that this node has applied the log up to ``index``.

        If the term or the grant has changed meanwhile, the request goes back to the front of the queue, and the
        caller must wait again. A grant is only valid in its term, because a new leader may have replaced the entry at
        ``index``. The writes that the transaction must see may then come later in the log.
        """
        with self._mutex:
            present = self._term == self._host.term
            if self._holder is not write_lock or (present and self._index == index):
                return True
            self._holder = None
            write_lock.reset()
            self._waiting.appendleft(write_lock)
            if not present:
                self._index = None  # the claim has been sent to the next leader, or will be once one is known
            self._next()
            return False

    def finish(self, write_lock: WriteLockRequest) -> None:
        """Release the write lock once the holder has sent its COMMIT or rolled back. A second call is harmless."""
        with self._mutex:
            if self._holder is write_lock:
                self.finished = monotonic()
                self._held(self.finished - write_lock.began)
                self._holder = None
                self._next()

    @property
    def contested(self) -> bool:
        """Whether the leader has reported that other requests are waiting for this node's lease. Any thread."""
        return self._ends is not None

    def defer(self, write_lock: WriteLockRequest) -> None:
        """Put a granted request back at the front of the queue, because this node is still applying earlier entries.

        Meanwhile the leader may grant the lease to nodes that queued later, and grants the lease to this node again
        once the index is applied. No COMMIT was sent under the lease, since the transaction has not begun.
        """
        with self._mutex:
            held = self._holder is write_lock
            if held:
                self._holder = None
            write_lock.reset()
            write_lock.lost = None
            write_lock.moved = False
            self._waiting.appendleft(write_lock)
            if held and self._claim is not None and self._index is not None:
                self._host.defer_lease(self._claim, self._index)
                self._index = self._ends = None
            self._next()

    def leave(self, write_lock: WriteLockRequest) -> str | None:
        """Remove a request from the queue. Return a description of the lease's holder, if known."""
        with self._mutex:
            if self._holder is write_lock:
                self._holder = None
            else:
                self._remove(write_lock)
            holder = self._holder
            self._next()
        return self._elsewhere if holder is None else str(holder)

    def stolen(self, write_lock: WriteLockRequest) -> None:
        """Drop the lease, because the leader refused this transaction's COMMIT and reported another holder."""
        with self._mutex:
            if self._claim == write_lock.claim:
                self._drop()
            self._next()

    def end(self, write_lock: WriteLockRequest, why: str) -> bool:
        """End a transaction permanently, in any state. Return False if the COMMIT is already being sent."""
        with self._mutex:
            if write_lock.committing:
                return False
            write_lock.ended = why
            if self._remove(write_lock):
                write_lock.set(RequestRefused("ended", why))
            else:
                self._lose(write_lock, why)
            if self._holder is write_lock:
                self._holder = None
            self._next()
            return True

    @contextmanager
    def committing(self, write_lock: WriteLockRequest) -> Iterator[None]:
        """Mark the transaction as committing while the block sends the COMMIT, so that :meth:`end` cannot end it.

        The mark stays after the block, unless the block raises. Raises Ended if the transaction was already ended.
        """
        with self._mutex:
            if write_lock.ended is not None:
                raise Ended(write_lock.ended)
            write_lock.committing = True
        try:
            yield
        except BaseException:
            write_lock.committing = False
            raise

    def next_to_yield(self, watcher: str, seconds: float) -> str:
        """Wait until a transaction should yield, and return its id. Return "" after ``seconds``.

        A watcher is the thread that makes the idle transactions of one process yield. Only transactions that were
        registered with the id ``watcher`` are considered. A transaction that does not react is returned again.
        """
        end = monotonic() + seconds
        with self._mutex:
            changed = threading.Condition(self._mutex)
            self._watchers[watcher] = changed, end
            try:
                while (now := monotonic()) < end:
                    write_lock = self._holder
                    due = inf
                    if write_lock is not None and write_lock.author.watcher == watcher:
                        self._blocking_holder()
                        if (due := write_lock.timer.ask_if_due(now, self._lease_timeout, self._closes)) <= now:
                            return write_lock.author.transaction
                    changed.wait(min(due, end) - now)
                return ""
            finally:
                self._watchers.pop(watcher, None)

    def close_after(self, seconds: float) -> None:
        """Stop granting the write lock, and have the holder yield unless it ends within ``seconds``. Any thread."""
        with self._mutex:
            self._closes = monotonic() + seconds
            self._wake_watcher()

    def is_overdue(self, write_lock: WriteLockRequest, now: float) -> bool:
        """Return whether an idle holder has kept the write lock for so long that the lock may be revoked.

        A transaction with a watcher gets extra time beyond its limit, in which its process can still make it yield.
        """
        limit = write_lock.timer.limit(self._lease_timeout, self._closes)
        return now >= (write_lock.timer.revokes_at(limit) if write_lock.author.watcher else limit)

    def _blocking_holder(self) -> WriteLockRequest | None:
        """Return the holder if it keeps others waiting, or else None. Tell the holder's timer which is the case."""
        write_lock = self._holder
        if write_lock is None:
            return None
        soon = write_lock.timer.timeouts.yields == Yields.BUSY
        if self.wanted or self._closes < inf or (self.contested and soon):
            write_lock.timer.others_wait(min(self._waiting[0].began if self._waiting else inf, self._oldest_remote))
            return write_lock
        write_lock.timer.nobody_waits()
        return None

    def _wake_watcher(self) -> None:
        """Wake the holder's watcher if the holder should yield before the watcher's wait would time out."""
        write_lock = self._blocking_holder()
        if write_lock is not None and write_lock.author.watcher in self._watchers:
            changed, end = self._watchers[write_lock.author.watcher]
            if write_lock.timer.due(write_lock.timer.limit(self._lease_timeout, self._closes)) < end:
                changed.notify()

    def _next(self) -> None:
        """Do what the queue's state calls for: grant the write lock, or claim or release the lease.

        The caller must hold the mutex.
        """
        if self._holder is not None:
            self._wake_watcher()
            return
        self._utilization.set(busy=False)
        if self._index is not None and self._ends is not None and (not self._waiting or monotonic() >= self._ends):
            self._return()
        while self._index is not None and self._waiting and self._closes == inf:
            place = self._next_place()
            write_lock = self._waiting[place]
            write_lock.claim = self._claim or b""
            write_lock.began = monotonic()
            write_lock.timer.start()
            self._holder = write_lock
            del self._waiting[place]
            try:
                granted = write_lock.set(self._index)
            except BaseException:  # a signal handler raised here; the new holder's thread must still be woken
                write_lock.set(self._index)
                raise
            if granted:
                self._utilization.set(busy=True)
                self._wake_watcher()
                return
            self._holder = None  # the transaction has stopped waiting
        if self._index is None and self._claim is None and self._waiting:
            first = self._waiting[0]
            self._claim = secrets.token_bytes(16)
            try:
                self._claimed = monotonic()
                self._oldest_remote = inf
                self._host.claim_lease(
                    self._claim, str(first), all(write_lock.nowait for write_lock in self._waiting)
                )
            except BaseException:
                # The claim may not have been sent, so withdraw it. When this thread then calls leave(), a new claim
                # is made for the transactions that still wait.
                self._return()
                raise
        elif self._index is None and self._claim is not None and not self._waiting:
            self._return()

    def _next_place(self) -> int:
        """Return the position in the queue of the request that gets the write lock next.

        After a transaction, that is the oldest autocommit write, if one waits. Otherwise it is the first request.
        """
        autocommits = (place for place, each in enumerate(self._waiting) if each.timer.timeouts.autocommit)
        place = next(autocommits, 0) if self._autocommit_is_due else 0
        self._autocommit_is_due = not self._waiting[place].timer.timeouts.autocommit
        return place

    def _return(self) -> None:
        """Release the lease, or withdraw the claim if the lease was not granted yet."""
        # Always release through the loop's call queue, even on the loop thread: a COMMIT may be waiting in that
        # queue, and must reach the leader first.
        assert self._claim is not None
        claim = self._claim
        try:
            self._host.release_lease(claim)
            self._drop()
        except BaseException:  # an interruption; a second release is harmless
            self._host.release_lease(claim)
            self._drop()
            raise

    def _drop(self) -> None:
        self._claim = self._index = self._ends = None

    # The loop thread --------------------------------------------------------------------------------------

    def granted(self, claim: bytes, index: int, term: int) -> bool:
        """Accept the lease that the leader of ``term`` has granted. Return False if this node no longer needs it.

        This node must apply the log up to ``index`` before a transaction begins.
        """
        with self._mutex:
            if self._claim != claim:
                return False
            if self._index is None:
                self._index = index
                self._term = term
                self._elsewhere = None
                self._lock_requested = False
                self._next()
            return True

    def refused(self, claim: bytes, reason: str, text: str) -> None:
        """Handle the refusal of a claim ("locked"), or the revocation of the lease ("revoked").

        The holder, if any, loses the write lock. After "locked", the waiting NOWAIT requests fail. If ``reason`` says
        that this node cannot write at all, every waiting request fails. A new claim is made for those that remain.
        """
        with self._mutex:
            if self._claim != claim:
                return
            self._drop()
            holder, self._holder = self._holder, None
            if holder is not None:
                self._lose(holder, text)
            ended = reason in {"failed", "suspect", "stuck", "stopped"}
            given_up = [
                write_lock for write_lock in self._waiting if ended or (reason == "locked" and write_lock.nowait)
            ]
            for write_lock in given_up:
                self._remove(write_lock)
                write_lock.set(RequestRefused(reason, text))
            self._next()

    def wanted_by_others(self, claim: bytes, run: float) -> bool:
        """Handle the leader's notice that other requests are waiting for this node's write lease.

        This node may begin transactions for another ``run`` seconds. If no transaction is running or waiting here,
        release the lease and return False. The release is sent after the COMMITs that used the lease.

        ``run`` is infinite if only requests for the application's cluster-wide locks wait. Transactions then continue
        as usual, but an unused lease is released.
        """
        with self._mutex:
            if self._claim != claim or self._index is None:
                return True
            self._ends = monotonic() + run
            if run < inf:
                # If `run` is not 0, the notice came right after the grant. The other requests may then have been
                # waiting ever since this node made its claim. Otherwise they have only just arrived.
                self._oldest_remote = min(self._oldest_remote, self._claimed if run else monotonic())
            if self._holder is not None or self._waiting:
                self._wake_watcher()
                return True
            self._return()
            return False

    def lock_requested(self) -> None:
        """Handle the leader's notice that a waiting request takes or releases a lock, rather than renews one."""
        self._lock_requested = True

    def held(self, who: str) -> None:
        """Record ``who``, a description of the lease's holder, for the error message if a wait times out."""
        self._elsewhere = who

    def who(self) -> str | None:
        """Describe, for messages, the transaction that has the write lock on this node, or return None."""
        holder = self._holder
        return None if holder is None else str(holder)

    def spare(self) -> None:
        """Release the lease if no transaction uses it, so that an autocommit write of this node need not wait.

        The release is sent after the COMMITs that were sent under the lease.
        """
        with self._mutex:
            if self._index is not None and self._holder is None and not self._waiting:
                self._return()

    def unsure(self) -> bool:
        """Stop relying on the lease, because a new leader, or a reconnected one, may have no record of the grant.

        Return whether the claim must be sent again, which is the case if a transaction is running or waiting.
        """
        with self._mutex:
            if self._holder is None and not self._waiting:
                self._drop()
                return False
            self._index = self._ends = None
            return True

    def revoke(self, write_lock: WriteLockRequest, why: str) -> None:
        """Revoke the write lock of a holder that blocks other work, and grant it to the next waiter. Loop thread."""
        with self._mutex:
            if self._holder is write_lock:
                self._lose(write_lock, why)
                self._holder = None
                self._next()

    def _lose(self, write_lock: WriteLockRequest, why: str) -> None:
        write_lock.lost = write_lock.lost or why
        self._host.interrupt(write_lock)


def take_write_lock(
    lease_queue: LeaseQueue, write_lock: WriteLockRequest, applied: Applied, left: Callable[[], float]
) -> int | RequestRefused | None:
    """Queue for the write lock, and wait until it is granted and this node has applied the grant's index.

    If other nodes wait while this node is still catching up, they get the lease first, after
    :data:`UNUSABLE_LEASE_SECONDS`. That delay doubles each time, so that a slow node eventually gets the write lock.

    Return the log index, or a :class:`RequestRefused`. ``left()`` returns the seconds that remain. If the time runs
    out, return None before the grant, and raise Behind after it. Raises LeaseTimeout if a NOWAIT request would
    have to wait.
    """
    index = 0
    grace_seconds = UNUSABLE_LEASE_SECONDS
    lease_queue.take(write_lock)
    while True:
        granted = write_lock.wait(left)
        if granted is None and applied.index < index:
            raise Behind
        if not isinstance(granted, int):
            return granted
        index = granted
        # In a long queue, the grant may come just before the caller's deadline, with the previous holder's entry
        # still to be applied. So allow a short time for applying, even beyond the deadline.
        at_least = monotonic() + UNUSABLE_LEASE_SECONDS
        while not applied.wait(index, _at_most(grace_seconds, left, at_least)):
            if left() <= 0:
                raise Behind
            if lease_queue.contested:
                lease_queue.defer(write_lock)
                grace_seconds *= 2
                break
        else:
            if lease_queue.begin(write_lock, index):
                return index


def _at_most(seconds: float, left: Callable[[], float], at_least: float) -> Callable[[], float]:
    """Return a countdown that reaches 0 after ``seconds`` or with ``left()``, but not before ``at_least``."""
    end = monotonic() + seconds
    return lambda: max(min(left(), end - monotonic()), at_least - monotonic())
