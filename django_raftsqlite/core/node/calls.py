"""The operations of a hosted node, which run on the callers' threads and wait for the node's own threads."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from math import inf
from typing import Any, TypeVar

from ..common.clock import boottime, monotonic
from ..common.interruptions import is_interruption, on_interruption
from ..common.protocols import OLDEST
from ..common.timing import ROW_LOCK_EXPIRY_SECONDS
from ..common.waiting import pause_before, wait_until
from ..exceptions import Error, HostLost, OperationalError, Unavailable
from ..raft.config import RaftView
from ..raft.driver import RaftDriver
from ..raft.members import ChangeRefused
from ..sqlite.cleanup import Cleanup, cleanup_in
from ..sqlite.entry import ItemKind, Outcome, Status
from ..sqlite.replay.locks import is_renewal
from .api import NOBODY, UNLIMITED, Author, Availability, LeaseLost, LockTimeouts, NodeConfig
from .apply.applier import Applier, Outcomes
from .apply.reserve import Reserve
from .apply.session import LocalSession
from .apply.speculation import WriterArbiter
from .attach.lease_page import PageWriter
from .cluster.aborts import Aborts
from .cluster.groupcommit import GroupCommit
from .cluster.health import RequestRefused
from .cluster.leader_client import LeaderClient, PendingItem
from .cluster.lease import Behind, LeaseQueue, WriteLockRequest, take_write_lock
from .cluster.member_changes import MemberChange, MemberChangeSender
from .cluster.member_reports import MemberReports
from .cluster.receipts import MAX_WAIT_SECONDS as LONGEST_FOR_RECEIPTS
from .cluster.receipts import Receipts
from .cluster.staleness import REFRESH_SHARE
from .cluster.transactions import ROLLED_BACK, EndRequest, EndRequests, Transactions
from .errors import locked, of_refusal, stuck, unavailable, unknown
from .integrity.suspect import FileHealth
from .integrity.suspect import unavailable as suspect_node
from .log.compaction import Truncation
from .log.retention import Maintenance
from .messages.locks import LockAnswer, LockCall, Owner, Renewed, Reply
from .protocol import Protocol, describe_blockers
from .reads.slow_reads import SlowReads
from .reads.visibility import STALL_SECONDS, Visibility
from .requests import OriginClosed, PendingRequest, Request, Requests
from .rows.lock_client import PendingCall
from .serving import Serving
from .status.busy import Busy
from .status.delays import Delays
from .status.report import Report
from .status_types import NodeStatus
from .telemetry.clocks import DeadlineClock, LogTime
from .telemetry.measures import Measures
from .telemetry.metrics import end_of
from .threads import Applied, Latch, Stopped

APPLY_GRACE_SECONDS = 0.05
"""How long a read waits for this node to reach a version that was seen on another node, before it asks the leader."""
ANSWER_GRACE_SECONDS = 0.5
"""How long a caller waits beyond its deadline. The leader refuses a write at the deadline, and that must arrive."""
ABORT_GRACE_SECONDS = 5.0
"""How much longer a caller waits if the cluster is about to abort its request, so that it learns the outcome."""
LAST_WRITE_LOCK_SECONDS = 0.1
"""How long a transaction may keep the write lock once the host is about to exit, before it must yield."""
LAST_COMMIT_SECONDS = 1.0
"""How long an exiting host waits for the COMMITs of attached processes.

A COMMIT that had to be resent through the next host could be overtaken by other writes.
"""
INTERRUPTED_COMMIT_SECONDS = 0.5
"""How long a thread still waits for its COMMIT after an interruption, such as KeyboardInterrupt.

Later transactions may already be running on top of that COMMIT's changes.
"""
STUCK_READ_SECONDS = 1.0
"""How long a current read on a stuck node waits to learn that no other member has applied more of the log."""
RETRY_SECONDS = 0.05
"""The time between two checks while a caller polls for a condition."""
STOPPED = -1
"""Stands for a read barrier's log index if this process has stopped hosting the node."""
NOT_SENT = "the write was not sent"
NOT_GRANTED = "the write lock was not granted"
NOT_LOCKED = "the leader did not grant row locks"
NOT_CONFIRMED = "the leader did not confirm a read"

