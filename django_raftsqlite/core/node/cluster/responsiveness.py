"""The leader's checks that a member responds fast enough to get and keep the write lease."""

from __future__ import annotations

from collections import deque
from math import inf

from ...common.timing import LATE_TICK_SECONDS, SILENCE_MARGIN_SECONDS
from ...raft.driver import RaftDriver
from .lease import UNUSABLE_LEASE_SECONDS
from .sequencer import Lease

REMEMBERED_ENTRIES = 4096


class Responsiveness:
    """The leader's checks of whether a member lags too far to get the write lease, or is too silent to keep it.

    A grant is sent after the log entries that precede it, so a lagging member would hold the lease without being able
    to use it. A holder is silent if it neither reports a running transaction nor sends a COMMIT. Safety depends on
    neither check.

    Times are monotonic seconds. Owned by the loop thread.
    """

    def __init__(self, raft: RaftDriver) -> None:
        self._raft = raft
        self._proposed: deque[tuple[int, float]] = deque(maxlen=REMEMBERED_ENTRIES)  # index and time
        self._ticked = -inf

    def begin_term(self, last_index: int, now: float) -> None:
        """Reset the record of when entries were proposed, because this node has become the leader.

        All entries up to ``last_index`` count as proposed at ``now``.
        """
        self._proposed.clear()
        self.proposed(last_index, now)

    def proposed(self, index: int, now: float) -> None:
        """Record when an entry was proposed."""
        self._proposed.append((index, now))

    def lags(self, claim: Lease, now: float) -> bool:
        """Return whether the node that claims the write lease lags too far behind the log to be granted it now.

        The tolerated lag grows as the claim waits, so that a slow member gets the lease eventually. It never exceeds
        the time after which a silent holder loses the lease.
        """
        view = self._raft.view
        acknowledged = view.match.get(claim.source)
        if acknowledged is None or claim.held is not None:
            return False
        tolerated = min(
            max(UNUSABLE_LEASE_SECONDS, now - claim.claimed), view.election_timeout + SILENCE_MARGIN_SECONDS
        )
        before = now - tolerated - view.round_trips.get(claim.source, 0.0)
        return acknowledged < next((index for index, time in reversed(self._proposed) if time < before), 0)

    def watch(self, holder: Lease | None, now: float) -> float:
        """Update when the lease holder was last active, and return the seconds that it may be silent.

        Call this on every tick. Time in which the leader was suspended, or was receiving data from the holder, does
        not count as silence.
        """
        suspended = max(now - self._ticked - LATE_TICK_SECONDS, 0.0)
        self._ticked = now
        if holder is None:
            return inf
        view = self._raft.view
        holder.active = max(min(holder.active + suspended, now), now - self._raft.receiving(holder.source))
        if holder.source == view.leader:
            return inf
        return view.election_timeout + SILENCE_MARGIN_SECONDS + view.round_trips.get(holder.source, 0.0)
