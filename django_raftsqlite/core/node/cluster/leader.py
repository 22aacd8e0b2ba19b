"""The leader's work: proposing log entries, granting the write lease, and refusing requests."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping

import msgpack

from ...common.clock import monotonic
from ...common.protocols import OLDEST
from ...common.timing import RECLAIM_SECONDS
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...sqlite.entry import Entry, Item, ItemKind, encode_entry
from ..messages.locks import ANY_TABLE, Access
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
    ReadLeaseReturned,
    Refused,
    Resent,
    RowsCall,
    RowsRenewal,
    Submit,
)
from ..rows.hints import HintFile
from ..telemetry.clocks import DeadlineClock, LogTime
from .health import Health
from .leader_locks import LeaderLocks
from .responsiveness import Responsiveness
from .sequencer import LOCK_TICK, Lease, QueuedItem, Refusal, Sequencer

IDLE_VERSIONS = 10_000
IDLE_MILLISECONDS = 3_600_000
"""The cluster forgets an origin once both IDLE_MILLISECONDS (an hour) and IDLE_VERSIONS commits have passed since the
origin's last request. This removes the origins of killed processes, which could not close their own."""
PARTS_IDLE_MILLISECONDS = 300_000
"""The parts of an unfinished large transaction are deleted this long after the last one arrived."""
SENDING_SECONDS = 1.0  # the longest gap between two parts of a large transaction that is still being sent


def waits_for_copies(members: Collection[str]) -> str:
    """Return the error message for writes that cannot commit until ``members`` have a copy of the database."""
    names = " and ".join(sorted(members))
    return (
        f"nothing can be committed before {names} {'has' if len(members) == 1 else 'have'} a copy of the database, "
        "which is being sent (raft status shows the progress)"
    )


def _protocol_item(protocol: int) -> Item:
    return Item(ItemKind.PROTOCOL, msgpack.packb([protocol]))


