"""The gates that make a starting member regain lost writes, and catch up with the leader, before serving reads."""

from __future__ import annotations

import logging
from collections.abc import Callable
from math import inf

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ..threads import Applied
from .note import FileNote

logger = logging.getLogger("django_raftsqlite.node")

ELECTIONS = 5
"""The number of election timeouts without a leader after which a member serves reads without catching up."""

MIN_WAIT_SECONDS = 1.5
"""The shortest time, in seconds, that a starting member waits for a leader, which allows for connecting."""


def election_seconds(view: RaftView) -> float:
    """Return the seconds that a member may need to connect to the others and to find or elect a leader."""
    return max(ELECTIONS * view.election_timeout, MIN_WAIT_SECONDS)


def is_receiving(raft: RaftDriver, view: RaftView) -> bool:
    """Return whether a long message from a peer is still arriving.

    On a slow link, that may be a leader's first message, so a starting node should keep waiting for a leader.
    """
    return any(raft.receiving(peer) < view.election_timeout for peer in view.connected)


class ReadGate:
    """A gate that blocks readers after a start until the database file has regained any writes that it lost.

    The log is synced with every entry, but the database file only occasionally. After a power failure, or in a copy
    of a running machine's disk, the file may therefore lack recent writes that readers have already seen. Those
    writes were committed and are in this node's log, but only a leader can say which of the log's last entries are
    committed. So readers wait until the node has applied either the whole log as of the start, or the cluster's
    commit index at that time, whichever is less.

    If ``note`` shows that no write was lost, readers do not wait. The exception is a sole voter: its readers always
    wait, since it can apply the whole log without other members.
    """

    def __init__(self, note: FileNote, applied: Applied) -> None:
        self._note = note
        self._applied = applied
        self._index = inf

    def begin(
        self, address: str, driver: RaftDriver, start_barrier: Callable[[Callable[[int | None], None]], object]
    ) -> None:
        """Determine the log index that readers wait for. Call this on the loop thread once the log is open.

        ``start_barrier`` starts a read barrier, and passes the commit index to the given callback.
        """
        alone = driver.view.members.voters == {address}
        newest = driver.newest_payload if alone or not self._note.complete else 0
        self._lower(newest)
        if newest > self._applied.index:
            start_barrier(self._lower)

    def _lower(self, index: int | None) -> None:
        if index is not None:
            self._index = min(self._index, index)
            self._applied.recheck()

    def tick(self) -> None:
        """Once the database file has regained any lost writes, record that for the next start. Loop thread."""
        if not self._note.complete and self._applied.index >= self._index:
            self._note.caught_up()

    def wait(self, left: Callable[[], float]) -> bool:
        """Wait until the file may be read. Return False if ``left()``, the remaining seconds, reaches 0 first."""
        return self._applied.wait_for(lambda: self._applied.index >= self._index, left)


class StartGate:
    """A gate that blocks readers after a start until the node has applied the first known leader's commit index.

    Otherwise the first query after a reboot would act on old rows. The gate also opens if no leader can be reached,
    since local reads need no quorum. The exception is a node that began empty and has never caught up, since it has
    no data to read. (:class:`ReadGate` is separate, and never opens for lack of a leader.)

    ``barrier(done)`` asks the leader for its commit index.

    ``takes_over`` means that this process was attached to the previous host, and has already been reading. The gate
    then starts open. Any thread may call :meth:`wait`; the other methods are for the loop thread.
    """

    def __init__(
        self,
        raft: RaftDriver,
        barrier: Callable[[Callable[[int | None], None]], None],
        applied: Applied,
        note: FileNote,
        *,
        takes_over: bool,
    ) -> None:
        self._raft = raft
        self._barrier = barrier
        self._applied = applied
        self._note = note
        self._waived = takes_over
        self._requested = False
        self._committed: int | None = None  # the first known leader's commit index
        self.caught_up_at: int | None = None  # that commit index, once the node has applied it
        self._leaderless: float | None = monotonic()  # since when no leader has been known
        self.gave_up = False
        """Whether the starting node has been without a leader for longer than :func:`election_seconds`."""

    @property
    def open(self) -> bool:
        """Whether reads may proceed, because the starting node has caught up or need not wait any longer."""
        return not self._note.new and (self._waived or self._has_applied)

    @property
    def _has_applied(self) -> bool:
        return self._applied.index >= (inf if self._committed is None else self._committed)

    def begin(self, address: str) -> None:
        """Start the wait for a leader, once the log is open. A sole voter need not wait."""
        self._leaderless = monotonic()
        if self._raft.view.members.voters == {address}:
            self._waived = True
            self._applied.recheck()

    def on_view(self, view: RaftView) -> None:
        """Request the commit index when the first leader becomes known."""
        if view.leader is not None and not self._requested:
            self._requested = True
            self._barrier(self._on_committed)

    def tick(self, view: RaftView) -> None:
        """Open the gate if the node has caught up, or if no leader has been known for too long."""
        self._check_caught_up()
        if self.open:
            return
        if view.leader is not None or is_receiving(self._raft, view):
            self._leaderless = None
            self.gave_up = False
        elif self._leaderless is None:
            self._leaderless = monotonic()
        elif monotonic() - self._leaderless > election_seconds(view):
            self.gave_up = True
            self._waived = not self._note.new
        self._applied.recheck()  # readers also stop waiting if the node has become stuck

    def _on_committed(self, index: int | None) -> None:
        if index is not None:
            self._committed = index
            self._check_caught_up()
            self._applied.recheck()

    def _check_caught_up(self) -> None:
        if self.caught_up_at is None and self._has_applied:
            self.caught_up_at = self._committed
            self._waived = True  # also if an older snapshot is installed later
            try:
                self._note.set_new(False)
            except OSError as error:
                logger.warning(
                    "cannot record that this node has caught up, so after a restart it may need a leader to serve "
                    "reads: %s",
                    error,
                )
            self._applied.recheck()

    def wait(self, left: Callable[[], float], *, unless: Callable[[], bool]) -> bool:
        """Wait until the gate is open, ``unless()`` is true, or ``left()``, the remaining seconds, reaches 0.

        Return whether the node may serve reads. It may if the gate is open. It also may if ``unless()`` was true or
        no leader is known, except on a node that began empty and has never caught up, which has no data to read.
        """
        ended = self._applied.wait_for(lambda: self.open or unless(), left)
        return self.open or (not self._note.new and (ended or self._leaderless is not None))
