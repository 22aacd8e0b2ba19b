"""The round-trip times to the other members, and the election timeout that is derived from these times."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Sequence

ROUND_TRIP_FACTOR = 10.0
"""The number of round trips in an election timeout: "an order of magnitude" (Raft paper section 5.6)."""
MAX_TIMEOUT_SECONDS = 4.0
"""The upper limit of an election timeout that is derived from round trips.

With a longer timeout, the wait after a leader's failure would cost more than an occasional needless election.
"""

_SAMPLES = 8
_FIRST = 4
_FIRST_INTERVAL_SECONDS = 0.1
"""The seconds between two pings to a peer, until there are _FIRST samples of its round trip."""
_FAR_INTERVAL_SECONDS = 1.0
"""The seconds between two later pings, if the last round trip took _NEAR_SECONDS or longer."""
_NEAR_INTERVAL_SECONDS = 5.0
"""The seconds between two later pings, if the last round trip was shorter."""
_TIMEOUT_SECONDS = 10.0
"""The seconds after which an unanswered ping is sent again."""
_NEAR_SECONDS = 0.01
"""The round-trip time below which a peer is pinged less often.

A round trip this short does not affect any usual election timeout.
"""


class RoundTrips:
    """The round trips that a member has measured to each peer, in monotonic seconds.

    The shortest of the latest eight samples counts, which excludes the occasional delays of a busy process. Samples
    are kept when a session ends, since that is when the election timeout matters.
    """

    def __init__(self) -> None:
        self._samples: dict[str, deque[float]] = {}
        self._pending: dict[str, tuple[int, float]] = {}
        self._unanswered: set[str] = set()

    def due(self, peer: str, now: float) -> bool:
        """Return whether a connected peer is due for a ping.

        Only one ping is outstanding at a time. After a timeout an unanswered ping is sent again, because a new member
        ignores pings until it has learned of its admission.
        """
        if peer not in self._pending:
            return True
        if peer in self._unanswered:
            return now - self._pending[peer][1] >= _TIMEOUT_SECONDS
        samples: Sequence[float] = self._samples.get(peer, ())
        pause = (
            _FIRST_INTERVAL_SECONDS
            if len(samples) < _FIRST
            else _NEAR_INTERVAL_SECONDS
            if samples[-1] < _NEAR_SECONDS
            else _FAR_INTERVAL_SECONDS
        )
        return now - self._pending[peer][1] >= pause

    def ping_sent(self, peer: str, seq: int, now: float) -> None:
        """Record that the ping numbered ``seq`` was sent to ``peer``."""
        self._pending[peer] = seq, now
        self._unanswered.add(peer)

    def answered(self, peer: str, seq: int, now: float) -> None:
        """Record a sample if ``seq`` is the number of the outstanding ping to ``peer``."""
        if peer in self._unanswered and self._pending[peer][0] == seq:
            self._unanswered.discard(peer)
            samples = self._samples.setdefault(peer, deque(maxlen=_SAMPLES))
            samples.append(max(now - self._pending[peer][1], 0.0))

    def disconnected(self, peer: str) -> None:
        """Forget the last ping to ``peer``, so that the next session is pinged at once."""
        self._pending.pop(peer, None)
        self._unanswered.discard(peer)

    def to(self, peer: str) -> float | None:
        """Return the round trip to a peer, or None if no sample exists."""
        samples = self._samples.get(peer)
        return min(samples) if samples else None

    def to_majority(self, others: Collection[str]) -> float | None:
        """Return the round-trip time within which enough of the voters ``others`` reply to form a majority.

        This member counts toward the majority. Return None if there are no other voters, or too few have been
        measured.
        """
        needed = (len(others) + 1) // 2
        known = sorted(trip for peer in others if (trip := self.to(peer)) is not None)
        return known[needed - 1] if 0 < needed <= len(known) else None

    def election_timeout(self, others: Collection[str], least: float) -> float:
        """Return the minimum election timeout for a member whose fellow voters are ``others``.

        The timeout is ROUND_TRIP_FACTOR round trips to the nearest majority, up to MAX_TIMEOUT_SECONDS, but never
        below ``least``.
        """
        trip = self.to_majority(others) or 0.0
        return max(least, min(ROUND_TRIP_FACTOR * trip, MAX_TIMEOUT_SECONDS))
