"""The moments at which a long transaction takes the write lease, and lets waiting writers pass."""

from __future__ import annotations

from contextlib import suppress
from math import inf

from ...common.clock import monotonic
from ...exceptions import HostLost, Unavailable
from ...node.api import Node

WAIT_SECONDS = 0.1
"""The time for which writers wait at least. Most transactions end sooner, and never yield while busy."""
WORK_FACTOR = 2
"""How many times as long as its last pause and return took a transaction works before the next."""
DOUBLED_WORK_SECONDS = 0.8
"""Up to this time, it works twice as long as that, so that cheap pauses take a smaller share of its time."""
QUIET_SECONDS = 0.02
"""The time without a log entry after which the writers who have passed seem to be done."""
OVERHEAD_SHARE = 0.2
"""The share of its time that a long transaction may spend on replays and lock requests before it takes the lease."""
LONE_OVERHEAD_SECONDS = 0.01
"""The time beyond that share after which it does so if it seems to be alone. In company, that is WAIT_SECONDS."""
ESCALATED_FACTOR = 3
"""How many times as long a large statement takes at least if its rows are recorded."""
_SECONDS_PER_LOCK = 0.00001  # The write lease does not save this part of a request, since it reports its locks too.
_COUNTED_REQUEST_SECONDS = 0.02  # A longer request has waited for a row.
_COUNTED_PAUSE_SECONDS = 0.1  # A longer pause had a cause that will not recur, such as an election.


class JobPace:
    """The times by which a busy transaction spends most of its time on new work, and still lets others pass.

    The thread that runs the transaction owns the object.
    """

    def __init__(self) -> None:
        self._awaited_since = inf
        self._works_since = monotonic()
        self._cost = 0.0
        self._pause: float | None = 0.0  # set from a pause until the return
        self._overhead = 0.0  # on views, beyond its share
        self._counted = monotonic()
        self._was_busy = False
        self._has_company = False  # whether other writers take row locks, or have waited for it while it idled

    @property
    def wants_lease(self) -> bool:
        """Whether the transaction would be much quicker with the write lease."""
        return self._was_busy or self._overhead > (WAIT_SECONDS if self._has_company else LONE_OVERHEAD_SECONDS)

    def asked(self, seconds: float, locks: int, *, has_company: bool) -> None:
        """Record how long a statement on a view took to get its ``locks``, and whether others take row locks too."""
        self._has_company |= has_company
        self.replayed_on_view(min(max(seconds - locks * _SECONDS_PER_LOCK, 0.0), _COUNTED_REQUEST_SECONDS))

    def replayed_on_view(self, seconds: float) -> None:
        """Record how long it took to replay the write set on a view."""
        before, self._counted = self._counted, monotonic()
        allowed = OVERHEAD_SHARE * (self._counted - before)
        self._overhead = max(max(self._overhead - allowed, -WAIT_SECONDS) + seconds, 0.0)

    @property
    def is_awaited(self) -> bool:
        """Whether other writers were waiting when the last statement ended."""
        return self._awaited_since < inf

    @property
    def is_due(self) -> bool:
        """Whether writers have waited long enough."""
        return monotonic() - self._awaited_since >= WAIT_SECONDS and self.has_worked

    @property
    def has_worked(self) -> bool:
        """Whether the transaction has worked long enough to pay for another pause."""
        work = WORK_FACTOR * self._cost
        return monotonic() - self._works_since >= WAIT_SECONDS + max(work, min(2 * work, DOUBLED_WORK_SECONDS))

    def answered(self, *, awaited: bool) -> None:
        """Record whether the host's answer to a statement says that writers wait."""
        self._awaited_since = min(self._awaited_since, monotonic()) if awaited else inf

    def escalated(self, seconds: float) -> None:
        """Record the time in which a pause would run a large statement again."""
        self._cost = max(self._cost, seconds)

    def paused(self, seconds: float, *, is_busy: bool) -> None:
        """Record how long it took to yield."""
        self._pause = min(seconds, _COUNTED_PAUSE_SECONDS)
        self._awaited_since = inf
        self._was_busy = is_busy or self._cost > WAIT_SECONDS
        self._has_company |= not is_busy
        self._overhead = 0.0

    def replayed_under_lease(self, seconds: float) -> None:
        """Record how long it took to replay the write set. An INSERT of values may have put that off."""
        if self._pause is not None:
            self._cost = self._pause + seconds
            self._pause = None
            self._works_since = monotonic()
        elif seconds > self._cost:
            self._cost = seconds
            self._works_since = monotonic()

    def let_writers_finish(self, node: Node) -> None:
        """Wait while others go on writing, for at most as long as a return takes.

        A request often writes several times, and would otherwise wait for the transaction before each write.
        """
        ends = monotonic() + self._cost
        index = 0
        with suppress(Unavailable, HostLost):
            while monotonic() + QUIET_SECONDS < ends:
                before = index
                index = node.wait_for_entry(before, timeout=QUIET_SECONDS)
                if index == before:
                    return

    def stayed(self) -> None:
        """Record that the transaction could not yield, so that it does not try again at once."""
        self._works_since = monotonic()
