"""The gate that keeps reads from going back in time after a power failure has lost writes to the database file."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from ...raft.driver import RaftDriver
from ..threads import Applied
from .note import FileNote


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

    @property
    def complete(self) -> bool:
        """Whether the database file is known to have lost no writes, as it might have in a power failure."""
        return self._note.complete

    def begin(
        self, address: str, driver: RaftDriver, start_barrier: Callable[[Callable[[int | None], None]], object]
    ) -> None:
        """Determine the log index that readers wait for. Call this on the loop thread once the log is open.

        ``start_barrier`` starts a read barrier, and passes the commit index to the given callback.
        """
        alone = driver.view.members.voters == {address}
        newest = driver.newest_payload if alone or not self.complete else 0
        self._lower(newest)
        if newest > self._applied.index:
            start_barrier(self._lower)

    def _lower(self, index: int | None) -> None:
        if index is not None:
            self._index = min(self._index, index)
            self._applied.recheck()

    def tick(self) -> None:
        """Once the database file has regained any lost writes, record that for the next start. Loop thread."""
        if not self.complete and self._applied.index >= self._index:
            self._note.caught_up()

    def wait(self, left: Callable[[], float]) -> bool:
        """Wait until the file may be read. Return False if ``left()``, the remaining seconds, reaches 0 first."""
        return self._applied.wait_for(lambda: self._applied.index >= self._index, left)
