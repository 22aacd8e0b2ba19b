"""The safety rules for an initial member with an empty log. Such a log may be new, or on a replaced disk."""

from __future__ import annotations

from .. import clock
from ..config import RaftConfig
from ..engine.filter import Message
from ..engine.peers import Peers
from ..storage.log import RaftLog
from .admission import Admission


class Bootstrapping:
    """Keeps an initial member with a lost disk from starting a second cluster, or electing an outdated leader.

    An initial member cannot distinguish a lost disk from a first start, so the rules apply to both (ADR 11 in
    docs/design/decisions.md). The rules end when the log receives an entry. This object belongs to the loop thread.
    """

    def __init__(self, config: RaftConfig, log: RaftLog, peers: Peers, admission: Admission) -> None:
        self._config = config
        self._log = log
        self._peers = peers
        self._admission = admission
        self._log_ends: dict[str, tuple[int, int]] = {}
        self._began = clock.now()
        self.awaited: frozenset[str] = frozenset()
        """The peers that have not yet asked to join. This node stands for no election until all of them have.

        The set is used for a node that has always been alone, and whose settings now list other peers. A peer's
        request to join shows that the peer has no cluster of its own.
        """

    @property
    def in_progress(self) -> bool:
        """Whether the cluster is still being bootstrapped: the log has no entry after the initial one.

        A candidate then needs the pre-votes of *all* initial members, not only of a majority. If the cluster exists
        already, an initial member that has its data refuses the pre-vote, and so prevents a second, empty cluster.
        """
        return self._log.last_index <= 1 and self._admission.begins

    @property
    def _others(self) -> frozenset[str]:
        return self._log.members.voters - {self._config.address}

    def missing(self) -> frozenset[str]:
        """Return the members that are not connected yet. A new cluster elects no leader until all are connected.

        Otherwise a majority of nodes with new disks would start an empty cluster beside the old one, whose data the
        other members still have. The rule also protects initial members whose DNS lookups returned different lists of
        initial members. A node commits to one list permanently, so two lists that share a node cannot both become a
        cluster.
        """
        return self._others - self._peers.recognised if self.in_progress else frozenset()

    @property
    def _listens_first(self) -> bool:
        return self._config.founding_delay > 0 and self.in_progress and not self._others

    def callers(self) -> frozenset[str]:
        """Return the nodes that have tried to connect while this node waits to bootstrap a single-node cluster.

        Such a node lists this address as a member. So a cluster exists already, and this node must not found another.
        """
        return frozenset({*self._peers.strangers, *self._peers.refusals} if self._listens_first else ())

    @property
    def may_stand(self) -> bool:
        """Whether the bootstrapping rules allow this member to stand for election now."""
        if self.awaited:
            return False
        if self._listens_first:
            return clock.now() >= self._began + self._config.founding_delay and not self.callers()
        return not self.missing()

    def asked_to_join(self, peer: str) -> None:
        """Record that ``peer`` belongs to no cluster, and wants to join."""
        self.awaited -= {peer}

    def note_peer_log_end(self, peer: str, term: int, index: int) -> None:
        """Record the term and index of a peer's last log entry, as sent in the handshake, for :meth:`may_vote`."""
        self._log_ends[peer] = (term, index)

    def met(self, peer: str) -> None:
        """Record that a member has connected. Its log counts as empty unless the handshake gave a last entry."""
        self._log_ends.setdefault(peer, (0, 0))

    def may_vote(self, request: Message) -> bool:
        """Return whether this member may vote for a candidate, given that an empty log may mean a lost disk.

        An initial member with an empty log votes only if the candidate's log is at least as up to date as every other
        initial member's. With an earlier disk, this initial member may have acknowledged entries that the candidate
        lacks, and any of those that were committed are on another initial member too. The candidate cannot be relied
        on to reject the vote, because it detects a new disk only after the initial members' log ids are recorded.
        """
        if not self.in_progress or request["last_log_index"] <= 1:  # an empty candidate needs all members anyway
            return True
        candidate_end = (request["last_log_term"], request["last_log_index"])
        return all(peer in self._log_ends and self._log_ends[peer] <= candidate_end for peer in self._others)
