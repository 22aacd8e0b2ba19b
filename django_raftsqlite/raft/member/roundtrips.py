"""How far away the other members are, and the election timeout that follows from it.

:class:`RoundTrips` is pure bookkeeping, :class:`Pings` asks the peers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Sequence

from .. import clock
from ..config import RaftConfig
from ..engine.consensus import Consensus
from ..engine.outbox import Outbox
from ..engine.peers import Peers
from .handover import Reluctance

SINCE = 2
"""The version of the protocol that knows the question and its answer."""

ROUND_TRIP_FACTOR = 10.0
"""Round trips in an election timeout: "an order of magnitude" (Raft paper section 5.6)."""
MAX_TIMEOUT_SECONDS = 4.0
"""Seconds; beyond, a lost leader would cost more than an election too many."""

_SAMPLES = 8
_FIRST = 4
_SOON, _LATER, _SELDOM, _GIVE_UP = 0.1, 1.0, 5.0, 10.0
_NEAR_SECONDS = 0.01
"""Seconds. A peer whose latest answer came sooner is asked seldom: no usual timeout depends on its round trip."""


class RoundTrips:
    """Round trips that one member has measured on its sessions, in monotonic seconds.

    The shortest of the latest eight counts: it is the network's, without what a busy process adds now and then. It is
    kept when the session ends, since that is when it is needed.
    """

    def __init__(self) -> None:
        self._samples: dict[str, deque[float]] = {}
        self._pending: dict[str, tuple[int, float]] = {}
        self._unanswered: set[str] = set()

    def due(self, peer: str, now: float) -> bool:
        """Whether it is time to ask; for a peer with a session.

        One question at a time, unless a peer does not answer: it may not know of its membership yet.
        """
        if peer not in self._pending:
            return True
        if peer in self._unanswered:
            return now - self._pending[peer][1] >= _GIVE_UP
        samples: Sequence[float] = self._samples.get(peer, ())
        pause = _SOON if len(samples) < _FIRST else _SELDOM if samples[-1] < _NEAR_SECONDS else _LATER
        return now - self._pending[peer][1] >= pause

    def ping_sent(self, peer: str, seq: int, now: float) -> None:
        """Question ``seq`` was sent."""
        self._pending[peer] = seq, now
        self._unanswered.add(peer)

    def answered(self, peer: str, seq: int, now: float) -> None:
        """The answer to question ``seq`` is here."""
        if peer in self._unanswered and self._pending[peer][0] == seq:
            self._unanswered.discard(peer)
            samples = self._samples.setdefault(peer, deque(maxlen=_SAMPLES))
            samples.append(max(now - self._pending[peer][1], 0.0))

    def disconnected(self, peer: str) -> None:
        """The session is over: the next one is asked at once."""
        self._pending.pop(peer, None)
        self._unanswered.discard(peer)

    def to(self, peer: str) -> float | None:
        """The round trip to a peer, None while it is not known."""
        samples = self._samples.get(peer)
        return min(samples) if samples else None

    def to_majority(self, others: Collection[str]) -> float | None:
        """The round trip within which the nearest majority answers, of ``others`` and this member; None while as many
        are not known."""
        needed = (len(others) + 1) // 2
        known = sorted(trip for peer in others if (trip := self.to(peer)) is not None)
        return known[needed - 1] if 0 < needed <= len(known) else None

    def election_timeout(self, others: Collection[str], least: float) -> float:
        """The least time without a leader's word before an election: ``least``, or more where a majority is far."""
        trip = self.to_majority(others) or 0.0
        return max(least, min(ROUND_TRIP_FACTOR * trip, MAX_TIMEOUT_SECONDS))


class Pings:
    """One member's pings; what follows from their answers is :class:`RoundTrips`'s matter."""

    def __init__(
        self,
        config: RaftConfig,
        raft: Consensus,
        peers: Peers,
        outbox: Outbox,
        *,
        round_trips: RoundTrips,
        reluctance: Reluctance,
    ) -> None:
        self._config = config
        self._raft = raft
        self._peers = peers
        self._outbox = outbox
        self._round_trips = round_trips
        self._reluctance = reluctance
        self.protocol = config.protocols[0]

    def tick(self, now: float) -> None:
        """Let time pass."""
        for peer in self._peers.recognised:
            if self._round_trips.due(peer, now) and self.send(peer):
                self._round_trips.ping_sent(peer, self._outbox.seq, now)

    def send(self, peer: str) -> bool:
        """Ping a peer, if the cluster's protocol has pings. Return whether the ping was sent."""
        return self.protocol >= SINCE and self._outbox.send(peer, {"type": "ping"})

    def answered(self, peer: str, seq: int) -> None:
        """A pong has come, which answers question ``seq``."""
        self._round_trips.answered(peer, seq, clock.now())
        if not self._config.fixed_timeout:
            others = self._raft.log.members.voters - {self._config.address}
            timeout = self._round_trips.election_timeout(others, self._config.election_timeout)
            self._raft.least_timeout = self._reluctance.timeout = timeout
