"""When a member stands for election, and when it helps another one to be elected.

Before an election it asks whether that could be won: PreVote (Raft thesis section 9.6).
"""

from __future__ import annotations

from collections.abc import Callable, Set

from .. import clock
from ..config import RaftConfig
from ..engine.consensus import Consensus
from ..engine.filter import Message
from ..engine.outbox import Outbox
from ..engine.peers import Peers
from .admission import Admission
from .founding import Founding
from .handover import Reluctance


class PreVote:
    """One member's question to its peers: would you vote for me in ``term``?

    A member that was cut off therefore comes back with the term it left with and deposes nobody (audit R14).
    ``enough`` says whether the peers it is given, and this member, may begin the election.
    """

    def __init__(self, enough: Callable[[Set[str]], bool]) -> None:
        self._enough = enough
        self._granted: set[str] = set()
        self.term: int | None = None

    @property
    def won(self) -> bool:
        """Enough of its peers would vote for it."""
        return self.term is not None and self._enough(self._granted)

    def begin(self, term: int) -> None:
        """Start a new round of questions."""
        self.term = term
        self._granted = set()

    def grant(self, peer: str, term: int) -> None:
        """A peer would vote for this member in ``term``."""
        if term == self.term:
            self._granted.add(peer)

    def end(self) -> None:
        """The question is settled: a leader was heard of, the term moved on, or the election begins."""
        self.term = None
        self._granted = set()


