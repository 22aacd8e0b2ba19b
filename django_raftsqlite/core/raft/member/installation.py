"""The installation of a snapshot on a member, and the member's behaviour while waiting for a snapshot."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..engine.consensus import Consensus
from ..members import Members
from .leadership_transfer import Reluctance

if TYPE_CHECKING:
    from .replica import Replica

REPLACED = "replaced"
"""The metadata key for the highest index that a discarded, unreliable database file may have applied.

The value is the log's last index at the time when a snapshot last replaced such a file.
"""


class Installation:
    """Tracks whether the database file is reliable, and whether committed entries may go to the state machine.

    ``halted`` means that the file is unreliable: it may lack entries that were already delivered. No more entries are
    delivered until a snapshot is installed. A halted member still stores entries, votes and acknowledges, but avoids
    leading. A stuck member (:meth:`set_stuck`) also avoids leading, but its delivered entries wait to be applied.

    ``in_progress`` means that a snapshot is being installed. No entries are delivered meanwhile.
    """

    def __init__(self, replica: Replica, raft: Consensus, reluctance: Reluctance, *, halted: bool) -> None:
        self._replica = replica
        self._raft = raft
        self._reluctance = reluctance
        self._stuck_at = 0
        self.in_progress = False
        self.halted = halted
        self._leave_leading()

    def _leave_leading(self) -> None:
        self._reluctance.idle = self.halted or self._stuck_at > 0

    def halt(self) -> None:
        """Mark the database file as unreliable, which stops the delivery of entries until a snapshot is installed."""
        self.halted = True
        self._replica.read_lease.end()
        self._leave_leading()

    def set_stuck(self, index: int) -> None:
        """Record that the state machine cannot apply entry ``index``. An index of 0 clears the condition."""
        self._stuck_at = index
        self._leave_leading()

    @property
    def min_index(self) -> int:
        """The lowest log index at which a snapshot is useful to this member."""
        if self.halted:
            return self._raft.applied
        return self._stuck_at or self._raft.applied + 1

    def begin(self, index: int, term: int, members: Members) -> bool:
        """Prepare to install a snapshot taken after entry ``index`` of ``term``, and return whether to proceed.

        ``members`` is the configuration that was in force at that entry. After False the snapshot must not be
        installed: another installation is under way, or the index is below :attr:`min_index`. After True
        the log has durably recorded the installation, and no entries are delivered until :meth:`done` or
        :meth:`failed`.
        """
        if self.in_progress or not self._raft.begin_install(index, term, members, min_index=self.min_index):
            return False
        if self.halted:
            self._raft.log.set_meta(REPLACED, b"%d" % self._raft.last_index)
        self._raft.log.sync()
        self.in_progress = True
        self._replica.read_lease.end()
        return True

    def done(self, index: int, term: int) -> None:
        """Finish installing a snapshot, and resume delivering entries after ``index``.

        The snapshot must already be on disk. The database file counts as reliable again.
        """
        self._raft.installed(index, term)
        self.halted = False
        self._leave_leading()
        self.failed()

    def failed(self) -> None:
        """Resume the delivery of entries after an installation that left the state machine's file unchanged."""
        self.in_progress = False
        self._replica.request_flush()
