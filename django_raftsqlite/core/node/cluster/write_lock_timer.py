"""The timers of the write lock: how long its transaction has worked and idled, and when it should let others pass."""

from __future__ import annotations

from math import inf

from ...common.clock import monotonic
from ...common.timing import GRACE_SECONDS, LOCKING_GRACE_SECONDS, OUTLIVES_HOST_SECONDS, PINNING_FACTOR
from ..api import MAX_PAUSE_SECONDS, LockTimeouts, Urgency, Yields

ASK_AGAIN_SECONDS = 0.003
"""The shortest time between two requests to yield, and between two checks of a transaction that is still working."""


class WriteLockTimer:
    """The timers of one holder of the write lock. Only this class writes them, and any thread may read them.

    Times are monotonic seconds. The transaction's thread reports its work:

    - ``timeouts`` has the policy and the time limits.
    - ``yields`` means that the holder is about to yield, that is, to give up the write lock for waiting writers.
    - ``ran`` means that a statement has begun, and ``busy`` that one is running.
    - ``used`` is the time when the lock was granted, or when the transaction last finished some work.
    - ``worked`` is the seconds of all its work so far. ``replay`` estimates the seconds that it would take to repeat
      its statements on the speculative connection, as it must if it yields and later goes on.

    The lease queue reports the waiting writers, under its mutex:

    - ``oldest_waiter`` is the earliest time at which one of them may have begun to wait.
    - ``urgency`` is the kind of the last request to yield.

    The transaction's thread resets ``urgency`` without that mutex, and so may overwrite a new request. The host then
    asks again.
    """

    __slots__ = (
        "_asked_at",
        "_began",
        "_idled",
        "_takes_locks",
        "_wanted_since",
        "busy",
        "oldest_waiter",
        "ran",
        "replay",
        "timeouts",
        "urgency",
        "used",
        "worked",
        "yields",
    )

    def __init__(self, timeouts: LockTimeouts, *, takes_locks: bool) -> None:
        self.timeouts = timeouts
        self._takes_locks = takes_locks
        self.ran = self.busy = self.yields = False
        self.worked = self.replay = 0.0
        self.used = self._began = monotonic()
        self._wanted_since = self.oldest_waiter = inf
        self._idled = 0.0  # the sum of the pauses that have ended while others waited
        self._asked_at = -inf
        self.urgency = Urgency.NONE

    # ---- the transaction's thread

    def enter_speculation(self) -> None:
        """Record that the speculative connection holds none of the transaction's statements."""
        self.replay = 0.0

    def begin_work(self, *, statement: bool = False) -> None:
        """Record that the transaction begins some work, after a pause. ``statement`` says that it is a statement."""
        self._began = monotonic()
        self._idled += max(self._began - max(self.used, self._wanted_since), 0.0)
        self.busy = True
        self.ran = self.ran or statement

    def end_work(self, *, replayed: float) -> None:
        """Record that the work has ended, and a pause begins.

        ``replayed`` is the share of this work's time, from 0 to 1, that repeating it after a yield would take.
        """
        self.used = monotonic()
        self.busy = False
        seconds = self.used - self._began
        self.worked += seconds
        self.replay += seconds * replayed

    def yield_lock(self) -> Urgency:
        """Record that the transaction is yielding, and return what the host has asked for."""
        self.yields = True
        return self.urgency

    def stay(self, timeouts: LockTimeouts) -> None:
        """Record that the transaction keeps the write lock, with these limits."""
        self.timeouts = timeouts
        self.urgency = Urgency.NONE
        self.yields = False

    # ---- the lease queue

    def start(self) -> None:
        """Record that the write lock is granted."""
        self.used = monotonic()

    def others_wait(self, oldest: float) -> None:
        """Record that others wait for the write lock, perhaps since the time ``oldest``."""
        self._wanted_since = min(self._wanted_since, monotonic())
        self.oldest_waiter = min(self.oldest_waiter, oldest)

    def nobody_waits(self) -> None:
        """Record that the last waiter has left."""
        self._wanted_since = inf

    def ask_if_due(self, now: float, lease_timeout: float, closes: float) -> float:
        """Return the time at which to ask the transaction to yield. If that has come, record the request.

        ``closes`` is the time by which the host needs the write lock to be free.
        """
        blocks = self._wanted_since < inf
        limit = self.limit(lease_timeout, closes)
        working = self.busy or not self.ran or self.yields
        again = (now if working else self._asked_at) + ASK_AGAIN_SECONDS
        due = max(self.due(limit) if blocks else self._reports_at, again)
        if due <= now:
            self._asked_at = now
            self.urgency = Urgency.NOW if blocks and limit <= now else Urgency.IF_SAFE
        return due

    def limit(self, lease_timeout: float, closes: float) -> float:
        """Return the time at which the idle transaction must give up the write lock, even if it then conflicts."""
        idle = max(lease_timeout, self.timeouts.idle)
        if self.timeouts.yields == Yields.BUSY:
            idle += self._pause
        return min(self.used + idle, closes)

    def due(self, limit: float) -> float:
        """Return the time at which the idle transaction should yield, which is ``limit`` at the latest.

        That is after one pause of :attr:`_pause` seconds. Unless the policy is ``Yields.BUSY``, shorter pauses add up
        too while other writers wait.
        """
        if self.timeouts.yields == Yields.BUSY:
            return min(self.used + self._pause, limit)
        in_all = max(self.used, self._wanted_since) + max(self._pause, 2 * MAX_PAUSE_SECONDS) - self._idled
        return min(self.used + self._pause, in_all, limit)

    def revokes_at(self, limit: float) -> float:
        """Return the time at which the host revokes the write lock, if the transaction has not yielded by then."""
        grace = LOCKING_GRACE_SECONDS if self._takes_locks and self.ran else GRACE_SECONDS
        grace += PINNING_FACTOR * self.replay if self.yields else 0.0
        return max(limit, max(self.due(limit), self.used, self._wanted_since) + grace)

    @property
    def _pause(self) -> float:
        """The idle time after which the transaction should give up the write lock for waiting writers.

        To continue later, the transaction must run its statements again. The value is at least twice the time that
        this takes, so a transaction spends at most half as long repeating statements as it spends idle.
        """
        return max(self.timeouts.pause, 2 * self.replay)

    @property
    def _reports_at(self) -> float:
        """The time at which the transaction, if it stays idle, should report its locks even though nobody waits."""
        return self.used + max(self._pause, OUTLIVES_HOST_SECONDS) if self._takes_locks else inf