T = TypeVar("T")


class Calls:
    """The methods with which a hosted node implements :class:`~.api.Backend`. That protocol documents them.

    Most methods pass work to the loop thread, and wait with a deadline for the loop or the apply thread to answer.
    All methods except :meth:`settle` run on callers' threads, many at the same time. The subclass
    :class:`~.host.HostedNode` creates the parts that are declared below, and keeps them running.
    """

    lost = False  # stays false even when the node has failed

    view: RaftView
    failed: str | None
    _driver: RaftDriver
    _leader_client: LeaderClient
    _member_reports: MemberReports
    _applier: Applier
    _applied: Applied
    _lease_page: PageWriter
    _aborts: Aborts
    _lease_queue: LeaseQueue
    _group_commit: GroupCommit
    _arbiter: WriterArbiter
    _file_health: FileHealth
    _busy: Busy
    _delays: Delays
    _measures: Measures
    _log_time: LogTime
    _protocol: Protocol
    _receipts: Receipts
    _member_changes: MemberChangeSender
    _transactions: Transactions
    _end_requests: EndRequests
    _serving: Serving
    _visibility: Visibility
    _maintenance: Maintenance
    _report: Report

    def __init__(self, config: NodeConfig) -> None:
        self.config = config
        self._requests = Requests()
        self._slow_reads = SlowReads()
        self._reserve = Reserve(config.folder)
        self._deadline_clock = DeadlineClock(config.apply_timeout)
        self._opening: set[bytes] = set()  # the ids of origins and backups whose log entries callers are waiting for
        self._mutex = threading.Lock()

    def open_origin(self, origin: bytes, *, timeout: float) -> None:
        item = PendingItem(origin, self._deadline_clock.now() + timeout)
        self._order(item, self._open, "this process could not register with the cluster for its first write")
        self._require_protocol(item.deadline - self._deadline_clock.now())

    def close_origin(self, origin: bytes) -> None:
        self._driver.call(self._leader_client.close_origin, origin)

    def execute(self, request: Request, *, timeout: float) -> Outcome:
        attempt = PendingRequest(request, self._deadline_clock.now() + timeout)
        outcome = self._execute(attempt, timeout, lambda: self._submit(attempt))
        if self.config.holds_cache and request.kind is ItemKind.TRANSACTION:
            self._await_receipts()
        return outcome

    def renew_row_locks(self, owners: Sequence[Owner], term: int, *, timeout: float) -> Renewed:
        client = self._leader_client.row_locks
        poll = Latch[bool]()
        decoded = [*map(Owner.decode, owners)]
        self._driver.call(client.renew, decoded, term, poll)
        poll.wait(timeout)
        return client.term, [(owner.name, lost) for owner in decoded if (lost := client.lost(owner.name))]

    def lock_rows(self, call: LockCall, patience: float, *, timeout: float) -> LockAnswer:
        pending = PendingCall(LockCall.decode(call))
        left = self._serving.countdown(timeout)
        ends = monotonic() + patience
        on_interruption(pending.give_up)
        if not self._driver.call(self._leader_client.lock_rows, pending):
            raise HostLost(f"process {os.getpid()} no longer hosts this node")
        # If the leader sends a notice that the request must wait, return that notice once `patience` is over. If the
        # leader sends nothing, give up after `timeout`. A notice does not wake this thread, which therefore polls.
        answer = pending.wait(
            lambda: ends - monotonic() if pending.notice else min(left(), max(patience, RETRY_SECONDS))
        )
        if isinstance(answer, RequestRefused):
            raise self._refused(answer)
        if not isinstance(answer := answer or pending.notice, LockAnswer):
            raise self._unavailable(NOT_LOCKED)
        return self._await_floor(answer, timeout) if answer.floor else answer

    def _await_floor(self, grant: LockAnswer, timeout: float) -> LockAnswer:
        """Wait until this node has applied the grant's floor: the last log entry that may have written its rows.

        If the term has changed, a new leader may have replaced that entry. The grant is then void, and the result is
        DEFERRED, so that the caller asks again.
        """
        if self._applied.index < grant.floor:
            self._apply_collected()
            if not self._applied.wait_for(
                lambda: self._applied.index >= grant.floor or self._driver.term != grant.term,
                self._serving.countdown(timeout),
            ):
                raise self._unavailable(f"this node has not applied the newest writes within {timeout:g} s")
        return grant if self._driver.term == grant.term else LockAnswer(Reply.DEFERRED, grant.number)

    def _await_receipts(self) -> None:
        """Give the other members a moment to confirm that they have applied a write to the cache's database."""
        if self.view.connected:
            answer: Latch[bool] = Latch()
            self._driver.call(self._receipts.request, self._applied.index, answer.set)
            if answer.wait(LONGEST_FOR_RECEIPTS) is None:
                self._driver.call(self._receipts.cancel, answer.set)

    def _submit(self, attempt: PendingRequest) -> None:
        hindrance = self._applier.stuck  # the status shows this before the loop thread is notified
        if hindrance is not None and not attempt.sent:
            raise stuck(hindrance)
        # A leader has one entry in flight at a time, so a request that arrives meanwhile need not wake the loop.
        self._driver.leave(self._leader_client.submit, attempt)

    def commit(self, request: Request, *, timeout: float, sent: Callable[[], None]) -> Outcome:
        """Send a session's COMMIT to the leader, and wait for the outcome.

        ``sent`` is called as soon as the request is queued. From then on, no later COMMIT can overtake this one.
        """
        attempt = PendingRequest(request, self._deadline_clock.now() + timeout)
        return self._execute(attempt, timeout, lambda: self._group_commit.send(attempt, sent))

    def _execute(self, attempt: PendingRequest, timeout: float, send: Callable[[], object]) -> Outcome:
        began = monotonic()
        result: Outcome | BaseException | None = None
        try:
            result = outcome = self._send_and_wait(attempt, timeout, send)
            self._note_outcome(attempt.request, outcome.status)
        except BaseException as error:
            result = error
            raise
        finally:
            counts = attempt.request.kind not in {ItemKind.PART, ItemKind.LOCK}
            how = end_of(result) if counts and result is not None else None
            if how is not None:
                self._measures.metrics.ended(how, monotonic() - began)
        return outcome

    def _note_outcome(self, request: Request, status: Status) -> None:
        """Tell the lock client what an outcome shows: that others have row locks, or how a COMMIT has ended."""
        client = self._leader_client.row_locks
        if status is Status.NEEDS_DRY_RUN:
            client.has_locks = True
        if request.access.number and status is not Status.REFUSED:
            client.finish_commit(request.access.owner, is_committed=status is Status.DONE)

    def _send_and_wait(self, attempt: PendingRequest, timeout: float, send: Callable[[], object]) -> Outcome:
        """Send the request and wait for its outcome."""
        request = attempt.request
        unsent = self._serving.countdown(timeout, grace=ANSWER_GRACE_SECONDS)
        # A renewal's deadline is not extended for a long statement: the lock would expire before the next renewal.
        latest = monotonic() + self._left_for(attempt) if is_renewal(request.kind, request.payload) else inf

        def left() -> float:
            return min(self._left_for(attempt) if attempt.sent else unsent(), latest - monotonic())

        on_interruption(partial(self._requests.forget, attempt))
        self._requests.add(attempt)
        try:
            if not request.sent:
                self._serving.require_leader(NOT_SENT, timeout)
                self._refuse_if_failed_or_suspect()
            self._require_disk_space(request)
            send()
            settlement = attempt.wait(left)
        except BaseException as error:
            if request.lease is not None and is_interruption(error):
                self._group_commit.flush()
                attempt.comes_within(INTERRUPTED_COMMIT_SECONDS)
            raise
        finally:
            attempt.give_up()
            self._requests.forget(attempt)
            request.sent = attempt.sent > 0
        if isinstance(settlement, Outcome):
            # Apply refuses a request whose origin is not registered. If only this copy was ever sent, the request
            # was certainly not executed. An earlier copy might have run before the origin was closed.
            if settlement.status is Status.REFUSED and attempt.sent == 1:
                raise OriginClosed
            return settlement
        if isinstance(settlement, RequestRefused):
            if settlement.reason == "row locks":
                return Outcome(Status.NEEDS_DRY_RUN)
            if settlement.reason == "stopped":
                raise HostLost(str(settlement))
            if attempt.sent == 0 or settlement.reason not in {"failed", "suspect"}:
                raise self._refused(settlement)
        if settlement is None and attempt.sent == 0:
            raise self._unavailable(NOT_SENT)
        why = settlement or self._applier.stuck or "no answer in time"
        raise unknown(why, self._busy.anywhere(), self._member_reports.lacking())

    def _refuse_if_failed_or_suspect(self) -> None:
        """Raise Unavailable for a new write if this node has failed or is suspect.

        The status shows both conditions before the loop thread begins to refuse requests. If the loop sent a write in
        that interval, the write's outcome would be unknown.
        """
        if (failure := self.failed or self._driver.failure) is not None:
            raise self._refused(RequestRefused("failed", failure))
        if (suspicion := self._file_health.suspect) is not None:
            raise suspect_node(suspicion)

    def _left_for(self, attempt: PendingRequest) -> float:
        """Return the seconds left to wait for a request, with extra time if the cluster is about to abort it."""
        left = attempt.deadline + ANSWER_GRACE_SECONDS - self._deadline_clock.now()
        if left > 0 or not self._aborts.concerns(attempt.request.id):
            return left
        view = self.view
        all_there = view.members.by_address.keys() <= {*view.connected, self.config.address}
        return left + ABORT_GRACE_SECONDS if all_there else left

    def _require_disk_space(self, request: Request) -> None:
        """Raise Unavailable for a new write if this node's disk is nearly full.

        The node would have no space to record an abort if the write failed. Lock requests and writes that delete
        something are still accepted.
        """
        if not self._reserve.lacking or request.sent or request.kind is ItemKind.LOCK:
            return
        if cleanup_in(request.item) is Cleanup.NONE:
            raise Unavailable(
                f"database or disk is full: there is no disk space for {self._reserve.path}, so this node only "
                "accepts writes that delete something. Free some space on that disk",
                "stuck",
            )

    def begin(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        timeout: float,
        nowait: bool = False,
        timeouts: LockTimeouts = UNLIMITED,
        author: Author = NOBODY,
    ) -> LocalSession:
        write_lock = WriteLockRequest(
            f"process {os.getpid()}", reason, nowait=nowait, timeouts=timeouts, author=author
        )
        return self.begin_turn(write_lock, pragmas, timeout=timeout)

    def begin_turn(self, write_lock: WriteLockRequest, pragmas: Mapping[str, int], *, timeout: float) -> LocalSession:
        """Wait until ``write_lock`` is granted, and return a session that runs the transaction.

        The transaction may belong to this process or to an attached one. ``write_lock`` must not have been queued
        yet.
        """
        write_lock.who = f"node {self.config.address}, {write_lock.who}"
        left = self._serving.countdown(timeout)
        began = monotonic()
        on_interruption(partial(self.abandon, write_lock, ROLLED_BACK))
        try:
            self._transactions.begin(write_lock)
            self._serving.require_leader(NOT_GRANTED, timeout)
            granted = take_write_lock(self._lease_queue, write_lock, self._applied, left)
            self._measures.metrics.waited(monotonic() - began)
            if granted is None:
                raise self._not_granted(write_lock)
            if isinstance(granted, RequestRefused):
                raise self._refused(granted)
            write_lock.meets_locks = self._leader_client.row_locks.has_locks
            return LocalSession(
                self._arbiter, self._lease_queue, write_lock, pragmas, calls=self, transactions=self._transactions
            )
        except Behind:
            self.abandon(write_lock, ROLLED_BACK)
            raise self._unavailable(f"this node has not applied the newest writes within {timeout:g} s") from None
        except BaseException:
            self.abandon(write_lock, ROLLED_BACK)
            raise

    def abandon(self, write_lock: WriteLockRequest, how: str) -> None:
        """End a request for the write lock, whether it is queued, granted or finished.

        ``how`` is the transaction's outcome, in the words that operators see.
        """
        self._arbiter.leave(write_lock)
        self._lease_queue.leave(write_lock)
        self._transactions.over(write_lock, how)

    def next_to_yield(self, watcher: str, *, timeout: float) -> str:
        return self._lease_queue.next_to_yield(watcher, timeout)

    def await_lock_reports(self) -> None:
        """As a new leader whose process is about to exit, let the open transactions report their row locks.

        If a term with writes passes without a transaction's report, the next leader refuses that report, because
        others may have had its rows. The transaction would then fail.
        """
        row_locks = self._leader_client.leader.row_locks
        deadline = monotonic() + ROW_LOCK_EXPIRY_SECONDS
        wait_until(lambda: not row_locks.manager.is_taking_over, deadline, every=RETRY_SECONDS)

    def end_write_locks(self) -> None:
        """Let attached processes' transactions finish or yield, because this process is about to exit."""
        self._lease_queue.close_after(LAST_WRITE_LOCK_SECONDS)
        holder = self._lease_queue.holder
        began = monotonic()
        for write_lock in self._transactions.open_write_locks():
            if (
                (write_lock is holder or write_lock.committing)
                and write_lock.author.watcher
                and write_lock.author.process != os.getpid()
            ):
                deadline = began + (self.config.timeout if write_lock is holder else LAST_COMMIT_SECONDS)
                self._wait_for_end(write_lock, deadline)

    def _wait_for_end(self, write_lock: WriteLockRequest, deadline: float) -> None:
        wait_until(lambda: write_lock not in self._transactions.open_write_locks(), deadline, every=RETRY_SECONDS)

    def left_for_writer(self) -> Callable[[], float]:
        """Start the timeout for a session's wait for SQLite's writer. Return a function for the remaining seconds."""
        return self._deadline_clock.until(self._deadline_clock.now() + self.config.timeout)

    def _not_granted(self, write_lock: WriteLockRequest) -> Error:
        holder = self._lease_queue.leave(write_lock)
        view = self.view
        reachable = view.leader == self.config.address or view.leader in view.connected
        if holder is None or not reachable:
            return self._unavailable(NOT_GRANTED)
        return locked(holder, self._busy.anywhere())

    def permit_reads(self, *, timeout: float) -> None:
        self._serving.permit_reads(timeout)

    def require_content(self, *, timeout: float) -> None:
        self._serving.require_content(self._serving.countdown(timeout), await_leader=False)

    def availability(self) -> Availability:
        return self._call_on_loop(self._serving.availability) or "down"

    def read_barrier(self, *, timeout: float) -> None:
        self._require_health(may_be_stuck=False)
        self._pass_barrier(self._leader_client.barrier, self._applied.wait, timeout)

    def leasing_barrier(self, *, timeout: float) -> tuple[int, float]:
        began = boottime()
        client = self._leader_client
        page = self._lease_page
        barrier = client.leasing_barrier if page.open() else client.barrier
        if page.alone and self._file_health.suspect is None:
            return page.key, began
        hindrance = self._applier.stuck
        self._require_health(may_be_stuck=hindrance is None or self._visibility.may_pass(hindrance.index))
        needed = page.use()
        if needed is not None and self._visibility.wait(needed, lambda: began + STALL_SECONDS - boottime()):
            return page.key, began
        give_up = inf if hindrance is None else monotonic() + STUCK_READ_SECONDS

        def wait(index: int, left: Callable[[], float]) -> bool:
            def remaining() -> float:
                return left() if self._applier.stuck is None else min(left(), give_up - monotonic())

            is_current = self._visibility.wait(index, remaining)
            # Leave out the network delay between the members, which is no sign of a slow node.
            self._slow_reads.observe(boottime() - began - 2 * self._driver.distance)
            return is_current

        self._pass_barrier(barrier, wait, timeout)
        return page.key, began

    def _require_health(self, what: str = "the leader was not asked", *, may_be_stuck: bool) -> None:
        if self.view.role == "failed":
            raise self._unavailable(what)
        if self._file_health.suspect is not None:
            raise suspect_node(self._file_health.suspect)
        if (hindrance := self._applier.stuck) is not None and not may_be_stuck:
            raise stuck(hindrance)

    def _pass_barrier(
        self,
        barrier: Callable[[Callable[[int | None], None]], None],
        wait: Callable[[int, Callable[[], float]], bool],
        timeout: float,
    ) -> None:
        """Get the leader's commit index through ``barrier``, and ``wait`` for that index."""
        self._serving.require_leader(NOT_CONFIRMED, timeout)
        began = monotonic()
        # Add twice the network delay between members, because a barrier may have to wait for the one in flight.
        allowed = timeout + 2 * self._driver.distance
        deadline = self._deadline_clock.now() + allowed
        answer: Latch[int] = Latch()

        def done(index: int | None) -> None:
            answer.set(STOPPED if index is None else index)

        self._driver.call(barrier, done)
        index = answer.wait(self._serving.countdown(allowed))
        if index == STOPPED:
            raise HostLost(f"process {os.getpid()} no longer hosts this node")
        if index is None:
            self._driver.call(self._leader_client.abandon_barrier, done)
            raise self._unavailable(NOT_CONFIRMED)
        if not wait(index, self._deadline_clock.until(deadline)):
            raise self._unavailable(
                f"this node has not applied up to log index {index} within {timeout:g} s; it is at "
                f"{self._applied.index}"
            )
        self._measures.metrics.confirmed(monotonic() - began)

    def staleness(self, limit: float, *, timeout: float) -> float:
        age = self._leader_client.staleness.age()
        if age > limit:
            self.read_barrier(timeout=timeout)
            return 0.0
        if age > limit * REFRESH_SHARE:  # refresh early, so that no reader waits while the leader answers
            self._driver.call(self._leader_client.refresh)
        return age

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        def reached() -> bool:
            base = self._applier.state.base
            return base.lineage == lineage and base.version >= version

        self._apply_collected()
        deadline = self._deadline_clock.now() + timeout
        left = self._deadline_clock.until(deadline)
        grace = monotonic() + APPLY_GRACE_SECONDS
        if self._applied.wait_for(reached, lambda: min(left(), grace - monotonic())):
            return True
        try:
            # A state that is still missing after a read barrier belongs to another history.
            self.read_barrier(timeout=max(left(), 0.0))
        except Unavailable as error:
            if reached():
                return True
            raise Unavailable(
                f"this node has not caught up with the session token (version {version}; it is at "
                f"{self._applier.state.base.version}): {error}",
                error.reason,
            ) from error
        return reached()

    def wait_for_entry(self, index: int, *, timeout: float) -> int:
        deadline = monotonic() + timeout
        self._apply_collected()
        self._applied.wait(index + 1, lambda: deadline - monotonic())
        return self._applied.index

    def _apply_collected(self) -> None:
        """Apply at once any committed entries that are being held back to form a larger batch. Does not wait."""
        if self._applier.collected:
            self._driver.call(self._applier.wake)

    def verify(self, *, timeout: float) -> str:
        deadline = self._deadline_clock.now() + timeout
        verification = os.urandom(16)
        item = PendingItem(verification, deadline, ItemKind.VERIFY)
        self._order(item, self._leader_client.open_origin, "the verification was not started")
        return verification.hex()

    def claim_backup(self, name: bytes, *, timeout: float) -> None:
        deadline = self._deadline_clock.now() + timeout
        item = PendingItem(name, deadline, ItemKind.CLAIM_BACKUP)
        self._order(item, self._open, "the backup was not recorded in the database")

    def snapshot(self, *, timeout: float) -> str:
        self._require_health("no snapshot was taken", may_be_stuck=True)
        answer: Latch[Truncation | Exception] = Latch()
        self._driver.call(self._maintenance.compaction.truncate, answer.set)
        result = answer.wait(self._deadline_clock.until(self._deadline_clock.now() + timeout))
        if isinstance(result, Stopped):
            raise HostLost(f"process {os.getpid()} no longer hosts this node")
        if isinstance(result, Exception):
            raise Unavailable(f"no snapshot was taken: {result}", "failed")
        if result is None:
            raise Unavailable(
                f"the database was not synced to disk within {timeout:g} s (the disk is slow, or this node is making "
                "or receiving a copy of the database); the log will be truncated after the sync",
                "too slow",
            )
        return f"{self.config.address}: {result}"

    def retry(self, *, timeout: float) -> str:
        before = self._applier.stuck
        if before is None:
            return f"{self.config.address} is not stuck: there is nothing to retry"
        self._applier.try_again()
        left = self._deadline_clock.until(self._deadline_clock.now() + timeout)

        def tried() -> bool:
            stuck = self._applier.stuck
            return stuck is None or stuck.tries != before.tries

        while not tried() and left() > 0:
            self._applied.wait_for(tried, lambda: min(left(), RETRY_SECONDS))
        if self._applier.stuck is not None:
            raise stuck(self._applier.stuck)
        return f"{self.config.address} continues: log entry {before.index} is applied"

    def abort(self, index: int, position: int, by: str, *, timeout: float) -> str:
        deadline = monotonic() + timeout
        self._driver.call(self._aborts.order, (index, position, by))
        try:
            while True:
                applied = self._applied.index >= index
                if self._call_on_loop(lambda: self._aborts.is_aborted(index, position)):
                    return f"the request in log entry {index} is aborted"
                if applied:
                    raise OperationalError(f"nothing was aborted: log entry {index} was applied in the meantime")
                if not pause_before(deadline, RETRY_SECONDS):
                    raise Unavailable(
                        f"the request was not aborted within {timeout:g} s. That needs a leader, and a majority of "
                        "the voters that are healthy and have not applied it: see `manage.py raft status`",
                        "too slow",
                    )
        finally:
            self._driver.call(self._aborts.order, None)

    def end_transaction(self, name: str, by: str, *, timeout: float) -> str:
        request = EndRequest(name, by)
        self._driver.call(self._end_requests.submit, request)
        answer = request.wait(self._deadline_clock.until(self._deadline_clock.now() + timeout))
        if answer is None:
            self._driver.call(self._end_requests.cancel, request)
            raise self._unavailable(f"no member reported what happened to the transaction {name}")
        if not answer.done:
            raise OperationalError(answer.text)
        return answer.text

    def change_members(self, verb: str, address: str, *, learner: bool, timeout: float) -> str:
        request = MemberChange(verb, address, learner=learner)
        self._driver.call(self._member_changes.submit, request)
        answer = request.wait(self._deadline_clock.until(self._deadline_clock.now() + timeout))
        if answer is None:
            self._driver.call(self._member_changes.cancel, request)
            if request.refused is not None:
                raise OperationalError(request.refused)
            what = "the leader did not change" if verb == "transfer" else "the members were not changed"
            raise self._unavailable(what)
        if isinstance(answer, ChangeRefused):
            raise OperationalError(str(answer))
        return answer

    def status(self) -> NodeStatus:
        status = self._call_on_loop(self._report.status)
        if status is None:
            raise Unavailable(
                f"the node {self.config.address} did not report its status within {self.config.timeout:g} s",
                "too slow",
            )
        # Read this before the time. The log time leaps just before it becomes known, so the other order could report
        # the time from before the leap as known.
        status["log_time_known"] = self._log_time.known
        return {**status, "log_time": self._log_time.now(), "slow_reads": self._slow_reads.slow}

    def figures(self) -> dict[str, Any]:
        return self._measures.to_builtins()

    def kept_waiting(self, transaction: str, request: bytes) -> float:
        return self._delays.longest(transaction) + self._delays.longest(request)

    def note(self, counts: Mapping[str, int]) -> None:
        self._measures.metrics.note(counts)

    def _require_protocol(self, timeout: float) -> None:
        """Wait until the cluster uses at least the protocol version OLDEST, or raise Unavailable.

        This release can replay entries of older versions, but cannot write them. Every request needs a registered
        origin, so waiting here holds back all requests. The wait only occurs under a leader of release 0.11.0, which
        keeps protocol 10 until it has heard from all members.
        """
        if not self._applied.wait_for(lambda: self._protocol.used >= OLDEST, self._serving.countdown(timeout)):
            lacking = self._call_on_loop(lambda: self._protocol.blockers(OLDEST)) or {}
            raise Unavailable(
                f"this node writes only from protocol {OLDEST} on, and its cluster uses {self._protocol.used}: "
                f"{', '.join(describe_blockers(lacking)) or 'the leader has not raised it yet'}. "
                "Start all members with 0.11.0 or later",
                "too slow",
            )

    def _order(self, item: PendingItem, send: Callable[[PendingItem], object], failure: str) -> None:
        """Call ``send(item)`` on the loop thread to submit a log item, and wait until this node has applied it.

        A timeout raises Unavailable with the text ``failure``.
        """
        timeout = item.deadline - self._deadline_clock.now()
        self._serving.require_leader(failure, timeout)
        self._driver.call(send, item)
        answer = item.wait(self._serving.countdown(timeout, grace=ANSWER_GRACE_SECONDS))
        if isinstance(answer, RequestRefused):
            raise self._refused(answer)
        if answer is None:
            raise self._unavailable(failure)

    def _call_on_loop(self, function: Callable[[], T]) -> T | None:
        """Call ``function`` on the loop thread and return the result, or None after the node's timeout."""
        answer: Latch[T] = Latch()
        self._driver.call(lambda: answer.set(function()))
        return answer.wait(self.config.timeout)

    def settle(self, outcomes: Outcomes) -> None:
        """Pass the outcomes of applied requests to the threads that wait for them.

        Also confirm applied cache writes to the members that wait for that, and wake the callers of
        :meth:`open_origin` and :meth:`claim_backup` whose entries are now applied.
        """
        for request, outcome in outcomes:
            self._requests.settle(request, outcome)
        if self._receipts.owed:
            self._driver.call(self._receipts.on_applied)
        if self._opening:
            with self._mutex:
                opened = {name for name in self._opening if self._is_known(name)}
                self._opening -= opened
            for origin in opened:
                self._driver.call(self._leader_client.origin_opened, origin)

    def _is_known(self, name: bytes) -> bool:
        return self._applier.is_open(name) or self._applier.has_backup(name)

    def _open(self, opening: PendingItem) -> None:
        with self._mutex:
            self._opening.add(opening.origin)
        self._leader_client.open_origin(opening)

    def _refused(self, refused: RequestRefused) -> Error | LeaseLost:
        return of_refusal(refused, self.view, self.config.address, self._busy.anywhere())

    def _unavailable(self, what: str) -> Unavailable:
        if self._applier.stuck is not None:
            return stuck(self._applier.stuck)
        lacking = self._member_reports.lacking()
        error = unavailable(what, self.view, self.config.address, self._busy.anywhere(), lacking)
        error.long_outage = self._serving.seconds_for_leader(0.0) <= 0
        return error
