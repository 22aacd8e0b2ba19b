"""The leader's checks that a member responds fast enough to get and keep the write lease."""

from __future__ import annotations

from collections import deque
from math import inf

from ..messages import RaftPort
from .lease import UNUSABLE_LEASE_SECONDS
from .sequencer import Lease

SILENCE_MARGIN_SECONDS = 0.3
"""The time, in seconds, that a lease holder may be silent beyond the election timeout before losing the lease.

A silent holder thus stops writes for less time than the loss of a leader does, since a new leader first waits for the
members' claims.
"""

LATE_TICK_SECONDS = 0.2
"""The longest normal gap between two ticks, in seconds.

During any excess, the leader was suspended and received no messages. That time does not count as a holder's silence.
"""

REMEMBERED_ENTRIES = 4096


class Responsiveness:
    """The leader's assessment of the members that claim or hold the write lease.

    A grant is sent after the log entries that precede it, so a lagging member would hold the lease without being able
    to use it. A holder is silent if it neither reports a running transaction nor sends a COMMIT. Safety depends on
    neither assessment.

    Times are monotonic seconds. Owned by the loop thread.
    """

    def __init__(self, raft: RaftPort) -> None:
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
        """Return whether a claim must wait until the claiming node has acknowledged more of the log.

        The tolerated lag grows as the claim waits, so that a slow member gets a turn too, but never exceeds the time
        after which the lease would be revoked.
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
        suspended, self._ticked = max(now - self._ticked - LATE_TICK_SECONDS, 0.0), now
        if holder is None:
            return inf
        view = self._raft.view
        holder.active = max(min(holder.active + suspended, now), now - self._raft.receiving(holder.source))
        if holder.source == view.leader:
            return inf
        return view.election_timeout + SILENCE_MARGIN_SECONDS + view.round_trips.get(holder.source, 0.0)
