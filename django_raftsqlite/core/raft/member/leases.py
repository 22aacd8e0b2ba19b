"""Read leases, under which a member serves linearizable reads without asking the leader (docs/design/reads.md).

:class:`ReadLease` is this member's own lease, and :class:`Grants` decides which members get one from this leader.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf

from ...common.clock import boottime
from ..engine.consensus import Consensus
from ..engine.peers import Peers
from ..members import ChangeRefused, Member
from .installation import Installation
from .membership import Membership
from .roundtrips import RoundTrips

LEASE_MS = 160
"""The length of a read lease. The first request for a lease makes the leader write the length into the log."""
MAX_EXTRA_DELAY_SECONDS = 0.01
"""How much longer than a majority a member may usually take to acknowledge entries, and still get a lease.

This comes on top of a margin of 25%. Every commit waits for the holders of leases, so slower members get none.
"""


class ReadLease:
    """This member's read lease.

    While :func:`boottime` is below ``until``, no entry is committed anywhere beyond the index that was last passed to
    ``publish(until, needed)``. That call precedes every message and delivery that could let a later entry be
    committed or seen. An ``until`` of minus infinity ends the lease. ``on_other_member`` is called whenever a log
    with several members changes, and so before the first message to a member that was added.

    One request is under way at a time. Only the loop thread uses an instance.
    """

    def __init__(self, address: str, raft: Consensus, installation: Installation) -> None:
        self._address = address
        self._raft = raft
        self._installation = installation
        self.publish: Callable[[float, int], object] = lambda _until, _needed: None
        self.on_other_member: Callable[[], object] | None = None
        self.until = -inf
        self._requested: float | None = None  # when the open request was made, by boottime(); a lease counts from it
        # The term of the latest request, and the log index that must be applied before a read under the lease.
        self._term = self._needed = 0
        raft.log.changed = self._follow_log

    @property
    def requested(self) -> bool:
        """Whether a grant for the latest request would still be accepted."""
        return self._requested is not None

    def request(self) -> None:
        """Note the time and the term, before a request for a lease is first sent."""
        self._requested = boottime() if self._may_hold() else None
        self._term = self._raft.term

    def accept(self, seconds: float, index: int) -> None:
        """Take the lease of ``seconds`` that the leader granted for the latest request, at commit index ``index``.

        The lease counts from the request. Nothing happens if :meth:`end` was called since, as in a new term.
        """
        requested, self._requested = self._requested, None
        if requested is not None:
            self._needed = max(index, self._reach())
            self.until = requested + seconds
            self.publish(self.until, self._needed)

    def end(self) -> None:
        """End the lease at once, and ignore the answer to any request that is under way."""
        self._requested = None
        if self.until > -inf:
            self.until = -inf
            self.publish(-inf, 0)

    def _may_hold(self) -> bool:
        # A new leader waits only for members, so a leader that removes itself must not keep its lease.
        installation = self._installation
        return self._address in self._raft.log.members and not (installation.halted or installation.in_progress)

    def _reach(self) -> int:
        """Return the highest index that can be committed without a further step of this member."""
        return self._raft.commit_index if self._raft.is_leader else self._raft.last_index

    def _follow_log(self) -> None:
        if self.on_other_member is not None and len(self._raft.log.members.all) > 1:
            self.on_other_member()
        if self.until == -inf and self._requested is None:
            return
        if self._raft.term != self._term or not self._may_hold():
            self.end()
        elif self.until > -inf and self._reach() > self._needed:
            self._needed = self._reach()
            self.publish(self.until, self._needed)


@dataclass(eq=False, repr=False)
class Grants:
    """A leader's decisions about requests for read leases. Only the loop thread uses an instance."""

    address: str
    raft: Consensus
    peers: Peers
    membership: Membership
    round_trips: RoundTrips

    def grant(self, peer: str, term: int) -> tuple[float, int] | None:
        """Grant a lease to ``peer``, which may be this member, and return its seconds and the commit index; or None.

        The peer has asked in ``term``, and a quorum must have confirmed this leader since.
        """
        raft = self.raft
        if term != raft.term or not raft.established:
            return None
        newest = raft.log.members
        committed = raft.log.members_at(raft.commit_index)
        if not newest.read_lease_ms and not newest.bootstrapping:
            with suppress(ChangeRefused):  # The next request tries again.
                self.membership.change(lambda members: replace(members, read_lease_ms=LEASE_MS))
        # Every later leader has the committed configuration, and learns from it whom to wait for, and for how long.
        member = newest.get(peer)
        known = committed.get(peer)
        seconds = committed.read_lease_ms / 1000
        if not (seconds and member and known and member.id and member.id == known.id):
            return None
        if peer != self.address and not (self._is_quick(member, seconds) and raft.holders.grant(member, seconds)):
            return None
        return seconds, raft.commit_index

    def release(self, peer: str) -> None:
        """Stop waiting for a peer that has ended its lease."""
        if peer in self.peers.sessions:
            self.raft.holders.release(self.peers.id_of(peer))

    def _is_quick(self, member: Member, seconds: float) -> bool:
        """Return whether a member acknowledges entries nearly as soon as a majority, and can renew in time."""
        voters = self.raft.members.voters
        others = sorted(self._delay(voter) for voter in voters if voter != self.address)
        majority = [0.0, *others][len(voters) // 2] if self.address in voters else 0.0
        return self._delay(member.address) <= min(1.25 * majority + MAX_EXTRA_DELAY_SECONDS, seconds / 2)

    def _delay(self, peer: str) -> float:
        trip = self.round_trips.to(peer)
        return max(trip, self.raft.delay(peer)) if trip is not None and peer in self.peers.recognised else inf
