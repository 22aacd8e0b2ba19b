"""Priorities and zones: which voter should lead, and which zones the cluster's majority depends on.

Elections ignore priorities. The winner of an election hands over later, so a priority can never cause the loss of the
leader or of data. A following cluster, such as the cache's, ignores priorities and prefers the machine that leads the
main cluster. With both leaders on one machine, a broken link cuts at most one machine off from them.

Unless it is unhealthy or stopping, a leader hands over only to a voter that can reach all the voters that it can.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from math import inf

from ...common.clock import monotonic
from ...raft.config import RaftView
from ..api import NodeConfig
from ..messages.members import MemberReport
from .member_lookup import MemberLookup

logger = logging.getLogger("django_raftsqlite.node")

STEADY_SECONDS = 30.0
"""The time, in seconds, for which a voter must have been healthy before receiving the leadership."""
MAX_WAIT_SECONDS = 3600.0
"""The longest time, in seconds, for which a voter may be required to be healthy before receiving the leadership.

The required time begins at ``STEADY_SECONDS``. It doubles whenever the voter loses the leadership soon after getting
it, or a leadership transfer to the voter fails.
"""
FOLLOWING_STEADY_SECONDS = 3.0
FOLLOWING_MAX_WAIT_SECONDS = 60.0
"""The values that replace ``STEADY_SECONDS`` and ``MAX_WAIT_SECONDS`` in a following cluster.

They set how long a voter must be healthy before receiving the leadership, at first and at most. They are shorter
because the preferred machine leads the main cluster, and so has already shown that it can lead.
"""
SHORT_TENURE_SECONDS = 600.0
"""A voter that loses the leadership within this time must be healthy for twice as long before it leads again."""
LAG_SECONDS = 2.0
"""The time, in seconds, within which a voter must apply a committed entry to count as healthy."""
TRANSFER_TIMEOUT_SECONDS = 60.0
"""The longest time, in seconds, that a leadership transfer waits for a moment when no transaction is running."""
PAUSE_SECONDS = 3600.0
"""The time, in seconds, for which priorities are ignored after an operator has transferred the leadership."""
_IN_TRANSIT_SECONDS = 5.0
"""The margin, in seconds, for a report's travel time when members share how long priorities remain ignored.

