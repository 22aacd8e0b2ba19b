"""A node without Raft, which applies each submitted write at once in the caller's thread."""

from __future__ import annotations

import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from unittest import mock

import msgpack

from django_raftsqlite.core.common.protocols import NEWEST
from django_raftsqlite.core.exceptions import LeaseTimeout, LockLost, OperationalError, Unavailable
from django_raftsqlite.core.node.admission import AdmissionControl
from django_raftsqlite.core.node.api import (
    NOBODY,
    UNLIMITED,
    Author,
    Conflict,
    LeaseLost,
    LockTimeouts,
    Moved,
    NeedsDryRun,
    NodeConfig,
    Urgency,
    Yields,
)
from django_raftsqlite.core.node.messages.locks import ANY_TABLE, Access
from django_raftsqlite.core.node.rows.lock_manager import LockManager
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.core.sqlite.dry_run.views import ViewPool
from django_raftsqlite.core.sqlite.entry import (
    Answer,
    Base,
    Entry,
    Fence,
    Item,
    ItemKind,
    LoggedTransaction,
    Outcome,
    RequestId,
    Result,
    SeenChanges,
    Statement,
    Status,
    encode_entry,
    with_seen,
)
from django_raftsqlite.core.sqlite.errors import StatementError
from django_raftsqlite.core.sqlite.file.readers import ReaderPool
from django_raftsqlite.core.sqlite.replay.locks import LockRequest, SentLockRequest
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from django_raftsqlite.core.sqlite.replay.write_sets import lock_state_item
from tests.support.entries import encode_transaction

SQLITE_CONSTRAINT_FOREIGNKEY = 787


class DirectWatcher:
    """A transaction watcher without a thread. A test calls :meth:`others_wait` to simulate waiting writers."""

    id = "direct"
    for_long = False

    def __init__(self) -> None:
        self.watched: dict[str, Callable[[], object]] = {}

    def watch(self, transaction: str, yield_lock: Callable[[], object], *, at_once: bool) -> None:
        self.watched[transaction] = yield_lock

    def forget(self, transaction: str) -> None:
        self.watched.pop(transaction, None)

    def others_wait(self, *, for_long: bool = False) -> None:
        """Ask deferred transactions to yield, or all of them if the others have waited ``for_long``."""
        self.for_long = for_long
        for yield_lock in list(self.watched.values()):
            yield_lock()


