"""An interactive transaction in the process that hosts the node."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Protocol

from ...common.interruptions import on_interruption
from ...exceptions import LeaseTimeout, OperationalError, Unavailable
from ...sqlite.dry_run.commands import Command, statement_of
from ...sqlite.entry import Base, Outcome, Result, SeenChanges, Status
from ...sqlite.errors import NodeFault, StatementError
from ..api import LeaseLost, LockTimeouts, Urgency
from ..cluster.lease import LeaseQueue, WriteLockRequest
from ..cluster.transactions import COMMITTED, ROLLED_BACK, UNKNOWN, Transactions
from ..requests import Request
from .speculation import WriterArbiter

SQLITE_CONSTRAINT_FOREIGNKEY = 787

# How an outcome of COMMIT is reported to operators. Every other status means that the transaction was rolled back.
_ENDS = {Status.DONE: COMMITTED, Status.REFUSED: UNKNOWN}


class SessionCalls(Protocol):
    """The operations of the hosted node that a :class:`LocalSession` uses, on the caller's thread."""

    def commit(self, request: Request, *, timeout: float, sent: Callable[[], None]) -> Outcome:
        """Send the COMMIT to the leader, call ``sent`` once it is queued, and wait for the outcome."""

    def abandon(self, write_lock: WriteLockRequest, how: str) -> None:
        """End the request for the write lock. ``how`` is its outcome, in words."""

    def left_for_writer(self) -> Callable[[], float]:
        """Start the timeout of a wait for SQLite's writer. Return a function for the remaining seconds."""


class LocalSession:
    """An implementation of :class:`~django_raftsqlite.core.node.api.BackendSession` in the hosting process.

    The session runs in the caller's thread, and the WriterArbiter keeps the session and the applier from writing at
    once. The session holds the write lock from the beginning until COMMIT is sent or the transaction is rolled back.
    While the COMMIT is being replicated, the node's next transaction runs on top of this transaction's changes.
    """

    def __init__(
        self,
        arbiter: WriterArbiter,
        lease_queue: LeaseQueue,
        write_lock: WriteLockRequest,
        pragmas: Mapping[str, int],
        *,
        calls: SessionCalls,
        transactions: Transactions,
    ) -> None:
        self._calls = calls
        self._transactions = transactions
        self._arbiter = arbiter
        self._lease_queue = lease_queue
        self._write_lock = write_lock
        self._pragmas = pragmas
        # After seal(), the transaction has left the speculative connection before its COMMIT, and _seen keeps the
        # digest of the changes that it made there.
        self._sealed = False
        self._seen: SeenChanges | None = None
        self._over = False  # whether the transaction was rolled back, or its COMMIT has begun
        self._in_transaction = True
        self.claim = write_lock.claim
        self.meets_locks = write_lock.meets_locks
        self.base = self._enter()

    def repeat(self, commands: Sequence[Command]) -> list[Result | StatementError]:
        if self._over:
            raise LeaseLost("the transaction is over")
        if commands:
            self._write_lock.last = statement_of(commands[-1]).sql
        results, self._in_transaction = self._arbiter.execute(self._write_lock, commands)
        if results and self._lease_queue.awaited and isinstance(results[-1], Result):
            results[-1].awaited = True
        return results

    def resume(self) -> None:
        self.base = self._enter()
        self._in_transaction = True

    def allow(self, timeouts: LockTimeouts) -> None:
        self._write_lock.timer.stay(timeouts)

    def yield_lock(self) -> Urgency:
        return self._write_lock.timer.yield_lock()

    @property
    def in_transaction(self) -> bool:
        return self._in_transaction and not (self._over or self._sealed)

    def seal(self) -> None:
        self._check_foreign_keys()
        self._seen = self._arbiter.seen(self._write_lock)
        self._arbiter.leave(self._write_lock)
        self._sealed = True

    def commit(self, request: Request, *, timeout: float) -> Outcome:
        if not self._sealed:
            self._check_foreign_keys()
        on_interruption(partial(self._calls.abandon, self._write_lock, UNKNOWN))
        on_interruption(partial(self._arbiter.forget, request.id))
        with self._lease_queue.committing(self._write_lock):
            if self._sealed:
                request.seen = self._seen
                self._arbiter.commits_alone(self._write_lock, request)
            else:
                self._arbiter.commits(self._write_lock, request)
        self._over = True
        how = UNKNOWN
        try:
            outcome = self._calls.commit(request, timeout=timeout, sent=self._finish)
            how = _ENDS.get(outcome.status, ROLLED_BACK)
            return outcome
        except LeaseLost:
            how = ROLLED_BACK
            self._lease_queue.stolen(self._write_lock)
            raise
        except (Unavailable, LeaseTimeout):
            how = ROLLED_BACK
            raise
        finally:
            self._arbiter.forget(request.id)  # has no effect if the request was already applied
            self._finish()
            self._transactions.over(self._write_lock, how)

    def rollback(self) -> None:
        if not self._over:
            on_interruption(partial(self._calls.abandon, self._write_lock, ROLLED_BACK))
            self._over = True
            self._arbiter.leave(self._write_lock)
            self._finish()
            self._transactions.over(self._write_lock, ROLLED_BACK)

    def _check_foreign_keys(self) -> None:
        if self._over:
            raise LeaseLost("the transaction is over")
        if self._arbiter.open_foreign_keys(self._write_lock):
            raise StatementError(SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed")

    def _finish(self) -> None:
        self._lease_queue.finish(self._write_lock)

    def _enter(self) -> Base:
        try:
            return self._arbiter.enter(self._write_lock, self._pragmas, self._calls.left_for_writer())
        except NodeFault as fault:
            raise OperationalError(f"this node cannot begin a transaction: {fault}") from fault
