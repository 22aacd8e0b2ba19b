"""What a founder with an empty log waits for: its group may be new, or its disk may be."""

from __future__ import annotations

from .. import clock
from ..config import RaftConfig
from ..engine.filter import Message
from ..engine.peers import Peers
from ..storage.log import RaftLog
from .admission import Admission


class Founding:
    """Keeps a founder that lost its disk from beginning a second group, or electing a member that lacks entries.

    It cannot tell a lost disk from a first start, so these rules hold for both (ADR 11). They end with the log's
    first entry. Belongs to the loop's thread.
    """

    def __init__(self, config: RaftConfig, log: RaftLog, peers: Peers, admission: Admission) -> None:
        self._config = config
        self._log = log
        self._peers = peers
        self._admission = admission
        self._log_ends: dict[str, tuple[int, int]] = {}
        self._began = clock.now()

    @property
    def under_way(self) -> bool:
        """Whether this member's group is yet to begin, as far as its log knows.

        Then it asks *all* founders for their votes beforehand: one that has data does not give its own.
        """
        return self._log.last_index <= 1 and self._admission.begins

    @property
    def _others(self) -> frozenset[str]:
        return self._log.members.voters - {self._config.address}

    def missing(self) -> frozenset[str]:
        """Return the founders that are not there yet: a new group has its first leader when all of them are.

        A majority of nodes with new disks would found an empty group beside the one that they belonged to, whose data
        the others still have. And founders that were looked up may have been told different names: each stores its
        list and never changes it, so two overlapping lists cannot both become a group.
        """
        return self._others - self._peers.recognised if self.under_way else frozenset()

    @property
    def _listens_first(self) -> bool:
        return self._config.founding_delay > 0 and self.under_way and not self._others

    def callers(self) -> frozenset[str]:
        """Return the members of an existing group that have dialled this sole founder: they know its address."""
        return frozenset({*self._peers.strangers, *self._peers.refusals} if self._listens_first else ())

    @property
    def may_stand(self) -> bool:
        """Whether nothing is left to wait for before an election."""
        if self._listens_first:
            return clock.now() >= self._began + self._config.founding_delay and not self.callers()
        return not self.missing()

    def note_peer_log_end(self, peer: str, term: int, index: int) -> None:
        """Note the last entry that a peer named in its handshake."""
        self._log_ends[peer] = (term, index)

    def met(self, peer: str) -> None:
        """Note a session with a member. One of the first release does not say where its log ends."""
        self._log_ends.setdefault(peer, (0, 0))

    def may_vote(self, request: Message) -> bool:
        """Whether the candidate has whatever this founder may have acknowledged with an earlier disk.

        A candidate that has not stored the founders' ids yet cannot see that the disk is new, and would count the
        vote. Anything committed is on another founder too, so the candidate must have as much as each of them.
        """
        if not self.under_way or request["last_log_index"] <= 1:  # an empty candidate asks all founders itself
            return True
        theirs = (request["last_log_term"], request["last_log_index"])
        return all(peer in self._log_ends and self._log_ends[peer] <= theirs for peer in self._others)
