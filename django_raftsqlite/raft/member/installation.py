"""How a member continues behind a snapshot that its state machine takes, and what it does until then."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..engine.consensus import Consensus
from ..members import Members
from .handover import Reluctance

if TYPE_CHECKING:
    from .replica import Replica

REPLACED = "replaced"
"""Key of the index at which the log ended when a file that was not to be relied on was last replaced."""


class Installation:
    """Whether the state machine's file is to be relied on, and what may be handed over to it.

    ``halted``: what was handed over last may not have been applied, and nothing more is handed over until a snapshot
    is installed. The member still stores, votes and acknowledges, but leaves leadership to others. It does the same
    while its state machine cannot apply an entry (:meth:`set_stuck`), except that entries handed over wait.
    ``under_way``: a snapshot is being installed, and nothing is handed over meanwhile.
    """

    def __init__(self, replica: Replica, raft: Consensus, reluctance: Reluctance, *, halted: bool) -> None:
        self._replica = replica
        self._raft = raft
        self._reluctance = reluctance
        self._stuck_at = 0
        self.under_way = False
        self.halted = halted
        self._leave_leading()

    def _leave_leading(self) -> None:
        self._reluctance.idle = self.halted or self._stuck_at > 0

    def halt(self) -> None:
        """The file is not to be relied on any more."""
        self.halted = True
        self._leave_leading()

    def set_stuck(self, index: int) -> None:
        """The state machine cannot apply the entry ``index``; 0: it can again."""
        self._stuck_at = index
        self._leave_leading()

    @property
    def least(self) -> int:
        """The least index at which a snapshot is of use."""
        if self.halted:
            return self._raft.applied
        return self._stuck_at or self._raft.applied + 1

    def begin(self, index: int, term: int, members: Members) -> bool:
        """The state machine is about to take the state after entry ``index`` of ``term``, as a member has sent it;
        ``members`` is the configuration that was in force there.

        False: it is before :attr:`least`, and must not be taken (audit R4). True: the log remembers it durably, and
        nothing is handed over before :meth:`done` or :meth:`failed`.
        """
        if self.under_way or not self._raft.begin_install(index, term, members, least=self.least):
            return False
        if self.halted:
            self._raft.log.set_meta(REPLACED, b"%d" % self._raft.last_index)
        self._raft.log.sync()
        self.under_way = True
        return True

    def done(self, index: int, term: int) -> None:
        """Continue behind the new state, which is on the state machine's disk."""
        self._raft.installed(index, term)
        self.halted = False
        self._leave_leading()
        self.failed()

    def failed(self) -> None:
        """Continue as before: the state machine's file was not changed."""
        self.under_way = False
        self._replica.request_flush()
