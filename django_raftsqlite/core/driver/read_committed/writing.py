"""Bundles the objects that a read committed transaction needs to write, such as its write set and its row locks.

The transaction creates the bundle at its first write or lock. Both runners of statements use the same bundle: the one
that works on private views, and the one that works under the write lease.
"""

from __future__ import annotations

from typing import NamedTuple

from ...node.api import Node
from ...sqlite.dry_run.views import CommittedState
from ..activity import Activity
from ..locking.owner import RowLocks
from ..locking.pace import JobPace
from ..locking.write_set import WriteSet
from ..waiting.deadline import Deadline
from ..waiting.lease_client import LeaseClient


class Writing(NamedTuple):
    """The objects that a transaction shares with its runner. Use them only while holding the transaction's mutex."""

    node: Node
    activity: Activity
    deadline: Deadline
    lease: LeaseClient
    write_set: WriteSet
    locks: RowLocks
    pace: JobPace

    def note_state(self, committed: CommittedState) -> None:
        """Note the state on which a statement is about to run. Raise TransactionConflict after a restore."""
        self.activity.note_lineage(committed.catalog.lineage)
        self.write_set.begin(committed)

    def verify_locks(self) -> None:
        """Raise TransactionConflict unless the transaction has every lock on which its write set relies."""
        self.locks.verify(self.write_set.locks())