class DirectNode:
    """A :class:`~django_raftsqlite.core.node.api.Node` of a state machine, a speculative connection and a lock.

    This class serves tests of the layers above a node. Every write is applied before the call returns, and every
    failure is deterministic.

    ``submitted`` holds every transaction that was applied, and ``barriers`` counts read barriers. ``limits`` and
    ``reached`` hold the staleness limits and the versions that reads demanded. If ``fail_next`` is set to an
    exception, the next submit, begin, commit, lock request or read with such a demand raises that exception instead.

    ``foreign(sql)`` commits without the lease, as another node would, and an open session then loses the lease. With
    ``moved``, the commit counts as an earlier transaction of the session's own node.
    """

    def __init__(self, config: NodeConfig) -> None:
        self.config = config
        self.submitted: list[LoggedTransaction] = []
        self.before_close: list[Callable[[], object]] = []
        self._lock_request = threading.RLock()  # close() waits for a lock's own thread, whose commit shows early
        self.watcher = DirectWatcher()
        self.admission = AdmissionControl()
        self.renewals = mock.Mock(add=lambda *_: None, forget=lambda _: None)  # no time passes for the lock manager
        self.barriers = 0
        self.notes: Counter[str] = Counter()
        self.limits: list[float] = []
        self.reached: list[int] = []
        self.fail_next: Exception | None = None
        self._machine = StateMachine(config.name, config.registrars, mode=config.mode, durable=config.durable)
        self._speculative = SpeculativeConnection(config.name, config.registrars, durable=config.durable)
        self.readers = ReaderPool(config.name, config.registrars)
        self.views = ViewPool(config.name, config.registrars, self.readers.permit)
        self.lock_manager = LockManager(1, 0, 0)
        self.lock_manager.set_lease(None, is_open=True)
        self._lease = threading.Lock()
        self._holder: DirectSession | None = None
        self._applying = threading.RLock()
        self._origin = os.urandom(16)
        self._sequence = 0
        self._apply(Item(ItemKind.PROTOCOL, msgpack.packb([NEWEST])), solo=False)
        self._apply(Item(ItemKind.OPEN_ORIGIN, self._origin), solo=False)
        self._apply(Item(ItemKind.PROTOCOL, msgpack.packb([NEWEST])), solo=False)

    def submit(
        self,
        statement: Statement,
        pragmas: Mapping[str, int],
        *,
        solo: bool,
        timeout: float,
        definitions: int | None = None,
        fences: Sequence[Fence] = (),
        access: Access = ANY_TABLE,
    ) -> Result:
        self._fail()
        if not self._lease.acquire(timeout=timeout):
            raise LeaseTimeout("database is locked")
        try:
            return self.apply(
                LoggedTransaction(
                    self._request(), 1, (statement,), None, dict(pragmas), solo, definitions, (), fences
                ),
                access=access,
            )
        finally:
            self._lease.release()

    def submit_groups(
        self,
        statements: Sequence[Statement],
        groups: Sequence[int],
        *,
        timeout: float,
        definitions: int | None,
        fences: Sequence[Fence] = (),
        access: Access = ANY_TABLE,
    ) -> list[list[Answer]]:
        self._fail()
        transaction = LoggedTransaction(
            self._request(), 1, tuple(statements), definitions=definitions, groups=groups, fences=fences
        )
        if not self._lease.acquire(timeout=timeout):
            raise LeaseTimeout("database is locked")
        try:
            outcome = self.outcome(transaction, access=access)
        finally:
            self._lease.release()
        result_of(outcome)
        assert outcome.groups is not None
        return outcome.groups

    def ordered(self) -> DirectNode:
        return self

    def begin(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        timeout: float,
        nowait: bool = False,
        allowance: LockTimeouts = UNLIMITED,
        author: Author = NOBODY,
    ) -> DirectSession:
        self._fail()
        if not self._lease.acquire(blocking=not nowait, timeout=-1 if nowait else timeout):
            raise LeaseTimeout("database is locked")
        try:
            with self._applying:
                self._store_counters(ANY_TABLE)
                self._holder = DirectSession(self, self._speculative, dict(pragmas), allowance, author)
                self.lock_manager.set_lease(self._holder.claim, is_open=False)
        except BaseException:
            self._lease.release()
            raise
        return self._holder

    def request_lock(self, wish: LockRequest, *, timeout: float, claim: bytes | None = None) -> tuple[int, str]:
        self._fail()
        if claim is not None:
            assert self._holder is not None and self._holder.claim == claim
            self._holder.revoke(Moved())
        elif not self._lease.acquire(timeout=timeout):
            raise LeaseTimeout("database is locked")
        try:
            with self._lock_request:
                outcome = self._apply(Item(*SentLockRequest(wish).named(self._request(), 1)), solo=False)[0][1]
        finally:
            if claim is None:
                self._lease.release()
        ((token, who),) = result_of(outcome).rows
        return int(token or 0), str(who)

    def read_barrier(self, *, timeout: float) -> None:
        self._fail()
        self.barriers += 1

    def await_current(self, *, timeout: float, may_lag: bool = False) -> bool:
        self.read_barrier(timeout=timeout)
        return False

    def limit_staleness(self, limit: float, *, timeout: float) -> None:
        self._fail()
        self.limits.append(limit)

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        self._fail()
        self.reached.append(version)
        return lineage == self.base.lineage and version <= self.base.version

    def wait_for_entry(self, _index: int, *, timeout: float) -> int:
        return self._machine.applied_index

    def lock_rows(self, call, _patience, *, timeout):
        """Return the lock manager's answer at once. A waiting statement asks again."""
        with self._applying:
            self.lock_manager.answers.clear()
            self.lock_manager.request(self.config.address, call)
            return [answer for _, owner, answer in self.lock_manager.answers if owner == call.owner.name][-1]

    def commit_write_set(self, statements, pragmas, *, timeout, **options):
        if not self._lease.acquire(timeout=timeout):
            raise LeaseTimeout("database is locked")
        try:
            self.commit(None, pragmas, statements, None, **options)
        finally:
            self._lease.release()

    def kept_waiting(self, _transaction: str, **_options: bool) -> float:
        return 0.0

    def note(self, what: str, count: int = 1) -> None:
        self.notes[what] += count

    def status(self) -> dict[str, Any]:
        address, applied = self.config.address, self._machine.applied_index
        members = [{"address": address, "reachable": True}]
        return {"node": address, "role": "leader", "applied_index": applied, "members": members}

    def close(self) -> None:
        while self.before_close:
            self.before_close.pop()()
        with self._lock_request:
            self._speculative.close()
            self.views.close()
            self._machine.close()
            self.readers.close()

    # ---- helpers for tests

    @property
    def base(self) -> Base:
        return self._machine.base

    @property
    def leased(self) -> bool:
        """Whether the write lease is held."""
        return self._lease.locked()

    def foreign(self, sql: str, parameters: Sequence[Any] = (), *, moved: bool = False) -> None:
        """Commit one statement as another writer. An open session gets LeaseLost, or Moved if ``moved`` is true."""
        holder = self._holder
        if holder is not None:
            holder.revoke(Moved() if moved else LeaseLost("another transaction was committed first"))
        self.apply(
            LoggedTransaction(self._request(), 1, (Statement(sql, tuple(parameters) or None, 0, 0),)),
            access=Access(()),
        )

    # ---- methods that DirectSession uses

    def apply(
        self, transaction: LoggedTransaction, seen: SeenChanges | None = None, access: Access = ANY_TABLE
    ) -> Result:
        """Apply a transaction and return the result. Raise the exceptions that the node's API specifies."""
        return result_of(self.outcome(transaction, seen, access))

    def outcome(
        self, transaction: LoggedTransaction, seen: SeenChanges | None = None, access: Access = ANY_TABLE
    ) -> Outcome:
        self.submitted.append(transaction)
        solo = transaction.solo or not transaction.pragmas.get("foreign_keys", 1)
        item = Item(ItemKind.TRANSACTION, encode_transaction(transaction))
        with self._applying:
            if not self.lock_manager.admits(access):
                self.lock_manager.refuse(access)
                return Outcome(Status.NEEDS_DRY_RUN)
            if transaction.base is None:
                self._store_counters(access)
            outcome = self._apply(item if seen is None else with_seen(item, seen), solo=solo)[0][1]
            self.lock_manager.enter(access)
            return outcome

    def _store_counters(self, access: Access) -> None:
        if counters := self.lock_manager.take_counters(access.locks):
            self._apply(lock_state_item([], counters), solo=False)

    def commit(self, base, pragmas, statements, seen, access=ANY_TABLE, **options) -> None:
        self._fail()
        self.apply(
            LoggedTransaction(self._request(), 1, tuple(statements), base, dict(pragmas), **options), seen, access
        )

    def give_back(self) -> None:
        with self._applying:
            self.lock_manager.set_lease(None, is_open=True)
        self._holder = None
        self._lease.release()

    def _apply(self, item: Item, *, solo: bool) -> list[tuple[RequestId, Outcome]]:
        with self._applying:
            entry = Entry(time.time_ns() // 1_000_000, (item,), solo)
            self.lock_manager.last_index = self._machine.applied_index + 1
            return self._machine.apply(self._machine.applied_index + 1, 1, encode_entry(entry))

    def _request(self) -> RequestId:
        self._sequence += 1
        return RequestId(self._origin, self._sequence)

    def _fail(self) -> None:
        error, self.fail_next = self.fail_next, None
        if error is not None:
            raise error


class DirectSession:
    """A :class:`~django_raftsqlite.core.node.api.WriteSession` on the node's speculative connection."""

    def __init__(
        self,
        node: DirectNode,
        speculative: SpeculativeConnection,
        pragmas: dict[str, int],
        timeouts: LockTimeouts,
        author: Author,
    ) -> None:
        self._timeouts = timeouts
        self._takes_locks = author.takes_locks
        self.meets_locks = bool(node.lock_manager.table.holders)
        self._node = node
        self._speculative = speculative
        self._pragmas = pragmas
        self._over = False
        self._lost: Exception | None = None
        self.claim = os.urandom(16)
        self.base = speculative.begin(pragmas)
        speculative.record(takes_locks=self._takes_locks, meets_locks=self.meets_locks)

    def execute(self, statement: Statement) -> Result:
        self._check()
        return self._speculative.execute(statement)

    def repeat(self, statements: Sequence[Statement]) -> list[Result | StatementError]:
        results: list[Result | StatementError] = []
        for statement in statements:
            try:
                results.append(self.execute(statement))
            except StatementError as error:
                results.append(error)
        return results

    def resume(self) -> None:
        if self._over or not isinstance(self._lost, Moved):
            self._check()
        self._speculative.rollback()
        self._lost = None
        self.base = self._speculative.begin(self._pragmas)
        self._speculative.record(takes_locks=self._takes_locks, meets_locks=self.meets_locks)

    def yield_lock(self) -> Urgency:
        if self._node.watcher.for_long:
            return Urgency.NOW
        return Urgency.IF_SAFE if self._timeouts.yields is Yields.LATE else Urgency.NONE

    def allow(self, timeouts: LockTimeouts) -> None:
        self._timeouts = timeouts

    @property
    def in_transaction(self) -> bool:
        return not self._over and self._speculative.in_transaction

    def commit(self, statements: Sequence[Statement], *, timeout: float, **options) -> None:
        self._check()
        if self._speculative.deferred_violations():
            raise StatementError(SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed")
        self._over = True
        seen = self._speculative.seen()
        self._speculative.rollback()
        try:
            self._node.commit(self.base, self._pragmas, statements, seen, **options)
        finally:
            self._node.give_back()

    def rollback(self) -> None:
        if not self._over:
            self._over = True
            self._speculative.rollback()
            self._node.give_back()

    def revoke(self, error: Exception) -> None:
        """Roll the dry run back, as applying an entry does, and make the session's next operation raise ``error``."""
        self._lost = error
        self._speculative.rollback()

    def _check(self) -> None:
        if self._over:
            raise LeaseLost("the transaction is over")
        if self._lost is not None:
            if not isinstance(self._lost, Moved):
                self.rollback()
            raise self._lost


def result_of(outcome: Outcome) -> Result:
    """Return the result of a decided request, or raise the exception that the request's author would get."""
    if outcome.status is Status.DONE:
        return outcome.result or Result()
    if outcome.status is Status.ERROR:
        raise StatementError(outcome.code, outcome.message)
    if outcome.status is Status.CONFLICT:
        raise Conflict(outcome.message or "another transaction was committed first")
    if outcome.status is Status.NEEDS_DRY_RUN:
        raise NeedsDryRun
    if outcome.status is Status.FENCED:
        raise LockLost(outcome.message)
    if outcome.status is Status.REPLAY_DIFFERS:
        raise OperationalError(f"replay differs: {outcome.message}")
    raise Unavailable("refused", "failed")
