"""A transaction's claim on its published row locks: renewing and releasing them, and waiting for other holders."""

from __future__ import annotations

import threading
import time
from contextlib import suppress

from ...common.clock import monotonic
from ...common.shortages import outlives_shortages, start_thread
from ...exceptions import Error, HostLost, LeaseTimeout, TransactionConflict, Unavailable
from ...node.api import Ended, Node, RowLocked
from ...sqlite.errors import StatementError
from ...sqlite.replay.locks import LockAction
from ...sqlite.replay.row_locks import CHANGED, claim_request, deadlock, describe, read_holders, waits_for
from ..errors import borrowed

RENEW_SECONDS = 0.5
"""The pause between renewals. What remains of the locks' lease is the longest stall that they survive."""
RENEWAL_TIMEOUT_SECONDS = 0.75
RETRY_SECONDS = 0.05
POLL_SECONDS = 0.25
RELEASE_SECONDS = 0.5
"""The longest time that a ROLLBACK waits for the release of its row locks. The release continues afterwards."""
DEADLOCK_SECONDS = 1.0
"""The time after which a waiter looks for a deadlock, as with PostgreSQL's ``deadlock_timeout``."""


class RowClaim:
    """A thread that renews a transaction's row locks until :meth:`close`. Any thread may call the methods."""

    def __init__(self, node: Node, transaction: str) -> None:
        self._node = node
        self._transaction = transaction
        self._over = threading.Event()
        self._released = False
        self._thread = threading.Thread(target=self._keep, name="raftsqlite-row-locks", daemon=True)
        start_thread(self._thread)
        node.before_close.append(self.close)

    def close(self, *, released: bool = False) -> None:
        """Release the locks, unless the transaction's COMMIT has ``released`` them. Never raises."""
        self._released = released
        self._over.set()
        with suppress(ValueError):
            self._node.before_close.remove(self.close)
        if not released and self._thread is not threading.current_thread():
            self._thread.join(RELEASE_SECONDS)

    def wait(self, blocked: RowLocked, deadline: float, timeout: float) -> None:
        """Wait until the lock that the transaction has queued for is free, or until its record is gone.

        Raise TransactionConflict for the victim of a deadlock, and LeaseTimeout at the deadline. Raise Unavailable or
        HostLost if no process has hosted the node for ``timeout`` seconds.
        """
        name, began, index = self._transaction, monotonic(), 0
        while True:
            index = self._next_entry(index, timeout)
            with borrowed(self._node.readers) as reader:
                holders = read_holders(reader)
            others = waits_for(holders, name)
            if blocked.wanted.mode == CHANGED:  # The row may have lost the unique value before its next writer came.
                others = [each for each in others if blocked.by.startswith(f"transaction {each} ")]
            if not others:
                return
            if monotonic() - began >= DEADLOCK_SECONDS and (circle := deadlock(holders, name)):
                waits = ", which waits for ".join(describe(holders, each) for each in circle[1:])
                raise TransactionConflict(
                    f"deadlock detected: {describe(holders, name)} waits for {waits}, which waits for transaction "
                    f"{name}; transaction {name} was rolled back and can be retried as a whole"
                )
            if monotonic() >= deadline:
                raise still_locked(describe(holders, others[0]))

    def _next_entry(self, index: int, timeout: float) -> int:
        """Wait a moment for an entry after ``index``, or up to ``timeout`` for a host. Return the applied index."""
        deadline = monotonic() + timeout
        while True:
            try:
                return self._node.wait_for_entry(index, timeout=POLL_SECONDS)
            except (Unavailable, HostLost):
                if monotonic() >= deadline:
                    raise
                time.sleep(RETRY_SECONDS)

    @outlives_shortages
    def _keep(self) -> None:
        pause = RENEW_SECONDS
        with suppress(Ended):
            while not self._over.wait(pause):
                pause = RENEW_SECONDS if self._send(LockAction.RENEW, RENEWAL_TIMEOUT_SECONDS) else RETRY_SECONDS
        if not self._released:
            self._send(LockAction.RELEASE, self._node.config.timeout)  # after a failure, the locks expire

    def _send(self, action: LockAction, timeout: float) -> bool:
        try:
            self._node.request_lock(claim_request(action, self._transaction), timeout=timeout)
        except Ended:
            raise
        except (Error, StatementError, OSError, MemoryError):
            return False
        return True


def still_locked(holder: str) -> LeaseTimeout:
    """Return the error for a row lock that was not granted in time."""
    return LeaseTimeout(
        f"database is locked: timed out waiting for a row that is locked by {holder}; "
        "`manage.py raft transactions` shows who waits for whom"
    )
