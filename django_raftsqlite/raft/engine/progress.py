"""What a leader has sent to each follower and not heard back about, and what may wait before it is sent."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf

BATCH_BYTES = 1024 * 1024
"""What one append_entries carries at most, so that a heartbeat never queues behind much."""
BATCH_ENTRIES = 4096
WINDOW_BYTES = 4 * BATCH_BYTES
"""What is under way to one peer and not acknowledged at most."""
IDLE_AFTER_SECONDS = 1.0
"""Seconds without a new entry after which a group is idle."""


class Progress:
    """The window of one peer; leader only.

    ``in_flight`` has last index and size of each batch that is not acknowledged. ``probing``: it is not known where
    the peer's log ends, so one batch at a time is risked. ``behind``: it said that it lacks entries which this log no
    longer holds. ``told`` is the commit index in the latest message, which left at ``sent_at``. Somebody on the peer
    waits for the entries up to ``awaited``.
    """

    __slots__ = ("awaited", "behind", "in_flight", "in_flight_bytes", "probing", "sent_at", "sent_commit")

    def __init__(self) -> None:
        self.behind = False
        self.sent_commit = self.awaited = 0
        self.sent_at = -inf
        self.restart()

    def restart(self) -> None:
        """Nothing is known to be under way, nor where the peer's log ends."""
        self.in_flight: deque[tuple[int, int]] = deque()
        self.in_flight_bytes = 0
        self.probing = True

    def sent(self, last: int, size: int) -> None:
        """A batch that ends with entry ``last`` left."""
        self.in_flight.append((last, size))
        self.in_flight_bytes += size

    def acknowledged(self, index: int) -> None:
        """Entries up to ``index`` are on the peer's disk."""
        self.probing = False
        while self.in_flight and self.in_flight[0][0] <= index:
            self.in_flight_bytes -= self.in_flight.popleft()[1]

    @property
    def open(self) -> bool:
        """Another batch may leave."""
        if self.probing:
            return not self.in_flight
        return self.in_flight_bytes < WINDOW_BYTES


class Pace:
    """Lets what nobody waits for collect while entries follow each other closely; leader only.

    Each message wakes a process, and each one with entries costs an fsync. In a burst, entries go at once only to
    the voters that make a majority (``needed``) and to peers that wait for them. Other peers get them every
    ``linger`` seconds, and the commit index travels with the next entry. If a needed voter is slow, another one's
    answer commits the entry, and that one takes its place. Safety does not depend on any of this.
    """

    def __init__(self, linger: float) -> None:
        self._linger = linger
        self._appended = -inf
        self._burst = False
        self._voters: list[str] = []
        self._enough = 0
        self.needed: list[str] = []

    def follow(self, others: Iterable[str], enough: int) -> None:
        """These are the other voters, of which ``enough`` must have an entry."""
        self._voters, self._enough = sorted(others), enough
        self.needed = self._voters[:enough]

    def prefer(self, peer: str) -> None:
        """Count on this peer for the next entries, if it votes."""
        if peer in self._voters and peer != self._voters[0]:
            self._voters.remove(peer)
            self._voters.insert(0, peer)
            self.needed = self._voters[: self._enough]

    def appended(self, now: float) -> None:
        """The log has grown."""
        self._burst, self._appended = now - self._appended < self._linger, now

    def idle(self, now: float) -> bool:
        """Whether the log has not grown for a while."""
        return now - self._appended > IDLE_AFTER_SECONDS

    def due(self, peer: str, progress: Progress, *, entries: bool) -> float:
        """When a peer must be sent the ``entries`` that it lacks, or else the commit index."""
        if not self._burst or progress.sent_commit < progress.awaited or (entries and peer in self.needed):
            return -inf
        return progress.sent_at + self._linger
