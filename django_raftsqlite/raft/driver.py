"""The thread of one member: an asyncio loop around a Replica, its log and its sessions."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Any

import msgpack

from ..common import files
from .config import RaftConfig, RaftView
from .delivery import Delivery, Listener
from .engine.consensus import payload_of
from .engine.filter import ProtocolViolation
from .member.admission import CLUSTER
from .member.bootstrap import check_decision, check_members, note_unlogged
from .member.installation import REPLACED
from .member.replica import Replica
from .members import ChangeRefused, Member, Members
from .net.certificates import Certificates
from .net.handshake import Difference, Facts, Hello, Identity
from .net.history import FACT, committed, log_end, marks, parting
from .net.session import PeerFault
from .net.transport import Transport
from .storage.log import FLAT_SINCE, LogFault, RaftLog, StateMismatch
from .storage.motions import SINCE as MOTIONS_SINCE
from .storage.motions import Motion, Step, Verdict, verdicts
from .thread import LoopThread, lower_switch_interval

logger = logging.getLogger("django_raftsqlite.raft")

_RESCHEDULE_MARGIN_SECONDS = 0.001
"""Seconds by which a tick must be due before the timer's time for that to be set again."""


class RaftDriver:
    """One member of a group, alive between :meth:`start` and :meth:`stop`.

    One thread runs one asyncio loop, which owns the Replica, the log and all sessions. Any thread may use ``start``,
    ``stop``, ``call``, ``leave``, ``loop``, ``term`` and ``distance`` (:attr:`Replica.distance` at the latest tick).
    Everything else is for code on the loop, which must not block it: a loop that stands still for an election timeout
    costs its member the leadership.

    ``listener`` is told what happens. ``facts`` are sent in each handshake; see :class:`~.net.handshake.Identity`.

    ``applied`` None means that the state machine's file is not to be relied on; the member then starts halted
    (:meth:`halt`). It also does if the log shows that file and log do not match (``mismatch`` has the reason), unless
    it is alone.

    After a fault of the log or of a callback, the role is "failed": sessions, listener and log are closed, nothing is
    acknowledged any more, and the loop runs until :meth:`stop`. The same happens to a member that was removed
    (``removed`` has the reason). A group of one opens no port unless the settings contain a secret or certificates.
    """

    def __init__(
        self,
        config: RaftConfig,
        listener: Listener,
        *,
        applied: int | None,
        applied_term: int | None = None,
        facts: Mapping[str, str] | None = None,
        name: str = "",
    ) -> None:
        self._listener = listener
        self.config = config
        self._applied = applied
        self._applied_term = applied_term
        self._facts = Facts(facts or {}, {FACT: lambda: "" if self._log is None else marks(self._log)})
        self._supported = config.protocols[0]
        self._thread = LoopThread(f"raftsqlite {name or config.address}", self)
        self._log: RaftLog | None = None
        self._replica: Replica | None = None
        self._transport: Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._due, self._stalled = 0.0, -inf
        self._delivery = Delivery(listener)
        self._settle_wanted = self._request_sender = self._lingers = False
        self._stopping = False
        self._truncate_at = 0
        self.distance = 0.0
        self._failed: RaftView | None = None
        self.mismatch: str | None = None
        self.removed: str | None = None
        self._followed: object = None
        self._closing_transport: asyncio.Task[None] | None = None
        self._announced_view: tuple[Any, ...] | None = None
        self._changed = asyncio.Event()

    # Any thread

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The thread's loop, for other things that belong on it; they must be closed before :meth:`stop`."""
        return self._thread.loop

    def start(self) -> None:
        """Open the log, listen, and return when the loop runs.

        Raises OSError (the port or a file cannot be had, or TLS files not be used), LogFault (the log cannot be
        used) or ValueError (the settings do not fit the log); nothing is left behind then.
        """
        self._thread.start()

    def stop(self, *, timeout: float, hand_over: bool = True) -> None:
        """Give leadership away if possible, close everything, end the thread. Idempotent.

        ``timeout`` (seconds) bounds the wait for another leader; what waits in callbacks is not interrupted. Not to
        be called from the loop's thread.
        """
        self._thread.stop(lambda: self._hand_over(timeout if hand_over else 0.0))

    def call(self, fn: Callable[..., object], *args: Any) -> bool:
        """Run ``fn(*args)`` on the loop soon, in the order of the calls. Returns False if there is no loop."""
        return self._thread.call(fn, *args)

    def leave(self, fn: Callable[..., object], *args: Any) -> bool:
        """As :meth:`call`, and in order with it, for what has to wait for the entry under way, if there is one.

        Then it is run before that entry is handed on, with the acknowledgement that commits it or any other event:
        the loop need not be woken for it. With no entry under way it is the same as :meth:`call`.
        """
        return self._thread.leave(fn, *args)

    # Loop thread

    @property
    def view(self) -> RaftView:
        """This member's place in the group now."""
        if self._failed is not None:
            return self._failed
        assert self._replica is not None
        return self._replica.view

    @property
    def term(self) -> int:
        """Return the newest term that this member has heard of, even before ``on_view`` reports it. Any thread."""
        replica = self._replica
        return 0 if replica is None else replica.term

    def propose(self, payload: bytes) -> tuple[int, int] | None:
        """Append an entry if this member leads: its (index, term), otherwise None.

        It is committed when ``on_commit`` gets this index with this term; if the index comes with another term it
        never will be. Raises ValueError for a payload that is empty or above MAX_ENTRY.
        """
        if self._replica is None or self._failed is not None or self._stopping:
            return None
        try:
            place = self._replica.propose(payload)
        except LogFault as fault:
            self._fail(str(fault))
            return None
        if place is not None:
            self._want_settle()
        return place

    def move(self, step: Step, subject: int, payload: bytes) -> None:
        """Append a motion about the entry ``subject``, if this member leads."""
        self._with_replica(lambda replica: replica.move(step, subject, payload))
        self._want_settle()

    @property
    def motions(self) -> Sequence[Motion]:
        """The motions in the log, committed or not."""
        return () if self._log is None else self._log.motions

    def verdicts(self) -> dict[int, Verdict] | None:
        """Return what the motions on this member's disk say; None if the log cannot be relied on."""
        log, replica = self._log, self._replica
        if log is None or replica is None or log.fault is not None:
            return None
        return verdicts(log.motions, min(replica.commit_index, log.durable_index)) if log.motions else {}

    def members_since(self, index: int) -> set[Member]:
        """Return everybody who has been a member since an entry was written."""
        assert self._log is not None
        return {member for members in self._log.members_since(index) for member in members}

    @property
    def member_id(self) -> bytes:
        """See :attr:`RaftLog.member_id`."""
        assert self._log is not None
        return self._log.member_id

    @property
    def found_index(self) -> int:
        """The index at which the log ended when this process opened it."""
        assert self._log is not None
        return self._log.found_index

    @property
    def replaced_index(self) -> int:
        """The index up to which a file that was replaced as unreliable may have been applied."""
        assert self._log is not None
        return int(self._log.get_meta(REPLACED) or 0)

    def awaited_by(self, peer: str) -> None:
        """As the leader, send a peer the present entries and their commit without delay: somebody waits there."""
        if peer != self.config.address:
            self._routinely(lambda replica: replica.awaited_by(peer))

    def read_index(self, done: Callable[[int | None], None]) -> None:
        """Ask for an index such that a state that has applied it has all that was committed before this call.

        ``done(None)`` when this member does not lead, or stops to before a quorum confirmed it (ReadIndex, Raft
        thesis section 6.4). Never calls back at once.
        """
        answer = self._delivery.read(done)
        if self._replica is None or self._failed is not None or self._stopping:
            answer(None)
        else:
            try:
                self._replica.read_index(answer)
            except LogFault as fault:
                self._fail(str(fault))
        self._want_settle()

    def send(self, peer: str, message: dict[str, Any]) -> bool:
        """Send an application message; its ``type`` starts with "node.". False when the peer has no session.

        At most once and in order; True promises nothing.
        """
        if not str(message.get("type")).startswith("node."):
            raise ValueError(f"an application message has a type of its own, not {message.get('type')!r}")
        if self._transport is None or self._failed is not None:
            return False
        self._transport.cork()
        self._want_settle()
        return self._transport.send(peer, message)

    def receiving(self, peer: str) -> float:
        """Return the seconds since bytes of a peer arrived that did not complete a message; infinite if none did."""
        return inf if self._transport is None else self._transport.receiving(peer)

    def compact(self, index: int) -> None:
        """Let the log begin at ``index``, from tick to tick. The state after it is on the disk for good."""
        self._truncate_at = max(self._truncate_at, index)

    @property
    def log_bytes(self) -> int:
        """Return the size of the log's entries on disk; 0 if the log is closed."""
        return self._query_log(lambda log: log.used_bytes, 0)

    @property
    def newest_payload(self) -> int:
        """See :attr:`RaftLog.newest_payload`; a number beyond all entries if the log is closed."""
        return self._query_log(lambda log: log.newest_payload, 2**62)

    def index_beyond(self, size: int) -> int:
        """See :meth:`RaftLog.index_beyond`; 0 if the log is closed."""
        return self._query_log(lambda log: log.index_beyond(size), 0)

    def entries(self, first: int, last: int, size: int) -> list[tuple[int, int, bytes]]:
        """Entries from ``first`` up to ``last`` as (index, term, payload), at least one if there is one, of about
        ``size`` bytes at most; what is committed is the same on all members. Those that were cut are left out.
        """
        found: list[tuple[int, int, bytes]] = []

        def read(log: RaftLog) -> int:
            if first <= min(last, log.last_index):
                for command, index, term in log.batch(max(first, log.first_index), size, last - first + 1):
                    found.append((index, term, payload_of(command)))
            return len(found)

        self._query_log(read, 0)
        return [entry for entry in found if first <= entry[0] <= last]

    def _query_log(self, question: Callable[[RaftLog], int], otherwise: int) -> int:
        if self._log is None or self._log.fault is not None:
            return otherwise
        try:
            return question(self._log)
        except LogFault as fault:
            self._fail(str(fault))
            return otherwise

    @property
    def handed_over(self) -> int:
        """Entries up to this index were given to ``on_commit``, or are part of a snapshot that was installed."""
        return self._applied or 0 if self._replica is None else self._replica.applied

    def halt(self) -> None:
        """See :meth:`Installation.halt`."""
        self._with_replica(lambda replica: replica.installation.halt())

    @property
    def halted(self) -> bool:
        """Whether nothing is handed over before a snapshot is installed."""
        return self._replica is not None and self._replica.installation.halted

    @property
    def installable_from(self) -> int:
        """The least index at which a snapshot is of use."""
        return self.handed_over + 1 if self._replica is None else self._replica.installation.least

    def begin_install(self, index: int, term: int, members: bytes) -> bool:
        """See :meth:`Installation.begin`; after True, :meth:`installed` or :meth:`install_failed` is to follow.

        ``members`` is what :meth:`members_at` gave where the snapshot comes from, and then :meth:`terms_at`, if it
        is a version that knows it. Raises ValueError.
        """
        at, _, data = members.partition(b" ")
        unpacker = msgpack.Unpacker()
        unpacker.feed(data)
        unpacker.skip()
        known = Members.decode(int(at), data[: unpacker.tell()])
        log = self._log
        if log is not None and log.fault is None and log.expect_milestones(data[unpacker.tell() :], index):
            # The member that sends it had no log yet when its session began. The next handshake says what is wrong.
            if self._replica is not None:
                self._replica.membership.sessions_stale = self._replica.eventful = True
            return False
        begun: list[bool] = []
        self._with_replica(lambda replica: begun.append(replica.installation.begin(index, term, known)))
        return begun == [True]

    def members_at(self, index: int) -> bytes:
        """Return the members at an entry, for :meth:`begin_install` elsewhere; empty if this log does not know."""
        members = Members.none() if self._log is None else self._log.members_at(index)
        return b"%d " % members.index + members.encode() if members.index else b""

    def terms_at(self, index: int) -> bytes:
        """Return how terms began up to an entry, for :meth:`begin_install` elsewhere.

        Whoever begins with a copy of the database has none of these entries, and must still know other histories.
        """
        known = [] if self._log is None else self._log.milestones.all
        packed: bytes = msgpack.packb([each for each in known if each[0] <= index])
        return packed

    def change_members(self, make: Callable[[Members], Members], *, request: bytes) -> int:
        """As the leader, change who the members are; the index of the entry that says so. See
        :meth:`Membership.change`.

        It is done when that index is committed with this term. Raises ChangeRefused.
        """
        if self._replica is None or self._failed is not None or self._stopping:
            raise ChangeRefused("this node does not lead the cluster", passing=True)
        self._replica.eventful = True
        try:
            index = self._replica.membership.change(make, request=request)
        except LogFault as fault:
            self._fail(str(fault))
            raise ChangeRefused(str(fault)) from fault
        self._want_settle()
        return index

    def meet(self, named: frozenset[str], *, found: bool, search: str | None) -> None:
        """See :meth:`Membership.meet`."""
        self._with_replica(lambda replica: replica.membership.meet(named, found=found, search=search))
        self._want_settle()

    def transfer(self, to: str | None) -> None:
        """As the leader, have another voter take over, the most suitable one if none is named. Whether it does shows
        in the view."""
        self._with_replica(lambda replica: replica.handover.begin(to))
        self._want_settle()

    @property
    def certificates(self) -> Certificates | None:
        """The certificate in use; None without TLS."""
        transport = self._transport
        return None if transport is None or transport.tls_server is None else transport.certificates

    @property
    def must_truncate(self) -> bool:
        """See :attr:`Membership.must_truncate`."""
        return self._replica is not None and self._failed is None and self._replica.membership.must_truncate

    def note_unlogged(self, index: int) -> None:
        """See :func:`note_unlogged`."""
        self._with_replica(lambda replica: note_unlogged(replica.log, index))

    def installed(self, index: int, term: int) -> None:
        """See :meth:`Installation.done`."""
        self._with_replica(lambda replica: replica.installation.done(index, term))
        self._want_settle()

    def install_failed(self) -> None:
        """See :meth:`Installation.failed`."""
        self._with_replica(lambda replica: replica.installation.failed())
        self._want_settle()

    def expect_protocol(self, protocol: int) -> None:
        """As the leader, admit nobody until the group uses this version of the protocol."""
        if protocol > self._supported:
            self._with_replica(Replica.expect_protocol)

    def require_protocol(self, protocol: int) -> None:
        """The group uses this version of the protocol from now on: nobody is let in who does not speak it."""
        if protocol > self._supported:
            self._supported = protocol
            if self._transport is not None:
                self._transport.require_protocol(protocol)
            self._with_replica(lambda replica: replica.require_protocol(protocol))
            self._with_replica(self._use_flat_file)

    def _use_flat_file(self, replica: Replica) -> None:
        if self._supported >= FLAT_SINCE and self.config.durable:
            try:
                replica.log.use_flat_file()
            except OSError as error:
                logger.warning("Writes are a little slower until this node is restarted: %s", error)

    def prefer(self, willing: frozenset[str]) -> None:
        """Which peers are known to be not reluctant: leadership is handed to one of them, if possible."""
        self._routinely(lambda replica: replica.handover.prefer(willing))

    def allow_promotion(self, peers: frozenset[str]) -> None:
        """See :meth:`Membership.allow_promotion`."""
        self._routinely(lambda replica: replica.membership.allow_promotion(peers))

    def set_stuck(self, index: int) -> None:
        """See :meth:`Installation.set_stuck`."""
        self._with_replica(lambda replica: replica.installation.set_stuck(index))

    @property
    def leader_silent(self) -> bool:
        """Whether the leader, or a leader's quorum, was not heard for an election timeout in which this loop ran."""
        now, replica = self.loop.time(), self._replica
        stalled = now - self._due > self.config.heartbeat or now - self._stalled < self.config.election_timeout
        return replica is not None and not (stalled or replica.leader_alive)

    @property
    def has_quorum_contact(self) -> bool:
        """Whether this member leads and heard of a quorum so lately that hardly another one has been elected (Raft
        thesis section 4.2.3). No proof: nothing is safe because of it. Loop thread."""
        replica = self._replica
        return replica is not None and self._failed is None and replica.has_quorum_contact

    @property
    def yielding(self) -> bool:
        """A reluctant leader is about to hand over: for a moment nothing new should be proposed."""
        return self._replica is not None and self._failed is None and self._replica.handover.yielding

    def fail(self, reason: str) -> None:
        """Stop this member because the layer above cannot continue, as after a fault of the log."""
        self._fail(reason)

    # Life cycle (thread.Owner)

    async def on_start(self) -> None:
        config = self.config
        files.make_folder(config.log.parent, config.mode)
        self._log = log = RaftLog(config.log, mode=config.mode, durable=config.durable)
        log.synced = self._listener.on_sync
        check_members(config, log)
        check_decision(log, self._applied)
        if log.had_motions:
            self._supported = max(self._supported, MOTIONS_SINCE)
        if config.listens:
            lower_switch_interval()
            self._transport = Transport(config, self._identity(log, frozenset(config.others), fresh=True), self)
        try:
            self._replica = self._make_replica(log, self._applied)
        except StateMismatch as mismatch:
            if not config.others and not config.seeks and log.members.voters <= {config.address}:
                raise
            self.mismatch = str(mismatch)
            self._replica = self._make_replica(log, None)
        self._use_flat_file(self._replica)
        self.removed = self._replica.admission.removed
        self._follow_contacts()
        if self._transport is not None:
            await self._transport.start()
        self._due = self.loop.time()
        self._tick()

    def _make_replica(self, log: RaftLog, applied: int | None) -> Replica:
        return Replica(
            self.config,
            log,
            send=self._transport.send if self._transport is not None else _nowhere,
            on_commit=self._delivery.entry,
            applied=applied,
            applied_term=self._applied_term,
            room=self._listener.room,
            linger=self.config.linger,
            receiving=self.receiving,
        )

    def _identity(self, log: RaftLog, others: frozenset[str], *, fresh: bool) -> Identity:
        config = self.config
        return Identity(
            address=config.address,
            others=others,
            cluster=log.get_meta(CLUSTER) or b"",
            secret=config.secret,
            protocols=(max(config.protocols[0], self._supported), config.protocols[1]),
            tls=config.certificate is not None,
            facts=self._facts,
            compare=self._differences,
            excluded_at=lambda address: 0 if self._replica is None else self._replica.membership.excluded_at(address),
            member=log.member_id,
            fresh=fresh,
            second_secret=config.second_secret,
        )

    def _differences(self, here: Hello, there: Hello) -> Iterator[Difference]:
        """In what this member and another one differ, whose hello is proven."""
        assert self._log is not None
        told = there.facts.get(FACT, "")
        newest = committed(told)
        replica = self._replica
        parted = parting(self._log, told)
        if parted is None and replica is not None and here.cluster == there.cluster:
            replica.founding.note_peer_log_end(there.source, *log_end(told))
            parted = replica.note_peer_commit(there.source, *newest)
        if parted is not None:
            yield Difference(
                f"the logs of {here.source:.60} and {there.source:.60} diverge after entry {parted[0]}, before "
                f"{parted[1] + 1}: they are two histories, and neither node accepts the other's entries. "
                "docs/runbook.md#two-histories says how to choose",
                fatal=True,
            )
        yield from self._listener.compare(here, there)

    def _follow_contacts(self) -> None:
        """Have sessions with those who belong to the group by what this member knows now."""
        replica, log = self._replica, self._log
        if replica is None or log is None or self._transport is None:
            return
        admission = replica.admission
        seen = (replica.members, admission.waiting, admission.reported_leader, admission.named)
        if seen != self._followed:
            self._followed = seen
            self._transport.follow(self._identity(log, admission.contacts, fresh=admission.begins))
        if replica.membership.sessions_stale:
            replica.membership.sessions_stale = False
            self._transport.renew()

    async def on_stop(self) -> None:
        self._stopping = True
        self._expect()
        if self._timer is not None:
            self._timer.cancel()
        if self._closing_transport is not None:
            await self._closing_transport
        elif self._transport is not None:
            await self._transport.close()
        self._close_replica()
        self._deliver()

    def _close_replica(self) -> None:
        try:
            if self._replica is not None:
                self._replica.close()
        except LogFault as fault:
            logger.error("The log was not closed cleanly: %s", fault)
        finally:
            if self._log is not None:
                self._log.close()
        self._delivery.fail_reads()

    async def _hand_over(self, timeout: float) -> None:
        if self._replica is None or timeout <= 0 or self.view.role != "leader":
            return
        deadline = self.loop.time() + timeout
        while self._successor_is_missing:
            # Again and again: a peer that is asked must have the whole log, and writes may still come in.
            self._with_replica(lambda replica: replica.handover.to_whoever_is_ready())
            self.settle()
            if self.loop.time() > deadline:
                logger.warning("Leadership was not taken over within %.1f seconds", timeout)
                return
            self._changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.config.heartbeat):
                    await self._changed.wait()

    @property
    def _successor_is_missing(self) -> bool:
        """Return whether no reachable member leads although a voter is connected.

        Between the old leader's vote and the new leader's election, neither leads.
        """
        view = self.view
        return view.leader in {None, self.config.address} and bool(view.connected & view.members.voters)

    # Events (transport.Receiver)

    def on_connected(self, peer: str, member_id: bytes, same_group: bool) -> None:
        self._with_replica(lambda replica: replica.connected(peer, member_id, same_group=same_group))
        self._want_settle()

    def on_disconnected(self, peer: str) -> None:
        self._with_replica(lambda replica: replica.disconnected(peer))
        self._want_settle()

    def on_refused(self, peer: str, why: str | None) -> None:
        self._with_replica(lambda replica: replica.refused(peer, why))
        self._want_settle()

    def on_not_member(self, peer: str, index: int) -> None:
        self._with_replica(lambda replica: replica.membership.on_not_member(peer, index))
        self._want_settle()

    def _with_replica(self, step: Callable[[Replica], object]) -> None:
        if self._replica is not None:
            self._replica.eventful = True
        self._routinely(step)

    def _routinely(self, step: Callable[[Replica], object]) -> None:
        """Take a step of which the replica itself says whether it was ``eventful``."""
        if self._replica is None or self._failed is not None or self._stopping:
            return
        try:
            step(self._replica)
        except LogFault as fault:
            self._fail(str(fault))
        except Exception as error:
            logger.exception("The consensus module failed")
            self._fail(f"an internal error: {error!r}")

    def on_message(self, peer: str, message: dict[str, Any]) -> None:
        kind = message.get("type")
        if isinstance(kind, str) and kind.startswith("node."):
            if self._replica is not None and self._replica.belongs(peer):
                self._listener.on_message(peer, message)
            return
        if self._replica is None or self._failed is not None or self._stopping:
            return
        try:
            self._replica.receive(peer, message)
        except LogFault as fault:
            self._fail(str(fault))
        except ProtocolViolation as violation:
            raise PeerFault(str(violation)) from violation

    def _tick(self) -> None:
        try:
            self._allow_for_stall()
            self._with_replica(self._truncate)
            self._with_replica(lambda replica: replica.tick())
            self.distance = 0.0 if self._replica is None else self._replica.distance
            self.settle()
        finally:
            self._schedule_tick()

    def _schedule_tick(self) -> None:
        """Let the next tick come when the replica wants it, or a part of the log is to be cut."""
        if self._timer is not None:
            self._timer.cancel()
        replica = self._replica
        if replica is None or self._failed is not None or self._stopping:
            return
        cuts = replica.first_index < self._truncate_at
        self._due = self.loop.time() + (self.config.heartbeat / 2 if cuts else replica.next_tick_delay)
        self._timer = self.loop.call_at(self._due, self._tick)

    def _truncate(self, replica: Replica) -> None:
        if replica.first_index < self._truncate_at:
            replica.compact(self._truncate_at)

    def _allow_for_stall(self) -> None:
        """Audit R15: a loop that stood still says so before anything else looks at the time."""
        now = self.loop.time()
        if now - self._due > self.config.heartbeat:
            self._due = self._stalled = now
            self._with_replica(lambda replica: replica.tick(late=True))

    def _want_settle(self) -> None:
        if not self._settle_wanted:
            self._settle_wanted = True
            if not (self._request_sender or self._thread.calling):  # else one follows anyway
                self.loop.call_soon(self._settle_if_wanted)

    def _settle_if_wanted(self) -> None:
        if self._settle_wanted:
            self.settle()

    def settle(self) -> None:
        """Make durable, send, and deliver what the last events brought about."""
        transport = self._transport
        self._request_sender = True
        try:
            if transport is not None:
                transport.cork()
            self._run_calls()
            self._settle_wanted = False
            self._allow_for_stall()
            if transport is not None:
                transport.flush()  # entries are on their way while this member's log is made durable
            self._routinely(Replica.flush)
            replica = self._replica
            eventful = replica is not None and replica.eventful
            if replica is not None and eventful:
                replica.eventful = False
                self._routinely(self._check_removal)
                self._follow_contacts()
                if replica.log.had_motions:
                    self.require_protocol(MOTIONS_SINCE)
            self._deliver()
            if replica is not None and (eventful or replica.eventful):
                self._announce()
                if self.loop.time() + replica.next_tick_delay < self._due - _RESCHEDULE_MARGIN_SECONDS:
                    self._schedule_tick()
            self._expect()
            if transport is not None:
                transport.uncork()
        finally:
            self._request_sender = False
            if self._settle_wanted:
                self.loop.call_soon(self._settle_if_wanted)

    def _send_what_is_due(self, replica: Replica) -> None:
        left = replica.announce()
        if left < inf and not self._lingers:
            self._lingers = True
            self.loop.call_later(max(left, _RESCHEDULE_MARGIN_SECONDS), self._lingered)

    def _lingered(self) -> None:
        self._lingers = False
        self._routinely(self._send_what_is_due)

    def _run_calls(self) -> None:
        self._thread.run_calls()
        self._listener.on_events()

    def _check_removal(self, replica: Replica) -> None:
        self.removed = replica.admission.removed
        if self.removed is not None:
            self._fail(self.removed)

    def _expect(self) -> None:
        replica = None if self._failed is not None or self._stopping else self._replica
        self._thread.expect(replica is not None and replica.awaits_acknowledgement)

    def _deliver(self) -> None:
        delivery = self._delivery
        if delivery.commits:
            self._run_calls()  # what came meanwhile may go with what waited for these
            problem = delivery.deliver_entries()
            if problem is not None:
                self._fail(problem)
        # After on_commit: the entries that it proposed, if any, have told it as well.
        self._routinely(self._send_what_is_due)
        if self._transport is not None:
            self._transport.flush()
        self._listener.on_commit_announced()
        delivery.deliver_answers()

    def _announce(self) -> None:
        if self._stopping:
            return
        assert self._replica is not None
        failed = self._failed
        seen = self._replica.standing.place if failed is None else (failed.role, failed.term)
        if seen == self._announced_view:
            return
        self._announced_view = seen
        self._changed.set()
        try:
            self._listener.on_view(self.view)
        except Exception:
            logger.exception("A change of role could not be handed on")

    def _fail(self, reason: str) -> None:
        """Stop taking part; what was promised before stays true, and nothing is promised after."""
        if self._failed is not None or self._replica is None or self._stopping:  # then all is closed anyway
            return
        self._failed = replace(
            self._replica.view,
            role="failed",
            leader=None,
            connected=frozenset(),
            match={},
            established=False,
            reason=reason,
        )
        logger.error("This node has stopped taking part in the cluster: %s", reason)
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            self._closing_transport = self.loop.create_task(self._transport.close())
        # Not at once: the caller may be in the midst of a method of the replica's, or of the node's.
        self.loop.call_soon(self._after_failure)

    def _after_failure(self) -> None:
        self._close_replica()
        self._deliver()
        self._announce()
        self._expect()


def _nowhere(_peer: str, _message: dict[str, Any]) -> bool:
    return False
