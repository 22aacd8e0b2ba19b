"""One member of a Raft cluster. Threads, sockets and asyncio are left to the transport and the driver."""

from __future__ import annotations

from collections.abc import Callable, Container, Set
from math import inf
from typing import Any

from .. import clock
from ..config import RaftConfig, RaftView
from ..engine.consensus import Consensus
from ..engine.filter import ADMISSION, ANSWERS, REQUESTS, Filter, Message, ProtocolViolation, validated
from ..engine.outbox import Outbox
from ..engine.peers import Peers
from ..members import Members
from ..storage.abort_records import AbortPhase
from ..storage.log import MAX_ENTRY, RaftLog
from .admission import Admission
from .bootstrapping import Bootstrapping
from .elections import Elections, PreVote
from .installation import Installation
from .leadership_transfer import LeadershipTransfer, Reluctance
from .leases import Grants, ReadLease
from .membership import Membership
from .reads import Done, ReadIndex, ReadRounds
from .roundtrips import RoundTrips

IDLE_TICK_HEARTBEATS = 4
"""The longest interval between two ticks of an idle member, measured in heartbeat intervals."""
_DEADLINE_MARGIN_SECONDS = 0.0001
"""The margin by which a tick is scheduled after a deadline, so that the tick finds the deadline expired."""
NOTE_INTERVAL_SECONDS = 1.0
"""The interval at which the commit index is saved to disk. After a power failure the saved index may be that old."""


Place = tuple[str, int, str | None, frozenset[str], bool, Members, bool, str | None]
"""A summary of a member's state, which the driver compares to detect changes that the node must learn of.

The fields are the role, the term, the leader, the connected peers, whether this leader has committed an entry of its
term, the members, whether the node awaits admission, and a description of any problem.
"""


