"""A leader's flow control: the unacknowledged entries of each follower, and the delay of non-urgent messages."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from math import inf

BATCH_BYTES = 1024 * 1024
"""The size limit for the entries of one append_entries, so that a heartbeat never queues behind much data."""
BATCH_ENTRIES = 4096
WINDOW_BYTES = 4 * BATCH_BYTES
"""The number of unacknowledged bytes at which a leader stops sending entries to a peer."""
IDLE_AFTER_SECONDS = 1.0
"""The time without a new entry after which a cluster counts as idle."""
DELAY_SAMPLES = 7
DELAY_KEPT_SECONDS = 5.0
"""The number and the greatest age of the acknowledgements from which a peer's usual delay is computed."""


class Progress:
    """A leader's send window for one peer.

    ``in_flight`` has the last index, the size and the time of each unacknowledged message. ``probing`` means that the
    end of the peer's log is unknown, so only one message with entries is sent at a time. ``behind`` means that the
    peer lacks entries which this log no longer holds. ``sent_commit`` is the commit index in the latest message,
    which was sent at ``sent_at``. A caller on the peer waits for the entries up to ``awaited``.
    """

    __slots__ = ("_delays", "awaited", "behind", "in_flight", "in_flight_bytes", "probing", "sent_at", "sent_commit")

    def __init__(self) -> None:
        self.behind = False
        self.sent_commit = self.awaited = 0
        self.sent_at = -inf
        self._delays: deque[tuple[float, float]] = deque(maxlen=DELAY_SAMPLES)
        self.restart()

    def restart(self) -> None:
        """Forget the messages in flight, and start probing for the end of the peer's log."""
        self.in_flight: deque[tuple[int, int, float]] = deque()
        self.in_flight_bytes = 0
        self.probing = True

    def sent(self, last: int, size: int) -> None:
        """Record that ``size`` bytes of entries, up to index ``last``, were sent in one message."""
        self.in_flight.append((last, size, self.sent_at))
        self.in_flight_bytes += size

    def acknowledged(self, index: int, now: float) -> None:
        """Record that the entries up to ``index`` are on the peer's disk."""
        self.probing = False
        if self.in_flight and self.in_flight[0][0] <= index:
            self._delays.append((now, now - self.in_flight[0][2]))
        while self.in_flight and self.in_flight[0][0] <= index:
            self.in_flight_bytes -= self.in_flight.popleft()[1]

    def delay(self, now: float) -> float:
        """Return the usual seconds from sending entries to their acknowledgement, or the present wait if longer.

        Return infinity while the peer is catching up.
        """
        if self.probing or self.behind or not self.open:
            return inf
        recent = sorted(delay for at, delay in self._delays if now - at < DELAY_KEPT_SECONDS)
        usual = recent[(len(recent) - 1) // 2] if recent else 0.0
        return max(usual, now - self.in_flight[0][2]) if self.in_flight else usual

    @property
    def open(self) -> bool:
        """Whether the leader may send the peer more entries without waiting for an acknowledgement."""
        return not self.in_flight if self.probing else self.in_flight_bytes < WINDOW_BYTES


class Pace:
    """A leader's policy for delaying and combining non-urgent messages during a burst of writes.

    Each message wakes a process, and each message with entries costs an fsync. In a burst, entries go at once only to
    the voters that make a majority (``needed``) and to peers on which a caller waits. Other peers get entries every
    ``linger`` seconds, and the commit index travels with the next entry. If a needed voter is slow, another voter's
    reply commits the entry, and that voter becomes needed instead. Safety does not depend on this policy.
    """

    def __init__(self, linger: float) -> None:
        self._linger = linger
        self._appended = -inf
        self._burst = False
        self._voters: list[str] = []
        self._enough = 0
        self.needed: list[str] = []

    def follow(self, others: Iterable[str], enough: int) -> None:
        """Set the other voters, and how many of them (``enough``) the leader needs to complete a majority.

        That many voters receive new entries without delay.
        """
        self._voters = sorted(others)
        self._enough = enough
        self.needed = self._voters[:enough]

    def prefer(self, peer: str) -> None:
        """Put ``peer`` first among the voters that receive new entries without delay. A non-voter is ignored."""
        if peer in self._voters and peer != self._voters[0]:
            self._voters.remove(peer)
            self._voters.insert(0, peer)
            self.needed = self._voters[: self._enough]

    def appended(self, now: float) -> None:
        """Record that an entry was appended. An entry within ``linger`` seconds of the last one indicates a burst."""
        self._burst = now - self._appended < self._linger
        self._appended = now

    def idle(self, now: float) -> bool:
        """Return whether no entry has been appended for IDLE_AFTER_SECONDS."""
        return now - self._appended > IDLE_AFTER_SECONDS

    def due(self, peer: str, progress: Progress, *, entries: bool) -> float:
        """Return the time at which the next message to ``peer`` is due; minus infinity means at once.

        ``entries`` says whether the message would carry entries, or only the commit index.
        """
        if not self._burst or progress.sent_commit < progress.awaited or (entries and peer in self.needed):
            return -inf
        return progress.sent_at + self._linger
