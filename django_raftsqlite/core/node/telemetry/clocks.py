"""The clocks that a node keeps in addition to the machine's clocks.

:class:`Clocks` compares the members' wall clocks, :class:`LogTime` is the time in log entries, and
:class:`DeadlineClock` is the clock for deadlines, which pauses while a long statement is applied.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import TypeGuard

from ...common.clock import boottime, monotonic
from ..messages.members import Timestamps

LATEST_SHARE = 0.2
"""The weight of the latest measurement in the moving averages of offsets."""
EXPIRY_SECONDS = 10.0
"""The age, in seconds, from which a peer's last timestamp is no longer echoed for the peer to time a round trip."""


class Clocks:
    """The offsets of the other members' wall clocks from this node's clock.

    The offsets are measured as in NTP (RFC 5905, section 8), with the reports that the members exchange twice a
    second anyway. Each message carries the sender's clock, the last timestamp received from the other side, and the
    time for which the sender has held that timestamp. The offsets are only displayed and used for warnings. This
    object belongs to the loop thread.

    ``offsets`` maps each member to the seconds by which that member's clock is ahead.
    """

    def __init__(self) -> None:
        self._heard: dict[str, tuple[float, float]] = {}  # each peer's last timestamp, and the time of arrival
        self.offsets: dict[str, float] = {}

    def stamp(self, peer: str) -> Timestamps:
        """Return the timestamps to include in a message to ``peer``."""
        now = monotonic()
        stamp: Timestamps = {"ping": now, "time": time.time()}
        heard = self._heard.get(peer)
        if heard is not None and now - heard[1] < EXPIRY_SECONDS:
            stamp["pong"] = [heard[0], now - heard[1]]
        return stamp

    def receive(self, peer: str, message: Timestamps) -> None:
        """Update a peer's offset from a message's timestamps, if any. Raise TypeError or ValueError for bad ones."""
        now = monotonic()
        if "ping" not in message:
            return
        self._heard[peer] = float(message["ping"]), now
        if "pong" not in message:
            return
        sent, held = message["pong"]
        trip = max(now - float(sent) - float(held), 0.0)
        offset = float(message["time"]) + trip / 2 - time.time()
        share = LATEST_SHARE if peer in self.offsets else 1.0
        self.offsets[peer] = offset * share + self.offsets.get(peer, 0.0) * (1.0 - share)

    def forget(self, peer: str) -> None:
        """Discard the clock measurements of a peer that has disconnected, so that a new connection starts afresh."""
        self._heard.pop(peer, None)
        self.offsets.pop(peer, None)


def uptime() -> int:
    """Return the milliseconds of a monotonic clock that all local processes share, and that counts a suspension."""
    return int(boottime() * 1000)


def is_log_time(value: object) -> TypeGuard[int]:
    """Return whether a value from a file or from another member is a plausible log time in milliseconds."""
    return type(value) is int and 0 <= value < 2**50


class LogTime:
    """This process's clock for the log time, by which keys, cache entries, unused origins and parts expire.

    The clock counts milliseconds. It starts from the timestamp of the newest applied entry, which ``applied``
    returns, and runs at the rate of this machine's monotonic clock. The wall clock is not used, because a leader
    whose clock is an hour ahead would make every origin seem idle for an hour. Any thread may use this object.

    ``known`` is false while the clock may lack the time for which the machine was off. The clock must not decide what
    has expired until then.
    """

    def __init__(self, applied: Callable[[], int]) -> None:
        self.known = True
        self._applied = applied
        self._lock = threading.Lock()
        self._ahead = applied() - uptime()

    def now(self) -> int:
        """Return the log time, which never decreases and is never before the newest applied entry's time."""
        return self.advance(self._applied())

    def advance(self, reached: int) -> int:
        """Move this clock forward to the log time ``reached`` if the clock is behind. Return the current log time."""
        with self._lock:
            elapsed = uptime()
            self._ahead = max(self._ahead, reached - elapsed)
            return elapsed + self._ahead


class DeadlineClock:
    """A clock for deadlines, which pauses while the cluster is busy with one long statement.

    Without the pause, a waiting write would time out during a table rebuild, although the cluster is healthy. This
    clock postpones the write's deadline by the statement's duration, at most ``limit`` seconds per statement.

    :meth:`tick` belongs to one thread, and is called every few dozen milliseconds. Any thread may call :meth:`now`.
    After a busy tick the clock stays paused until the next tick, because the ticking thread may have stalled too.
    """

    def __init__(self, limit: float) -> None:
        self._limit = limit
        # The seconds for which the clock has paused during the present run of busy ticks. At most _limit.
        self._spell = 0.0
        # The time of the last tick, the total pause until then, and the longest further pause. One tuple lets other
        # threads read the three values consistently.
        self._state = monotonic(), 0.0, 0.0

    def now(self) -> float:
        """Return this clock's time in seconds. It omits pauses, so do not compare it with other clocks."""
        ticked, stood, left = self._state
        now = monotonic()
        return now - stood - min(now - ticked, left)

    def until(self, deadline: float) -> Callable[[], float]:
        """Return a function that gives the seconds left until ``deadline``, a time on this clock.

        The result may grow between two calls, when a tick finds that the clock should have been paused.
        """
        return lambda: deadline - self.now()

    def tick(self, *, busy: bool) -> None:
        """Update the clock. If the cluster is ``busy`` with a long statement, omit the time since the last tick."""
        ticked, stood, _ = self._state
        now = monotonic()
        granted = min(now - ticked, self._limit - self._spell) if busy else 0.0
        self._spell = self._spell + granted if busy else 0.0
        self._state = now, stood + granted, self._limit - self._spell if busy else 0.0
