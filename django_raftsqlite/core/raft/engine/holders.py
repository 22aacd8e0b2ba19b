"""A leader's record of the members that hold a read lease. The leader commits no entry that one of them lacks.

A slow holder therefore delays all writers. The leader adds up these delays as the holder's *debt*, and *bars* a
holder with too much debt: it grants that member no new lease for a while. For example:

1. A majority has stored an entry, and the holder acknowledges it 0.08 s later. FREE_WAIT_SECONDS (0.02 s) of that are
   free, so the debt is 0.06 s.
2. The debt shrinks by FORGIVEN_SHARE (0.05 s per second), and so would be gone after 1.2 s.
3. Instead, the next entry is delayed in the same way at once. The debt is now almost 0.12 s, which is above
   MAX_DEBT_SECONDS (0.1 s). The holder is barred for FIRST_BAR_SECONDS, and its debt starts again from 0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf

from ...common.clock import boottime
from ..members import Member, Members

CLOCK_MARGIN = 1.25
"""The largest ratio between the rates of two members' clocks for which read leases are safe."""
FREE_WAIT_SECONDS = 0.02
"""The time for which a holder may delay each commit without adding to its debt."""
MAX_DEBT_SECONDS = 0.1
"""The debt at which a holder is barred from leases."""
FORGIVEN_SHARE = 0.05
"""The seconds of debt that are forgiven in each second."""
FIRST_BAR_SECONDS = 0.5
MAX_BAR_SECONDS = 30.0
"""The shortest and the longest time for which a holder is barred.

If the holder's last bar ended less than MAX_BAR_SECONDS ago, the new one is twice as long as that one.
"""


@dataclass(eq=False, slots=True)
class _Holder:
    """A member that holds or has held a lease. Times are those of the leader's clock.

    ``until`` is when its lease has certainly ended. ``inherited`` means that the member may hold a lease from an
    earlier leader. ``solvent_at`` is when its debt will have shrunk to 0. ``bar`` is the length of its latest bar, in
    seconds, which ends at ``barred_until``.
    """

    member: Member
    until: float = -inf
    inherited: bool = False
    solvent_at: float = -inf
    barred_until: float = -inf
    bar: float = 0.0


class Holders:
    """The read leases that a leader must honor: an entry is committed only when every holder has acknowledged it.

    Holders are known by the ids of their logs, and stay in the record when they leave the configuration. ``match``
    returns the last index that a member has acknowledged in this term. ``delayed`` is called with the seconds for
    which an entry that a majority had stored was not committed.

    A holder that keeps writers waiting is barred from new leases for a while. Only the loop thread uses an instance.
    """

    def __init__(self, match: Callable[[Member], int]) -> None:
        self._match = match
        self.delayed: Callable[[float], object] = lambda _seconds: None
        self._holders: dict[bytes, _Holder] = {}
        # The holders that lack the entry with the index `_held`. A majority has had that entry since the time
        # `_since`, so its commit waits only for them.
        self._late: list[_Holder] = []
        self._held = 0
        self._since = 0.0

    def inherit(self, configurations: Iterable[Members], own_id: bytes) -> None:
        """Begin a term, in which every other member of ``configurations`` may hold a lease from an earlier leader.

        Such a lease was requested before this election, so it ends within one lease's length from now.
        """
        now = boottime()
        self._late = []
        self._holders = {
            member.id: _Holder(member, now + members.read_lease_ms / 1000 * CLOCK_MARGIN, inherited=True)
            for members in configurations
            for member in members
            if members.read_lease_ms and member.id not in (b"", own_id)
        }

    def answered(self, member_id: bytes) -> None:
        """Record that a member has answered in this term, and has therefore ended any lease of an earlier term."""
        holder = self._holders.get(member_id)
        if holder is not None and holder.inherited:
            holder.until = -inf
            holder.inherited = False

    def grant(self, member: Member, seconds: float) -> bool:
        """Record a lease of ``seconds`` on the holder's clock, and return True; or False if the member is barred."""
        now = boottime()
        holder = self._holders.setdefault(member.id, _Holder(member))
        if now < holder.barred_until:
            return False
        holder.member = member
        holder.until = now + seconds * CLOCK_MARGIN
        holder.inherited = False
        return True

    def release(self, member_id: bytes) -> None:
        """Record that a member has ended its lease."""
        if member_id in self._holders:
            self._holders[member_id].until = -inf

    def holds(self, member: Member) -> bool:
        """Return whether a member may hold a lease."""
        return member.id in self._holders and boottime() < self._holders[member.id].until

    def lacking(self, index: int) -> list[_Holder]:
        """Return the holders that keep the entry ``index`` from being committed."""
        if not self._holders:
            return []
        now = boottime()
        return [each for each in self._holders.values() if now < each.until and self._match(each.member) < index]

    def permit(self, index: int) -> bool:
        """Return whether the entry ``index``, which a majority has stored, may be committed; 0 means no entry.

        The leader calls this after every event, which lets the method measure the waits.
        """
        before = self._late
        late = self.lacking(index)
        if before or late:
            now = boottime()
            same = index == self._held
            for holder in before:
                if not (same and holder in late):
                    self._charge(holder, now)
            if before and not (same and late):
                self.delayed(now - self._since)
            if not (same and before):
                self._held = index
                self._since = now
            self._late = late
        return not late

    @property
    def seconds_left(self) -> float:
        """The longest time for which the holders can still delay the entry that waits for them; infinite if none."""
        return max(holder.until for holder in self._late) - boottime() if self._late else inf

    def _charge(self, holder: _Holder, now: float) -> None:
        """Add a wait that has ended to the holder's debt.

        Bar the holder if the debt is too high, or if the wait ended only because a lease from this leader expired.
        """
        debt = max(now - self._since - FREE_WAIT_SECONDS, 0.0)
        holder.solvent_at = max(holder.solvent_at, now) + debt / FORGIVEN_SHARE
        expired = -inf < holder.until <= now and not holder.inherited
        if expired or (holder.solvent_at - now) * FORGIVEN_SHARE > MAX_DEBT_SECONDS:
            again = now - holder.barred_until < MAX_BAR_SECONDS
            if now >= holder.barred_until:
                holder.bar = min(2 * holder.bar, MAX_BAR_SECONDS) if again else FIRST_BAR_SECONDS
            holder.barred_until = now + holder.bar
            holder.solvent_at = now
