"""A transaction's requests for the write lease, and the terms on which it keeps the lease."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf

import apsw

from ...common.clock import monotonic
from ...common.timing import LOCKING_GRACE_SECONDS, PINNING_FACTOR
from ...exceptions import HostLost, LeaseTimeout, TransactionConflict
from ...node.api import MAX_PAUSE_SECONDS, LeaseLost, LockTimeouts, Node, WriteSession, Yields
from ...sqlite.entry import Statement
from ...sqlite.errors import StatementError
from ...sqlite.text import DEFINING, DML, traits
from ..activity import Activity
from ..errors import rolled_back
from .deadline import Deadline, wait_for_write_lock
from .modes import Policy

FIRST_PAUSE_SECONDS = 0.003
"""The idle seconds after which a read committed transaction first yields the lease to waiting writers.

Each yield doubles that time, up to MAX_PAUSE_SECONDS.
"""
# The host is told of ``replay_seconds`` again only when that has grown by this factor.
_REPORTED_GROWTH = 1.25


class LeaseClient:
    """One transaction's ``policy`` and ``timeouts``, and its write ``session``, if it has one.

    - ``pragmas`` are set at the start of each session.
    - ``reason`` is the statement that first needed a session.
    - ``replay_seconds`` estimates work that a yield would cause, and that the host cannot measure: repeating the
      writes that a job has made on its own view, and recording the rows of its large statements.

    The thread that holds the transaction's mutex owns the object.
    """

    def __init__(
        self, node: Node, activity: Activity, deadline: Deadline, policy: Policy, timeouts: LockTimeouts | None
    ) -> None:
        self._node = node
        self._activity = activity
        self._deadline = deadline
        self.policy = policy
        self.timeouts = timeouts or LockTimeouts(wanted=deadline.limits.cluster)
        self.session: WriteSession | None = None
        self.pragmas: dict[str, int] = {}
        self.reason = ""
        self.replay_seconds = 0.0
        self._reported_replay_seconds = 0.0
        late = node.config.lease_timeout if policy.yields is Yields.LATE else None
        pause = FIRST_PAUSE_SECONDS if self.yields_soon else late
        self.timeouts = self.timeouts._replace(pause=pause or inf, patience=deadline.limits.patience)
        if policy.reads_take_lock:
            self.timeouts = self._idling_longer()

    @property
    def yields_soon(self) -> bool:
        """Whether the transaction lets other writers pass when it idles for milliseconds."""
        return self.policy.yields is Yields.BUSY

    def wait(self, until: float, request: Callable[..., WriteSession]) -> WriteSession:
        """Repeat ``request`` up to the time ``until``. Each call gets its timeout, and when the first began."""
        return wait_for_write_lock(partial(request, since=monotonic()), self._deadline.limits, until)

    def request(
        self, on_idle: Callable[[], object], timeout: float, *, since: float = inf, nowait: bool = False
    ) -> WriteSession:
        """Return a new session. The watcher's thread calls ``on_idle`` if it idles while other writers wait."""
        watcher = self._node.watcher
        deadline = monotonic() + timeout
        policy = self.policy
        watcher.watch(self._activity.id, on_idle, at_once=self.yields_soon)
        author = self._activity.author()._replace(
            watcher=watcher.id,
            takes_locks=policy.locks_rows,
            needs_committed=not policy.checks_reads,
            waited=max(monotonic() - since, 0.0),
        )
        while True:
            with suppress(LeaseLost):
                return self._node.begin(
                    self.pragmas,
                    reason=self.reason,
                    timeout=timeout,
                    nowait=nowait,
                    allowance=self.timeouts_for_host(),
                    author=author,
                )
            if monotonic() >= deadline:
                raise LeaseTimeout("database is locked: the transaction repeatedly lost the write lock")

    def confirm_failure(self, session: WriteSession, sql: str, error: StatementError) -> None:
        """Raise Moved or LeaseLost if a write may have failed only because this node lacks a change of the schema.

        A node that lags may not know yet that the leader has taken the lease from it.
        """
        if error.code == apsw.SQLITE_ERROR and traits(sql).verb in DML | DEFINING and session.in_transaction:
            self._node.read_barrier(timeout=self._deadline.limits.cluster)
            session.execute(Statement("SELECT 1", None, 0, 0))

    def timeouts_for_host(self) -> LockTimeouts:
        """Return the limits by which the host judges the session."""
        if self.policy.yields is Yields.NEVER:
            return self.timeouts.staying()
        # Let the transaction idle for twice the time of a replay, as the host does for replays that it measures.
        pause = max(self.timeouts.pause, 2 * self._reported_replay_seconds)
        return self.timeouts._replace(yields=self.policy.yields, pause=pause)

    def report_replay_time(self) -> None:
        """Tell the host to tolerate longer idle times, if ``replay_seconds`` has grown much since it was told."""
        if self.session is not None and self.replay_seconds > _REPORTED_GROWTH * self._reported_replay_seconds:
            self._reported_replay_seconds = max(self.replay_seconds, MAX_PAUSE_SECONDS / 2)
            self.session.allow(self.timeouts_for_host())

    def begin_to_yield(self, session: WriteSession) -> None:
        """Tell the host that the transaction is reporting its locks, and how long that may take."""
        if self.replay_seconds:
            timeouts = self.timeouts_for_host()
            seconds = LOCKING_GRACE_SECONDS + PINNING_FACTOR * self.replay_seconds
            session.allow(timeouts._replace(idle=max(timeouts.idle, seconds)))
        session.yield_lock()

    def stay(self) -> None:
        """Keep the write lease while idle. The application has asked for a lock, and does not expect a conflict."""
        self.follow(self.policy.staying(), self._idling_longer())

    def _idling_longer(self) -> LockTimeouts:
        idle = 0.0 if self._node.config.fixed_lease_timeout else self._deadline.limits.statement
        return self.timeouts._replace(idle=max(idle, self.timeouts.idle))

    def idle_longer(self, factor: float = 2) -> None:
        """Let the next session idle for longer before it yields."""
        self.timeouts = self.timeouts._replace(pause=min(factor * self.timeouts.pause, MAX_PAUSE_SECONDS))

    def follow(self, policy: Policy, timeouts: LockTimeouts) -> None:
        """Change the policy and the time limits, and tell the host."""
        if (policy, timeouts) != (self.policy, self.timeouts):
            self.policy = policy
            self.timeouts = timeouts
            if self.session is not None:
                with suppress(LeaseLost, HostLost):  # the next statement begins another session, with these limits
                    self.session.allow(self.timeouts_for_host())


def not_in_time(error: Exception) -> TransactionConflict:
    """Return the error for a transaction that has lost the write lease for good."""
    return rolled_back(f"it lost the write lock ({error}) and did not get it back in time")
