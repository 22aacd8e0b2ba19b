"""A member that starts catches up with the leader before it serves reads."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING

from ...common.clock import monotonic
from ...raft.config import RaftView
from ..messages import RaftPort
from ..threads import Applied

if TYPE_CHECKING:
    from ..group.leader_client import LeaderClient

ELECTIONS = 5
"""Election timeouts without a leader, after which a member serves its file as it is."""

LEAST_SECONDS = 1.5
"""The least that a member waits for a leader, since it has to connect first."""


class StartGate:
    """Holds readers back until the member has applied what the leader had committed when the member started.

    Otherwise, the first query after a reboot would act on old rows. The gate also opens if no leader can be reached,
    since local reads do not need a quorum. That never ends the wait of :class:`~.read_gate.ReadGate`.

    A process that ``takes_over`` from another host has been reading already, so its gate is open. The loop thread
    calls :meth:`begin` and :meth:`tick`, and any thread may :meth:`wait`.
    """

    def __init__(self, raft: RaftPort, core: LeaderClient, applied: Applied, *, takes_over: bool) -> None:
        self._raft = raft
        self._core = core
        self._applied = applied
        self._index: float = 0 if takes_over else inf
        self._leaderless: float | None = monotonic()  # since when no leader is in sight

    @property
    def open(self) -> bool:
        """Whether readers may pass."""
        return self._applied.index >= self._index

    def begin(self, address: str) -> None:
        """Ask the leader for its commit index, now that the log is open."""
        self._leaderless = monotonic()
        if self._raft.view.members.voters == {address}:
            self._lower(0)
        elif not self.open:
            self._core.barrier(self._lower)

    def tick(self, view: RaftView) -> None:
        """Open the gate if no leader has been in sight for too long."""
        if self.open:
            self._index = 0  # for good, even if an older copy of the database is installed
            return
        self._applied.look_again()  # the node may be stuck by now
        # On a slow link, the leader's first message may take long to arrive.
        arriving = any(self._raft.receiving(peer) < view.election_timeout for peer in view.connected)
        if view.leader is not None or arriving:
            self._leaderless = None
        elif self._leaderless is None:
            self._leaderless = monotonic()
        elif monotonic() - self._leaderless > max(ELECTIONS * view.election_timeout, LEAST_SECONDS):
            self._core.abandon_barrier(self._lower)
            self._lower(0)

    def _lower(self, index: int | None) -> None:
        if index is not None:
            self._index = min(self._index, index)
            self._applied.look_again()

    def wait(self, left: Callable[[], float], *, unless: Callable[[], bool]) -> bool:
        """Wait until the file may be read, or ``unless()`` is true. Return False if the catch-up takes too long.

        A reader whose time ``left`` ends before any leader is in sight may read, too.
        """
        return self._applied.wait_for(lambda: self.open or unless(), left) or self._leaderless is not None
