"""The continuous comparison of the members' digests, and the vote that decides which member has diverged."""

from __future__ import annotations

import logging
from collections import Counter, OrderedDict
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, field
from math import inf

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ..interfaces import NodePart, Tick
from ..messages.members import DigestVote, MemberReport
from .suspect import FileHealth

logger = logging.getLogger("django_raftsqlite.node")

KEPT = 8192
"""The number of recent log entries for which a node keeps the digest."""
REQUEST_INTERVAL_SECONDS = 0.25
VOTE_TIMEOUT_SECONDS = 2.0
"""The time, in seconds, after which an unfinished vote is restarted at a newer entry."""


class Digests:
    """A cache of the database's digest (a running hash of all changes) after each recent log entry.

    The apply thread adds digests, and any thread may read them.

    - ``kept_from`` is a log index from which no digest is dropped, even if there are more than KEPT. Any thread may
      set it.
    - ``expected`` maps a log index to the digest that an earlier run had there, and to a function. :meth:`add` calls
      that function if the index now gets another digest.
    """

    def __init__(self) -> None:
        self._kept: OrderedDict[int, bytes] = OrderedDict()
        self.kept_from = inf
        self.expected: dict[int, tuple[bytes, Callable[[], object]]] = {}

    def add(self, index: int, digest: bytes) -> None:
        """Record the digest of the state after the entry ``index``."""
        self._kept[index] = digest
        if (expected := self.expected.pop(index, None)) and expected[0] != digest:
            expected[1]()
        while len(self._kept) > KEPT and next(iter(self._kept)) < self.kept_from:
            self._kept.popitem(last=False)

    def get(self, index: int) -> bytes | None:
        """Return the digest after the entry ``index``, or None if that digest is not kept."""
        return self._kept.get(index)

    def clear(self) -> None:
        """Forget all digests, because the database's content has been replaced."""
        self._kept = OrderedDict()
        self.expected = {}


def majority(votes: Mapping[str, bytes], voters: Set[str]) -> bytes | None:
    """Return the value that more than half of all ``voters`` have in ``votes``, or None. Non-voters do not count."""
    for value, count in Counter(vote for voter, vote in votes.items() if voter in voters).most_common(1):
        if count > len(voters) // 2:
            return value
    return None


@dataclass(slots=True)
class Vote:
    """The leader's poll of the members' digests after the entry ``index``, to find out which member has diverged."""

    index: int
    began: float
    requested: float = float("-inf")
    answers: dict[str, bytes] = field(default_factory=dict)


