"""Keeps the log moving while a lock's holder is silent, so that the lock ends in an idle group too."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from ...sqlite.replay import locks

LOOK, TICK = 0.25, 0.75
"""Parts of :data:`~...sqlite.replay.locks.MAX_STEP_MS` between two looks at the claims, and at least between two ticks."""


class OverdueLocks:
    """Tells the leader when to write a tick: an entry whose only purpose is to let the time of locks pass.

    Ticks begin when a claim has not been renewed for half its lease, as this leader saw it, and end with the claim.
    Safety does not depend on this class, since a tick counts like any other entry. Owned by the loop thread.
    """

    def __init__(self, applied: Callable[[], locks.Locks]) -> None:
        self._applied = applied
        self._seen: dict[locks.Claim, float] = {}
        self._checked_at = self._ticked = -inf

    def tick_is_due(self, now: float, *, counting: bool, behind: bool) -> bool:
        """Return whether to write a tick at ``now`` (seconds, monotonic).

        ``counting`` is false unless this node leads, and while any member applies a long entry, for which a holder
        may be waiting; all claims then start afresh. ``behind`` says that the log may hold renewals that are not
        applied yet.
        """
        step = locks.MAX_STEP_MS / 1000
        if now - self._checked_at < LOOK * step:
            return False
        self._checked_at = now
        # A renewal makes another claim of it, since it changes `until`.
        self._seen = {claim: self._seen.get(claim, now) for claim in self._applied().claims()} if counting else {}
        overdue = any(now - since > claim.lease / 1000 * locks.OVERDUE_SHARE for claim, since in self._seen.items())
        if not overdue or behind or now - self._ticked < TICK * step:
            return False
        self._ticked = now
        return True