class Elections:
    """Keeps a working leader in office, and lets an election begin only if it can be won.

    pysyncobj draws the deadlines and counts the votes; an election begins when its deadline has passed and
    :meth:`gate` has allowed it. Deadlines only decide how soon a lost leader is replaced. Members may have different
    election timeouts, and nothing is safe because of them.

    On a slow link, one message can take longer than an election timeout. So the bytes of an incomplete message count
    as signs of life, too (:meth:`bytes_arrived`).
    """

    def __init__(
        self,
        config: RaftConfig,
        raft: Consensus,
        peers: Peers,
        outbox: Outbox,
        *,
        admission: Admission,
        founding: Founding,
        prevote: PreVote,
        reluctance: Reluctance,
    ) -> None:
        self._config = config
        self._raft = raft
        self._peers = peers
        self._outbox = outbox
        self._admission = admission
        self._founding = founding
        self._pre_vote = prevote
        self._reluctance = reluctance
        self._leader_heard = float("-inf")
        self._followed: tuple[str, int] | None = None  # the latest leader and its term, even after a timeout
        self._grace_given = False
        self._committed, self._committed_term, self._committed_there = 0, 0, ""

    @property
    def leader_alive(self) -> bool:
        """There is a leader that works, so nobody else should be elected (Raft thesis section 4.2.3)."""
        raft = self._raft
        if raft.is_leader:
            return self.heard_quorum(raft.least_timeout)
        moment = clock.now() - raft.least_timeout
        # A leader whose link is known to be closed is not waited for.
        return self._latest_leader in self._peers.sessions and self._leader_heard > moment

    @property
    def _latest_leader(self) -> str | None:
        """The peer that has led this member in the current term, unless that peer has stood for election since."""
        followed = self._followed
        return followed[0] if followed is not None and followed[1] == self._raft.term else None

    def heard_quorum(self, seconds: float) -> bool:
        """Leader only: whether a quorum was heard of in the latest ``seconds``."""
        moment = clock.now() - seconds
        return self._raft.log.members.quorum(self._raft.heard_since(moment))

    def note_peer_commit(self, peer: str, index: int, term: int) -> tuple[int, int] | None:
        """A member of this group has committed entry ``index`` of ``term``.

        Nobody who has less may lead from now on. In Raft none would be elected; but people put disks back to old
        images, and a majority that forgot would take the rest from those that have it. Where this member leads
        already, these are two histories: where they part, as :func:`~..net.history.parting` tells it.
        """
        raft = self._raft
        if raft.is_leader and raft.last_index < index and 0 < term <= raft.term:
            return raft.commit_index, raft.last_index
        if index > self._committed:
            self._committed, self._committed_term, self._committed_there = index, term, peer
        return None

    def forgot(self) -> bool:
        """Whether a group has gone on without what a member told; then that one is of another history."""
        raft = self._raft
        commit = raft.commit_index
        if commit >= self._committed or (raft.term_at(commit) or 0) <= self._committed_term:
            return False
        self._committed = 0
        return True

    @property
    def lacks_entries(self) -> bool:
        """Whether another member has committed more than this log holds, so that this member must not lead."""
        return self._raft.last_index < self._committed

    def missing_entries(self) -> str | None:
        """Return advice if this member lacks committed entries, and the member that has them is unreachable."""
        source, reachable = self._committed_there, self._peers.recognised
        if not self.lacks_entries or source in reachable:
            return None
        if self._raft.log.members.quorum({*reachable, self._config.address}):
            # The reachable members may have these entries, and a leader.
            advice = "If no member has a leader, see docs/runbook.md#no-quorum"
        else:
            advice = "If a majority is gone for good, run `manage.py raft recover` on the most up-to-date node"
        return (
            f"{source} has committed log entries up to {self._committed}, this node only has them up to "
            f"{self._raft.last_index}, and a node with fewer entries cannot lead. Start {source}, or repair the link "
            f"to it. {advice}"
        )

    def led(self, leader: str, term: int, moment: float) -> None:
        """Record that the leader of ``term`` was heard at ``moment``."""
        self._followed, self._leader_heard = (leader, term), moment
        self._grace_given = False
        self._pre_vote.end()
        self._reluctance.led()

    def answered(self) -> None:
        """A follower was heard of: the leader's silence is over."""
        self._grace_given = False

    def follower_alive(self, peer: str, moment: float) -> None:
        """As the leader, count a sign of life other than an acknowledgement towards the quorum."""
        if self._raft.is_leader and peer in self._peers.recognised:
            self._raft.heard(peer, moment)

    def bytes_arrived(self, peer: str, moment: float) -> bool:
        """Count a part of a peer's message that arrived at ``moment``. Return whether the peer is the leader."""
        raft = self._raft
        self.follower_alive(peer, moment)
        if peer != self._latest_leader or moment <= self._leader_heard:
            return False
        self.led(peer, raft.term, moment)
        raft.election_deadline = max(raft.election_deadline, moment + raft.election_timeout())
        return True

    def disconnected(self, peer: str) -> None:
        """A session is over."""
        raft = self._raft
        if peer == raft.leader:
            # Most often its process ended. PreVote and stickiness keep this from deposing a leader that lives.
            soon = clock.now() + (raft.election_timeout() - raft.least_timeout) / 2
            raft.election_deadline = min(raft.election_deadline, soon)

    def allow_for_stall(self, now: float) -> None:
        """Give the loop one heartbeat's time to read what the peers sent while it stood still.

        Once per silence: a machine that is always late must still hold elections and step down (audit R15).
        """
        raft, grace = self._raft, self._config.heartbeat
        if self._grace_given or raft.alone:
            return
        if raft.is_leader:
            self._grace_given = True
            raft.extend_leadership(grace)
        elif raft.election_deadline < now + grace:
            self._grace_given = True
            raft.election_deadline = now + grace

    def gate(self) -> None:
        """Let an election begin only if the leader asked for it or PreVote says that it can be won."""
        raft = self._raft
        if raft.is_leader:
            return
        now = clock.now()
        may_stand = raft.may_stand and not self._admission.waiting and self._admission.removed is None
        may_stand = may_stand and self._founding.may_stand and not self.lacks_entries
        if raft.alone and may_stand:
            raft.may_campaign, raft.election_deadline = True, float("-inf")
            return
        if not may_stand:
            raft.may_campaign = False
            if raft.election_deadline < now:
                raft.election_deadline = now + raft.election_timeout()
                raft.lose_leader()
            return
        raft.may_campaign = raft.transfer_pending or self._pre_vote.won
        if raft.may_campaign or raft.election_deadline >= now or not self._peers.sessions:
            return
        timeout = raft.election_timeout()
        raft.election_deadline = now + timeout
        raft.lose_leader()
        if not self._reluctance.holds_back(now, timeout):
            self._request_pre_votes()

    def _request_pre_votes(self) -> None:
        raft, term = self._raft, self._raft.term + 1
        self._pre_vote.begin(term)
        for peer in sorted(self._peers.recognised & raft.log.members.voters):
            question = {
                "type": "pre_vote",
                "term": term,
                "last_log_index": raft.last_index,
                "last_log_term": raft.term_at(raft.last_index),
            }
            self._outbox.send(peer, question)

    def granted(self, peer: str, term: int) -> bool:
        """A peer would vote for this member; whether the election is to begin."""
        self._pre_vote.grant(peer, term)
        if self._pre_vote.won:
            self._raft.election_deadline = float("-inf")
        return self._pre_vote.won

    def answer(self, peer: str, message: Message) -> None:
        """Tell a peer whether this member would vote for it."""
        raft = self._raft
        if message["term"] <= raft.term:
            self._outbox.send(peer, {"type": "higher_term", "term": raft.term})
            return
        if peer == self._latest_leader:
            self._followed = None  # It has stepped down, and may still be sending a copy of the database.
        theirs = (message["last_log_term"], message["last_log_index"])
        mine = (raft.term_at(raft.last_index), raft.last_index)
        if not self.leader_alive and theirs >= mine and message["last_log_index"] >= self._committed:
            self._outbox.send(peer, {"type": "pre_vote_reply", "term": message["term"]})
