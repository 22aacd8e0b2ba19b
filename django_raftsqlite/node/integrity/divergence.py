"""Compares the content of all members, and decides which of them is in the wrong."""

from __future__ import annotations

import logging
from collections import Counter, OrderedDict
from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from typing import Any

from ...common.clock import monotonic
from ...raft.config import RaftView
from ..messages import Host, Message, RaftPort
from .suspect import FileHealth

logger = logging.getLogger("django_raftsqlite.node")

PREFIX = "node.diverged_"
"""What the types of its messages begin with."""
KEPT = 8192
"""Log entries of which a node remembers the digest."""
REQUEST_INTERVAL_SECONDS = 0.25
VOTE_TIMEOUT_SECONDS = 2.0
"""Seconds after which a vote that has not come to an end is begun again, at a newer entry."""


class Digests:
    """The digests (bytes) after the latest entries; the thread that applies adds, any thread asks."""

    def __init__(self) -> None:
        self._kept: OrderedDict[int, bytes] = OrderedDict()

    def add(self, index: int, digest: bytes) -> None:
        """``digest`` is that of the state after the entry ``index``."""
        self._kept[index] = digest
        if len(self._kept) > KEPT:
            self._kept.popitem(last=False)

    def get(self, index: int) -> bytes | None:
        """The digest after an entry, if it is remembered."""
        return self._kept.get(index)

    def clear(self) -> None:
        """The file holds another state now."""
        self._kept = OrderedDict()


def majority(votes: Mapping[str, bytes], voters: Set[str]) -> bytes | None:
    """Return what more than half of all ``voters`` have, of those whose ``votes`` are known. Others do not count."""
    for value, count in Counter(vote for voter, vote in votes.items() if voter in voters).most_common(1):
        if count > len(voters) // 2:
            return value
    return None


@dataclass(slots=True)
class Vote:
    """The members' digests after the entry ``index``."""

    index: int
    began: float
    asked: float = float("-inf")
    answers: dict[str, bytes] = field(default_factory=dict)


class Divergence:
    """Compares the members' states while this node leads; if they differ, the majority is right.

    A digest covers everything that was decided, so a state that once differed differs from then on, and one
    comparison of any later entry finds it. So it is enough that each member reports its digest twice a second.
    (Acknowledgements could not carry it: an entry is acknowledged before it is applied.)

    If a member's digest differs from the leader's, all members are asked for theirs at that entry. If more than half
    of all voters have the same, the others learn that they are suspect, even if one of them is the leader. Without
    such a majority (two members; or three, of which one is away) nobody can know who is wrong. Guessing could destroy
    the only sound copy, and stopping both would turn a difference in one row into an outage. So both continue, and
    both report it. Loop thread.
    """

    def __init__(
        self, address: str, digests: Digests, *, host: Host, raft: RaftPort, file_health: FileHealth
    ) -> None:
        self._host = host
        self._raft = raft
        self._file_health = file_health
        self._address = address
        self._digests = digests
        self._vote: Vote | None = None
        self._differing: dict[str, tuple[int, str]] = {}

    @property
    def differs(self) -> dict[str, str]:
        """The members of whom nobody can tell whether they or this node are wrong, and the reason."""
        return {peer: reason for peer, (_, reason) in self._differing.items()}

    def tick(self, view: RaftView, heard: Mapping[str, Message], *, suspect: bool) -> None:
        """Time passes; ``heard`` is what the others said of themselves lately."""
        found = None if suspect else self._compare(heard)
        if view.role != "leader" or not view.established:
            self._vote = None
            return
        now = monotonic()
        vote = self._vote
        if vote is not None and now - vote.began > VOTE_TIMEOUT_SECONDS:
            vote = self._vote = None
        if vote is None and found is not None:
            vote = self._vote = Vote(found, now)
        if vote is not None and now - vote.asked >= REQUEST_INTERVAL_SECONDS:
            vote.asked = now
            mine = self._digests.get(vote.index)
            if mine is not None and not suspect:
                vote.answers[self._address] = mine
            for peer in view.connected:
                if peer not in vote.answers:
                    self._raft.send(peer, {"type": f"{PREFIX}ask", "index": vote.index})
            self._count(vote, view, heard)

    def on_message(self, peer: str, message: Message, view: RaftView, *, suspect: bool) -> None:
        """A message whose type begins with PREFIX. Raises KeyError, TypeError or ValueError for a malformed one."""
        index = int(message["index"])
        match message["type"].removeprefix(PREFIX):
            case "ask":
                digest = self._digests.get(index)
                if digest is not None and not suspect:
                    self._raft.send(peer, {"type": f"{PREFIX}answer", "index": index, "digest": digest})
            case "answer":
                if self._vote is not None and self._vote.index == index:
                    self._vote.answers[peer] = bytes(message["digest"])
                    self._vote.asked = min(self._vote.asked, monotonic() - REQUEST_INTERVAL_SECONDS)
            case "accuse":
                # It may be of before a resync.
                mine = self._digests.get(index)
                if peer == view.leader and mine is not None and mine != message["digest"]:
                    self._host.distrust(str(message["reason"]), index)
            case "undecided":
                mine = self._digests.get(index)
                if peer == view.leader and mine is not None and mine != message["digest"]:
                    self._differ(peer, index)
            case kind:
                raise ValueError(f"no such message: {kind!r:.40}")

    def _compare(self, heard: Mapping[str, Message]) -> int | None:
        """Return an entry after which a member has another state than this node, if there is one."""
        found = None
        for peer, told in heard.items():
            if not _is_healthy(told):
                continue
            index, theirs = told["state"]
            mine = self._digests.get(index)
            if mine is None:
                continue
            if mine != theirs:
                found = index
            elif peer in self._differing and index >= self._differing[peer][0]:  # else it was told before it differed
                del self._differing[peer]
        return found

    def _count(self, vote: Vote, view: RaftView, heard: Mapping[str, Message]) -> None:
        right = majority(vote.answers, view.members.voters)
        said = {peer: heard.get(peer, {}) for peer in view.connected}
        complete = all(
            peer in vote.answers for peer, told in said.items() if _is_healthy(told) and told.get("stuck") is None
        )
        if right is None:
            if complete:
                mine = vote.answers.get(self._address)
                for peer, digest in vote.answers.items():
                    if mine is not None and digest != mine:
                        self._differ(peer, vote.index)
                        message = {"type": f"{PREFIX}undecided", "index": vote.index, "digest": mine}
                        self._raft.send(peer, message)
            return
        agreeing = sorted(peer for peer, digest in vote.answers.items() if digest == right)
        for peer, digest in sorted(vote.answers.items()):
            if digest == right:
                continue
            reason = f"its content after log entry {vote.index} differs from that of {' and '.join(agreeing)}"
            if peer == self._address:
                self._host.distrust(reason, vote.index)
            elif heard.get(peer, {}).get("suspect") is None:
                logger.error("%s is suspect: %s", peer, reason)
                self._raft.send(
                    peer, {"type": f"{PREFIX}accuse", "index": vote.index, "digest": right, "reason": reason}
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


def _is_healthy(told: Mapping[str, Any]) -> bool:
    return told.get("state") is not None and told.get("suspect") is None and told.get("failed") is None
