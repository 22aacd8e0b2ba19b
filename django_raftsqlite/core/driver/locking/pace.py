"""When a job (a large read committed transaction) takes the write lease, and when it lets waiting writers pass.

Without the lease, a job spends time on lock requests, and on replaying its write set after others have committed.
With the lease it saves that time, but all other writers wait. So the job *yields* the lease now and then. A yield has
a *cost*: the seconds to report the job's locks, plus the seconds to replay its write set when it has the lease again.
The higher that cost, the longer the job works between two yields:

1. At a cost of 0.05 s, it works for at least 0.1 + 4 * 0.05 = 0.3 s.
2. At a cost of 0.3 s, it works for at least 0.1 + 0.8 = 0.9 s, since DOUBLED_WORK_SECONDS caps the factor of 4.
3. At a cost of 1 s, it works for at least 0.1 + 2 * 1 = 2.1 s.

These times apply to a busy job. It may yield sooner if it idles, must wait for a row, or is about to commit.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf

from ...common.clock import monotonic
from ...exceptions import HostLost, Unavailable
from ...node.api import Node

WAIT_SECONDS = 0.1
"""The seconds for which other writers must have waited before a busy transaction yields.

Most transactions end sooner, and so never yield while they are busy.
"""
WORK_FACTOR = 2
"""Between two yields, a busy job works for at least WAIT_SECONDS plus this many times the cost of a yield."""
DOUBLED_WORK_SECONDS = 0.8
"""WORK_FACTOR is doubled for up to this many seconds of work, so that cheap yields take a smaller share of the time.
"""
QUIET_SECONDS = 0.02
"""After a yield, the other writers count as finished once no log entry has arrived for this many seconds."""
OVERHEAD_SHARE = 0.2
"""The share of its time that a job without the lease may spend on replays and lock requests. The rest is *excess*."""
LONE_OVERHEAD_SECONDS = 0.01
"""The seconds of excess after which a job takes the lease, if it has noticed no other writer.

If it has noticed one, the limit is WAIT_SECONDS, since the lease would make that writer wait.
"""
ESCALATED_FACTOR = 3
"""The estimated time of a large statement whose rows are recorded, as a multiple of its time without recording."""
# The part of a lock request's time that is not counted as overhead, for each lock. The write lease would not save
# that part, since a transaction reports its locks when it yields.
_SECONDS_PER_LOCK = 0.00001
# The most that one statement's lock requests count as overhead. Any longer time is taken for a wait for a row.
_COUNTED_REQUEST_SECONDS = 0.02
# The most that giving up the lease adds to the cost of a yield. Any longer time is taken to have a cause that will
# not recur, such as an election.
_COUNTED_PAUSE_SECONDS = 0.1


class JobPace:
    """The measured times of one transaction, which decide when it takes the write lease and when it yields.

    The aim is that a busy transaction spends most of its time on new work, and still lets other writers pass. The
    thread that runs the transaction owns the object.
    """

    def __init__(self) -> None:
        # The time since which the host has reported waiting writers, or infinity if it reports none.
        self._awaited_since = inf
        # The time from which has_worked counts.
        self._works_since = monotonic()
        # The estimated cost of the next yield, in seconds.
        self._cost = 0.0
        # The seconds that giving up the lease took at the last yield. None once the following replay has been added
        # to them to give _cost.
        self._pause: float | None = 0.0
        # The seconds of replays and lock requests beyond OVERHEAD_SHARE, since the last yield. Never negative.
        self._overhead = 0.0
        # The time at which _overhead was last updated.
        self._counted = monotonic()
        # Whether the transaction wants the lease back at once: its last yield was not for idleness, or was costly.
        self._was_busy = False
        # Whether other writers were noticed: they got row locks, or the transaction yielded to them while it idled.
        self._has_company = False

    @property
    def wants_lease(self) -> bool:
        """Whether the transaction would be much quicker with the write lease."""
        return self._was_busy or self._overhead > (WAIT_SECONDS if self._has_company else LONE_OVERHEAD_SECONDS)

    def asked(self, seconds: float, locks: int, *, has_company: bool) -> None:
        """Count the ``seconds`` in which a statement without the lease got a number of ``locks`` as overhead.

        ``has_company`` says whether other transactions have got row locks too.
        """
        self._has_company |= has_company
        self.replayed_on_view(min(max(seconds - locks * _SECONDS_PER_LOCK, 0.0), _COUNTED_REQUEST_SECONDS))

    def replayed_on_view(self, seconds: float) -> None:
        """Count the ``seconds`` of a replay on a private view as overhead, less the share that is allowed."""
        before, self._counted = self._counted, monotonic()
        allowed = OVERHEAD_SHARE * (self._counted - before)
        self._overhead = max(max(self._overhead - allowed, -WAIT_SECONDS) + seconds, 0.0)

    @property
    def is_awaited(self) -> bool:
        """Whether other writers were waiting when the last statement ended."""
        return self._awaited_since < inf

    @property
    def is_due(self) -> bool:
        """Whether to yield now: writers have waited for WAIT_SECONDS, and the transaction :attr:`has_worked`."""
        return monotonic() - self._awaited_since >= WAIT_SECONDS and self.has_worked

    @property
    def has_worked(self) -> bool:
        """Whether the transaction has worked long enough to justify another yield."""
        work = WORK_FACTOR * self._cost
        return monotonic() - self._works_since >= WAIT_SECONDS + max(work, min(2 * work, DOUBLED_WORK_SECONDS))

    def answered(self, *, awaited: bool) -> None:
        """Record whether the host's answer to a statement says that writers wait."""
        self._awaited_since = min(self._awaited_since, monotonic()) if awaited else inf

    def escalated(self, seconds: float) -> None:
        """Record that a large statement has locked whole tables, which makes the next yield costly.

        Before a yield, that statement runs again to lock single rows. ``seconds`` is the estimated time for that.
        """
        self._cost = max(self._cost, seconds)

    def paused(self, seconds: float, *, is_busy: bool) -> None:
        """Record a yield, in which giving up the lease took ``seconds``. ``is_busy`` is false for an idle one."""
        self._pause = min(seconds, _COUNTED_PAUSE_SECONDS)
        self._awaited_since = inf
        self._was_busy = is_busy or self._cost > WAIT_SECONDS
        self._has_company |= not is_busy
        self._overhead = 0.0

    def replayed_under_lease(self, seconds: float) -> None:
        """Update the cost of a yield with the ``seconds`` that a replay of the write set took under the lease.

        The first call after a yield sets the cost. A later call can only raise it. Such a call comes if the job went
        on with INSERTs of values, which need no replay, so that the real replay came later.
        """
        if self._pause is not None:
            self._cost = self._pause + seconds
            self._pause = None
            self._works_since = monotonic()
        elif seconds > self._cost:
            self._cost = seconds
            self._works_since = monotonic()

    def let_writers_finish(self, node: Node) -> None:
        """After a yield, wait while log entries keep arriving, but for no longer than the cost of a yield.

        A web request often writes several times. If the job took the lease back at once, the request would have to
        wait for the job before each of its writes.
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
        """Restart the working time at an attempt to yield, so that a failed attempt is not repeated at once."""
        self._works_since = monotonic()
