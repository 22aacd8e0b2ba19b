"""The driver, which runs one member's Replica, log and sessions on an asyncio loop in a dedicated thread."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Any, Protocol, TypeVar

import msgpack

from ..common import files
from ..common.shortages import is_shortage
from .config import RaftConfig, RaftView
from .delivery import Delivery, Listener
from .engine.consensus import payload_of
from .engine.filter import ProtocolViolation
from .member.admission import CLUSTER, REPLACES
from .member.bootstrap import check_decision, edits_of, note_unlogged, record_settings
from .member.installation import REPLACED
from .member.leases import ReadLease
from .member.replica import Replica
from .members import ChangeRefused, Member, Members
from .net.certificates import Certificates
from .net.handshake import Facts, Hello, Identity, Mismatch
from .net.history import FACT, committed, log_end, marks, parting
from .net.session import PeerFault
from .net.transport import Transport
from .storage.abort_records import AbortPhase, AbortRecord, Verdict, verdicts
from .storage.log import LogFault, RaftLog, StateMismatch
from .thread import LoopThread, lower_switch_interval

logger = logging.getLogger("django_raftsqlite.raft")

T = TypeVar("T")

_RESCHEDULE_MARGIN_SECONDS = 0.001
"""The precision of the driver's timers.

The tick's timer is reset only if that brings the tick forward by more than this margin. The margin is also the
shortest timer for messages that a leader delays in a burst of writes.
"""


class Gate(Protocol):
    """The decision whether a member may run with its log. Loop thread."""

    def admit(self, log: RaftLog) -> frozenset[str]:
        """Raise if the member may not start. Return the nodes that must ask to join before it may lead."""

    def reason_to_yield(self, log: RaftLog, hello: Hello) -> str | None:
        """Return why the member must stop for good if a member of a running cluster has dialled it with ``hello``."""


class RaftDriver:
    """One running member of a cluster, from :meth:`start` to :meth:`stop`.

    One thread runs one asyncio loop, which owns the Raft logic (``Replica``), the log and all connections. Any thread
    may use ``start``, ``stop``, ``call``, ``leave``, ``loop``, ``term`` and ``distance`` (the estimated network delay
    of a commit, in seconds, as of the latest tick). Everything else is for code on the loop. Such code must not
    block: a leader whose loop stalls for an election timeout loses the leadership.

    ``listener`` receives the events. ``facts`` describe this node's environment to peers in each handshake.
    ``gate`` decides whether the member may run.

    ``applied`` is the last index applied to the database file, or None if the file is unreliable. With None, the
    member starts halted: it delivers no entries until a snapshot is installed. The member also starts halted if the
    file does not match the log (``mismatch`` has the reason); a sole member raises StateMismatch instead.

    After a fault of the log or of a callback, the role is "failed": the sessions, the port and the log are closed,
    nothing is acknowledged any more, and the loop runs until :meth:`stop`. The same happens to a member that was
    removed (``removed`` has the reason). A cluster of one opens no port unless the settings contain a secret or
    certificates.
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
        gate: Gate | None = None,
    ) -> None:
        self._gate = gate
        self._listener = listener
        self.config = config
        self._applied = applied
        self._applied_term = applied_term
        self._facts = Facts(facts or {}, {FACT: lambda: "" if self._log is None else marks(self._log)})
        self._supported = config.protocols[0]  # the lowest protocol version that a peer must support
        self.ran_short = False
        """Whether the member has failed for lack of memory or open files, so that a new start may succeed."""
        self._thread = LoopThread(f"raftsqlite {name or config.address}", self)
        self._log: RaftLog | None = None
        self._replica: Replica | None = None
        self._transport: Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        # In the loop's time: when the next tick is due, and when the loop was last found to have stalled.
        self._due = 0.0
        self._stalled = -inf
        self._delivery = Delivery(listener)
        # Whether settle() must run, whether it is running, and whether a timer for delayed messages is set.
        self._settle_wanted = self._settling = self._lingers = False
        self._stopping = False
        self._truncate_at = 0  # the index at which the log should begin; the ticks truncate it up to there
        self.distance = 0.0
        self._failed: RaftView | None = None  # the final view, once the member has failed
        self.mismatch: str | None = None
        self.removed: str | None = None
        self._followed: object = None  # the members and contacts of which the transport was last told
        self._closing_transport: asyncio.Task[None] | None = None
        self._announced_view: tuple[Any, ...] | None = None  # a summary of the view that the listener last received
        self._changed = asyncio.Event()

    # Any thread

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        """The thread's event loop. Other users of the loop must be closed before :meth:`stop`."""
        return self._thread.loop

    def start(self) -> None:
        """Open the log and the port, and return once the loop runs.

        Raises OSError (the port, a file or the TLS files are unusable), LogFault (the log is unusable), ValueError
        (a recovery is unfinished) or the gate's refusal. Nothing stays open after an error.
        """
        self._thread.start()

    def stop(self, *, timeout: float, hand_over: bool = True) -> None:
        """Hand over leadership if possible, close everything, and end the thread.

        ``timeout`` (seconds) limits the wait for another leader; a blocked callback is not interrupted. The method is
        idempotent, and must not be called from the loop's thread.
        """
        self._thread.stop(lambda: self._hand_over(timeout if hand_over else 0.0))

    def call(self, fn: Callable[..., object], *args: Any) -> bool:
        """Run ``fn(*args)`` on the loop soon, in the order of the calls. Returns False if there is no loop."""
        return self._thread.call(fn, *args)

    def leave(self, fn: Callable[..., object], *args: Any) -> bool:
        """Queue ``fn(*args)`` like :meth:`call`, but save the wake-up if a follower's reply will soon wake the loop.

        Use this for work that cannot proceed until the log's pending entry is committed. If this member leads and has
        an uncommitted entry, ``fn`` runs when the loop next wakes: at the latest when the acknowledgement that
        commits the entry arrives, and before the entry is delivered. Otherwise this is :meth:`call`, whose queue it
        shares.
        """
        return self._thread.leave(fn, *args)

    # Loop thread

    @property
    def view(self) -> RaftView:
        """This member's current state in the cluster."""
        if self._failed is not None:
            return self._failed
        assert self._replica is not None
        return self._replica.view

    @property
    def failure(self) -> str | None:
        """Why this member has failed, or None, even if the listener has not been notified yet. Thread-safe."""
        return None if self._failed is None else self._failed.reason

    @property
    def term(self) -> int:
        """The newest term that this member has seen, even if the listener has not been notified yet. Thread-safe."""
        replica = self._replica
        return 0 if replica is None else replica.term

    @property
    def last_index(self) -> int:
        """The index of the log's last entry. :attr:`view` has it too, but takes much longer to build."""
        assert self._log is not None
        return self._log.last_index if self._failed is None else self._failed.last_index

    def propose(self, payload: bytes) -> tuple[int, int] | None:
        """Append an entry and return its (index, term); return None if this member does not lead.

        The entry is committed when ``on_commit`` receives this index with this term. If the index arrives with
        another term, the entry is lost. Raises ValueError for a payload that is empty or larger than MAX_ENTRY.
        """
        if (replica := self._running) is None:
            return None
        try:
            place = replica.propose(payload)
        except LogFault as fault:
            self.fail(str(fault))
            return None
        if place is not None:
            self._want_settle()
        return place

    def move(self, step: AbortPhase, subject: int, payload: bytes) -> None:
        """Append a record that proposes, carries or withdraws an abort of the log entry at index ``subject``.

        Nothing happens unless this member leads.
        """
        self._handle(lambda replica: replica.move(step, subject, payload))

    @property
    def abort_records(self) -> Sequence[AbortRecord]:
        """The abort records in the log, committed or not."""
        return () if self._log is None else self._log.abort_records

    def verdicts(self) -> dict[int, Verdict] | None:
        """Return the state of each abort that is pending or was decided, keyed by the index of the entry to abort.

        Withdrawn aborts are omitted. An abort record counts as committed only once it is also on this member's disk.
        Return None if the log is unusable.
        """
        log = self._log
        replica = self._replica
        if log is None or replica is None or log.fault is not None:
            return None
        return verdicts(log.abort_records, min(replica.commit_index, log.durable_index)) if log.abort_records else {}

    def members_since(self, index: int) -> set[Member]:
        """Return all members of the configuration in force at ``index``, and of every later configuration."""
        assert self._log is not None
        return {member for members in self._log.members_since(index) for member in members}

    @property
    def member_id(self) -> bytes:
        """The random id that was generated with this member's log."""
        assert self._log is not None
        return self._log.member_id

    @property
    def found_index(self) -> int:
        """The log's last index at the time when this process opened the log."""
        assert self._log is not None
        return self._log.found_index

    @property
    def replaced_index(self) -> int:
        """The log's last index when an unreliable database file was last replaced by a snapshot; 0 if never.

        This member may have applied any entry up to that index to the discarded file.
        """
        assert self._log is not None
        return int(self._log.get_meta(REPLACED) or 0)

    def awaited_by(self, peer: str) -> None:
        """Send ``peer`` the newest entries, and the news of their commit, without delay: a caller there is waiting.

        In a burst of writes the leader would otherwise delay those messages. Does nothing unless this member leads.
        """
        if peer != self.config.address:
            self._routinely(lambda replica: replica.awaited_by(peer))

    def read_index(self, done: Callable[[int | None], None]) -> None:
        """Request a read index: an index that covers every entry committed before this call.

        ``done`` receives the index, or None if this member does not lead or loses leadership before a quorum confirms
        the read (ReadIndex, Raft thesis section 6.4). ``done`` is never called before this method returns.
        """
        answer = self._delivery.read(done)
        if (replica := self._running) is None:
            answer(None)
        else:
            try:
                replica.read_index(answer)
            except LogFault as fault:
                self.fail(str(fault))
        self._want_settle()

    def index_confirmed_by(self, peer: str, term: int) -> int | None:
        """Return a read index at once, if ``peer`` and this leader are a majority in ``term``, and otherwise None."""
        return self._routinely(lambda replica: replica.index_confirmed_by(peer, term))

    @property
    def read_lease(self) -> ReadLease:
        assert self._replica is not None
        return self._replica.read_lease

    def grant_read_lease(self, peer: str, term: int) -> tuple[float, int] | None:
        """Grant a read lease if possible; see :meth:`~.member.leases.Grants.grant`."""
        return self._handle(lambda replica: replica.grants.grant(peer, term))

    def release_read_lease(self, peer: str) -> None:
        """Let commits proceed without a peer that has ended its read lease."""
        self._routinely(lambda replica: replica.grants.release(peer))
        self._want_settle()

    def send(self, peer: str, message: Mapping[str, Any]) -> bool:
        """Send an application message, whose ``type`` starts with "node.". Return False if the peer has no session.

        Messages arrive at most once and in order. True does not guarantee delivery.
        """
        if not str(message.get("type")).startswith("node."):
            raise ValueError(
                f"the type of an application message must start with 'node.', got {message.get('type')!r}"
            )
        if self._transport is None or self._failed is not None:
            return False
        self._transport.cork()
        self._want_settle()
        return self._transport.send(peer, message)

    def receiving(self, peer: str) -> float:
        """Return the seconds since part of an unfinished message last arrived from ``peer``; infinity if never.

        A small value shows that the peer is alive, although a large message is still in transit.
        """
        return inf if self._transport is None else self._transport.receiving(peer)

    def compact(self, index: int) -> None:
        """Truncate the log over the next ticks, until the log begins at ``index``.

        The state machine's state after ``index`` must already be durable.
        """
        self._truncate_at = max(self._truncate_at, index)

    @property
    def log_bytes(self) -> int:
        """The size of the log's entries on disk; 0 if the log is closed."""
        return self._query_log(lambda log: log.used_bytes, 0)

    @property
    def newest_payload(self) -> int:
        """The index of the newest entry that is not internal to Raft; 0 if none, 2**62 if the log is closed."""
        return self._query_log(lambda log: log.newest_payload, 2**62)

    @property
    def payload_term(self) -> int:
        """The term of the newest entry that is not Raft's own, or a later term if that entry is truncated."""
        return self._query_log(
            lambda log: log.term_at(max(self.newest_payload, log.first_index)) or self.term, self.term
        )

    def index_beyond(self, size: int) -> int:
        """Return the index at which to truncate the log to free about ``size`` bytes; 0 if the log is closed."""
        return self._query_log(lambda log: log.index_beyond(size), 0)

    def entries(self, first: int, last: int, size: int) -> list[tuple[int, int, bytes]]:
        """Return the entries from ``first`` through ``last`` as (index, term, payload), up to about ``size`` bytes.

        The first entry is returned even if it exceeds ``size``. Truncated entries are omitted. Committed entries are
        the same on all members.
        """

        def read(log: RaftLog) -> list[tuple[int, int, bytes]]:
            batch = log.batch(max(first, log.first_index), size, last - first + 1)
            return [(index, term, payload_of(command)) for command, index, term in batch if index <= last]

        return self._query_log(lambda log: read(log) if first <= min(last, log.last_index) else [], [])

    def _query_log(self, query: Callable[[RaftLog], T], default: T) -> T:
        if self._log is None or self._log.fault is not None:
            return default
        try:
            return query(self._log)
        except LogFault as fault:
            self.fail(str(fault))
            return default

    @property
    def handed_over(self) -> int:
        """The index of the last entry delivered to the listener, or of an installed snapshot if that is later."""
        return self._applied or 0 if self._replica is None else self._replica.applied

    def halt(self) -> None:
        """Mark the state machine's file as unreliable, and deliver no entries until a snapshot is installed."""
        self._with_replica(lambda replica: replica.installation.halt())

    @property
    def halted(self) -> bool:
        """Whether the delivery of entries is suspended until a snapshot is installed."""
        return self._replica is not None and self._replica.installation.halted

    @property
    def installable_from(self) -> int:
        """The lowest index at which this member accepts a snapshot."""
        return self.handed_over + 1 if self._replica is None else self._replica.installation.min_index

    def begin_install(self, index: int, term: int, members: bytes) -> bool:
        """Prepare to install a snapshot taken after the entry ``index`` of ``term``; return whether to proceed.

        After True, the caller must call :meth:`installed` or :meth:`install_failed`; see :meth:`Installation.begin`.
        ``members`` came with the snapshot: the sender's :meth:`members_at` and :meth:`terms_at`, concatenated. Older
        releases send only the first part. Raises ValueError if ``members`` is invalid.
        """
        at, _, data = members.partition(b" ")
        unpacker = msgpack.Unpacker()
        unpacker.feed(data)
        unpacker.skip()
        known = Members.decode(int(at), data[: unpacker.tell()])
        log = self._log
        if log is not None and log.fault is None and log.expect_milestones(data[unpacker.tell() :], index):
            # The sender has another history, but had no log when the session began. A new handshake reports the
            # conflict.
            if self._replica is not None:
                self._replica.membership.sessions_stale = self._replica.eventful = True
            return False
        return bool(self._with_replica(lambda replica: replica.installation.begin(index, term, known)))

    def members_at(self, index: int) -> bytes:
        """Return the cluster's configuration at ``index``, encoded to be sent with a snapshot; empty if unknown."""
        members = Members.none() if self._log is None else self._log.members_at(index)
        return b"%d " % members.index + members.encode() if members.index else b""

    def terms_at(self, index: int) -> bytes:
        """Return the index, term and checksum of each term's first few entries up to ``index``, encoded as bytes.

        The result is sent with a snapshot, for the receiver's :meth:`begin_install`. The receiver will not have these
        entries, and uses the records instead to detect that its log has diverged from a peer's.
        """
        known = [] if self._log is None else self._log.milestones.all
        packed: bytes = msgpack.packb([each for each in known if each[0] <= index])
        return packed

    def change_members(self, make: Callable[[Members], Members], *, request: bytes) -> int:
        """Append the configuration that ``make`` derives from the current one, and return the entry's index.

        The change is complete when that index is committed with the current term. ``request`` identifies the
        operator's request across retries. Raises ChangeRefused, also if this member does not lead.
        """
        if (replica := self._running) is None:
            raise ChangeRefused("this node does not lead the cluster", passing=True)
        replica.eventful = True
        try:
            index = replica.membership.change(make, request=request)
        except LogFault as fault:
            self.fail(str(fault))
            raise ChangeRefused(str(fault)) from fault
        self._want_settle()
        return index

    def meet(self, named: frozenset[str], *, found: bool, search: str | None) -> None:
        """Set the addresses (``named``, from a DNS lookup) that this node contacts while waiting to be admitted.

        ``found`` means "found a cluster": if true, a node that has no cluster starts one with those addresses.
        ``search`` describes any problem with the lookup.
        """
        self._handle(lambda replica: replica.membership.meet(named, found=found, search=search))

    def transfer(self, to: str | None) -> None:
        """Start handing leadership to the voter ``to``, or to the most suitable voter if ``to`` is None.

        Only a leader does anything. The view shows whether the leadership transfer succeeds.
        """
        self._handle(lambda replica: replica.leadership_transfer.begin(to))

    @property
    def certificates(self) -> Certificates | None:
        """The TLS certificates in use; None without TLS."""
        return None if self._transport is None or self.config.certificate is None else self._transport.certificates

    @property
    def must_truncate(self) -> bool:
        """Whether the log must be truncated before a node may join; see :attr:`Membership.must_truncate`."""
        return self._replica is not None and self._failed is None and self._replica.membership.must_truncate

    @property
    def edits(self) -> tuple[int, ...]:
        """The log index after each of the last changes that :meth:`note_unlogged` has recorded."""
        return () if self._log is None else edits_of(self._log)

    def note_unlogged(self, index: int) -> None:
        """Record changes that never passed through the log; see :func:`~.member.bootstrap.note_unlogged`."""
        self._with_replica(lambda replica: note_unlogged(replica.log, index))

    def installed(self, index: int, term: int) -> None:
        """Resume delivering entries after the snapshot at ``index`` and ``term``, which is now on disk."""
        self._handle(lambda replica: replica.installation.done(index, term))

    def install_failed(self) -> None:
        """Cancel the installation of a snapshot that failed without changing the database file.

        The delivery of entries continues as before :meth:`begin_install`.
        """
        self._handle(lambda replica: replica.installation.failed())

    def expect_protocol(self, protocol: int) -> None:
        """Stop admitting new members while this leader raises the cluster's protocol version to ``protocol``.

        A node admitted meanwhile might not support that version. Admissions resume with :meth:`require_protocol`, or
        when the term ends.
        """
        if protocol > self._supported:
            self._with_replica(lambda replica: replica.membership.pause_admissions(paused=True))

    def require_protocol(self, protocol: int) -> None:
        """Record that the cluster uses this protocol version, and refuse peers that do not support the version."""
        if protocol > self._supported:
            self._supported = protocol
            if self._transport is not None:
                self._transport.require_protocol(protocol)
            self._with_replica(lambda replica: replica.membership.pause_admissions(paused=False))

    def _use_flat_file(self, replica: Replica) -> None:
        if self.config.durable:
            try:
                replica.log.use_flat_file()
            except OSError as error:
                logger.warning(
                    "Cannot use the Raft log's flat file, so writes are a little slower until a restart: %s", error
                )

    def prefer(self, willing: frozenset[str]) -> None:
        """Set the peers that are willing to lead (not reluctant). A leadership transfer prefers these peers."""
        self._routinely(lambda replica: replica.leadership_transfer.prefer(willing))

    def allow_promotion(self, peers: frozenset[str]) -> None:
        """Allow only ``peers`` to be promoted to voters. Before the first call, every newcomer may be promoted."""
        self._routinely(lambda replica: replica.membership.allow_promotion(peers))

    def set_stuck(self, index: int) -> None:
        """Record that the state machine cannot apply the entry ``index``; 0 clears the condition.

        A stuck member avoids being the leader.
        """
        self._with_replica(lambda replica: replica.installation.set_stuck(index))

    @property
    def leader_silent(self) -> bool:
        """Whether this member has heard nothing from a leader for an election timeout.

        On a leader, the value says whether a quorum has been silent for that long. The value is False if this
        member's own loop stalled recently, because messages may then be waiting unread.
        """
        now = self.loop.time()
        replica = self._replica
        stalled = now - self._due > self.config.heartbeat or now - self._stalled < self.config.election_timeout
        return replica is not None and not (stalled or replica.leader_alive)

    @property
    def has_quorum_contact(self) -> bool:
        """Whether this member leads, and heard from a quorum so recently that a newer leader is unlikely.

        See Raft thesis section 4.2.3. The value is only a hint, and safety must not depend on it. Loop thread only.
        """
        replica = self._replica
        return replica is not None and self._failed is None and replica.has_quorum_contact

    @property
    def yielding(self) -> bool:
        """Whether this leader is about to hand over its leadership, so that new proposals should wait briefly."""
        return self._replica is not None and self._failed is None and self._replica.leadership_transfer.yielding

    # Life cycle (thread.LoopOwner)

    async def on_start(self) -> None:
        config = self.config
        files.make_folder(config.log.parent, config.mode)
        self._log = log = RaftLog(config.log, mode=config.mode, durable=config.durable)
        log.synced = self._listener.on_sync
        awaited = frozenset() if self._gate is None else self._gate.admit(log)
        record_settings(config, log)
        check_decision(log, self._applied)
        if replaced := log.get_meta(REPLACES):
            self._facts = Facts(self._facts, {REPLACES: replaced.hex})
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
        self._replica.bootstrapping.awaited = awaited
        self._replica.read_lease.publish = self._listener.on_read_lease
        self._replica.holders.delayed = self._listener.on_commit_delayed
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
            send=self._transport.send if self._transport is not None else lambda _peer, _message: False,
            on_commit=self._delivery.entry,
            applied=applied,
            applied_term=self._applied_term,
            accepts_entries=self._listener.accepts_entries,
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
            yields_to=lambda hello: self._reason_to_yield(hello) is not None,
            on_claim=lambda hello: self.loop.call_soon(self._yield_to, hello),
        )

    def _reason_to_yield(self, hello: Hello) -> str | None:
        replica = self._running
        if self._gate is None or replica is None or replica.log.fault is not None or replica.admission.begins:
            return None
        # Has the peer dialled because its cluster counts this node as a member? A node without entries merely dials
        # the addresses in its settings. Only a node with entries dials the members that its log lists.
        dials_members = committed(hello.facts.get(FACT, ""))[0] > 1 or REPLACES in hello.facts
        has_members = bool(replica.members.index)
        return self._gate.reason_to_yield(replica.log, hello) if dials_members and has_members else None

    def _yield_to(self, hello: Hello) -> None:
        """Leave this node's cluster for good, because an authenticated peer's cluster counts the node as a member."""

        def leave(replica: Replica) -> None:
            if (reason := self._reason_to_yield(hello)) is not None:
                replica.admission.leave(reason)
                replica.log.sync()
                self._check_removal(replica)

        self._handle(leave)

    def _differences(self, here: Hello, there: Hello) -> Iterator[Mismatch]:
        """Yield the differences in log history and environment between this member and an authenticated peer."""
        assert self._log is not None
        peer_marks = there.facts.get(FACT, "")
        newest = committed(peer_marks)
        replica = self._replica
        parted = parting(self._log, peer_marks)
        if parted is None and replica is not None and here.cluster == there.cluster:
            replica.bootstrapping.note_peer_log_end(there.source, *log_end(peer_marks))
            parted = replica.note_peer_commit(there.source, *newest)
        if parted is not None:
            yield Mismatch(
                f"the logs of {here.source:.60} and {there.source:.60} diverge after entry {parted[0]}, before "
                f"{parted[1] + 1}: they are two histories, and neither node accepts the other's entries. "
                "docs/runbook.md#two-histories says how to choose",
                fatal=True,
            )
        yield from self._listener.compare(here, there)

    def _follow_contacts(self) -> None:
        """Update the set of peers that the transport dials, and reconnect if the earlier handshakes are outdated."""
        replica = self._replica
        log = self._log
        if replica is None or log is None or self._transport is None:
            return
        admission = replica.admission
        current = (replica.members, admission.waiting, admission.reported_leader, admission.named)
        if current != self._followed:
            self._followed = current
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
            # Retry in a loop: the successor must have the whole log, and new writes may still arrive.
            self._with_replica(lambda replica: replica.leadership_transfer.to_whoever_is_ready())
            self.settle()
            if self.loop.time() > deadline:
                logger.warning("No other voter took over the leadership within %.1f seconds", timeout)
                return
            self._changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.config.heartbeat):
                    await self._changed.wait()

    @property
    def _successor_is_missing(self) -> bool:
        """Whether a leader that is stopping should keep waiting for a successor.

        This is the case while another voter is connected, but no other member is known to lead. The wait continues
        after this member has stepped down, because the successor has yet to win the election.
        """
        view = self.view
        return view.leader in {None, self.config.address} and bool(view.connected & view.members.voters)

    # Events (transport.Receiver)

    def on_connected(self, peer: str, member_id: bytes, same_cluster: bool) -> None:
        # If this session replaces another, the listener must first see the old one end. Only then does it resend the
        # messages that were lost with that session.
        self._settle_if_wanted()
        self._handle(lambda replica: replica.connected(peer, member_id, same_cluster=same_cluster))

    def on_disconnected(self, peer: str) -> None:
        self._handle(lambda replica: replica.disconnected(peer))

    def on_refused(self, peer: str, why: str | None) -> None:
        self._handle(lambda replica: replica.refused(peer, why))

    def on_dns_problem(self, problem: str | None) -> None:
        self._handle(lambda replica: replica.note_dns_problem(problem))

    def on_not_member(self, peer: str, index: int) -> None:
        self._handle(lambda replica: replica.membership.receive(peer, "not_member", {"index": index, "id": b""}))

    @property
    def _running(self) -> Replica | None:
        """The replica, unless the member has not started, has failed or is stopping."""
        return None if self._failed is not None or self._stopping else self._replica

    def _handle(self, event: Callable[[Replica], T]) -> T | None:
        """Call ``event(replica)``, and then have its messages sent and its commits delivered."""
        result = self._with_replica(event)
        self._want_settle()
        return result

    def _with_replica(self, step: Callable[[Replica], T]) -> T | None:
        """Call ``step(replica)``, and have the next :meth:`settle` check for a change of role, term or peers."""
        if self._replica is not None:
            self._replica.eventful = True
        return self._routinely(step)

    def _routinely(self, step: Callable[[Replica], T]) -> T | None:
        """Call ``step(replica)``, for work that cannot change the member's role, term or peers.

        Unlike :meth:`_with_replica`, this does not make :meth:`settle` check for such changes, and so is cheaper. If
        ``step`` raises, the member enters the failed role.
        """
        try:
            return None if (replica := self._running) is None else step(replica)
        except Exception as error:
            self.on_error(error)
            return None

    def on_error(self, error: Exception) -> None:
        """Enter the failed role, because ``error`` has left the member's state in memory unreliable."""
        if self._failed is None:
            self.ran_short = is_shortage(error)
        if isinstance(error, LogFault):
            self.fail(str(error))
        else:
            self.fail(f"{'a lack of resources' if self.ran_short else 'an internal error'}: {error!r}")
            logger.error("The consensus module failed", exc_info=error)

    def on_message(self, peer: str, message: dict[str, Any]) -> None:
        kind = message.get("type")
        if isinstance(kind, str) and kind.startswith("node."):
            if self._replica is not None and self._replica.belongs(peer):
                self._listener.on_message(peer, message)
            return
        if (replica := self._running) is None:
            return
        try:
            replica.receive(peer, message)
        except (LogFault, MemoryError) as error:
            self.on_error(error)
        except ProtocolViolation as violation:
            raise PeerFault(str(violation)) from violation

    def _tick(self) -> None:
        try:
            self._allow_for_stall()
            self._with_replica(lambda replica: replica.compact(self._truncate_at))
            self._with_replica(lambda replica: replica.tick())
            self.distance = 0.0 if self._replica is None else self._replica.distance
            self.settle()
        finally:
            self._schedule_tick()

    def _schedule_tick(self) -> None:
        """Schedule the next tick for the member's next deadline, or in half a heartbeat while truncating the log."""
        if self._timer is not None:
            self._timer.cancel()
        if (replica := self._running) is None:
            return
        truncating = replica.first_index < self._truncate_at
        self._due = self.loop.time() + (self.config.heartbeat / 2 if truncating else replica.next_tick_delay)
        self._timer = self.loop.call_at(self._due, self._tick)

    def _allow_for_stall(self) -> None:
        """Notify the replica if the loop has stalled, so that the stall is not mistaken for silent peers.

        This must happen before any timeout is evaluated, because the peers' heartbeats may be waiting unread.
        """
        now = self.loop.time()
        stalled = now - self._due
        if stalled > self.config.heartbeat:
            self._due = self._stalled = now
            self._with_replica(lambda replica: replica.tick(stalled=stalled))

    def _want_settle(self) -> None:
        if not self._settle_wanted:
            self._settle_wanted = True
            if not (self._settling or self._thread.calling):  # Otherwise settle() follows anyway.
                self.loop.call_soon(self._settle_if_wanted)

    def _settle_if_wanted(self) -> None:
        if self._settle_wanted:
            self.settle()

    def settle(self) -> None:
        """Finish handling the latest events: sync the log, send messages, and deliver commits and read indexes."""
        transport = self._transport
        self._settling = True
        try:
            if transport is not None:
                transport.cork()
            self._run_calls()
            self._settle_wanted = False
            self._allow_for_stall()
            if transport is not None:
                transport.flush()  # Entries travel to the peers while this member syncs the log.
            self._routinely(Replica.flush)
            replica = self._replica
            eventful = replica is not None and replica.eventful
            if replica is not None and eventful:
                replica.eventful = False
                self._routinely(self._check_removal)
                self._follow_contacts()
            self._deliver()
            if replica is not None and (eventful or replica.eventful):
                self._announce()
                if self.loop.time() + replica.next_tick_delay < self._due - _RESCHEDULE_MARGIN_SECONDS:
                    self._schedule_tick()
            self._expect()
            if transport is not None:
                transport.uncork()
        finally:
            self._settling = False
            if self._settle_wanted:
                self.loop.call_soon(self._settle_if_wanted)

    def _send_what_is_due(self, replica: Replica) -> None:
        """As the leader, send the messages that are due, and set a timer for any that may still be delayed."""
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
            self.fail(self.removed)
            self._listener.on_removed(self.removed)

    def _expect(self) -> None:
        """Tell the thread whether a follower's acknowledgement will soon wake the loop; see :meth:`leave`."""
        replica = self._running
        self._thread.expect(replica is not None and replica.awaits_acknowledgement)

    def _deliver(self) -> None:
        delivery = self._delivery
        if delivery.commits:
            # Run the queued calls first. A write that they submit can then share the entry that is proposed when
            # these commits are delivered.
            self._run_calls()
            try:
                if (problem := delivery.deliver_entries()) is not None:
                    self.fail(problem)
            except MemoryError as error:
                self.on_error(error)
        # Send after on_commit: an entry proposed there carries the commit index, which saves a separate message.
        self._routinely(self._send_what_is_due)
        if self._transport is not None:
            self._transport.flush()
        self._listener.on_commit_announced()
        delivery.deliver_answers()

    def _announce(self) -> None:
        """Pass the view to the listener if it has changed since the last time."""
        if self._stopping:
            return
        assert self._replica is not None
        failed = self._failed
        current = self._replica.place if failed is None else (failed.role, failed.term)
        if current == self._announced_view:
            return
        self._announced_view = current
        self._changed.set()
        try:
            self._listener.on_view(self.view)
        except MemoryError as error:
            self._announced_view = None
            self.on_error(error)
        except Exception:
            logger.exception("The callback for a change of role failed")

    def fail(self, reason: str) -> None:
        """Enter the failed role. Earlier acknowledgements and votes remain valid, and no new ones are sent."""
        if self._failed is not None or self._replica is None or self._stopping:  # Everything is closed anyway.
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
        # Defer the cleanup: the caller may be inside a method of the replica or of the node.
        self.loop.call_soon(self._after_failure)

    def _after_failure(self) -> None:
        self._close_replica()
        self._deliver()
        self._announce()
        self._expect()