After a manual transfer, each member reports the remaining time. This node adopts a reported time only if that exceeds
its own by this much. Otherwise every exchange of reports would extend the time.
"""


@dataclass(slots=True)
class _Healthy:
    """The record of how long a voter has been healthy enough to receive the leadership.

    The voter has been healthy from the time ``since``, and must apply ``index`` before ``deadline`` to remain so.
    ``wider_since`` is the time since which the voter can reach some voter that this node cannot, or infinity.
    """

    since: float
    wider_since: float = inf
    index: int = 0
    deadline: float = inf


@dataclass(slots=True)
class _Tenure:
    """The period during which this node has seen one member lead."""

    leader: str
    began: float
    seen: float


class Preference:
    """The policy that hands the leadership to the healthy voter with the highest priority.

    Every member tracks the others' health, so that a new leader has the same information as the former one.
    ``transfer(address)`` begins a leadership transfer, and ``announce()`` sends this node's report at once.
    ``lookup`` provides the leader of a followed cluster. Times are monotonic seconds. Owned by the loop thread.
    """

    def __init__(
        self,
        config: NodeConfig,
        transfer: Callable[[str], object],
        announce: Callable[[], object],
        lookup: MemberLookup | None = None,
    ) -> None:
        self._config = config
        self._following = lookup if lookup is not None and lookup.follows else None
        self._followed_leader: str | None = None
        self._reaches: frozenset[str] = frozenset()
        self._narrower: frozenset[str] = frozenset()
        self._transfer = transfer
        self._announce = announce
        self._healthy: dict[str, _Healthy] = {}
        self._waits: dict[str, float] = {}
        self._tenure: _Tenure | None = None
        self._requested: tuple[str, int] | None = None
        self._due: float | None = None
        self._paused_until = -inf

    @property
    def paused(self) -> float | None:
        """The seconds until priorities apply again after a manual leadership transfer, or None if they apply."""
        left = self._paused_until - monotonic()
        return left if left > 0 else None

    def pause(self) -> None:
        """Ignore priorities for :data:`PAUSE_SECONDS`, because an operator is choosing the leader."""
        self._paused_until = monotonic() + PAUSE_SECONDS
        self._announce()

    def adopt_pause(self, seconds: float) -> None:
        """Ignore priorities for ``seconds``, because another member reports a recent manual leadership transfer.

        The call has no effect if this node already ignores priorities for about as long, or longer.
        """
        until = monotonic() + min(seconds, PAUSE_SECONDS)
        if until > self._paused_until + _IN_TRANSIT_SECONDS:
            self._paused_until = until

    def progress(self) -> MemberReport:
        """Return the fields of this node's report that other members need to choose a leader."""
        config = self._config
        return {
            "reluctant": config.reluctant or config.priority == 0,
            "short_lived": config.reluctant,
            "priority": config.priority,
            "zone": config.zone,
            "paused": self.paused,
            "reaches": sorted(self._reaches),
        }

    def successors(self, willing: frozenset[str], *, sound: bool) -> frozenset[str]:
        """Return the members among ``willing`` to which this node may hand over when it prefers not to lead.

        A node that is stopping also tries these members first. ``sound`` means that this node is healthy; if it is
        not, all of ``willing`` qualify. Otherwise a member must reach every voter that this node reaches. The result
        is empty if this node has priority 0 but was deliberately chosen to lead: by an operator, or because its
        machine leads the followed cluster.
        """
        if not sound:
            return willing
        config = self._config
        chosen = self.paused is not None or self._followed_leader == config.address
        return frozenset() if chosen and config.priority == 0 and not config.reluctant else willing - self._narrower

    def tick(self, view: RaftView, heard: Mapping[str, MemberReport], *, at_work: bool) -> None:
        """Update the voters' health from the reports in ``heard``, and hand the leadership over if that is due.

        ``at_work`` means that a transaction holds the write lease.
        """
        now = monotonic()
        voters = {peer: report for peer, report in heard.items() if peer in view.members.voters}
        self._reaches = frozenset(voters)
        self._narrower = frozenset(peer for peer, report in voters.items() if self._reaches_less(peer, report))
        self._watch_health(now, voters)
        self._watch_tenure(now, view, heard)
        if self._following is not None:
            # A node with priority 0 needs the answer in advance, since such a node hands over as soon as it leads.
            needed = bool(voters) and (view.role == "leader" or self._config.priority == 0)
            self._followed_leader = self._following.followed_leader() if needed else None
        successor = self._choose_successor(now, heard) if view.role == "leader" and view.established else None
        if successor is None:
            self._due = None
            return
        self._due = now if self._due is None else self._due
        if not at_work or now - self._due >= TRANSFER_TIMEOUT_SECONDS:
            self._hand_over(successor, view.term)

    def _reaches_less(self, peer: str, report: MemberReport) -> bool:
        """Return whether ``peer`` fails to reach a voter that this node reaches."""
        return not self._reaches - {peer} <= _reached_by(report)

    def _is_fit(self, peer: str, report: MemberReport) -> bool:
        """Return whether the voter ``peer`` is currently eligible to become the leader, according to its report."""
        if peer in self._narrower or any(report.get(key) is not None for key in ("failed", "suspect", "stuck")):
            return False
        return _rank(report) > 0 if self._following is None else is_lasting(report)

    def _watch_health(self, now: float, voters: Mapping[str, MemberReport]) -> None:
        before, self._healthy = self._healthy, {}
        for peer, report in voters.items():
            if self._is_fit(peer, report):
                healthy = self._healthy[peer] = before.get(peer) or _Healthy(now)
                wider = _reached_by(report) - self._reaches - {self._config.address}
                healthy.wider_since = min(healthy.wider_since, now) if wider else inf
                if now > healthy.deadline:
                    healthy.since = now
                if (report.get("applied") or 0) >= healthy.index:
                    healthy.index = report["commit"]
                    healthy.deadline = now + LAG_SECONDS

    def _watch_tenure(self, now: float, view: RaftView, heard: Mapping[str, MemberReport]) -> None:
        tenure = self._tenure
        leader = view.leader
        if leader is None:
            return
        if tenure is not None and tenure.leader == leader:
            tenure.seen = now
            return
        self._tenure = _Tenure(leader, now, now)
        self._waits = {peer: wait for peer, wait in self._waits.items() if peer in view.members.by_address}
        if tenure is None:
            return
        former = heard.get(tenure.leader)
        successor = self._config.priority if leader == self._config.address else priority_of(heard.get(leader, {}))
        gave_way = former is not None and (former.get("reluctant") or priority_of(former) < successor)
        if tenure.seen - tenure.began >= SHORT_TENURE_SECONDS:
            self._waits.pop(tenure.leader, None)
        elif not gave_way and self.paused is None:
            self._wait_longer(tenure.leader)
            self._healthy.pop(tenure.leader, None)

    def _choose_successor(self, now: float, heard: Mapping[str, MemberReport]) -> str | None:
        steady = [peer for peer, healthy in self._healthy.items() if now - healthy.since >= self._wait(peer)]
        if self._following is not None:
            return self._following_successor(now, steady, heard)
        rank, successor = max(((_rank(heard[peer]), peer) for peer in steady), default=(0, None))
        return successor if self.paused is None and rank > _rank(self.progress()) else None

    def _following_successor(
        self, now: float, steady: Collection[str], heard: Mapping[str, MemberReport]
    ) -> str | None:
        """Return a following cluster's next leader among the healthy voters (``steady``), or None to keep leading.

        The first choice is the voter on the machine that leads the main cluster, unless an operator has recently
        transferred the leadership. The second choice is a voter that can reach some voter that this node cannot. That
        handles a broken link between the two clusters' leaders, which would take both machines out of service.
        """
        if self._followed_leader == self._config.address:
            return None
        if self._followed_leader in steady and self.paused is None:
            return self._followed_leader
        wider = [peer for peer in steady if now - self._healthy[peer].wider_since >= FOLLOWING_STEADY_SECONDS]
        return max(wider, key=lambda peer: (peer == self._followed_leader, _rank(heard[peer]), peer), default=None)

    def _hand_over(self, successor: str, term: int) -> None:
        if self._requested == (successor, term):
            self._wait_longer(successor)
        self._requested = (successor, term)
        self._due = None
        del self._healthy[successor]
        if self._following is None:
            why = "has a higher priority"
        else:
            why = (
                "is on the followed cluster's leader" if successor == self._followed_leader else "reaches more voters"
            )
        logger.info("node %s hands the leadership to %s, which %s", self._config.address, successor, why)
        self._transfer(successor)

    def _wait(self, peer: str) -> float:
        return self._waits.get(peer, STEADY_SECONDS if self._following is None else FOLLOWING_STEADY_SECONDS)

    def _wait_longer(self, peer: str) -> None:
        longest = MAX_WAIT_SECONDS if self._following is None else FOLLOWING_MAX_WAIT_SECONDS
        self._waits[peer] = min(2 * self._wait(peer), longest)