class Divergence(NodePart):
    """The comparison of the members' states. If states differ, the leader holds a vote, and the majority is right.

    A digest covers the results of all earlier entries, so digests that differ once differ from then on, and a
    comparison at any later entry finds the difference. One reported digest from each member twice a second is
    therefore enough. (Acknowledgements cannot carry the digest, because an entry is acknowledged before being
    applied.)

    If a member's digest differs from the leader's, the leader requests every member's digest at that entry. If more
    than half of all voters agree, the other members become suspect, even the leader. Without such a majority (two
    members, or three with one down), there is no way to know which member is wrong. A guess could destroy the only
    correct copy, and stopping both members would turn a difference in one row into an outage. So both members
    continue, and both report the difference.

    ``distrust(reason, index)`` makes this node suspect. Owned by the loop thread.
    """

    prefix = "node.diverged_"

    def __init__(
        self,
        address: str,
        digests: Digests,
        *,
        distrust: Callable[[str, int], None],
        raft: RaftDriver,
        file_health: FileHealth,
    ) -> None:
        self._distrust = distrust
        self._raft = raft
        self._file_health = file_health
        self._address = address
        self._digests = digests
        self._vote: Vote | None = None
        self._differing: dict[str, tuple[int, str]] = {}

    @property
    def differs(self) -> dict[str, str]:
        """A description for each member whose digest differs from this node's while no majority can decide."""
        return {peer: reason for peer, (_, reason) in self._differing.items()}

    def agreeing(self, tick: Tick) -> set[str]:
        """Return the members that have applied the log up to the latest configuration, with this node's results."""
        since = tick.view.members.index
        reports = tick.reports.items()
        states = {peer: each["state"] for peer, each in reports if _is_healthy(each) and each["applied"] >= since}
        return {peer for peer, (index, digest) in states.items() if self._digests.get(index) == digest}

    def tick(self, tick: Tick) -> None:
        """Compare the digests in the members' recent reports (``heard``) and, on the leader, conduct the vote."""
        view, heard = tick
        suspect = self._file_health.suspect is not None
        differing_index = None if suspect else self._compare(heard)
        if view.role != "leader" or not view.established:
            self._vote = None
            return
        now = monotonic()
        vote = self._vote
        if vote is not None and now - vote.began > VOTE_TIMEOUT_SECONDS:
            vote = self._vote = None
        if vote is None and differing_index is not None:
            vote = self._vote = Vote(differing_index, now)
        if vote is not None and now - vote.requested >= REQUEST_INTERVAL_SECONDS:
            vote.requested = now
            mine = self._digests.get(vote.index)
            if mine is not None and not suspect:
                vote.answers[self._address] = mine
            for peer in view.connected:
                if peer not in vote.answers:
                    self._raft.send(peer, DigestVote(type="node.diverged_ask", index=vote.index))
            self._count(vote, view, heard)

    def on_message(self, peer: str, message: DigestVote) -> None:
        index = int(message["index"])
        view = self._raft.view
        suspect = self._file_health.suspect is not None
        mine = self._digests.get(index)
        match message["type"]:
            case "node.diverged_ask":
                if mine is not None and not suspect:
                    self._raft.send(peer, DigestVote(type="node.diverged_answer", index=index, digest=mine))
            case "node.diverged_answer":
                if self._vote is not None and self._vote.index == index:
                    self._vote.answers[peer] = bytes(message["digest"])
                    self._vote.requested = min(self._vote.requested, monotonic() - REQUEST_INTERVAL_SECONDS)
            case "node.diverged_accuse":
                # Check the digest again: this node may have replaced its database since the leader sent the message.
                if peer == view.leader and mine is not None and mine != message["digest"]:
                    self._distrust(str(message["reason"]), index)
            case "node.diverged_undecided":
                if peer == view.leader and mine is not None and mine != message["digest"]:
                    self._differ(peer, index)

    def _compare(self, heard: Mapping[str, MemberReport]) -> int | None:
        """Compare this node's digests with those in the members' reports (``heard``).

        Return the index of an entry after which a member's digest differs, or None.
        """
        differing_index = None
        for peer, report in heard.items():
            if not _is_healthy(report):
                continue
            index, theirs = report["state"]
            mine = self._digests.get(index)
            if mine is None:
                continue
            if mine != theirs:
                differing_index = index
            elif (
                peer in self._differing and index >= self._differing[peer][0]
            ):  # skip a report that predates the difference
                del self._differing[peer]
        return differing_index

    def _count(self, vote: Vote, view: RaftView, heard: Mapping[str, MemberReport]) -> None:
        right = majority(vote.answers, view.members.voters)
        reports = {peer: heard.get(peer, {}) for peer in view.connected}
        complete = all(
            peer in vote.answers
            for peer, report in reports.items()
            if _is_healthy(report) and report.get("stuck") is None
        )
        if right is None:
            if complete:
                mine = vote.answers.get(self._address)
                for peer, digest in vote.answers.items():
                    if mine is not None and digest != mine:
                        self._differ(peer, vote.index)
                        message = DigestVote(type="node.diverged_undecided", index=vote.index, digest=mine)
                        self._raft.send(peer, message)
            return
        agreeing = sorted(peer for peer, digest in vote.answers.items() if digest == right)
        for peer, digest in sorted(vote.answers.items()):
            if digest == right:
                continue
            reason = f"its content after log entry {vote.index} differs from that of {' and '.join(agreeing)}"
            if peer == self._address:
                self._distrust(reason, vote.index)
            elif heard.get(peer, {}).get("suspect") is None:
                logger.error("%s is suspect: %s", peer, reason)
                self._raft.send(
                    peer, DigestVote(type="node.diverged_accuse", index=vote.index, digest=right, reason=reason)
                )
        if complete:
            self._vote = None

    def _differ(self, peer: str, index: int) -> None:
        if peer in self._differing:
            return
        reason = (
            f"its content differs from that of {peer} since log entry {index} or earlier, and there is no majority "
            "to decide which copy is correct"
        )
        self._differing[peer] = index, reason
        self._file_health.undecided(peer, reason, index)


def _is_healthy(report: MemberReport) -> bool:
    return report.get("state") is not None and report.get("suspect") is None and report.get("failed") is None
