"""A node's clocks beside the machine's own.

:class:`Clocks` compares the members' wall clocks, :class:`LogTime` is the time in log entries, and
:class:`DeadlineClock` is the clock of deadlines, which stands still while a long statement is applied.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import TypeGuard

from ...common.clock import monotonic
from ..messages import Message

LATEST_SHARE = 0.2
"""Of the latest measurement in what is told."""
EXPIRY_SECONDS = 10.0
"""Seconds after which what a member said last is not answered any more."""


class Clocks:
    """How far the clocks of the other members are off.

    Measured by what the members tell each other twice a second anyway, as NTP does (RFC 5905, section 8).
    Each message carries its sender's clock, and the one that was received last from the other side, with how long
    that has waited here. Nothing depends on it but what is shown and warned about. Owned by the loop thread.

    ``offsets`` has by member how many seconds its clock is ahead of this node's. ``round_trips`` is only what that is
    reckoned with: it has in it how busy both nodes are.
    """

    def __init__(self) -> None:
        self._heard: dict[str, tuple[float, float]] = {}  # what it said last, and when that came
        self.round_trips: dict[str, float] = {}
        self.offsets: dict[str, float] = {}

    def stamp(self, peer: str) -> Message:
        """Return what a message to ``peer`` carries."""
        now = monotonic()
        stamp: Message = {"ping": now, "time": time.time()}
        heard = self._heard.get(peer)
        if heard is not None and now - heard[1] < EXPIRY_SECONDS:
            stamp["pong"] = [heard[0], now - heard[1]]
        return stamp

    def receive(self, peer: str, message: Message) -> None:
        """A message of ``peer``; one without a stamp says nothing. Raises TypeError or ValueError for a bad stamp."""
        now = monotonic()
        if "ping" not in message:
            return
        self._heard[peer] = float(message["ping"]), now
        if "pong" not in message:
            return
        sent, held = message["pong"]
        trip = max(now - float(sent) - float(held), 0.0)
        offset = float(message["time"]) + trip / 2 - time.time()
        before = self.round_trips.get(peer)
        share = 1.0 if before is None else LATEST_SHARE
        self.round_trips[peer] = trip * share + (before or 0.0) * (1.0 - share)
        self.offsets[peer] = offset * share + self.offsets.get(peer, 0.0) * (1.0 - share)

    def forget(self, peer: str) -> None:
        """Its session has ended: what it said before says nothing about the next one."""
        for known in (self._heard, self.round_trips, self.offsets):
            known.pop(peer, None)


def uptime() -> int:
    """Return the milliseconds of the machine's monotonic clock, which all of its processes share."""
    return int(monotonic() * 1000)


def is_log_time(value: object) -> TypeGuard[int]:
    """Return whether a value from a file or from another member can be a log time."""
    return type(value) is int and 0 <= value < 2**50


class LogTime:
    """The time in log entries, by which keys, cache entries, unused origins and parts of transactions expire.

    Milliseconds that continue from the newest entry's time, as fast as this machine's monotonic clock. Not the wall
    clock: a leader whose clock is an hour ahead would make everybody look idle for an hour. ``applied`` returns the
    time of the newest applied entry. Any thread may use it.
    """

    def __init__(self, applied: Callable[[], int]) -> None:
        self._applied = applied
        self._lock = threading.Lock()
        self._ahead = applied() - uptime()

    def now(self) -> int:
        """Never less than before, nor than the newest entry's."""
        return self.advance(self._applied())

    def advance(self, reached: int) -> int:
        """Continue from a time that another host has reached, unless this clock is further. Return the time."""
        with self._lock:
            elapsed = uptime()
            self._ahead = max(self._ahead, reached - elapsed)
            return elapsed + self._ahead


class DeadlineClock:
    """A clock for deadlines, which stands still while the group is busy with one long statement.

    A waiting write would time out during a table rebuild, though nothing is wrong and its turn will come. By
    this clock its deadline comes later by as long as that takes, at most ``limit`` seconds for each such statement.

    :meth:`tick` belongs to one thread, which calls it every few dozen milliseconds; :meth:`now` to any. From a tick
    that was busy to the next one the clock stands, too: the thread that calls it may have stood still itself.
    """

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self._spell = 0.0
        # The last tick, for how long the clock had stood by then, and for how long it may go on to. In one piece, for
        # other threads.
        self._state = monotonic(), 0.0, 0.0

    def now(self) -> float:
        """Seconds; comparable with each other only."""
        ticked, stood, left = self._state
        now = monotonic()
        return now - stood - min(now - ticked, left)

    def until(self, deadline: float) -> Callable[[], float]:
        """Return a function for the seconds left until ``deadline``, which may grow between two calls."""
        return lambda: deadline - self.now()

    def tick(self, *, busy: bool) -> None:
        """Time has passed since the last call; ``busy``: with a long statement."""
        ticked, stood, _ = self._state
        now = monotonic()
        granted = min(now - ticked, self._limit - self._spell) if busy else 0.0
        self._spell = self._spell + granted if busy else 0.0
        self._state = now, stood + granted, self._limit - self._spell if busy else 0.0
