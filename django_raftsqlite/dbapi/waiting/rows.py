"""The waits of one statement or COMMIT for locked rows."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from ...common.clock import monotonic
from ...exceptions import LeaseTimeout
from ...node.api import Blockers, Node, RowLocked
from ...sqlite.entry import RowLock
from ...sqlite.replay.row_locks import CHANGED, KEY, LOCKED, UNQUEUED, WHOLE

logger = logging.getLogger("django_raftsqlite.statements")

WORK_UNIT = 100
"""The work by which transactions must differ to be told apart in a deadlock. A row counts 1, and a statement 10."""
JOB_WORK = 1000
"""The work from which a transaction counts as large."""
CALL_SECONDS = 2.0
"""The longest call to the host, whose thread would otherwise outlive a process that has ended."""
DRAIN_SECONDS = 1.0
"""The time for which a migration at first keeps new transactions out, so that the open ones can end."""
DRAIN_FACTOR = 3
"""The growth of that time whenever small transactions outlast it."""
WAITS_WITHOUT_PARENTS = 2
"""The waits after which a COMMIT locks the free parents of its rows, since all may never be free at once."""


class RowWait:
    """A statement's place in a lock's queue. The thread that holds the Connection's lock owns the object.

    A migration waits for whole tables, and new transactions queue behind it. If some holders outlast a short
    *drain*, it leaves the queue until those have ended, and then tries again. So a job does not stop the visitors,
    and the visitors do not starve the migration.
    """

    def __init__(self, node: Node, transaction: str) -> None:
        self._node = node
        self._transaction = transaction
        self.count = 0
        self._place: tuple[RowLock, int] | None = None
        self._drain = DRAIN_SECONDS
        self._outlasting: Sequence[str] = ()

    def request(self, blocked: RowLocked) -> RowLock:
        """Return the lock that the transaction's record should want."""
        if not _is_for_tables(blocked.wanted):
            self._outlasting = ()
        return blocked.wanted._replace(mode=UNQUEUED) if self._outlasting else blocked.wanted

    def place(self, wanted: RowLock, version: int) -> int:
        """Return the place in the queue for a lock: the database's ``version``, unless the statement had one."""
        if self._place is None or self._place[0] != wanted or wanted.mode not in {LOCKED, KEY}:
            self._place = wanted, version
        return self._place[1]

    def wait(self, blocked: RowLocked, deadline: float, *, drains: bool) -> None:
        """Wait until the statement should run again. Raise LeaseTimeout at the deadline, or as ``wait_for_row``."""
        only, self._outlasting, until = self._outlasting, (), deadline
        if blocked.wanted.mode == CHANGED:  # The row may have lost the unique value before its next writer came.
            only = [blocked.by.split()[1]]
        elif drains and not only and _is_for_tables(blocked.wanted):
            until = min(monotonic() + self._drain, deadline)
        if (blockers := self._until(until, only)) is None:
            return
        if until == deadline:
            raise still_locked(blockers.description)
        self._outlasting = blockers.holders
        if blockers.work * WORK_UNIT < JOB_WORK:
            self._drain *= DRAIN_FACTOR
        logger.warning(
            "a migration or immediate transaction waits for %s, and lets other writers pass meanwhile; "
            "`manage.py raft transactions` lists all, and `manage.py raft end` ends one",
            blockers.description,
        )

    def _until(self, until: float, only: Sequence[str]) -> Blockers | None:
        began = now = monotonic()
        while True:
            seconds = min(until - now, CALL_SECONDS)
            blockers = self._node.wait_for_row(self._transaction, only, now - began, timeout=seconds)
            if blockers is None or (now := monotonic()) >= until:
                return blockers


def _is_for_tables(lock: RowLock) -> bool:
    return lock.key == WHOLE and lock.mode == LOCKED


def still_locked(holder: str) -> LeaseTimeout:
    """Return the error for a row lock that was not granted in time."""
    return LeaseTimeout(
        f"database is locked: timed out waiting for a row that is locked by {holder}; "
        "`manage.py raft transactions` shows who waits for whom"
    )
