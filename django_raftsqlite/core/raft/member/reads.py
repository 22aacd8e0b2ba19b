"""ReadIndex (Raft thesis section 6.4): the proof that a member was still the leader after a read began.

:class:`ReadIndex` does the bookkeeping, and :class:`ReadRounds` sends probes to the peers.
"""

from __future__ import annotations

from collections.abc import Callable, Set

from .. import clock
from ..engine.consensus import Consensus
from ..engine.outbox import Outbox
from ..engine.peers import Peers

Done = Callable[[int | None], None]
"""The callback of a linearizable read.

The argument is the log index that must be applied before reading, or None if leadership was lost.
"""


class ReadIndex:
    """The linearizable reads that wait until a quorum has confirmed that this member still leads.

    A round records the commit index and probes the peers. The round is confirmed when a quorum, including this
    member, has answered a request sent after the round began, and none of that quorum is in a higher term. Then no
    later leader can have committed an entry before the round began. A read that arrives during a round waits for the
    next round, because the current one may have begun before a commit that the read must see.

    Requests are numbered. Times of receipt prove nothing, since a reply may have been in transit for long.

    ``quorum`` returns whether the given peers and this member form a majority.

    Invariant: a round is in flight only while reads wait for that round. Callbacks may add reads.
    """

    def __init__(self, quorum: Callable[[Set[str]], bool]) -> None:
        self._quorum = quorum
        self._waiting: list[Done] = []
        self._round: list[Done] = []
        self._index = 0
        self._first_seq = 0
        self._echoed: set[str] = set()

    @property
    def in_flight(self) -> bool:
        """Whether a round has begun and is not confirmed yet."""
        return bool(self._round)

    @property
    def waiting(self) -> bool:
        """Whether any reads are waiting for a round to begin."""
        return bool(self._waiting)

    def last_quorum(self, connected: Set[str]) -> Set[str]:
        """Return the peers that confirmed the last round if they are still a quorum, and otherwise ``connected``."""
        peers = self._echoed & connected
        return peers if self._quorum(peers) else connected

    def add(self, done: Done) -> None:
        """Queue a read for the next round."""
        self._waiting.append(done)

    def begin(self, first_seq: int, commit_index: int) -> None:
        """Begin a round for all waiting reads. The round's requests are numbered from ``first_seq`` on.

        The caller must ensure that an entry of the leader's own term is committed. Until then, the leader's commit
        index may be behind the entries that an earlier leader acknowledged.
        """
        assert not self._round
        self._round, self._waiting = self._waiting, []
        self._first_seq = first_seq
        self._index = commit_index
        self._echoed = set()
        self.confirm()

    def echo(self, peer: str, seq: int) -> None:
        """Record that ``peer`` has answered request ``seq`` and is not in a higher term."""
        if self._round and seq >= self._first_seq:
            self._echoed.add(peer)
            self.confirm()

    def unconfirmed(self, peer: str) -> bool:
        """Return whether the round in flight still lacks a reply from ``peer``."""
        return bool(self._round) and peer not in self._echoed

    def fail(self) -> None:
        """Fail all pending reads, because leadership was lost."""
        failed = self._round + self._waiting
        self._round = []
        self._waiting = []
        for done in failed:
            done(None)

    def confirm(self) -> None:
        """Complete the round's reads if a quorum has replied. Also called when the set of voters may have changed."""
        if self._round and self._quorum(self._echoed):
            confirmed, self._round = self._round, []
            for done in confirmed:
                done(self._index)


class ReadRounds:
    """Sends the probes with which a leader confirms reads. :class:`ReadIndex` evaluates the replies.

    A reply to any request sent since a round began counts for that round, so acknowledgements of entries confirm
    reads, too. To save messages, most rounds probe only the quorum that confirmed the last round. One round in each
    heartbeat interval probes all peers, to find the quickest ones.
    """

    def __init__(self, reads: ReadIndex, raft: Consensus, peers: Peers, outbox: Outbox, *, heartbeat: float) -> None:
        self._reads = reads
        self._raft = raft
        self._peers = peers
        self._outbox = outbox
        self._heartbeat = heartbeat
        self._sent_at = self._all_probed_at = 0.0

    def begin(self) -> None:
        """Begin a round if reads are waiting and an entry of the leader's own term is committed."""
        while self._reads.waiting and not self._reads.in_flight and self._raft.established:
            first_seq = self._outbox.seq + 1
            peers: Set[str] = self._peers.recognised
            if clock.now() - self._all_probed_at < self._heartbeat:
                peers = self._reads.last_quorum(peers)
            else:
                self._all_probed_at = clock.now()
            self._send_round(sorted(peers))
            self._reads.begin(first_seq, self._raft.commit_index)

    def resend(self, now: float) -> None:
        """Probe again the peers that have not confirmed the pending reads within one heartbeat interval.

        The first probe may have been lost when a session ended.
        """
        if self._reads.in_flight and now - self._sent_at >= self._heartbeat:
            self._send_round([peer for peer in sorted(self._peers.recognised) if self._reads.unconfirmed(peer)])

    def _send_round(self, peers: list[str]) -> None:
        self._sent_at = clock.now()
        for peer in peers:
            self._outbox.send(peer, {"type": "probe", "term": self._raft.term})
