"""How long a statement waits for other writers: the limits of a connection, and the deadline of a statement."""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf
from typing import NamedTuple, TypeVar

from ...common.clock import monotonic
from ...exceptions import LeaseTimeout, Unavailable

RETRY_SECONDS = 0.05

T = TypeVar("T")


class Limits(NamedTuple):
    """A connection's longest waits, in seconds.

    - ``cluster``: for a leader, a host or the outcome of a write.
    - ``write_lock`` and ``row``: for the write lock, and for locked rows.
    - ``statement``: for the write lock and rows together.

    A job would lose too much by a timeout. If it ``outwaits`` the last three, it waits while the cluster is up.

    The host stops the clock of a wait while one long statement is applied (``core/node/telemetry/clocks.py``).
    """

    cluster: float
    write_lock: float
    row: float
    statement: float
    outwaits: bool = False

    @property
    def patience(self) -> float:
        """The time for which a wait for the write lock goes on beyond the timeout."""
        return self.write_lock - self.cluster

    @classmethod
    def of(cls, timeout: float, apply_timeout: float, *, read_committed: bool, patient: bool) -> Limits:
        """Return a connection's limits. A service's connection has a deadline of its own, and is not ``patient``."""
        long = timeout + apply_timeout
        write_lock = long if patient and read_committed and timeout else timeout
        return cls(cluster=timeout, write_lock=write_lock, row=long if patient else timeout, statement=long)


class Deadline:
    """The end of one statement's waits for other writers, as times of ``monotonic()``.

    The clock starts at the statement's first wait. The thread that holds the Connection's lock owns the object.
    """

    __slots__ = ("_ends", "_rows_end", "limits")

    def __init__(self, limits: Limits) -> None:
        self.limits = limits
        self._ends: float | None = None
        self._rows_end: float | None = None

    def restart(self) -> None:
        """Begin the next statement."""
        self._ends = None
        self._rows_end = None

    def postpone(self, seconds: float) -> None:
        """Leave out some seconds in which the statement did not wait, but worked."""
        if self._ends is not None:
            self._ends += seconds
        if self._rows_end is not None:
            self._rows_end += seconds

    def for_statement(self) -> float:
        """Return the end of all waits."""
        if self.limits.outwaits:
            return inf
        if self._ends is None:
            self._ends = monotonic() + self.limits.statement
        return self._ends

    def for_write_lock(self) -> float:
        """Return the end of a wait for the write lock that begins now."""
        return inf if self.limits.outwaits else min(monotonic() + self.limits.write_lock, self.for_statement())

    def for_rows(self) -> float:
        """Return the end of the waits for rows, of which the first may begin now."""
        if self._rows_end is None:
            self._rows_end = monotonic() + self.limits.row
        return inf if self.limits.outwaits else min(self._rows_end, self.for_statement())


def is_outage(error: LeaseTimeout | Unavailable) -> bool:
    """Return whether a wait failed because the cluster is down, rather than because of other writers."""
    # A wait that ends while the lease passes from one writer to the next is reported as "too slow".
    return isinstance(error, Unavailable) and (error.reason != "too slow" or error.long_outage)


def wait_for_write_lock(attempt: Callable[[float], T], limits: Limits, until: float) -> T:
    """Call ``attempt(seconds)``, and repeat it ``until`` a time if only other writers are in the way.

    The call is repeated only after an error that says that nothing was executed.
    """
    seconds = min(limits.cluster, max(until - monotonic(), 0.0))
    answered = monotonic()
    while True:
        try:
            return attempt(seconds)
        except (LeaseTimeout, Unavailable) as error:
            answered = monotonic() if isinstance(error, LeaseTimeout) else answered
            # Not even a job waits for a silent host for ever.
            left = min(until, answered + limits.write_lock) - monotonic()
            if is_outage(error) or not limits.patience or left <= 0:
                raise
            # Behind a known holder, wait in one piece, since a direct write would lose its place in the queue.
            seconds = min(limits.write_lock if isinstance(error, LeaseTimeout) else limits.cluster, left)
            time.sleep(RETRY_SECONDS)