class Leader:
    """The component that orders writes and grants the write lease while this node leads, and is idle otherwise.

    A new leader does not know which node holds the lease. So it waits until the members have resent their claims and
    pending requests. Meanwhile it proposes COMMITs, but no autocommit writes, and grants no lease or row lock.
    Otherwise the rows that a transaction has read under the lease could change. The wait ends after RECLAIM_SECONDS
    at the latest, because safety does not depend on it.

    In a new cluster, or with an older release's data, the leader proposes and grants nothing before
    :meth:`begin_protocol` has put a current protocol version into the log.

    - ``view`` is kept up to date by :class:`~.leader_client.LeaderClient`.
    - ``answer(member, message)`` sends a message to a member, which may be this one.
    - ``may_propose()`` is false while new entries must wait.
    - ``stopped`` means that no more entries are proposed.
    - ``hurries`` means that this node needs the followers' digests, so they must learn of each commit at once.
    - ``health`` suspends proposals while this node is stuck.
    - ``disk_space_refusal`` returns the reason why there is no disk space for an item: see
      :meth:`~..disk_space.DiskSpace.refusal`.

    Owned by the loop thread.
    """

    def __init__(
        self,
        raft: RaftDriver,
        answer: Callable[[str, FromLeader], bool],
        health: Health,
        *,
        lease_timeout: float | None,
        deadline_clock: DeadlineClock,
        log_time: LogTime,
        hint_file: HintFile,
        may_propose: Callable[[], bool],
        applied_lineage: Callable[[], bytes],
        protocol_used: Callable[[], int],
    ) -> None:
        self._may_propose = may_propose
        self._protocol_used = protocol_used
        self._answer = answer
        self._deadline_clock = deadline_clock
        self._log_time = log_time
        self._raft = raft
        # The request ids in each proposed entry that is not committed yet, by log index. While there is such an
        # entry, new writes stay queued, and later share the next entry.
        self._in_flight: dict[int, list[bytes]] = {}
        self._time = 0  # the log time of the last entry proposed here, in milliseconds; it never decreases
        # For a large transaction that is arriving in parts: its lease's id, and the monotonic times of the first and
        # the latest part.
        self._sending: tuple[bytes, float, float] | None = None
        self._awaited_members: set[str] = set()  # the members that have yet to resend their claims and requests
        self._wait_until = 0.0  # when the leader stops waiting for them, in monotonic seconds
        self._revokes = lease_timeout is not None  # whether a silent holder loses the lease
        self._responsiveness = Responsiveness(raft)
        self.sequencer = Sequencer()
        self.row_locks = LeaderLocks(raft, self.sequencer, answer, hint_file, applied_lineage)
        self.view = RaftView("follower", 0, None, 0, 0, frozenset(), {})
        self.stopped = self.hurries = False
        self._health = health
        self.disk_space_refusal: Callable[[Item, Mapping[bytes, int], int], str | None] = lambda *_: None
        self._arrived = False  # whether a request was queued since the last dispatch()
        # For each member, the number of its latest read barrier that asked for a read lease.
        self._lease_requests: dict[str, int] = {}
        self._confirm_protocol: Callable[[], bool] = lambda: True
        self._first_protocol_term = 0  # the term in which this node has proposed its first protocol

    def on_view(self, view: RaftView) -> None:
        """Handle a change of this member's role, term or connections to other members."""
        before, self.view = self.view, view
        self.row_locks.on_view(view)
        if before.role == "leader" and (view.role != "leader" or view.term != before.term):
            self.sequencer.clear()
            self._in_flight.clear()
        if view.role == "leader":
            for gone in before.connected - view.connected:
                self._awaited_members.discard(gone)
                if self.sequencer.holder is not None and self.sequencer.holder.source == gone:
                    self._wait_for({gone})  # the holder may reconnect at once, with a transaction still running
                self.sequencer.forget_source(gone)
            if before.role != "leader" or view.term != before.term:
                self._awaited_members.clear()
                self._responsiveness.begin_term(view.last_index, monotonic())
                self._wait_for({*view.connected, view.leader or ""})

    def _wait_for(self, members: set[str]) -> None:
        self._awaited_members |= members
        self._wait_until = monotonic() + RECLAIM_SECONDS

    def on_events(self) -> None:
        """Serve the queued writes and lease claims if new ones have arrived. Call after each round of the event loop.

        Waiting for the end of the round lets the requests that arrived together share a log entry.
        """
        if self._arrived:
            self.dispatch()

    def on_committed(self, index: int) -> None:
        """Stop tracking the requests in the newly committed entry ``index``, and propose the next entry."""
        for request in self._in_flight.pop(index, ()):
            self.sequencer.settled(request)
        self.dispatch()

    def tick(self) -> None:
        """Refuse writes that have timed out, revoke the lease of a silent holder, and process the queue."""
        if self.view.role == "leader":
            for refusal in self.sequencer.expire(self._deadline_clock.now(), self._blocked):
                self._refuse(refusal)
            self._revoke_if_silent(monotonic())
            self._watch_parts()
            self.row_locks.tick()
            self.dispatch()
        else:
            self._log_time.now()  # keep the log time running, so that it does not jump when this node is elected

    def _revoke_if_silent(self, now: float) -> None:
        holder = self.sequencer.holder
        silence = self._responsiveness.watch(holder, now)
        if self._revokes and (refusal := self.sequencer.revoke(now, silence)) is not None:
            self._refuse(refusal)

    def _watch_parts(self) -> None:
        """Record that the lease holder is still sending a large transaction, if one of its parts is in transit.

        On a slow link, a long gap between two parts would otherwise look like the end of the sending.
        """
        holder = self.sequencer.holder
        sending = self._sending
        view = self._raft.view
        if holder is not None and sending is not None and sending[0] == holder.id:
            replicating = min(view.commit_index, view.match.get(holder.source, view.last_index)) < view.last_index
            if replicating or self._raft.receiving(holder.source) < SENDING_SECONDS:
                self._on_part(holder.id)

    def _lags(self, claim: Lease) -> bool:
        """Return whether the grant of the lease to ``claim`` must be postponed.

        Either the claiming node lags behind the log, or transactions with row locks, which had to wait for the
        previous holder, are getting a moment to finish.
        """
        return self.row_locks.manager.is_catching_up or self._responsiveness.lags(claim, monotonic())

    def _blocked(self) -> str | None:
        """Return the reason why no write can enter the log, or None."""
        lacking = self._raft.view.awaits_copies  # awaits_copies changes without a call of on_view
        if lacking:
            return waits_for_copies(lacking)
        if self._health.stuck is not None:
            return f"the leader is stuck: {self._health.stuck}"
        if not self._log_time.known:
            return "the leader has not learned the cluster's time since its machine started"
        return None if self.view.established else "the leader has not committed the first entry of its term yet"

    def stop(self) -> None:
        """Stop proposing entries and drop the queue, because this node has failed."""
        self.stopped = True
        self.sequencer.clear()

    def begin_archive(self, name: bytes) -> None:
        """As the leader, propose an entry that starts archiving the log under the 16-byte ``name``.

        The entry has no effect if the log already has an archive.
        """
        self._submit_if_leading(b"begin archive", Item(ItemKind.BEGIN_ARCHIVE, name))

    def leave_archive(self, former: bytes, name: bytes, last: int) -> None:
        """As the leader, propose to archive the log under ``name`` from now on, instead of under ``former``.

        This is needed when another cluster has also written to the archive ``former``, after the log index ``last``.
        """
        item = Item(ItemKind.LEAVE_ARCHIVE, former + name + last.to_bytes(8, "big"))
        self._submit_if_leading(b"begin archive", item)

    def tick_locks(self) -> None:
        """As the leader, propose an extra log entry so that locks can expire in an idle cluster.

        The clock by which locks expire advances only when an entry is applied. Any entry would do, so this one is the
        routine cleanup of :meth:`expire_parts`.
        """
        self.expire_parts(LOCK_TICK)

    def expire_parts(self, request: bytes = b"expire parts") -> None:
        """As the leader, propose to remove the stored parts of large transactions whose authors stopped sending."""
        item = Item(ItemKind.EXPIRE_PARTS, msgpack.packb([PARTS_IDLE_MILLISECONDS]))
        self._submit_if_leading(request, item)

    def expire_origins(self) -> None:
        """As the leader, propose to forget the writing processes (origins) that have stopped sending requests.

        An origin is closed only after both a long time and many commits have passed since its last request.
        """
        item = Item(ItemKind.EXPIRE_ORIGINS, msgpack.packb([IDLE_VERSIONS, IDLE_MILLISECONDS]))
        self._submit_if_leading(b"expire", item)

    def use_protocol(self, protocol: int, confirm: Callable[[], bool]) -> None:
        """As the leader, propose that the cluster switch to this protocol version.

        ``confirm`` is called just before the entry is proposed, and returns whether all members support the version.
        """
        self._confirm_protocol = confirm
        self._submit(b"protocol", _protocol_item(protocol))

    @property
    def is_new(self) -> bool:
        """Whether the leader may still wait for members to resend their requests.

        That is so for RECLAIM_SECONDS after its election, and again after the lease's holder has disconnected.
        """
        return monotonic() < self._wait_until

    @property
    def needs_protocol(self) -> bool:
        """Whether :meth:`begin_protocol` must come before any other entry.

        This is so while the cluster uses a protocol version below OLDEST, whose entries this release can replay but
        does not write.
        """
        return self._protocol_used() < OLDEST and self._first_protocol_term != self.view.term

    def begin_protocol(self, protocol: int) -> bool:
        """As the leader, propose this protocol version ahead of all that is queued. Return False if it cannot now."""
        if not self._is_active or self._health.stuck is not None or not self._may_propose():
            return False
        write = QueuedItem(b"first protocol", _protocol_item(protocol), False, "", float("inf"))
        if not self._append(self.row_locks.judge([write], self._raft.last_index + 1), [write], solo=False):
            return False
        self._first_protocol_term = self.view.term
        return True

    def use_sqlite(self, build: str, moving: bool) -> None:
        """As the leader, propose to make ``build`` the reference SQLite; see :class:`~...sqlite.tables.Reference`."""
        payload: bytes = msgpack.packb([build, moving])
        self._submit(payload, Item(ItemKind.REFERENCE, payload))

    def _submit_if_leading(self, request: bytes, item: Item) -> None:
        if self.view.role == "leader" and self.view.established:
            self._submit(request, item)

    def _submit(self, request: bytes, item: Item) -> None:
        """Queue an item of the leader's own, unless one with the id ``request`` is under way."""
        self.sequencer.submit(QueuedItem(request, item, False, "", float("inf")))
        self.dispatch()

    def long_commit(self) -> tuple[float, str] | None:
        """As the leader, return for how many seconds the lease holder has been sending a large transaction.

        The result is a pair of the seconds and the holder's description, or None if no such transaction is being
        sent.
        """
        holder = self.sequencer.holder
        sending = self._sending
        now = monotonic()
        if holder is None or sending is None or sending[0] != holder.id or now - sending[2] > SENDING_SECONDS:
            return None
        return now - sending[1], holder.who

    def dispatch(self) -> None:
        """Propose the next entry, grant row locks and the lease, and notify its holder of waiting requests."""
        self._arrived = False
        if not self._is_active or self.needs_protocol:
            return
        waits = self._follow_lease()
        if self.sequencer or self.sequencer.holder:
            self._propose(commits_alone=waits)
            self._pass_lease(grants=not waits)
        self.row_locks.send_answers()

    @property
    def _is_active(self) -> bool:
        return self.view.role == "leader" and self.view.established and not self.stopped and self._log_time.known

    def _follow_lease(self) -> bool:
        """Tell the lock manager whether it may grant. Return whether this leader still waits for the members."""
        waits = self.is_new and bool(self._awaited_members or self.row_locks.awaits_reports)
        self.row_locks.follow_lease(may_grant=not waits)
        return waits

    def _propose(self, *, commits_alone: bool) -> None:
        """Propose the next queued writes, unless an earlier entry is still uncommitted.

        With ``commits_alone``, autocommit writes stay queued.
        """
        while True:
            self.sequencer.pass_over(self._lags)
            self.row_locks.store_counters()
            if self._in_flight or self._health.stuck is not None or not self._may_propose():
                return
            batch, solo = self.sequencer.next_batch(commits_alone=commits_alone)
            if not batch:
                return
            batch = [write for write in batch if self._may_enter(write)]
            items = self.row_locks.judge(batch, self._raft.last_index + 1)
            # A solo write needs an entry to itself. Any id counters that judge() has put before it get their own.
            for entry, alone in [(items[:-1], False), (items[-1:], True)] if solo else [(items, False)]:
                if entry and not self._append(entry, batch, solo=alone):
                    return  # leadership is lost: the next view shows that, and every node resends its requests
            self._follow_lease()

    def _append(self, items: list[Item], batch: list[QueuedItem], *, solo: bool) -> bool:
        """Propose one entry with ``items``, made from ``batch``. Return False if this node no longer leads."""
        self._time = max(self._time, self._log_time.now())
        wall = time.time_ns() // 1_000_000
        place = self._raft.propose(encode_entry(Entry(self._time, tuple(items), solo, wall)))
        if place is None:
            return False
        # An item without a payload is the lock manager's placeholder, which judge() has already settled.
        self._in_flight[place[0]] = [write.request for write in batch if write.item.payload]
        self._responsiveness.proposed(place[0], monotonic())
        for source in self.view.connected if self.hurries else {write.source for write in batch}:
            self._raft.awaited_by(source)
        return True

    def _pass_lease(self, *, grants: bool) -> None:
        # A leader that was suspended may have been deposed meanwhile, and must not grant the new leader's lease.
        grants = grants and self.sequencer.lease_is_next and self._raft.has_quorum_contact
        while grants and (lease := self.sequencer.next_grant(monotonic())) is not None:
            self._follow_lease()
            self._send_grant(lease)
        self._recall_lease()

    def _send_grant(self, lease: Lease) -> None:
        message = LeaseGranted(type="node.granted", lease=lease.id, index=self._raft.last_index)
        if self.row_locks.manager.table.holders:
            message["has_locks"] = True
        self._raft.awaited_by(lease.source)
        if not self._answer(lease.source, message):
            self.sequencer.release(lease.id)

    def _may_enter(self, write: QueuedItem) -> bool:
        """Return False for a switch to a protocol version that not all members support any more, and drop it."""
        if write.item.kind is not ItemKind.PROTOCOL or self._confirm_protocol():
            return True
        self.sequencer.settled(write.request)
        return False

    def _recall_lease(self) -> None:
        """Tell the lease's holder that other requests wait, unless it knows, and tell the claimants who holds it."""
        holder = self.sequencer.wanted(monotonic())
        if holder is not None:
            run = holder.run(monotonic())
            nowait = any(waiting.nowait for waiting in self.sequencer.waiting())
            message = LeaseWanted(type="node.wanted", lease=holder.id, run=run, nowait=nowait)
            self._answer(holder.source, message | {"locks": True} if holder.urged else message)
            self._announce_holder(holder)

    def _announce_holder(self, holder: Lease) -> None:
        for waiting in self.sequencer.waiting():
            self._answer(waiting.source, LeaseHeld(type="node.held", who=holder.who))

    def _refuse(self, refusal: Refusal) -> None:
        if refusal.source:
            self._answer(
                refusal.source,
                Refused(type="node.refused", subject=refusal.subject, reason=refusal.reason, text=refusal.text),
            )

    def on_submit(self, peer: str, message: Submit) -> None:
        """Handle a member's request to put an item into the log: queue the item, or refuse it."""
        if self.view.role != "leader" or message["term"] != self.view.term:
            # The sender resends the request on learning of the leader. A request addressed to an earlier term of this
            # member may since have been settled under another leader, which may have closed the origin and so erased
            # all record of the request.
            return
        kind = ItemKind(message["kind"])
        item = Item(kind, message["data"])
        if kind is ItemKind.CLOSE_ORIGIN:
            self.sequencer.submit(QueuedItem(bytes([kind]) + item.payload, item, False, "", float("inf")))
            self._arrived = True
            return
        deadline = self._deadline_clock.now() + message["budget"]
        if kind in {ItemKind.OPEN_ORIGIN, ItemKind.VERIFY, ItemKind.CLAIM_BACKUP}:
            self.sequencer.submit(QueuedItem(bytes([kind]) + item.payload, item, False, peer, deadline))
            self._arrived = True
            return
        access = None if kind in {ItemKind.PART, ItemKind.LOCK} else Access.decode(message.get("access", ANY_TABLE))
        write = QueuedItem(message["id"], item, message["solo"], peer, deadline, access)
        # A resent request may already be committed, so it is never refused.
        new = not message["again"] and write.request not in self.sequencer.known
        if new and (why := self.disk_space_refusal(item, self.sequencer.known, message["parts_left"])) is not None:
            self._refuse(Refusal(peer, write.request, "full", why))
            return
        is_direct = kind is ItemKind.TRANSACTION and message["lease"] is None
        if new and is_direct and access and not access.owner and not self.row_locks.manager.admits(access):
            # The write may touch rows that a transaction has locked. Refusing it now saves the log entry in which
            # LeaderLocks.judge() would record the refusal.
            self._refuse(Refusal(peer, write.request, "row locks", ""))
            return
        if message["lease"] is None:
            self.sequencer.submit(write)
        else:
            self._submit_under_lease(message["lease"], write, again=message["again"])
        self._arrived = True

    def _submit_under_lease(self, lease: bytes, write: QueuedItem, *, again: bool) -> None:
        if write.item.kind is ItemKind.PART:
            self._on_part(lease)
        elif self._sending is not None and self._sending[0] == lease:
            self._sending = None
        holder = self.sequencer.holder
        if holder is not None and holder.id == lease:
            holder.active = monotonic()
        refusal = self.sequencer.commit(lease, write, again=again)
        if refusal is not None:
            self._refuse(refusal)

    def _on_part(self, lease: bytes) -> None:
        now = monotonic()
        first = self._sending[1] if self._sending is not None and self._sending[0] == lease else now
        self._sending = lease, first, now

    def on_lease(self, peer: str, message: LeaseRequest) -> None:
        """Handle a member's claim on the write lease."""
        if self.view.role != "leader":
            return
        claim = Lease(
            message["lease"], peer, message["who"], message["nowait"], held=message.get("held"), claimed=monotonic()
        )
        if (holder := self.sequencer.holder) is not None and holder.id == claim.id:
            # The holder has missed heartbeats, and has forgotten the grant and the notices about waiting requests.
            if self._raft.has_quorum_contact:
                holder.reset_notices()
                self._send_grant(holder)
            else:
                # This leader may have been deposed, and must not grant. request_lease() below queues the claim again.
                self.sequencer.release(holder.id)
        refusal = self.sequencer.request_lease(claim)
        if refusal is not None:
            self._refuse(refusal)
        holder = self.sequencer.holder
        if holder is not None and holder.notified and holder.source != peer:
            self._answer(peer, LeaseHeld(type="node.held", who=holder.who))
        self.dispatch()

    def on_resent(self, peer: str, message: Resent) -> None:
        """Record that a member has resent its pending requests and lease claims, which a new leader waits for."""
        if self.view.role == "leader" and message["term"] == self.view.term:
            self._awaited_members.discard(peer)
            self.row_locks.on_owners(peer, message)
            self.dispatch()

    def on_row_locks(self, peer: str, message: RowsCall | RowsRenewal) -> None:
        """Handle a member's request to the lock manager, or a renewal."""
        if self.view.role == "leader" and message["term"] == self.view.term:
            if message["type"] == "node.rows_call":
                self.row_locks.on_call(peer, message)
            else:
                self.row_locks.on_renewal(peer, message)
            self.dispatch()

    def on_release(self, _peer: str, message: LeaseReleased) -> None:
        """Handle a member's release of the lease, or the withdrawal of a claim."""
        self.sequencer.release(message["lease"])
        self.dispatch()

    def on_defer(self, _peer: str, message: LeaseReleased) -> None:
        """Take the lease back from a holder that reports that it must first apply more of the log."""
        self.sequencer.defer(message["lease"])
        self.dispatch()

    def on_touch(self, _peer: str, message: LeaseHeartbeat) -> None:
        """Handle the lease holder's heartbeat.

        If the holder is running a transaction, refuse the claims that asked not to wait for the lease (NOWAIT).
        """
        if not self.sequencer.touch(message["lease"], message["who"], monotonic()):
            return
        if message["busy"]:
            for refusal in self.sequencer.busy():
                self._refuse(refusal)
        if self.sequencer.holder is not None:
            self._announce_holder(self.sequencer.holder)

    def on_barrier(self, peer: str, message: Barrier) -> None:
        """Answer a read barrier with the commit index once a quorum confirms this leader, or with None.

        The same confirmation lets the leader grant a read lease, if the barrier asks for one.
        """
        number = message["number"]
        term = message.get("raft_term")
        if message.get("lease"):
            self._lease_requests[peer] = number

        def answer(index: int | None) -> None:
            reply = BarrierAnswer(type="node.barrier_ok", number=number, index=index)
            asks = index is not None and self._lease_requests.get(peer) == number
            if asks and (lease := self._raft.grant_read_lease(peer, message["raft_term"])) is not None:
                reply["lease"] = lease
            self._raft.awaited_by(peer)
            self._answer(peer, reply)

        if self.view.role != "leader":
            answer(None)
        elif term is not None and (index := self._raft.index_confirmed_by(peer, term)) is not None:
            answer(index)
        else:
            self._raft.read_index(answer)

    def on_read_lease_returned(self, peer: str, _message: ReadLeaseReturned) -> None:
        """Handle a member's notice that it has given up its read lease.

        The member would also ignore a lease that it has asked for and not yet received, so that request is dropped.
        """
        self._lease_requests.pop(peer, None)
        self._raft.release_read_lease(peer)
