"""Leadership transfer (Raft thesis section 3.10), and the rules for a member that prefers not to lead.

:class:`Reluctance` decides when such a member stands for election anyway, and when to hand leadership over.
:class:`LeadershipTransfer` sends the request to the successor.
"""

from __future__ import annotations

from collections.abc import Iterable

from .. import clock
from ..engine.consensus import Consensus
from ..engine.peers import Peers

HOLD_BACK_TIMEOUTS = 4.0
"""The number of election timeouts for which a reluctant member leaves an election to the other members.

The wait is finite, so that a cluster of only reluctant members gets a leader, too.
"""
CLOSE = 256
"""The most entries that a successor may lack when a transfer begins. A short pause in proposals closes such a gap."""
RETRY_TIMEOUTS = 10.0
"""The number of election timeouts between two leadership transfer attempts, each of which briefly pauses writes."""


class Reluctance:
    """The rules by which a reluctant member, one that prefers not to lead, delays elections and hands over.

    A member is reluctant if the settings say so (for a short-lived process, say), or while ``idle`` is set because
    the state machine cannot apply entries. The rules have no effect on a member that is not reluctant.

    ``timeout`` is the shortest election timeout, which may change. Times are monotonic seconds. ``willing`` holds the
    peers that are known not to be reluctant; an unknown peer is not included.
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
        """Whether this member leaves leadership to other members where possible."""
        return self._always or self.idle

    def led(self) -> None:
        """Record a message from a leader, which resets the delay before this member stands for election."""
        self._stands_at = None

    def holds_back(self, now: float, drawn: float) -> bool:
        """Return whether this member is reluctant and should still wait for another member to be elected.

        The first call comes when the election deadline has passed and a peer is connected. The wait then lasts until
        HOLD_BACK_TIMEOUTS election timeouts have passed in all. ``drawn`` is the randomized length of one timeout.
        """
        if not self.reluctant:
            return False
        if self._stands_at is None:
            self._stands_at = now + (HOLD_BACK_TIMEOUTS - 1) * drawn
        return now < self._stands_at

    def yielding(self, now: float) -> bool:
        """Return whether the leader should pause new proposals, so that a successor can receive the whole log."""
        return self._attempt is not None and now < self._attempt + self.timeout

    def successor(self, now: float, last_index: int, matches: Iterable[tuple[str, int]]) -> str | None:
        """Return the peer to which this reluctant leader should hand over now, or None.

        The peer must be willing to lead, and must have the whole log. If a willing peer is only slightly behind, an
        attempt begins, during which proposals pause (:meth:`yielding`). ``matches`` pairs each connected voter with
        the last log index on that voter's disk.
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
        """Forget any transfer attempt, because this member does not lead or has committed nothing in its term yet."""
        self._attempt = None


class LeadershipTransfer:
    """Transfers this member's leadership, at an operator's request or because the member is reluctant.

    Only a member with the whole log can take over, so a transfer may need several attempts while new entries arrive.
    :attr:`yielding` signals that proposals should pause. Success is not reported: callers watch for a new leader.
    """

    def __init__(self, raft: Consensus, peers: Peers, reluctance: Reluctance) -> None:
        self._raft = raft
        self._peers = peers
        self._reluctance = reluctance
        self._request: tuple[str | None, int, float] | None = None

    def begin(self, to: str | None) -> None:
        """Try for one election timeout to hand over to the voter ``to``, or to the best voter if None. Leader only.

        No entries should be proposed meanwhile (see :attr:`yielding`), so that the successor can get the whole log.
        """
        self._request = (to, self._raft.term, clock.now() + self._raft.min_election_timeout)
        self._advance()

    def tick(self, now: float) -> None:
        """Start a leadership transfer if this leader is reluctant, and retry or expire a requested transfer."""
        if not self._raft.established:
            self._reluctance.deposed()
        elif (successor := self._reluctance.successor(now, self._raft.last_index, self._matches())) is not None:
            self._raft.transfer(successor)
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
        """Request a connected voter with the whole log to take over, and return whether a request was sent.

        Voters that are not reluctant are preferred.
        """
        if not self._raft.is_leader:
            return False
        willing = self._reluctance.willing
        last_index = self._raft.last_index
        ready = [peer for peer, match in self._matches() if peer in willing and match == last_index]
        return self._raft.transfer(min(ready, default=None))

    def prefer(self, willing: frozenset[str]) -> None:
        """Set the peers that are known not to be reluctant. A leadership transfer prefers one of these peers."""
        self._reluctance.willing = willing

    @property
    def in_progress(self) -> bool:
        """Whether a transfer was requested, or may start at any time because this leader is reluctant."""
        return self._request is not None or (self._raft.is_leader and self._reluctance.reluctant)

    @property
    def yielding(self) -> bool:
        """Whether the leader is about to hand over, so that proposals should pause briefly."""
        if not self._raft.is_leader:
            return False
        # A leader that has removed itself pauses its proposals too. Current reads ask only members, so this node must
        # not get to see a later write.
        if self._request is not None or not self._raft.is_voter:
            return True
        return self._reluctance.yielding(clock.now())

    def _matches(self) -> list[tuple[str, int]]:
        voters = self._raft.log.members.voters
        return [(peer, self._raft.match(peer)) for peer in sorted(self._peers.recognised) if peer in voters]
