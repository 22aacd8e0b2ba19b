"""Priorities and zones: which voter should lead, and which zones the group cannot do without.

Votes know nothing of priorities. Whoever wins an election hands over later, so a priority cannot cost the group its
leader or its data.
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
from ..messages import Message

logger = logging.getLogger("django_raftsqlite.node")

SINCE = 4
"""The version of the protocol from which on a leader hands over to a voter with a higher priority."""
STEADY = 30.0
"""Seconds for which a voter must have been healthy before it gets the leadership."""
LONGEST_WAIT = 3600.0
"""That time doubles after each short reign and each failed handover, up to this."""
SHORT_REIGN = 600.0
LAG = 2.0
"""Seconds within which a healthy voter applies what is committed."""
PATIENCE = 60.0
"""Seconds for which a handover waits for a moment without a transaction."""
PAUSE = 3600.0
"""Seconds for which priorities are ignored after an operator's transfer."""
_IN_TRANSIT = 5.0
"""A reported pause extends this node's only by more than this. Otherwise each message would add its travel time."""


@dataclass(slots=True)
class _Healthy:
    """A voter that has been healthy ``since`` then, and has to apply ``index`` before ``deadline``."""

    since: float
    index: int = 0
    deadline: float = inf


@dataclass(slots=True)
class _Reign:
    """The time in which this node has seen a member lead."""

    leader: str
    began: float
    seen: float


class Preference:
    """Hands the leadership to the healthy voter with the highest priority. It is owned by the loop thread.

    Every member watches the others, so that a new leader knows as much as the former one. ``transfer(address)``
    begins a handover, and ``announce()`` sends this node's report at once. Times are monotonic seconds.
    """

    def __init__(self, config: NodeConfig, transfer: Callable[[str], object], announce: Callable[[], object]) -> None:
        self._config = config
        self._transfer = transfer
        self._announce = announce
        self._healthy: dict[str, _Healthy] = {}
        self._waits: dict[str, float] = {}
        self._reign: _Reign | None = None
        self._asked: tuple[str, int] | None = None
        self._due: float | None = None
        self._paused_until = -inf

    @property
    def paused(self) -> float | None:
        """The seconds for which priorities are still ignored, or None."""
        left = self._paused_until - monotonic()
        return left if left > 0 else None

    def pause(self) -> None:
        """Ignore priorities for a while, since an operator chooses the leader."""
        self._paused_until = monotonic() + PAUSE
        self._announce()

    def adopt_pause(self, seconds: float) -> None:
        """Take over the pause that another member reports."""
        until = monotonic() + min(seconds, PAUSE)
        if until > self._paused_until + _IN_TRANSIT:
            self._paused_until = until

    def progress(self) -> Message:
        """Return this part of the node's report. Priority 0 counts as reluctant, which older releases understand."""
        config = self._config
        reluctant = config.reluctant or config.priority == 0
        return {"reluctant": reluctant, "priority": config.priority, "zone": config.zone, "paused": self.paused}

    def heirs(self, willing: frozenset[str], *, sound: bool) -> frozenset[str]:
        """Return to whom this node gives way if it is reluctant. During a pause, priority 0 is no reason to."""
        stays = self._config.priority == 0 and not self._config.reluctant and sound and self.paused is not None
        return frozenset() if stays else willing

    def tick(self, view: RaftView, heard: Mapping[str, Message], *, protocol: int, at_work: bool) -> None:
        """Read the latest reports, and hand over if it is time. ``at_work``: a transaction has the write lease."""
        now = monotonic()
        self._watch_health(now, {peer: told for peer, told in heard.items() if peer in view.members.voters})
        self._watch_reign(now, view, heard)
        may_hand_over = view.role == "leader" and view.established and protocol >= SINCE and self.paused is None
        heir = self._heir(now, heard) if may_hand_over else None
        if heir is None:
            self._due = None
            return
        self._due = now if self._due is None else self._due
        if not at_work or now - self._due >= PATIENCE:
            self._hand_over(heir, view.term)

    def _watch_health(self, now: float, voters: Mapping[str, Message]) -> None:
        before, self._healthy = self._healthy, {}
        for peer, told in voters.items():
            if _rank(told) and all(told.get(trouble) is None for trouble in ("failed", "suspect", "stuck")):
                healthy = self._healthy[peer] = before.get(peer) or _Healthy(now)
                if now > healthy.deadline:
                    healthy.since = now
                if (told.get("applied") or 0) >= healthy.index:
                    healthy.index, healthy.deadline = told["commit"], now + LAG

    def _watch_reign(self, now: float, view: RaftView, heard: Mapping[str, Message]) -> None:
        reign, leader = self._reign, view.leader
        if leader is None:
            return
        if reign is not None and reign.leader == leader:
            reign.seen = now
            return
        self._reign = _Reign(leader, now, now)
        self._waits = {peer: wait for peer, wait in self._waits.items() if peer in view.members.by_address}
        if reign is None:
            return
        former = heard.get(reign.leader)
        successor = self._config.priority if leader == self._config.address else priority_of(heard.get(leader, {}))
        gave_way = former is not None and (former.get("reluctant") or priority_of(former) < successor)
        if reign.seen - reign.began >= SHORT_REIGN:
            self._waits.pop(reign.leader, None)
        elif not gave_way and self.paused is None:
            self._wait_longer(reign.leader)
            self._healthy.pop(reign.leader, None)

    def _heir(self, now: float, heard: Mapping[str, Message]) -> str | None:
        steady = [peer for peer, healthy in self._healthy.items() if now - healthy.since >= self._wait(peer)]
        rank, heir = max(((_rank(heard[peer]), peer) for peer in steady), default=(0, None))
        return heir if rank > _rank(self.progress()) else None

    def _hand_over(self, heir: str, term: int) -> None:
        if self._asked == (heir, term):
            self._wait_longer(heir)
        self._asked, self._due = (heir, term), None
        del self._healthy[heir]
        logger.info("node %s hands the leadership to %s, which has a higher priority", self._config.address, heir)
        self._transfer(heir)

    def _wait(self, peer: str) -> float:
        return self._waits.get(peer, STEADY)

    def _wait_longer(self, peer: str) -> None:
        self._waits[peer] = min(2 * self._wait(peer), LONGEST_WAIT)


def priority_of(told: Message) -> int:
    """Return the priority in a member's report. An older release reports none, and counts as 1."""
    priority: int | None = told.get("priority")
    return 1 if priority is None else priority


def _rank(told: Message) -> int:
    """Return the priority that counts: 0 unless the member has said in this session that it is not reluctant."""
    return priority_of(told) if told.get("reluctant") is False else 0


def critical_zones(voters: Collection[str | None]) -> list[str]:
    """Return the zones without which no majority is left. ``voters`` has the zone of each voter, if it is known."""
    counts = Counter(zone for zone in voters if zone)
    return sorted(zone for zone, count in counts.items() if len(voters) - count <= len(voters) // 2)
