"""The rules for when a member stands for election, and when a member supports another candidate.

Before an election, a member checks with PreVote that the election can be won (Raft thesis section 9.6).
"""

from __future__ import annotations

from collections.abc import Callable, Set
from dataclasses import dataclass

from .. import clock
from ..config import RaftConfig
from ..engine.consensus import Consensus
from ..engine.filter import Message
from ..engine.outbox import Outbox
from ..engine.peers import Peers
from .admission import Admission
from .bootstrapping import Bootstrapping
from .leadership_transfer import Reluctance


class PreVote:
    """One round of pre-votes, in which the peers say whether they would vote for this member in ``term``.

    With pre-votes, a partitioned member returns with an unchanged term and does not depose the leader.
    ``enough`` returns whether the given peers and this member suffice to begin the election.
    """

    def __init__(self, enough: Callable[[Set[str]], bool]) -> None:
        self._enough = enough
        self._granted: set[str] = set()
        self.term: int | None = None

    @property
    def won(self) -> bool:
        """Whether enough peers would vote for this member."""
        return self.term is not None and self._enough(self._granted)

    def begin(self, term: int) -> None:
        """Start a new round of pre-votes for ``term``."""
        self.term = term
        self._granted = set()

    def grant(self, peer: str, term: int) -> None:
        """Record that ``peer`` would vote for this member in ``term``."""
        if term == self.term:
            self._granted.add(peer)

    def end(self) -> None:
        """End the round, because a leader was heard from, the term has advanced, or the election begins."""
        self.term = None


