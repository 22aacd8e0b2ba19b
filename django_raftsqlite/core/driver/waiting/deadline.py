"""How long a statement waits for other writers: the limits of a connection, and the deadline of a statement."""

from __future__ import annotations

import time
from collections.abc import Callable
from math import inf
from typing import NamedTuple, TypeVar

from ...common.clock import monotonic
from ...exceptions import LeaseTimeout, Unavailable

RETRY_SECONDS = 0.05
"""The pause before a failed request for a lock is repeated."""

T = TypeVar("T")


class Limits(NamedTuple):
    """A connection's longest waits, in seconds.

    - ``cluster``: for a leader, a host or the outcome of a write. This is the connection's timeout.
    - ``write_lock``: for the write lock.
    - ``row``: for locked rows.
    - ``statement``: for the write lock and rows together.

    ``outwaits`` lifts the last three limits, so that a transaction waits for other writers for as long as the cluster
    is up. It is set for a long job, which would lose too much work by a timeout.

    The host stops the clock of a wait while one long statement is applied (``core/node/telemetry/clocks.py``).
    """

    cluster: float
    write_lock: float
    row: float
    statement: float
    outwaits: bool = False

    @property
    def patience(self) -> float:
        """The seconds for which a wait for the write lock may go on beyond the connection's timeout."""
        return self.write_lock - self.cluster

    @classmethod
    def of(cls, timeout: float, apply_timeout: float, *, read_committed: bool, patient: bool) -> Limits:
        """Return a connection's limits.

        A ``patient`` connection waits ``apply_timeout`` seconds longer for rows, and at read committed also for the
        write lock, unless its ``timeout`` is 0. A service's connection is not patient, since it has its own deadline.
        """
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
        """Move the deadline back by ``seconds`` in which the statement has worked, and not waited."""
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
        """Return the end of the statement's waits for rows. Their time counts from the first call."""
        if self._rows_end is None:
            self._rows_end = monotonic() + self.limits.row
        return inf if self.limits.outwaits else min(self._rows_end, self.for_statement())


def is_outage(error: LeaseTimeout | Unavailable) -> bool:
    """Return whether a wait failed because the cluster is down, rather than because of other writers."""
    # A wait that ends while the lease passes from one writer to the next is reported as "too slow".
    return isinstance(error, Unavailable) and (error.reason != "too slow" or error.long_outage)


def wait_for_write_lock(attempt: Callable[[float], T], limits: Limits, until: float) -> T:
    """Call ``attempt(seconds)``, and repeat it up to the time ``until`` while only other writers are in the way.

    The call is repeated only after an error that says that nothing was executed, and only if the ``limits`` have any
    patience.
    """
    seconds = min(limits.cluster, max(until - monotonic(), 0.0))
    answered = monotonic()
    while True:
        try:
            return attempt(seconds)
        except (LeaseTimeout, Unavailable) as error:
            answered = monotonic() if isinstance(error, LeaseTimeout) else answered
            # ``until`` may be infinite. So also give up once the host has not answered for ``write_lock`` seconds.
            left = min(until, answered + limits.write_lock) - monotonic()
            if is_outage(error) or not limits.patience or left <= 0:
                raise
            # After LeaseTimeout, another writer is in the way. So use one long attempt instead of many short ones,
            # since a direct write would lose its place in the queue with each new attempt.
            seconds = min(limits.write_lock if isinstance(error, LeaseTimeout) else limits.cluster, left)
            time.sleep(RETRY_SECONDS)
