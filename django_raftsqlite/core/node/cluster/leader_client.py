"""A node's communication with the leader: sending requests, lease claims and read barriers, and handling replies.

Everything here runs on the node's loop thread.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...sqlite.entry import ItemKind, RequestId
from ...sqlite.replay.wellformed import check_item
from ..interfaces import NodePart, Tick
from ..messages.locks import ANY_TABLE, Action
from ..messages.members import (
    Barrier,
    BarrierAnswer,
    FromLeader,
    LeaseGranted,
    LeaseHeartbeat,
    LeaseHeld,
    LeaseReleased,
    LeaseRequest,
    LeaseWanted,
    Message,
    ReadLeaseReturned,
    Refused,
    Submit,
    ToLeader,
)
from ..requests import PendingRequest, Requests
from ..rows.hints import HintFile
from ..rows.lock_client import LockClient, PendingCall
from ..telemetry.clocks import DeadlineClock, LogTime
from ..threads import Applied, Latch
from .health import Health, RequestRefused
from .leader import Leader
from .lease import LeaseQueue
from .read_lease import ReadLeaseClient
from .staleness import Staleness

logger = logging.getLogger("django_raftsqlite.node")

RESEND_INTERVAL_SECONDS = 1.0
"""The time between two attempts to send what the leader has not answered, or what could not be sent."""


class PendingItem(Latch[bool | RequestRefused]):
    """A pending log item that registers an origin, starts a check of the members' data, or records a backup.

    The caller waits on this object. Its value becomes True once this node has applied the item, or else a
    :class:`RequestRefused`. ``origin`` is the 16-byte id of the origin, check or backup. ``deadline`` is in monotonic
    seconds. Sending the item twice is harmless.
    """

    __slots__ = ("deadline", "kind", "origin")

    def __init__(self, origin: bytes, deadline: float, kind: ItemKind = ItemKind.OPEN_ORIGIN) -> None:
        super().__init__()
        self.origin = origin
        self.deadline = deadline
        self.kind = kind


@dataclass(slots=True)
class LeaseClaim:
    """This node's request for the write lease, which is either waiting or granted.

    ``held`` is set once the lease is granted, to the log index that must be applied before a transaction begins.
    ``deferred`` is set if this node returned the lease in order to catch up, to the log index that this node must
    apply before sending the claim again.

    ``sent_to`` is the leader's address and the number of the session in which the claim was last sent. The claim is
    not sent twice in one session, unless it was deferred.
    """

    id: bytes
    who: str
    nowait: bool
    sent_to: tuple[str, int] | None = None
    held: int | None = None
    deferred: int | None = None


class LeaderClient(NodePart):
    """The sender of this node's requests, lease claims and read barriers to the leader.

    While this node leads, the attribute ``leader`` serves the messages of all members, including this one. Requests
    are executed exactly once. A request is resent with the same id after every change of leader or reconnection, and
    the state machine recognizes duplicate ids. Owned by the loop thread.
    """

    prefix = "node."

    def __init__(
        self,
        address: str,
        raft: RaftDriver,
        requests: Requests,
        lease: LeaseQueue,
        *,
        lease_timeout: float | None,
        applied: Applied,
        log_time: LogTime,
        deadline_clock: DeadlineClock,
        health: Health,
        read_lease: ReadLeaseClient,
        hint_file: HintFile,
        release_lease: Callable[[bytes], None],
        may_propose: Callable[[], bool],
        applied_lineage: Callable[[], bytes],
        protocol_used: Callable[[], int],
    ) -> None:
        self._release_lease = release_lease
        self._applied = applied
        self._deadline_clock = deadline_clock
        self._address = address
        self._raft = raft
        self._requests = requests
        self._lease = lease
        self.staleness = Staleness(applied)
        self._read_lease = read_lease
        read_lease.renew = lambda: self.leasing_barrier(lambda _index: None)
        self._health = health
        health.on_refusal = self._refuse_pending
        self._openings: list[PendingItem] = []  # sent to the leader, and not yet applied here
        self._claim: LeaseClaim | None = None
        self._unreleased: list[bytes] = []  # claims that have ended here, but that the leader may still have
        # One barrier message is under way at a time, and its answer serves all "flying" readers. A reader that comes
        # later waits for the next message, since that answer might miss a write committed before the reader came.
        self._waiting_barriers: list[Callable[[int | None], None]] = []
        self._flying_barriers: list[Callable[[int | None], None]] = []
        self._barrier_sent = 0.0
        # The leader may still answer a barrier of this node's previous host, so the numbers must not start again.
        self._barrier_number = int(monotonic() * 1_000_000)
        self._barrier_session = 0  # the value of _session when the last barrier was sent
        self._resent = 0.0
        # Messages, with their senders, that came after this member's election but before on_view() reported it.
        self._early: list[tuple[str, Message]] = []
        self._session = 0  # incremented whenever the leader or the session to the leader changes
        self._view = RaftView("follower", 0, None, 0, 0, frozenset(), {})
        self.leader = Leader(
            raft,
            self.answer,
            health,
            lease_timeout=lease_timeout,
            deadline_clock=deadline_clock,
            log_time=log_time,
            hint_file=hint_file,
            may_propose=may_propose,
            applied_lineage=applied_lineage,
            protocol_used=protocol_used,
        )
        self.row_locks = LockClient(self._to_leader)
        self._handlers: dict[str, Callable[[str, Any], None]] = {
            "node.submit": self.leader.on_submit,
            "node.lease": self.leader.on_lease,
            "node.told": self.leader.on_resent,
            "node.granted": self._on_granted,
            "node.refused": self._on_refused,
            "node.release": self.leader.on_release,
            "node.defer": self.leader.on_defer,
            "node.touch": self.leader.on_touch,
            "node.wanted": self._on_wanted,
            "node.held": self._on_held,
            "node.barrier": self.leader.on_barrier,
            "node.barrier_ok": self._on_barrier_ok,
            "node.rows_call": self.leader.on_row_locks,
            "node.rows_renewal": self.leader.on_row_locks,
            "node.rows_answer": self.row_locks.on_answer,
            "node.rows_hint": self.leader.row_locks.on_hint,
            "node.lease_returned": self.leader.on_read_lease_returned,
        }

    # This node's requests ---------------------------------------------------------------------------------

    def submit(self, *attempts: PendingRequest) -> None:
        """Send requests to the leader. Each is resent until the outcome is known or the author stops waiting."""
        refused = self._health.refusal()
        for attempt in attempts:
            if refused is not None and not (refused.reason == "stuck" and attempt.sent):
                self._requests.refuse(attempt, refused)
                continue
            access = attempt.request.access
            if access.number and (why := self.row_locks.begin_commit(access.owner)) and not attempt.sent:
                self._requests.refuse(attempt, RequestRefused("ended", why))
                continue
            if attempt.request.lease is None:
                self._lease.spare()
            self._send_request(attempt)

    def lock_rows(self, pending: PendingCall) -> None:
        """Send a request to the lock manager."""
        if (refused := self._health.refusal()) is not None and pending.call.action is not Action.RELEASE:
            pending.set(refused)
            return
        self._lease.spare()
        self.row_locks.request(pending)

    def open_origin(self, opening: PendingItem) -> None:
        """Send the leader a log item that registers an origin, starts a check of the data, or records a backup.

        The item is resent until this node has applied it (:meth:`origin_opened`) or its deadline passes.
        """
        refused = self._health.refusal()
        if refused is not None:
            opening.set(refused)
            return
        self._lease.spare()
        self._openings.append(opening)
        self._send_opening(opening)

    def origin_opened(self, origin: bytes) -> None:
        """Wake the callers that wait for the :class:`PendingItem` with the id ``origin``, which was just applied."""
        for opening in self._take_openings(origin):
            opening.set(True)

    def close_origin(self, origin: bytes) -> None:
        """Ask the cluster to forget ``origin``, because its process is ending or will write under a new origin id."""
        self._take_openings(origin)
        self._to_leader(Submit(type="node.submit", id=b"", kind=ItemKind.CLOSE_ORIGIN, data=origin))

    def claim(self, claim: bytes, who: str, *, nowait: bool) -> None:
        """Request the write lease from the leader."""
        refused = self._health.refusal()
        if refused is not None:
            self._lease.refused(claim, refused.reason, str(refused))
            return
        self._claim = LeaseClaim(claim, who, nowait)
        self._send_claim()

    def release(self, claim: bytes) -> None:
        """Release the lease, or withdraw the claim. This is harmless if the claim no longer exists."""
        if self._claim is not None and self._claim.id == claim:
            self._end_claim()
        if self._to_leader(LeaseReleased(type="node.release", lease=claim)) and claim in self._unreleased:
            self._unreleased.remove(claim)

    def _end_claim(self) -> None:
        """Forget the claim, and remember that the leader must still be told to release it.

        If this node loses touch with the leader only for a moment, the leader still has the claim afterwards.
        """
        claim, self._claim = self._claim, None
        if claim is not None and (claim.sent_to is not None or claim.held is not None):
            self._unreleased.append(claim.id)

    def defer(self, claim: bytes, index: int) -> None:
        """Let other nodes use the lease until this node has applied ``index``, and then send the claim again."""
        if self._claim is not None and self._claim.id == claim:
            self._claim.deferred = index
            self._to_leader(LeaseReleased(type="node.defer", lease=claim))

    def touch(self) -> None:
        """Report to the leader that this node is using the lease, and which transaction is running."""
        if self._claim is not None:
            self._announce_holder(self._claim, busy=False)

    def _announce_holder(self, claim: LeaseClaim, *, busy: bool) -> None:
        who = self._lease.who()
        message = LeaseHeartbeat(
            type="node.touch", lease=claim.id, who=who or claim.who, busy=busy and who is not None
        )
        self._to_leader(message)

    def barrier(self, done: Callable[[int | None], None]) -> None:
        """Request the commit index (ReadIndex), and call ``done(index)`` once a quorum has confirmed the leader.

        ``done`` is not called while there is no leader, and receives None if this process stops hosting the node.
        """
        self._waiting_barriers.append(done)
        self._send_barriers()

    def leasing_barrier(self, done: Callable[[int | None], None]) -> None:
        """Do as :meth:`barrier` does, and ask for a read lease too."""
        self._read_lease.wanted = True
        self.barrier(done)

    def resend_requests(self) -> None:
        """Resend all pending requests after installing a snapshot, which may have skipped the entries with them.

        The database stores the outcomes, so applying a resent request returns the original outcome.
        """
        self._session += 1
        self._resend()

    def refresh(self) -> None:
        """Request the leader's commit index in the background, so that this node learns how stale its data is.

        No request is sent if a read barrier is already pending, since its answer serves the same purpose.
        """
        if not self._flying_barriers and not self._waiting_barriers:
            self.barrier(lambda _index: None)

    def abandon_barrier(self, done: Callable[[int | None], None]) -> None:
        """Cancel the read barrier with the callback ``done``, because the reader's deadline has passed."""
        for barriers in (self._waiting_barriers, self._flying_barriers):
            if done in barriers:
                barriers.remove(done)

    def _refuse_pending(self, why: str, reason: str) -> None:
        """Refuse the waiting callers, because this node has become "failed", "stopped", "suspect" or "stuck"."""
        if self._read_lease.end():
            self._to_leader(ReadLeaseReturned(type="node.lease_returned"))
        claim = self._claim
        if why in {"suspect", "stuck"} and claim is not None:
            self.release(claim.id)
        for attempt in self._requests.open():
            if why != "stuck" or not attempt.sent:
                self._requests.refuse(attempt, RequestRefused(why, reason))
        for opening in self._openings:
            opening.set(RequestRefused(why, reason))
        self._openings.clear()
        self.row_locks.refuse(RequestRefused(why, reason))
        self._claim = None
        if claim is not None:
            self._lease.refused(claim.id, why, reason)
        if why == "failed":
            self.leader.stop()
        elif why == "stopped":
            self.leader.row_locks.leave(self._address)
            barriers = [*self._waiting_barriers, *self._flying_barriers]
            self._waiting_barriers.clear()
            self._flying_barriers.clear()
            for done in barriers:
                done(None)

    # Events -----------------------------------------------------------------------------------------------

    def on_view(self, view: RaftView) -> None:
        """Handle a change of this member's role, term, leader or connections to other members."""
        before, self._view = self._view, view
        self.leader.on_view(view)
        moved = view.leader != before.leader or view.term != before.term
        session = view.leader in view.connected and view.leader not in before.connected
        if moved or session or (view.established and not before.established):
            self._session += 1
            if self._claim is not None and not self._lease.unsure():
                self._end_claim()
            self._resend()
            for claim in tuple(self._unreleased):
                self._release_lease(claim)  # through the host's call queue, so that queued COMMITs are sent first
            if view.leader is not None:
                self._to_leader(self.row_locks.on_leader(view.term))
        early, self._early = self._early, []
        for peer, message in early:
            with suppress(KeyError, TypeError, ValueError):  # one malformed message must not drop the later ones
                self._handlers[message["type"]](peer, message)
        self.leader.dispatch()

    def on_message(self, peer: str, message: ToLeader | FromLeader) -> None:
        if message["type"] == "node.submit":
            # An item that no node can decode must not enter the log, where it would stop all nodes permanently.
            check_item(ItemKind(message["kind"]), message["data"], message["id"], message.get("solo"))
            if not message.get("budget", 0.0) >= 0:  # written this way to reject NaN too
                raise ValueError("the time limit of a request must not be negative")
        self._handle(peer, message)

    def _handle(self, peer: str, message: ToLeader | FromLeader) -> None:
        handle = self._handlers[message["type"]]
        if "term" in message and self._view.role != "leader" and self._raft.view.role == "leader":
            # This member was elected in the present round of the loop, and `self.leader` has not been told yet, so it
            # would ignore the message. The sender would not repeat it. Keep the message for on_view().
            self._early.append((peer, message))
        else:
            handle(peer, message)

    @property
    def waits(self) -> bool:
        """Whether a request, lease claim or read barrier is pending, so that :meth:`tick` must be called often."""
        claim = self._claim
        return bool(
            self._requests
            or self._openings
            or self._waiting_barriers
            or self._flying_barriers
            or self.leader.sequencer
            or self.leader.row_locks.manager
            or self.row_locks.owners
            or (claim is not None and (claim.held is None or claim.deferred is not None))
        )

    def tick(self, _tick: Tick | None = None) -> None:
        """Handle deadlines and resends. Call this about every 50 ms while :attr:`waits` is true."""
        now = monotonic()
        self.leader.tick()
        self.row_locks.tick()
        if now - self._resent >= RESEND_INTERVAL_SECONDS:
            self._resend()
        self._send_barriers()
        claim = self._claim
        if claim is not None and claim.deferred is not None and self._applied.index >= claim.deferred:
            claim.sent_to = None
            self._send_claim()

    # To the leader ----------------------------------------------------------------------------------------

    def _to_leader(self, message: ToLeader) -> bool:
        leader = self._view.leader
        if leader is None or self._health.failed is not None:
            return False
        message["term"] = self._view.term
        if leader == self._address:
            if self._view.role != "leader":
                return False
            self._handle(self._address, message)
            return True
        return self._raft.send(leader, message)

    def _send_request(self, attempt: PendingRequest) -> None:
        """Send a request to the leader, unless it was already sent in the present session."""
        target = (self._view.leader or "", self._session)
        if self._view.leader is None or attempt.sent_to == target:
            return
        # Increment `sent` before reading `decided`. An author that stops waiting then either sees the count, or can
        # rely on the request never being sent.
        attempt.sent += 1
        if attempt.decided:
            attempt.sent -= 1
            return
        attempt.sent_to = target
        request = attempt.request
        kind, payload = request.item
        message = Submit(type="node.submit", id=request.id.to_bytes(), kind=kind, data=payload, solo=request.solo)
        message |= {"parts_left": request.parts_left, "lease": request.lease, "again": attempt.sent > 1}
        if request.access != ANY_TABLE:
            message["access"] = request.access
        message["budget"] = max(attempt.deadline - self._deadline_clock.now(), 0.0)
        if not self._to_leader(message):
            attempt.sent -= 1
            attempt.sent_to = None

    def _send_opening(self, opening: PendingItem) -> None:
        budget = max(opening.deadline - self._deadline_clock.now(), 0.0)
        kind = opening.kind
        self._to_leader(Submit(type="node.submit", id=b"", kind=kind, data=opening.origin, budget=budget))

    def _take_openings(self, origin: bytes) -> list[PendingItem]:
        taken = [opening for opening in self._openings if opening.origin == origin]
        self._openings = [opening for opening in self._openings if opening.origin != origin]
        return taken

    def _send_claim(self) -> None:
        claim = self._claim
        target = (self._view.leader or "", self._session)
        if claim is None or self._view.leader is None or claim.sent_to == target:
            return
        claim.sent_to = target
        claim.deferred = None
        who = self._lease.who()
        message = LeaseRequest(
            type="node.lease",
            lease=claim.id,
            who=who or claim.who,
            nowait=claim.nowait,
            held=None if who is None else claim.held,
        )
        if not self._to_leader(message) and self._claim is claim:
            claim.sent_to = None

    def _send_barriers(self) -> None:
        if self._flying_barriers or not self._waiting_barriers or self._view.leader is None:
            return
        self._flying_barriers, self._waiting_barriers = self._waiting_barriers, []
        self._barrier_number += 1
        self.staleness.request_sent()
        self._read_lease.begin_barrier(healthy=self._health.refusal() is None)
        self._request_barrier()

    def _request_barrier(self) -> None:
        self._barrier_sent = monotonic()
        self._barrier_session = self._session
        # Send Raft's own term: the view's may be older than a vote of this member.
        message = Barrier(type="node.barrier", number=self._barrier_number, raft_term=self._raft.term)
        if self._read_lease.asks:
            message["lease"] = True
        if not self._to_leader(message):
            self._complete_barriers(None)

    def _complete_barriers(self, index: int | None) -> None:
        landed, self._flying_barriers = self._flying_barriers, []
        if index is None:  # not confirmed: the readers wait for the next leader, or until the deadline
            self._waiting_barriers[:0] = landed
            return
        self.staleness.answered(index)
        for done in landed:
            done(index)
        self._send_barriers()

    def _resend(self) -> None:
        self._resent = monotonic()
        # Keep expired items: the leader refuses an item at the deadline, and a caller that waits slightly longer must
        # still receive the refusal.
        self._openings = [opening for opening in self._openings if not opening.decided]
        for opening in self._openings:
            if opening.deadline > self._deadline_clock.now():
                self._send_opening(opening)
        for attempt in self._requests.open():
            self._send_request(attempt)
        self._send_claim()
        if self._barrier_session != self._session:
            self._complete_barriers(None)
        elif self._flying_barriers and monotonic() - self._barrier_sent >= RESEND_INTERVAL_SECONDS:
            self._request_barrier()  # with the same number, so that a late answer still counts
        self._send_barriers()

    def answer(self, source: str, message: FromLeader) -> bool:
        """Send the leader's message to a member, which may be this one."""
        if source == self._address:
            self._handle(source, message)
            return True
        return self._raft.send(source, message)

    # From the leader --------------------------------------------------------------------------------------

    def _on_granted(self, peer: str, message: LeaseGranted) -> None:
        claim = self._claim
        index = message["index"]
        self.row_locks.has_locks = bool(message.get("has_locks"))
        if claim is None or claim.id != message["lease"]:
            self._to_leader(LeaseReleased(type="node.release", lease=message["lease"]))
        elif self._view.leader not in {peer, None}:
            pass  # the sender no longer leads, and the claim has already gone to the new leader
        elif self._lease.granted(claim.id, index, self._view.term):
            claim.held = index
        else:
            self._to_leader(LeaseReleased(type="node.release", lease=claim.id))

    def _on_wanted(self, _peer: str, message: LeaseWanted) -> None:
        claim = self._claim
        if claim is None or claim.id != message["lease"]:
            return
        if message.get("locks"):
            self._lease.lock_requested()
        # Only NOWAIT claims need an answer at once. Other claimants learn the holder from the next heartbeat.
        if self._lease.wanted_by_others(claim.id, float(message["run"])) and message.get("nowait", True):
            self._announce_holder(claim, busy=True)

    def _on_held(self, _peer: str, message: LeaseHeld) -> None:
        self._lease.held(str(message["who"]))

    def _on_refused(self, peer: str, message: Refused) -> None:
        refused = RequestRefused(message["reason"], message["text"])
        subject = message["subject"]
        claim = self._claim
        if claim is not None and claim.id == subject:
            self._claim = None
            self._lease.refused(subject, refused.reason, str(refused))
            return
        # The length tells what was refused. A PendingItem has 17 bytes: its kind and its 16-byte id. A request has
        # 24 bytes: its origin's 16-byte id and its 8-byte number.
        if len(subject) == 17:
            for opening in self._take_openings(subject[1:]):
                opening.set(refused)
        if len(subject) != 24:
            return
        # A request that was sent more than once may be in an earlier leader's log, so the author keeps waiting.
        for attempt in self._requests.find(RequestId(subject[:16], int.from_bytes(subject[16:], "big"))):
            if attempt.sent == 1 and peer == self._view.leader:
                self._requests.refuse(attempt, refused)

    def _on_barrier_ok(self, _peer: str, message: BarrierAnswer) -> None:
        if message["number"] == self._barrier_number:
            self._read_lease.on_answer(message)
            self._complete_barriers(message["index"])
