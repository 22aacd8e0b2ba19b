"""Lets a node's own threads go ahead of threads that read without a pause.

CPython takes the interpreter lock from a thread only if that thread has held it for a whole switch interval. A thread
that runs one query after another releases it for a few microseconds in each, and has it back before a waiting thread
is awake. A write needs the lock some thirty times, so one such reader in the leader's process would hold up the
writes of the whole cluster. So a reader waits while a node's thread has work.

That is not enough for a *crowd*: several connections that read without a pause, in a process that is short of
processor time. All would wake between two steps of a write, and the lock would then seldom go to the thread that the
write needs next. So time is divided into cycles of 60 ms:

1. In the first 40 ms, a crowd sleeps for as long as writes follow each other.
2. In the last 20 ms, the crowd runs like any other reader, so that steady writes cannot starve it.

Like the interpreter lock, this state belongs to the process, and any thread may change it. It affects speed only:
every wait ends on its own, and a lost update costs one wait more or less.
"""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from contextlib import suppress
from math import inf

from .clock import monotonic

MAX_WAIT_SECONDS = 0.01
"""The most seconds that one read waits, unless it is one of a crowd."""
PAUSE_SECONDS = 0.05
"""Seconds between two reads after which a connection no longer counts as reading without a pause."""
NAP_INTERVAL_SECONDS = 0.002
"""The fewest seconds between two naps of the process's readers. A nap lets another thread take the lock."""
NAP_SECONDS = 0.00001
"""The seconds for which a nap asks. The system's timer slack adds enough for another thread to wake up."""
WRITES_LAST_SECONDS = 0.25
"""Seconds after a write to a Raft log for which more writes are expected."""
SATURATED_LOAD = 0.6
"""The share of one processor that the process must use before its readers can count as a crowd."""
LOAD_SECONDS = 0.25
"""The seconds over which that share is measured."""
CYCLE_SECONDS = 0.06
"""The seconds of one cycle."""
READERS_SECONDS = 0.02
"""The seconds at the end of each cycle in which a crowd of readers runs although writes are under way."""
WRITE_SECONDS = 0.012
"""Seconds after a write to a Raft log in which its entry is likely to be applied, and the next one to arrive."""
SERIES_SECONDS = 0.1
"""Seconds for which a connection reads without a pause or a write before it counts as one of a crowd."""


class Priority:
    """Knows which threads of this process's nodes have work, and holds readers back meanwhile.

    A thread that is woken by the network or the disk needs the interpreter lock even to say that it has work. So
    while writes are expected, readers also take a nap every NAP_INTERVAL_SECONDS.
    """

    def __init__(self) -> None:
        self._working: set[int] = set()
        self._waiting: deque[threading.Lock] = deque()
        self._written = self._napped = -inf
        self._last_reader = 0
        self._measured = monotonic(), time.process_time()
        self._is_saturated = False

    def begin_work(self) -> None:
        """Note that the calling thread, one of a node's, has work."""
        self._working.add(threading.get_ident())

    def end_work(self) -> bool:
        """Note that the calling thread is about to wait or to end. Returns whether it had work."""
        try:
            self._working.remove(threading.get_ident())
        except KeyError:
            return False
        if self._waiting and not self._working:
            with suppress(IndexError):  # some have stopped waiting meanwhile
                for _ in range(len(self._waiting)):
                    self._waiting.popleft().release()
        return True

    def expect_writes(self) -> None:
        """Note that a Raft log was written."""
        self._written = monotonic()

    def hold_back(self, now: float, seconds: float) -> bool:
        """Let the nodes' threads run, for ``seconds`` at most. Returns whether the calling thread has waited."""
        naps = now - self._written < WRITES_LAST_SECONDS and min(seconds, now - self._napped) >= NAP_INTERVAL_SECONDS
        if naps:
            time.sleep(NAP_SECONDS)
            self._napped = monotonic()
        if not self._working:
            return naps
        wake = threading.Lock()
        wake.acquire()
        self._waiting.append(wake)
        # Check _working again after the append. If the last thread ended its work just before, end_work() has not
        # seen this waiter, and nobody would wake it.
        if not (self._working and wake.acquire(timeout=seconds)):
            with suppress(ValueError):
                self._waiting.remove(wake)
        return True

    def sleep_through_writes(self, reader: int, now: float) -> bool:
        """Wait while writes follow each other, if a ``reader`` is one of a crowd. Returns whether it has waited."""
        previous, self._last_reader = self._last_reader, reader
        self._measure(now)
        if previous == reader or not self._is_saturated:
            return False
        began = now
        latest = now - now % CYCLE_SECONDS + CYCLE_SECONDS - READERS_SECONDS
        while (left := min(self._written + WRITE_SECONDS, latest) - now) > 0:
            time.sleep(left)
            now = monotonic()
        return now > began

    def _measure(self, now: float) -> None:
        since, used = self._measured
        if now - since >= LOAD_SECONDS:
            self._measured = now, time.process_time()
            self._is_saturated = self._measured[1] - used > SATURATED_LOAD * (now - since)

    def forget_threads(self) -> None:
        """Start over in a forked child, which has none of its parent's threads."""
        self._working.clear()
        self._waiting.clear()
        self._measured = monotonic(), time.process_time()


PRIORITY = Priority()
os.register_at_fork(after_in_child=PRIORITY.forget_threads)


class ReadThrottle:
    """Makes the reads of one connection give way to the nodes' threads. Used by one thread at a time.

    A connection waits only as long as it has been running since its last pause. So a single read does not wait at
    all, and a series of reads spends at most half of its time waiting. Only a long series in a crowd waits longer.
    """

    __slots__ = ("_credit", "_last_read", "_series")

    def __init__(self) -> None:
        self._credit = self._series = 0.0
        self._last_read = -inf

    def give_way(self) -> None:
        """Wait before a read, if a node's thread may need the interpreter lock."""
        now = monotonic()
        ran = now - self._last_read
        self._last_read = now
        self._credit = min(self._credit + ran, MAX_WAIT_SECONDS) if ran < PAUSE_SECONDS else 0.0
        self._series = self._series + ran if ran < PAUSE_SECONDS else 0.0
        if self._series > SERIES_SECONDS and PRIORITY.sleep_through_writes(id(self), now):
            self._last_read = monotonic()
        elif self._credit > 0 and PRIORITY.hold_back(now, self._credit):
            self._last_read = monotonic()
            self._credit -= self._last_read - now

    def note_write(self) -> None:
        """End the series of reads, since the connection's next ones may belong to a write."""
        self._series = 0.0