class Replica:
    """A Raft member as a state machine: messages and ticks go in, and messages and committed entries come out.

    ``send(peer, message)`` takes a dict of built-in types that msgpack can encode, and returns whether a session with
    the peer accepted the message. ``send`` must not call back. A session is one connection. Its messages arrive in
    order and at most once, and never after a later session with that peer has begun.

    ``on_commit(index, term, payload)`` receives every index once and in order, from ``applied + 1`` on, except for
    the indexes that an installed snapshot covers. An empty payload marks an internal Raft entry, which only advances
    the applied index. ``on_commit`` must not raise or call back. While ``accepts_entries()`` returns False, committed
    entries are held back. ``receiving(peer)`` returns the seconds since bytes of an incomplete message arrived.

    The public parts are ``admission``, ``bootstrapping`` and ``membership`` (the cluster's members),
    ``leadership_transfer``, ``installation`` (snapshots), and ``read_lease``, ``grants`` and ``holders`` (read
    leases). Sessions, the outbox, elections, reads and pings are private. A message that promises durability is only
    sent after :meth:`flush` or :meth:`tick` has synced the log.

    ``eventful`` becomes true after a message, a tick or a change of the sessions, since each may change the current
    role, term, leader or members. Proposals and reads do not set the flag. The driver resets the flag.

    Every method may raise LogFault. The member has then stopped, and gives no further guarantees.

    All methods belong to one thread.
    """

    def __init__(
        self,
        config: RaftConfig,
        log: RaftLog,
        *,
        send: Callable[[str, dict[str, Any]], bool],
        on_commit: Callable[[int, int, bytes], None],
        applied: int | None,
        accepts_entries: Callable[[], bool] | None = None,
        applied_term: int | None = None,
        linger: float = 0.0,
        receiving: Callable[[str], float] = lambda _peer: inf,
    ) -> None:
        self.config = config
        self.log = log
        self.admission = Admission(config, log)
        self._heartbeat = config.heartbeat
        self._receiving = receiving
        self._seen = Members.none()
        self._filter = Filter()
        self._pre_vote = PreVote(self._may_lead)
        self._reads = ReadIndex(self._quorum)
        self._reluctance = Reluctance(config.election_timeout, reluctant=config.reluctant)
        self._round_trips = RoundTrips()
        self._leadership: int | None = None
        self._work = self.eventful = True
        self._last_tick: float | None = None
        self._noted = float("-inf")
        self._peers = Peers(config.address)
        self._outbox = Outbox(log, self._peers, self._filter, self, send)
        self._raft = Consensus(
            config,
            log,
            outbox=self._outbox,
            on_commit=on_commit,
            applied=applied,
            applied_term=applied_term,
            accepts_entries=lambda: (
                not (self.installation.halted or self.installation.in_progress)
                and (accepts_entries is None or accepts_entries())
            ),
            initial_members=self.admission.initial_members(),
            linger=linger,
        )
        self.installation = Installation(self, self._raft, self._reluctance, halted=applied is None)
        self.bootstrapping = Bootstrapping(config, log, self._peers, self.admission)
        self._elections = Elections(
            config,
            self._raft,
            self._peers,
            self._outbox,
            admission=self.admission,
            bootstrapping=self.bootstrapping,
            prevote=self._pre_vote,
            reluctance=self._reluctance,
        )
        self._rounds = ReadRounds(self._reads, self._raft, self._peers, self._outbox, heartbeat=config.heartbeat)
        self.leadership_transfer = LeadershipTransfer(self._raft, self._peers, self._reluctance)
        self.membership = Membership(
            config,
            log,
            self._raft,
            self._peers,
            self._outbox,
            admission=self.admission,
            leadership_transfer=self.leadership_transfer,
            installation=self.installation,
            round_trips=self._round_trips,
            replica=self,
        )
        self.read_lease = ReadLease(config.address, self._raft, self.installation)
        self.grants = Grants(
            config.address, self._raft, self._peers, membership=self.membership, round_trips=self._round_trips
        )
        self.holders = self._raft.holders
        self.review()

    # State that the filter and the driver read

    @property
    def term(self) -> int:
        """The current term."""
        return self._raft.term

    @property
    def is_leader(self) -> bool:
        """Whether this member believes that it is the leader. :meth:`read_index` confirms the belief."""
        return self._raft.is_leader

    @property
    def leader(self) -> str | None:
        """The address of the leader of the current term, if known."""
        return self._raft.leader

    @property
    def commit_index(self) -> int:
        """The highest log index that this member knows to be committed."""
        return self._raft.commit_index

    @property
    def members(self) -> Members:
        """The newest configuration, committed or not."""
        return self.log.members

    def _quorum(self, peers: Set[str]) -> bool:
        """Return whether ``peers`` and this member are a majority of the voters."""
        return self.log.members.quorum({*peers, self.config.address})

    def _may_lead(self, peers: Set[str]) -> bool:
        """Return whether the votes of ``peers`` would be enough to elect this member."""
        if self.bootstrapping.in_progress:
            return self.log.members.voters <= {*peers, self.config.address}
        return self._quorum(peers)

    @property
    def first_index(self) -> int:
        return self.log.first_index

    @property
    def last_index(self) -> int:
        return self.log.last_index

    @property
    def seq(self) -> int:
        """The sequence number of the latest request sent to any peer."""
        return self._outbox.seq

    @property
    def applied(self) -> int:
        """The index of the last entry that was delivered to the state machine."""
        return self._raft.applied

    def term_at(self, index: int) -> int | None:
        """Return the term of a log entry, or None if the log does not hold the entry."""
        return self.log.term_at(index)

    def match(self, peer: str) -> int:
        """Return the last index known to be on a peer's disk. Leader only."""
        return self._raft.match(peer)

    @property
    def leader_alive(self) -> bool:
        """Whether a working leader exists, so that no other member should be elected."""
        return self._elections.leader_alive

    @property
    def has_quorum_contact(self) -> bool:
        """Whether this member leads and has heard from a quorum within the configured election timeout.

        Slow links can lengthen a member's timeout. But if all members have the same settings, no member's timeout is
        shorter than the configured one.
        """
        return self.is_leader and self._elections.heard_quorum(self.config.election_timeout)

    @property
    def distance(self) -> float:
        """The estimated network delay, in seconds, of a request that the leader must confirm with a majority.

        This is the round trip to the leader plus the round trip to the nearest majority; 0 without a leader.
        """
        if self.leader is None:
            return 0.0
        majority = self._round_trips.to_majority(self.members.voters - {self.config.address})
        return (self._round_trips.to(self.leader) or 0.0) + (majority or 0.0)

    # Sessions

    def connected(self, peer: str, member_id: bytes, *, same_cluster: bool = True) -> None:
        """Record a new connection (a session) to ``peer``, and end any earlier session with that peer.

        ``member_id`` is the id of the peer's log. Unless ``same_cluster`` is true, only messages about membership are
        accepted from the peer.
        """
        if peer in self._peers.sessions:
            self.disconnected(peer)
        self._peers.begin(peer, member_id, first_seq=self._outbox.seq + 1, same_cluster=same_cluster)
        if same_cluster:
            self.bootstrapping.met(peer)
        self.review()
        self._after()

    def disconnected(self, peer: str) -> None:
        """End the session with ``peer``, and drop the messages that were queued for that peer."""
        if not self._peers.end(peer):
            return
        self.membership.disconnected(peer)
        self._outbox.disconnected(peer)
        self.review()
        self._round_trips.disconnected(peer)
        self._elections.disconnected(peer)
        self._after()

    def note_peer_commit(self, peer: str, index: int, term: int) -> tuple[int, int] | None:
        """Record that ``peer`` has committed entry ``index`` of ``term``; see :meth:`Elections.note_peer_commit`."""
        return self._elections.note_peer_commit(peer, index, term)

    def refused(self, peer: str, why: str | None) -> None:
        """Record why this node and ``peer`` cannot have a session. None clears the reason."""
        if why is None:
            self._peers.refusals.pop(peer, None)
        else:
            self._peers.refusals[peer] = why

    def note_dns_problem(self, problem: str | None) -> None:
        """Record what is wrong with the members' host names. None clears the record."""
        self._peers.dns_problem = problem

    def review(self) -> None:
        """Recompute which connected peers count as members, and start or stop replication to them accordingly."""
        self._seen = members = self.log.members
        lost, gained = self._peers.review(members, waiting=self.admission.waiting)
        for peer in lost:
            self._raft.link_down(peer)
        for peer in sorted(gained):
            self._raft.link_up(peer)
        if self._reads.in_flight:
            self._reads.confirm()

    def belongs(self, peer: str) -> bool:
        """Return whether a connected peer is a member, or is the leader, even one that this log does not list."""
        return peer in self._peers.recognised or (peer == self.leader and peer in self._peers.sessions)

    # Messages

    def receive(self, peer: str, message: dict[str, Any]) -> None:
        """Handle a message of the peer's current session. Raise ProtocolViolation for an invalid message."""
        message = validated(message)
        kind: str = message["type"]
        peers = self._peers
        outbox = self._outbox
        if kind in ADMISSION:
            if peer in peers.sessions:
                self.membership.receive(peer, kind, message)
                self.review()
                self._after()
            return
        if self.admission.waiting or peer in peers.strangers:
            return
        first_seq = peers.sessions.get(peer)
        if first_seq is None or (kind in ANSWERS and message["re"] < first_seq):
            return  # The message belongs to a session that has ended.
        if kind in ANSWERS:
            if message["re"] > outbox.seq:
                raise ProtocolViolation(f"{kind}: answers a question that was never asked")
            peers.answered[peer] = message["re"]
        if peer not in peers.recognised and (kind in ANSWERS or kind == "higher_term"):
            return  # The sender is not a member, or has another disk, so the reply does not count.
        if kind == "response_vote" and (peer not in self.members.voters or self._elections.lacks_entries):
            return
        self._answer(peer, kind, message)

    def _answer(self, peer: str, kind: str, message: Message) -> None:
        """Handle a message that :meth:`receive` has accepted. Replies sent meanwhile carry its sequence number."""
        outbox = self._outbox
        outbox.answering = message.get("seq")
        outbox.quiet = message.get("quiet", False)
        try:
            if kind == "ping":
                self._elections.follower_alive(peer, clock.now())
                outbox.send(peer, {"type": "pong"})
            elif kind == "pong":
                self._on_pong(peer, message["re"])
            else:
                self._handle(peer, kind, message)
        finally:
            outbox.answering = None
            outbox.quiet = False
            if kind not in {"probe", "probe_reply"}:  # These change neither the role, the term nor the members.
                self._after()

    def _handle(self, peer: str, kind: str, message: Message) -> None:
        if kind in REQUESTS and kind != "pre_vote" and message["term"] < self.term:
            # Without this reply, a member with a higher term could never follow a leader again, since that member's
            # vote requests are ignored while a leader exists.
            self._outbox.send(peer, {"type": "higher_term", "term": self.term})
            return
        match kind:
            case "higher_term":
                if message["term"] > self.term:
                    self._raft.adopt_term(message["term"])
            case "pre_vote" | "request_vote" if not self.bootstrapping.may_vote(message):
                pass
            case "pre_vote":
                self._elections.answer(peer, message)
            case "pre_vote_reply":
                if self._elections.granted(peer, message["term"]):
                    self._work = True
            case "probe":
                self._outbox.send(peer, {"type": "probe_reply", "term": message["term"]})
            case "probe_reply":
                if self.is_leader and message["term"] == self.term:
                    self._reads.echo(peer, message["re"])
            case _:
                filtered = self._filter.incoming(peer, message, self)
                if filtered is not None:
                    self._deliver(peer, kind, filtered)

    def _deliver(self, peer: str, kind: str, message: Message) -> None:
        if kind == "append_entries":
            self._elections.led(peer, message["term"], clock.now())
        elif kind == "timeout_now" and message["term"] == self.term and peer == self.leader:
            self._outbox.transfer_term = self.term + 1
            self._work = True
        self._raft.deliver(peer, message)
        if kind == "next_node_idx":
            self._raft.replied(peer, message)
            self._elections.answered()
            self._reads.echo(peer, message["re"])

    # Time

    @property
    def next_tick_delay(self) -> float:
        """The seconds until :meth:`tick` should be called.

        A tick is due when the next heartbeat or an election may be due, and every half heartbeat while entries wait
        for delivery or an admission or leadership transfer is pending.
        """
        now = clock.now()
        ticked = now if self._last_tick is None else self._last_tick
        due = ticked + self._heartbeat / 2
        if not (self._can_apply() or self.admission.waiting or self.leadership_transfer.in_progress):
            due = max(
                due,
                min(self._raft.next_step + _DEADLINE_MARGIN_SECONDS, ticked + IDLE_TICK_HEARTBEATS * self._heartbeat),
            )
        return due - now

    def tick(self, *, stalled: float = 0.0) -> None:
        """Do the periodic work. The caller schedules each tick by :attr:`next_tick_delay`.

        ``stalled`` is the time by which the caller's loop is late, if the caller knows it.
        """
        now = clock.now()
        if self._last_tick is not None:
            stalled = max(stalled, now - self._last_tick - IDLE_TICK_HEARTBEATS * self._heartbeat)
        self._elections.allow_for_stall(stalled)
        self._last_tick = now
        self._work = True
        self._count_bytes(now)
        self._ping(now)
        self._rounds.resend(now)
        if now - self._noted > NOTE_INTERVAL_SECONDS:
            self._noted = now
            self.log.note_commit()
        self.flush()
        self.announce()
        self.leadership_transfer.tick(now)
        if self._elections.forgot():
            self.membership.sessions_stale = True
        self.membership.tick(now)

    def _ping(self, now: float) -> None:
        """Ping the peers whose round trip is due to be measured."""
        for peer in self._peers.recognised:
            if self._round_trips.due(peer, now) and self._outbox.send(peer, {"type": "ping"}):
                self._round_trips.ping_sent(peer, self._outbox.seq, now)

    def _on_pong(self, peer: str, seq: int) -> None:
        """Handle the pong for ping ``seq``, and update the election timeout unless the settings fix the timeout."""
        self._round_trips.answered(peer, seq, clock.now())
        if not self.config.fixed_timeout:
            others = self.members.voters - {self.config.address}
            timeout = self._round_trips.election_timeout(others, self.config.election_timeout)
            self._raft.min_election_timeout = self._reluctance.timeout = timeout

    def _count_bytes(self, now: float) -> None:
        """Treat the bytes of incomplete messages as proof that the senders are alive.

        If the sender is the leader, send a ping in return. The leader gets no acknowledgement until the message is
        complete, and might otherwise step down.
        """
        for peer in self._peers.sessions:
            silence = self._receiving(peer)
            if silence < self._raft.min_election_timeout and self._elections.bytes_arrived(peer, now - silence):
                self._outbox.send(peer, {"type": "ping"})

    def flush(self) -> None:
        """Sync the log, send the messages that waited for the sync, and run any pending Raft work. Cheap when idle.

        This may deliver entries to ``on_commit``. The caller should hand those to the state machine first, and then
        call :meth:`announce` to send the followers the new commit index.
        """
        began = clock.now()
        self._outbox.settle()
        if self._raft.commit_may_advance() or self._work or self._can_apply():
            self._work = False
            self._elections.allow_for_stall(clock.now() - began)
            self._elections.gate()
            self._raft.doTick(0.0)
            self._after()
            self._outbox.settle()
        self._rounds.begin()

    @property
    def awaits_acknowledgement(self) -> bool:
        """Whether this member leads and has an entry that is not committed yet."""
        return self._leadership is not None and self.log.last_index > self._raft.commit_index

    def announce(self) -> float:
        """Send the followers any new entries and the new commit index, except messages that may still be delayed.

        Return the seconds until the next delayed message is due, or infinity. Every tick calls this method, too.
        """
        return self._raft.announce()

    def awaited_by(self, peer: str) -> None:
        """As the leader, send ``peer`` the current log without delay, because a caller on that peer is waiting."""
        self._raft.awaited_by(peer)

    def request_flush(self) -> None:
        """Make the next :meth:`flush` run pysyncobj, for example to deliver committed entries that were held back."""
        self._work = True

    def _can_apply(self) -> bool:
        return self._raft.applied < self._raft.commit_index and self._raft.apply_fault is None

    def compact(self, index: int) -> None:
        """Drop a limited number of the log's entries before ``index``. Repeated calls drop the rest.

        The last entry delivered to the state machine is always kept. ``index`` can be higher than that entry while a
        snapshot is being installed, when the database file is briefly ahead. Preconditions: :meth:`RaftLog.compact`.
        """
        self.log.compact(min(index, self._raft.applied))

    # Leader's services

    def propose(self, payload: bytes) -> tuple[int, int] | None:
        """Append and send an entry. Return the entry's (index, term), or None if this member does not lead.

        The entry is committed when ``on_commit`` receives this index with this term. Another term at this index means
        that the entry will never be committed. Raises ValueError if the payload is empty or exceeds MAX_ENTRY bytes.
        """
        if not 0 < len(payload) <= MAX_ENTRY:
            raise ValueError(f"an entry has 1 to {MAX_ENTRY} bytes, not {len(payload)}")
        return self._raft.append(payload)

    def move(self, step: AbortPhase, subject: int, payload: bytes) -> None:
        """Append an abort record, an entry that changes how the earlier entry ``subject`` is applied. Leader only."""
        self._raft.append_abort_record(step, subject, payload)

    def read_index(self, done: Done) -> None:
        """Call ``done`` with a log index that covers every entry committed before this call.

        ``done`` receives None at once if this member does not lead, or later if the leadership turns out to be lost
        (ReadIndex, Raft thesis section 6.4). In a cluster of one, the index comes as soon as the leader has committed
        an entry of its term.
        """
        if not self.is_leader:
            done(None)
            return
        self._reads.add(done)
        self._rounds.begin()

    def index_confirmed_by(self, peer: str, term: int) -> int | None:
        """Return a read index for a peer's reads without sending probes, or None if :meth:`read_index` is needed.

        The peer must have been in ``term`` after its reads began. In this leader's term, that proves what a reply to
        a probe would prove, and is enough if the two members are a majority of the voters.
        """
        confirms = term == self.term and peer in self._peers.recognised and self._quorum({peer})
        return self._raft.commit_index if confirms and self._raft.established else None

    def close(self) -> None:
        """Fail pending reads and sync the log. The log stays open, for the owner to close."""
        self.read_lease.end()
        self._reads.fail()
        self._peers.clear()
        self._outbox.clear()
        if self.log.fault is None:
            self.log.note_commit()
            self.log.sync()

    def _after(self) -> None:
        """Update the state that depends on the role, the term and the members, after an event that may change them.

        For example, pending reads fail if the leadership has changed.
        """
        self.eventful = True
        if self.log.members is not self._seen:
            self.review()
        leadership = self.term if self.is_leader else None
        if leadership != self._leadership:
            self._leadership = leadership
            self._work = True
            self._reads.fail()
        if self._outbox.transfer_term is not None and self._outbox.transfer_term < self.term:
            self._outbox.transfer_term = None
        if self._pre_vote.term is not None and self._pre_vote.term <= self.term:
            self._pre_vote.end()

    # The state that the node sees

    @property
    def place(self) -> Place:
        """The member's role, term, leader and similar fields, as a tuple. The node is notified when they change.

        The driver compares this tuple after every event, so computing the tuple must be cheap.
        """
        raft = self._raft
        log = self.log
        fault = log.fault
        if fault:
            role = "failed"
        elif raft.is_leader:
            role = "leader"
        else:
            role = "candidate" if raft.is_candidate or self._pre_vote.term is not None else "follower"
        leader = raft.leader
        connected = self._peers.recognised
        if leader is not None and leader not in connected and leader in self._peers.sessions:
            connected |= {leader}  # This log may not list the leader as a member yet.
        problem = self._problem()
        if dns := self._peers.dns_problem:
            problem = f"{dns}; {problem}" if problem else dns
        return (
            role,
            raft.term,
            None if fault else leader,
            connected,
            fault is None and raft.established,
            log.members,
            self.admission.waiting,
            problem,
        )

    def _problem(self) -> str | None:
        """Return the reason why this node is not a member or the cluster has no leader, or None."""
        if self.admission.waiting:
            unheard = None if self._peers.sessions else self._refusals(self.admission.contacts)
            return self.admission.problem or self.admission.search or unheard
        if awaited := self.bootstrapping.awaited:
            return (
                f"{self.log.path.parent} holds a cluster of its own, which serves nothing until the other peers have "
                f"asked to join it: {', '.join(sorted(awaited))}. To join their cluster instead, stop this machine, "
                "and move its database files and .raft directories away. To serve this data now, or to use "
                '`raft add`, remove "peers" from the settings until the others have joined'
            )
        if callers := self.bootstrapping.callers():
            return (
                f"this node is empty, but {min(callers)} lists it as a member, so it does not start a new "
                f'cluster. To rejoin, write OPTIONS["join"] = ["{min(callers)}"] instead of "peers" and delete the '
                f"directory {self.log.path.parent}. To start over, stop the old members first"
            )
        if missing := self.bootstrapping.missing():
            lacking = ", ".join(sorted(missing))
            why = self._refusals(missing)
            text = f"the cluster starts when all its founders are up at the same time, and is waiting for {lacking}"
            return f"{text} ({why})" if why else text
        lacks = self._elections.missing_entries() if self._raft.leader is None else None
        return self.admission.problem or self._lost_disks() or self._refusals(self.log.members) or lacks

    def _refusals(self, peers: Container[str]) -> str | None:
        refused = {peer: why for peer, why in self._peers.refusals.items() if peer in peers}
        return "; ".join(f"no session with {peer}: {why}" for peer, why in sorted(refused.items())) or None

    def _lost_disks(self) -> str | None:
        """Return a message for the operator if no leader can be elected because voters have lost their disks.

        A voter that returns with another disk cannot vote. Return None if a leader exists, or if the other connected
        voters are a majority.
        """
        if self._raft.leader is not None or len(self._peers.sessions) == len(self._peers.recognised):
            return None
        members = self.log.members
        strange = members.voters & (self._peers.sessions.keys() - self._peers.recognised)
        away = members.voters - self._peers.sessions.keys() - {self.config.address}
        if not strange or members.quorum(members.voters - strange - away):
            return None
        who = " and ".join(sorted(strange))
        if members.quorum(members.voters - strange):
            return self._refusals(away) or (
                f"{who} came back with another disk and cannot vote yet. This node still has its data, and waits "
                f"for {' or '.join(sorted(away))} (docs/runbook.md#no-quorum)"
            )
        return (
            f"{who} came back without their data, and the voters that still have it are not a majority. If their "
            "disks are lost for good, run `manage.py raft recover` on the most up-to-date node"
        )

    @property
    def view(self) -> RaftView:
        """The member's current state in the cluster, with the log indexes of this member and of the peers."""
        raft = self._raft
        log = self.log
        role, term, leader, connected, established, members, waiting, problem = self.place
        others = [member.address for member in members if member.address != self.config.address]
        return RaftView(
            role=role,
            term=term,
            leader=leader,
            commit_index=raft.commit_index,
            last_index=log.last_index,
            connected=connected,
            match={peer: raft.match(peer) for peer in others} if raft.is_leader else {},
            established=established,
            reason=log.fault or raft.apply_fault,
            log_full=log.full,
            first_index=log.first_index,
            behind=frozenset(peer for peer in others if raft.behind(peer)),
            members=members,
            waiting=waiting,
            problem=problem,
            election_timeout=raft.min_election_timeout,
            round_trips={peer: trip for peer in others if (trip := self._round_trips.to(peer)) is not None},
        )
