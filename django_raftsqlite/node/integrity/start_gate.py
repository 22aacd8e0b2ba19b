"""A member that starts catches up with the leader before it serves reads."""

from __future__ import annotations

import logging
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING

from ...common.clock import monotonic
from ...raft.config import RaftView
from ..messages import RaftPort
from ..threads import Applied
from .note import FileNote

if TYPE_CHECKING:
    from ..cluster.leader_client import LeaderClient

logger = logging.getLogger("django_raftsqlite.node")

ELECTIONS = 5
"""Election timeouts without a leader, after which a member serves its file as it is."""

LEAST_SECONDS = 1.5
"""The least that a member waits for a leader, since it has to connect first."""


def election_seconds(view: RaftView) -> float:
    """Return how long a member may need to connect to the others and to find or elect a leader."""
    return max(ELECTIONS * view.election_timeout, LEAST_SECONDS)


def is_receiving(raft: RaftPort, view: RaftView) -> bool:
    """Return whether a long message is arriving. On a slow link, that may be the first one of a leader."""
    return any(raft.receiving(peer) < view.election_timeout for peer in view.connected)


class StartGate:
    """Holds readers back until the member has applied what the first leader that it met had committed.

    Otherwise, the first query after a reboot would act on old rows. The gate also opens if no leader can be reached,
    since local reads do not need a quorum. That never ends the wait of :class:`~.read_gate.ReadGate`, nor that of a
    node which the note marks as ``new``: its file says nothing about the cluster's content.

    A process that ``takes_over`` from another host has been reading already, so its gate is open. The loop thread
    calls all methods but :meth:`wait`, which is for any thread.
    """

    def __init__(
        self, raft: RaftPort, leader_client: LeaderClient, applied: Applied, note: FileNote, *, takes_over: bool
    ) -> None:
        self._raft = raft
        self._leader_client = leader_client
        self._applied = applied
        self._note = note
        self._waived = takes_over
        self._asked = self._caught_up = False
        self._committed: int | None = None
        self._listeners: list[Callable[[int | None], None]] = []
        self._leaderless: float | None = monotonic()  # since when no leader is in sight
        self.gave_up = False
        """Whether the node has looked for a leader for too long, and still has none in sight."""

    @property
    def open(self) -> bool:
        """Whether readers may pass."""
        return not self._note.new and (self._waived or self._has_applied)

    @property
    def _has_applied(self) -> bool:
        return self._applied.index >= (inf if self._committed is None else self._committed)

    def begin(self, address: str) -> None:
        """Begin to look for a leader, now that the log is open. The only voter has nobody to catch up with."""
        self._leaderless = monotonic()
        if self._raft.view.members.voters == {address}:
            self._waived = True
            self._applied.recheck()

    def on_view(self, view: RaftView) -> None:
        """Ask the first leader for its commit index."""
        if view.leader is not None and not self._asked:
            self._asked = True
            self._leader_client.barrier(self._on_committed)

    def when_caught_up(self, listener: Callable[[int | None], None]) -> None:
        """Call ``listener`` with the leader's commit index once the node has applied it."""
        self._listeners.append(listener)
        self._check_caught_up()

    def tick(self, view: RaftView) -> None:
        """Open the gate if the node has caught up, or if no leader has been in sight for too long."""
        self._check_caught_up()
        if self.open:
            return
        if view.leader is not None or is_receiving(self._raft, view):
            self._leaderless, self.gave_up = None, False
        elif self._leaderless is None:
            self._leaderless = monotonic()
        elif monotonic() - self._leaderless > election_seconds(view):
            self.gave_up = True
            self._waived = not self._note.new
        self._applied.recheck()  # the node may also be stuck by now

    def _on_committed(self, index: int | None) -> None:
        if index is not None:
            self._committed = index
            self._check_caught_up()
            self._applied.recheck()

    def _check_caught_up(self) -> None:
        if not self._caught_up and self._has_applied:
            self._caught_up = self._waived = True  # for good, even if an older copy of the database is installed
            try:
                self._note.set_new(False)
            except OSError as error:
                logger.warning("this node may need a leader before it serves reads after its next start: %s", error)
            self._applied.recheck()
        while self._caught_up and self._listeners:
            self._listeners.pop()(self._committed)

    def wait(self, left: Callable[[], float], *, unless: Callable[[], bool]) -> bool:
        """Wait until the file may be read, ``unless()`` is true, or no time is ``left``. Return whether to read.

        Unless the node is new, a reader that ends its wait early, or before any leader is in sight, may read, too.
        """
        ended = self._applied.wait_for(lambda: self.open or unless(), left)
        return self.open or (not self._note.new and (ended or self._leaderless is not None))
