"""Extra log entries that let the lock of a silent holder expire even when the cluster is idle."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from ...sqlite.replay import locks

CHECK_SHARE = 0.25
ENTRY_SHARE = 0.75
"""The minimum intervals between two checks for unrenewed locks, and between two log entries that let locks expire.

Both are fractions of :data:`~...sqlite.replay.locks.MAX_STEP_MS`, the most that one entry advances the clock by which
locks expire.
"""


class OverdueLocks:
    """The leader's schedule for extra log entries that let the application's cluster-wide locks expire.

    The clock by which locks expire advances only when an entry is applied. The extra entries begin when a lock has
    not been renewed for half its lifetime, and stop when that lock ends. Safety does not depend on this class, since
    such an entry advances the clock like any other. Owned by the loop thread.
    """

    def __init__(self, applied: Callable[[], locks.Locks]) -> None:
        self._applied = applied
        self._seen: dict[locks.Claim, float] = {}
        self._checked_at = self._ticked = -inf

    def tick_is_due(self, now: float, *, counting: bool, behind: bool) -> bool:
        """Return whether the leader should write an extra log entry now, so that an unrenewed lock can expire.

        ``now`` is in monotonic seconds. ``counting`` is true only if this node leads and no member is applying a long
        entry, which could delay a holder's renewal. When ``counting`` is false, the time since each lock's last
        renewal starts again from zero. ``behind`` means that the log may contain renewals that are not applied yet.
        """
        step = locks.MAX_STEP_MS / 1000
        if now - self._checked_at < CHECK_SHARE * step:
            return False
        self._checked_at = now
        # A renewal changes `until`, so a renewed claim is a new key and gets a new timer.
        self._seen = {claim: self._seen.get(claim, now) for claim in self._applied().claims()} if counting else {}
        overdue = any(now - since > _overdue_after(claim) for claim, since in self._seen.items())
        if not overdue or behind or now - self._ticked < ENTRY_SHARE * step:
            return False
        self._ticked = now
        return True


def _overdue_after(claim: locks.Claim) -> float:
    """Return the seconds after which a claim's renewal is overdue. Row locks are renewed more often than others."""
    return (locks.MAX_STEP_MS if claim.name.startswith(locks.INTERNAL) else claim.lease * locks.OVERDUE_SHARE) / 1000