def priority_of(report: MemberReport) -> int:
    """Return the priority in a member's report. A member that has not reported counts as 1."""
    priority: int | None = report.get("priority")
    return 1 if priority is None else priority


def is_short_lived(report: MemberReport) -> bool:
    """Return whether a member's report says that its node runs in a management command, which will soon end."""
    return bool(report.get("reluctant") and report.get("short_lived"))


def is_lasting(report: MemberReport) -> bool:
    """Return whether a member's report says that its node runs in a long-lived process, such as a web server.

    Return False if the member has not reported since it connected.
    """
    return "reluctant" in report and not is_short_lived(report)


def promotable(heard: Mapping[str, MemberReport]) -> frozenset[str]:
    """Return the members that may become voters, which are those hosted by a long-lived process.

    A voter that stops when a management command ends could cost the cluster the majority.
    """
    return frozenset(peer for peer, report in heard.items() if is_lasting(report))


def _reached_by(report: MemberReport) -> frozenset[str]:
    """Return the other voters that a member hears from."""
    return frozenset(map(str, report.get("reaches") or ()))


def _rank(report: MemberReport) -> int:
    """Return a member's priority for choosing a leader: 0 if the member is reluctant or has not reported yet."""
    return priority_of(report) if report.get("reluctant") is False else 0


def critical_zones(voters: Collection[str | None]) -> list[str]:
    """Return the zones whose loss would leave no majority. ``voters`` has each voter's zone, or None if unknown."""
    counts = Counter(zone for zone in voters if zone)
    return sorted(zone for zone, count in counts.items() if len(voters) - count <= len(voters) // 2)
