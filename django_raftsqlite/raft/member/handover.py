"""How a leader has another voter take over (Raft thesis section 3.10), and the member that prefers not to lead.

:class:`Reluctance` is pure bookkeeping: when such a member stands for election all the same, and when it gives way.
:class:`Handover` asks the heir.
"""

from __future__ import annotations

from collections.abc import Iterable

from .. import clock
from ..engine.consensus import Consensus
from ..engine.peers import Peers

HOLD_BACK_TIMEOUTS = 4.0
"""How many election timeouts a reluctant member leaves to the others: a group of its like gets a leader, too."""
CLOSE = 256
"""How many entries an heir may lack when the leader begins to give way: what a moment without new ones brings it."""
RETRY_TIMEOUTS = 10.0
"""Election timeouts between two attempts: each costs the group a moment in which it takes nothing."""


class Reluctance:
    """What a member remembers while a short-lived process hosts it, or while it applies nothing.

    ``timeout`` is the shortest election timeout, which may change; times are monotonic seconds. ``willing`` are the
    peers known not to be reluctant; an unknown peer is not counted among them. A member that is not ``reluctant``
    never holds back and never gives way. ``idle``: its state machine applies nothing.
    """

    def __init__(self, timeout: float, *, reluctant: bool) -> None:
        self._always = reluctant
        self.idle = False
        self.willing: frozenset[str] = frozenset()
        self.timeout = timeout
        self._stands_at: float | None = None
        self._attempt: float | None = None

    @property
    def reluctant(self) -> bool:
        """Whether it leaves leading to others, as long as there is somebody else."""
        return self._always or self.idle

    def led(self) -> None:
        """A leader was heard of: the next silence is a new one."""
        self._stands_at = None

    def holds_back(self, now: float, drawn: float) -> bool:
        """Whether an election is still left to the others; ``drawn`` is a random election timeout.

        The time runs from the first call, which comes when the usual timeout has passed and a peer is in reach.
        """
        if not self.reluctant:
            return False
        if self._stands_at is None:
            self._stands_at = now + (HOLD_BACK_TIMEOUTS - 1) * drawn
        return now < self._stands_at

    def yielding(self, now: float) -> bool:
        """Whether the leader takes nothing new, so that an heir gets all it has."""
        return self._attempt is not None and now < self._attempt + self.timeout

    def successor(self, now: float, last_index: int, matches: Iterable[tuple[str, int]]) -> str | None:
        """The peer that is to take over now; for an established leader.

        ``matches`` tells how far the peers in reach have the log on their disks.
        """
        if not self.reluctant:
            return None
        close = sorted(
            (match, peer) for peer, match in matches if peer in self.willing and match >= last_index - CLOSE
        )
        if not close:
            self._attempt = None
            return None
        if self._attempt is None or now >= self._attempt + RETRY_TIMEOUTS * self.timeout:
            self._attempt = now
        match, peer = close[-1]
        return peer if match == last_index and self.yielding(now) else None

    def deposed(self) -> None:
        """This member does not lead."""
        self._attempt = None


class Handover:
    """Transfers of one member's leadership, whether an operator asks for them or its own reluctance.

    Only a member with the whole log is asked, so it may take several attempts while entries come in; ``giving_way``
    keeps new ones away. The view shows whether somebody took over.
    """

    def __init__(self, raft: Consensus, peers: Peers, reluctance: Reluctance) -> None:
        self._raft = raft
        self._peers = peers
        self._reluctance = reluctance
        self._request: tuple[str | None, int, float] | None = None

    def begin(self, to: str | None) -> None:
        """Leader only: hand over to a voter, or to the most suitable one, within an election timeout.

        Nothing new should be proposed meanwhile (:attr:`yielding`), so that it gets all there is.
        """
        self._request = (to, self._raft.term, clock.now() + self._raft.least_timeout)
        self._advance()

    def tick(self, now: float) -> None:
        """Let time pass."""
        self._yield_leadership(now)
        self._advance()

    def _advance(self) -> None:
        if self._request is None:
            return
        to, term, deadline = self._request
        if not self._raft.is_leader or self._raft.term != term or clock.now() > deadline:
            self._request = None
        elif to is None:
            self.to_whoever_is_ready()
        elif to in self._peers.recognised:
            self._raft.transfer(to)

    def to_whoever_is_ready(self) -> bool:
        """Ask a connected voter with the whole log to take over, preferably a willing one. Returns whether one was
        asked.
        """
        if not self._raft.is_leader:
            return False
        willing, last_index = self._reluctance.willing, self._raft.last_index
        ready = [peer for peer, match in self._matches() if peer in willing and match == last_index]
        return self._raft.transfer(min(ready, default=None))

    def prefer(self, willing: frozenset[str]) -> None:
        """Which peers are known to be not reluctant: leadership goes to one of them, if possible."""
        self._reluctance.willing = willing

    @property
    def under_way(self) -> bool:
        """A voter is to take over, or may be asked to at any time."""
        return self._request is not None or (self._raft.is_leader and self._reluctance.reluctant)

    @property
    def yielding(self) -> bool:
        """The leader is about to hand over: for a moment nothing new should be proposed."""
        if not self._raft.is_leader:
            return False
        if self._request is not None or not self._raft.is_voter:
            return True
        return self._reluctance.yielding(clock.now())

    def _yield_leadership(self, now: float) -> None:
        """Hand a reluctant leader's office to a willing member."""
        if not self._raft.established:
            self._reluctance.deposed()
            return
        successor = self._reluctance.successor(now, self._raft.last_index, self._matches())
        if successor is not None:
            self._raft.transfer(successor)

    def _matches(self) -> list[tuple[str, int]]:
        voters = self._raft.log.members.voters
        return [(peer, self._raft.match(peer)) for peer in sorted(self._peers.recognised) if peer in voters]
