"""Nobody reads a database file that is older than what was read from it, or acknowledged, before."""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from ...raft.driver import RaftDriver
from ..threads import Applied
from .note import FileNote


class ReadGate:
    """Holds readers back until the file is as new as it ever was.

    The log is on the disk with every entry, the file only now and then: after a power failure, or in a copy of a
    running machine's disk, the file may lack the end of what was read of it. That was committed, and is in this
    node's log; but which of the log's last entries are committed only a leader can say. So readers wait until all of
    the log that was there at the start is applied, or all that was committed anywhere then, whichever is less.

    Where the file is complete, as far as the note about it tells, nobody waits, but in a group of one, which needs
    nobody to apply its log.
    """

    def __init__(self, note: FileNote, applied: Applied) -> None:
        self._note = note
        self._applied = applied
        self._index = inf

    @property
    def complete(self) -> bool:
        """Whether the file holds all that was ever read of it, as far as the last process and the system tell."""
        return self._note.complete

    def begin(self, address: str, driver: RaftDriver, ask: Callable[[Callable[[int | None], None]], object]) -> None:
        """Find out for what readers wait, now that the log is open; ``ask`` is a read barrier. Loop thread."""
        alone = driver.view.members.voters == {address}
        newest = driver.newest_payload if alone or not self.complete else 0
        self._lower(newest)
        if newest > self._applied.index:
            ask(self._lower)

    def _lower(self, index: int | None) -> None:
        if index is not None:
            self._index = min(self._index, index)
            self._applied.recheck()

    def tick(self) -> None:
        """Write down that the file is complete again, for the next process that opens it. Loop thread."""
        if not self.complete and self._applied.index >= self._index:
            self._note.caught_up()

    def wait(self, left: Callable[[], float]) -> bool:
        """Return True when the file may be read; False when ``left`` says first that no seconds are left."""
        return self._applied.wait_for(lambda: self._applied.index >= self._index, left)