@dataclass(eq=False, repr=False)
class Elections:
    """Keeps a working leader in office, and allows only elections that can be won.

    pysyncobj draws the deadlines and counts the votes. An election begins when the deadline has passed and
    :meth:`gate` has allowed the election. Deadlines only decide how soon a lost leader is replaced. Members may have
    different election timeouts, and safety never depends on a timeout.

    On a slow link, one message can take longer than an election timeout. So the bytes of an incomplete message count
    as signs of life, too (:meth:`bytes_arrived`).
    """

    config: RaftConfig
    raft: Consensus
    peers: Peers
    outbox: Outbox
    admission: Admission
    bootstrapping: Bootstrapping
    prevote: PreVote
    reluctance: Reluctance

    def __post_init__(self) -> None:
        self._leader_heard = float("-inf")
        self._followed: tuple[str, int] | None = None  # the latest leader and term, even after a timeout
        self._grace_given = False
        self._committed = 0
        self._committed_term = 0
        # The peer that has reported _committed, the highest commit index that any peer has reported.
        self._committed_there = ""

    @property
    def leader_alive(self) -> bool:
        """Whether a working leader exists, so that no other member should be elected (Raft thesis section 4.2.3)."""
        raft = self.raft
        if raft.is_leader:
            return self.heard_quorum(raft.min_election_timeout)
        moment = clock.now() - raft.min_election_timeout
        # A leader whose session has closed counts as lost at once.
        return self._latest_leader in self.peers.sessions and self._leader_heard > moment

    @property
    def _latest_leader(self) -> str | None:
        """The leader that this member last followed in the current term, even if that leader has gone silent.

        The value is None once that leader has requested a pre-vote, which shows that it has stepped down.
        """
        followed = self._followed
        return followed[0] if followed is not None and followed[1] == self.raft.term else None

    def heard_quorum(self, seconds: float) -> bool:
        """Return whether this leader has heard from a quorum in the last ``seconds``."""
        moment = clock.now() - seconds
        return self.raft.log.members.quorum(self.raft.heard_since(moment))

    def note_peer_commit(self, peer: str, index: int, term: int) -> tuple[int, int] | None:
        """Record that ``peer`` has committed entry ``index`` of ``term``, so that no member with a shorter log leads.

        Raft alone would never elect such a member. But operators restore disks from old images, and a majority that
        has lost entries that way would erase the entries on the other members too.

        If this member already leads with a shorter log, the two logs have diverged. Then return this member's commit
        index and last index as the bounds of the divergence (see :func:`~..net.history.parting`). Otherwise return
        None.
        """
        raft = self.raft
        if raft.is_leader and raft.last_index < index and 0 < term <= raft.term:
            return raft.commit_index, raft.last_index
        if (index, term) > (self._committed, self._committed_term):
            self._committed = index
            self._committed_term = term
            self._committed_there = peer
        return None

    def forgot(self) -> bool:
        """Detect that the cluster has lost entries which a peer reported as committed, and return whether it has.

        The evidence is that this member has committed an entry with a later term but a lower index than the peer's.
        The peer's log has then diverged, so the peer's report is discarded and no longer keeps this member from
        leading. An unknown term is stored as 0, and proves nothing.
        """
        raft = self.raft
        commit = raft.commit_index
        if commit >= self._committed or not 0 < self._committed_term < (raft.term_at(commit) or 0):
            return False
        self._committed = 0
        return True

    @property
    def lacks_entries(self) -> bool:
        """Whether another member has committed more than this log holds, so that this member must not lead."""
        return self.raft.last_index < self._committed

    def missing_entries(self) -> str | None:
        """Return a message for the operator if this member cannot lead because it lacks committed entries.

        Return None if no entries are missing, or if the member that reported the entries is connected.
        """
        source = self._committed_there
        reachable = self.peers.recognised
        if not self.lacks_entries or source in reachable:
            return None
        if self.raft.log.members.quorum({*reachable, self.config.address}):
            # The reachable members may have the entries, and a leader.
            advice = "If no member has a leader, see docs/runbook.md#no-quorum"
        else:
            advice = "If a majority is gone for good, run `manage.py raft recover` on the most up-to-date node"
        return (
            f"{source} has committed log entries up to {self._committed}, this node only has them up to "
            f"{self.raft.last_index}, and a node with fewer entries cannot lead. Start {source}, or repair the link "
            f"to it. {advice}"
        )

    def led(self, leader: str, term: int, moment: float) -> None:
        """Record that the leader of ``term`` was heard at ``moment``."""
        self._followed = (leader, term)
        self._leader_heard = moment
        self._grace_given = False
        self.prevote.end()
        self.reluctance.led()

    def answered(self) -> None:
        """Record that a follower has replied. Once a quorum has, :meth:`allow_for_stall` may extend again."""
        raft = self.raft
        if self._grace_given and raft.is_leader and self.heard_quorum(raft.min_election_timeout):
            self._grace_given = False

    def follower_alive(self, peer: str, moment: float) -> None:
        """Record on the leader that a follower was alive at ``moment``, as shown by a ping or a partial message.

        Like an acknowledgement, this keeps the leader from stepping down for lack of a quorum.
        """
        if self.raft.is_leader and peer in self.peers.recognised:
            self.raft.heard(peer, moment)

    def bytes_arrived(self, peer: str, moment: float) -> bool:
        """Treat bytes of an incomplete message as proof that ``peer`` was alive at ``moment``.

        If the peer is the leader and the bytes are the newest sign of life, postpone the election and return True.
        """
        raft = self.raft
        self.follower_alive(peer, moment)
        if peer != self._latest_leader or moment <= self._leader_heard:
            return False
        self.led(peer, raft.term, moment)
        raft.election_deadline = max(raft.election_deadline, moment + raft.election_timeout())
        return True

    def disconnected(self, peer: str) -> None:
        """Handle a closed connection to ``peer``. If the peer is the leader, start an election sooner."""
        raft = self.raft
        if peer == raft.leader:
            # Usually the leader's process has ended. PreVote and leader stickiness protect a leader that is alive.
            soon = clock.now() + (raft.election_timeout() - raft.min_election_timeout) / 2
            raft.election_deadline = min(raft.election_deadline, soon)

    def allow_for_stall(self, stalled: float) -> None:
        """Postpone an election or step-down for as long as the event loop has ``stalled``, up to an election timeout.

        The loop can then read the messages that arrived during the stall. The peers may still be stalled too: all
        members write the same large transaction at the same time, and their logs' syncs wait behind it.

        A delay of up to one heartbeat interval is no stall. No further extension is granted until the leader (or, on
        a leader, a quorum) is heard again: a machine that is always late must still hold elections and step down.
        """
        raft = self.raft
        if stalled <= self.config.heartbeat or self._grace_given or raft.alone:
            return
        grace = min(stalled, raft.min_election_timeout)
        if raft.is_leader:
            self._postpone_step_down(grace)
        elif not (raft.transfer_pending or self.prevote.won):
            # Without a session, there is no leader to wait for.
            self._postpone_election(grace if self._latest_leader in self.peers.sessions else self.config.heartbeat)

    def _postpone_step_down(self, grace: float) -> None:
        if not self.heard_quorum(self.raft.step_down_timeout - grace):
            self._grace_given = True
            self.raft.extend_leadership(grace)

    def _postpone_election(self, grace: float) -> None:
        earliest = clock.now() + grace
        if self.raft.election_deadline < earliest:
            self._grace_given = True
            self.raft.election_deadline = earliest

    def gate(self) -> None:
        """Decide before each tick of pysyncobj whether this member may start an election.

        An eligible member may do so if it is the only voter, has won the pre-vote, or was chosen as the leader's
        successor. Otherwise a round of pre-votes begins once the election deadline has passed.
        """
        raft = self.raft
        if raft.is_leader:
            return
        now = clock.now()
        may_stand = raft.may_stand and not self.admission.waiting and self.admission.removed is None
        may_stand = may_stand and self.bootstrapping.may_stand and not self.lacks_entries
        if raft.alone and may_stand:
            raft.may_campaign = True
            raft.election_deadline = float("-inf")
            return
        if not may_stand:
            raft.may_campaign = False
            if raft.election_deadline < now:
                raft.election_deadline = now + raft.election_timeout()
                raft.lose_leader()
            return
        raft.may_campaign = raft.transfer_pending or self.prevote.won
        if raft.may_campaign or raft.election_deadline >= now or not self.peers.sessions:
            return
        timeout = raft.election_timeout()
        raft.election_deadline = now + timeout
        raft.lose_leader()
        if not self.reluctance.holds_back(now, timeout):
            self._request_pre_votes()

    def _request_pre_votes(self) -> None:
        raft = self.raft
        term = self.raft.term + 1
        self.prevote.begin(term)
        for peer in sorted(self.peers.recognised & raft.log.members.voters):
            request = {
                "type": "pre_vote",
                "term": term,
                "last_log_index": raft.last_index,
                "last_log_term": raft.term_at(raft.last_index),
            }
            self.outbox.send(peer, request)

    def granted(self, peer: str, term: int) -> bool:
        """Record a peer's pre-vote for this member, and return whether the election should begin."""
        self.prevote.grant(peer, term)
        if self.prevote.won:
            self.raft.election_deadline = float("-inf")
        return self.prevote.won

    def answer(self, peer: str, message: Message) -> None:
        """Handle a pre-vote request, and grant the pre-vote if this member would vote for the peer."""
        raft = self.raft
        if message["term"] <= raft.term:
            self.outbox.send(peer, {"type": "higher_term", "term": raft.term})
            return
        if peer == self._latest_leader:
            self._followed = None  # The leader has stepped down, but may still be sending a copy of the database.
        candidate_end = (message["last_log_term"], message["last_log_index"])
        own_end = (raft.term_at(raft.last_index), raft.last_index)
        if not self.leader_alive and candidate_end >= own_end and message["last_log_index"] >= self._committed:
            self.outbox.send(peer, {"type": "pre_vote_reply", "term": message["term"]})
