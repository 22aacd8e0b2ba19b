"""Changes of the cluster's members, which the leader writes one at a time, and the messages about membership.

The rules (:class:`CatchUp`, :func:`check`, :func:`unbound`, :func:`admitted`) do no I/O. :class:`Membership` applies
the rules.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass
from typing import TYPE_CHECKING

from .. import clock
from ..config import RaftConfig
from ..engine.consensus import Consensus
from ..engine.filter import Message
from ..engine.outbox import Outbox
from ..engine.peers import Peers
from ..members import ID_BYTES, ChangeRefused, Member, Members, Role, check_address
from ..storage.log import RaftLog
from .admission import CLUSTER, RENAMED, UNLOGGED, Admission, name_cluster
from .installation import Installation
from .leadership_transfer import LeadershipTransfer
from .roundtrips import RoundTrips

if TYPE_CHECKING:
    from .replica import Replica

logger = logging.getLogger("django_raftsqlite.raft")

JOIN_INTERVAL_SECONDS = 0.2
"""The interval between two requests for admission."""
INTRODUCE_SECONDS = 2.0
"""The interval at which a follower sends the other followers the leader's address.

Only clusters that authenticate with certificates and have no shared secret need these messages.
"""
REQUESTS_KEPT = 64
"""The number of an operator's membership requests that the leader remembers, in order to recognize retries.

A retry of a forgotten request counts as a new request.
"""
_NO_ADMISSION: Message = {
    "type": "join_reply",
    "index": 0,
    "leader": "",
    "refused": "",
    "cluster": b"",
    "members": [],
}


class CatchUp:
    """Decides when a newcomer (a learner that is to become a voter) has caught up (Raft thesis section 4.2.1).

    A newcomer receives the log in rounds. A round ends when the newcomer has all entries that the leader had at the
    start of the round. The newcomer has caught up when a round took less than an election timeout, not counting the
    network delay. The remaining entries then cannot delay a commit for longer than that timeout.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._rounds: dict[str, tuple[int, float]] = {}

    def caught_up(self, peer: str, match: int, last_index: int, now: float, *, distance: float = 0.0) -> bool:
        """Return whether ``peer`` has caught up enough to become a voter. The leader calls this repeatedly.

        ``match`` is the last index on the peer's disk, and ``last_index`` is the leader's. ``distance`` is the
        round-trip time in seconds. The time limit allows for two round trips, as flow control can hold entries back.
        """
        target, began = self._rounds.setdefault(peer, (last_index, now))
        if match < target:
            return False
        self._rounds[peer] = (last_index, now)
        return now - began < self._timeout + 2 * distance

    def keep(self, peers: Set[str]) -> None:
        """Stop tracking the progress of all peers except ``peers``."""
        self._rounds = {peer: known for peer, known in self._rounds.items() if peer in peers}


def check(members: Members, changed: Members, *, commit_index: int, established: bool, heard: Set[str]) -> None:
    """Raise ChangeRefused unless the leader may replace the configuration ``members`` with ``changed`` now.

    A majority of the new voters must be in ``heard``, which holds the leader and the members that replied recently.
    No earlier change may be pending. The leader must have committed an entry of its own term (``established``), which
    fixes a known bug in the original algorithm for single-server changes (Raft thesis section 4.1).
    """
    if not established:
        raise ChangeRefused("the leader has just been elected; try again", passing=True)
    missing = sorted(member.address for member in members if not member.id and member.address not in heard)
    if members.bootstrapping and missing and changed.by_address.keys() - members.by_address.keys():
        raise ChangeRefused(
            f"the cluster's founders have not all been up at the same time yet: start {', '.join(missing)}, or "
            "remove those that will never start",
            passing=True,
        )
    if members.index > commit_index:
        raise ChangeRefused("another change of the members is under way; try again when it is done", passing=True)
    if not changed.quorum(heard):
        live = len(changed.voters & heard)
        raise ChangeRefused(
            f"the cluster would have {len(changed.voters)} voters, of which only {live} are reachable, so nothing "
            "could be committed. Start the others first"
        )


def unbound(members: Members, ids: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the log ids, by address, that the leader should add to the configuration now.

    A log id identifies a member's disk, and ``ids`` has those of the connected members. The initial members' ids are
    recorded all at once or not at all, because voters without an id stop counting as soon as any id is recorded. With
    only some ids recorded, one more failure could leave too few voters to elect a leader.
    """
    missing = [member.address for member in members if not member.id]
    if members.bootstrapping and not all(ids.get(address) for address in missing):
        return {}
    return {address: ids[address] for address in missing if ids.get(address)}


def admitted(members: Members, address: str, member_id: bytes, *, learner: bool, again: bool) -> Members | None:
    """Return the configuration that admits a node, or None if the node is already a member. Raises ChangeRefused.

    ``again`` means that the node claims to be a member with a new disk, so an unlisted address is refused.
    """
    member: Member | None = members.get(address)
    if member is None:
        if again:
            raise ChangeRefused(f'{address} is no longer a member; it can rejoin with OPTIONS["join"]')
        return members.add(address, learner=learner, member_id=member_id)
    if member.id == member_id:
        return None
    if not member.id and member.role is not Role.VOTER:
        return members.bind({address: member_id})
    if not member.id and members.bootstrapping:
        return None
    return members.readmit(address, member_id)


@dataclass(eq=False, repr=False)
class Membership:
    """Changes the members one at a time (Raft thesis chapter 4), and handles the messages about membership.

    A configuration is in force as soon as its log entry is written. ``sessions_stale`` asks the driver to reconnect
    to all peers, usually because this node has just become part of a cluster.
    """

    config: RaftConfig
    log: RaftLog
    raft: Consensus
    peers: Peers
    outbox: Outbox
    admission: Admission
    leadership_transfer: LeadershipTransfer
    installation: Installation
    round_trips: RoundTrips
    replica: Replica

    def __post_init__(self) -> None:
        self._address = self.config.address
        self._catch_up = CatchUp(self.config.election_timeout)
        self._certificates_only = self.config.certificate is not None and not self.config.secret
        self._noticed: dict[str, int] = {}
        self._introduced = float("-inf")
        self._requests: dict[bytes, int] = {}
        self._requested_at = float("-inf")
        self.sessions_stale = False
        self._closed_in: int | None = None
        self._promotable: frozenset[str] | None = None

    def change(self, make: Callable[[Members], Members], *, request: bytes | None = None) -> int:
        """Append the configuration that ``make`` derives from the current one, and return the entry's index.

        The new configuration is in force at once. Raises ChangeRefused, also if this member is not the leader.
        ``request`` is the id of an operator's request. Such a request is refused until a majority of the new voters
        has replied since the first attempt, so the caller must retry with the same id.
        """
        raft = self.raft
        if not raft.is_leader:
            raise ChangeRefused("this node does not lead the cluster", passing=True)
        members = self.log.members
        changed = make(members)
        for address in changed.by_address.keys() - members.by_address.keys():
            check_address(address)
        if len(changed.all) > len(members.all) and self.must_truncate:
            raise ChangeRefused(
                "the log lacks part of the database, and is truncated before a member is added; try again",
                passing=True,
            )
        heard = raft.heard_since(clock.now() - 2 * raft.min_election_timeout)
        # Keep only the peers whose acknowledgements will count, so that the change can be committed.
        ids = self.peers.bindable
        heard &= {self._address, *(peer for peer in ids if changed.recognises(peer, ids[peer]))}
        check(members, changed, commit_index=raft.commit_index, established=raft.established, heard=heard)
        if self.leadership_transfer.yielding:  # A successor that lacks the new entry would lose the election.
            raise ChangeRefused("the leader is handing over to another member; try again", passing=True)
        if request is not None:
            self._confirm(request, changed, heard)
        place = raft.append_members(changed)
        assert place is not None
        self.replica.review()
        return place[0]

    def _confirm(self, request: bytes, changed: Members, heard: Set[str]) -> None:
        """Raise ChangeRefused until a majority of the new voters has proved to be alive since the request arrived.

        The proof is a reply to a message sent after the request, usually a heartbeat. An earlier reply is not enough,
        because the sender may have lost power since.
        """
        first_seq = self._requests.setdefault(request, self.outbox.seq + 1)
        if len(self._requests) > REQUESTS_KEPT:
            del self._requests[next(iter(self._requests))]
        answered = {peer for peer, seq in self.peers.answered.items() if seq >= first_seq} | {self._address}
        if not changed.quorum(heard & answered):
            silent = ", ".join(sorted(changed.voters - (heard & answered)))
            raise ChangeRefused(f"the leader is still waiting for an answer from {silent}; try again", passing=True)

    @property
    def must_truncate(self) -> bool:
        """Whether the start of the log must be truncated before a node may join.

        This is the case if the database has changes that never passed through the log. Truncation forces the new node
        to start from a snapshot, which includes those changes.
        """
        return self.log.first_index <= int(self.log.get_meta(UNLOGGED) or 0)

    def tick(self, now: float) -> None:
        """Do the periodic work: request admission, promote newcomers, notify non-members, and detect removal."""
        # A session from before this node recorded the initial members proves nothing, and is about to end.
        if self.peers.strangers and not self.sessions_stale and self.admission.abandon_bootstrapping():
            self.log.sync()
            self.replica.review()
        self._request_admission(now)
        if self.raft.is_leader:
            self._lead(now)
        self._notify_non_members()
        self._introduce_leader(now)
        self.admission.review_introduction(led_by_member=self.raft.leader in self.log.members)
        self._check_removal()

    def _request_admission(self, now: float) -> None:
        if not self.admission.waiting or now - self._requested_at < JOIN_INTERVAL_SECONDS:
            return
        request = self.admission.join_request()
        if request is not None:
            self._requested_at = now
            for peer in sorted(self.peers.sessions):
                self.outbox.send(peer, dict(request))

    def _lead(self, now: float) -> None:
        """Do the leader's periodic work on the configuration.

        Resign if no longer a voter. Otherwise record the members' missing log ids, or promote a learner that has
        joined as a future voter and has caught up.
        """
        members = self.log.members
        raft = self.raft
        if not raft.established or members.index > raft.commit_index:
            return
        if self._address not in members.voters:
            self.leadership_transfer.to_whoever_is_ready()
            raft.resign()
            return
        ids = unbound(members, {**self.peers.bindable, self._address: self.log.member_id})
        if self.log.get_meta(RENAMED):
            ids = {"": b""}
        newcomers = {m.address for m in members if m.role is Role.NEWCOMER} & self.peers.recognised
        if self._promotable is not None:
            newcomers &= self._promotable
        self._catch_up.keep(newcomers)
        try:
            if ids:
                self.change(lambda members: members.bind(ids))
                self.log.set_meta(RENAMED, b"")
                return
            for peer in sorted(newcomers):
                distance = self.round_trips.to(peer) or 0.0
                if self._catch_up.caught_up(peer, raft.match(peer), raft.last_index, now, distance=distance):
                    self.change(lambda members, peer=peer: members.promote(peer))  # type: ignore[misc]
                    return
        except ChangeRefused:
            pass  # A later tick tries again.

    def pause_admissions(self, *, paused: bool) -> None:
        """Stop admitting members for the rest of this term, or resume admissions if ``paused`` is false.

        The leader pauses while it raises the protocol version, since the handshake cannot refuse older nodes yet.
        """
        self._closed_in = self.raft.term if paused else None

    def allow_promotion(self, peers: frozenset[str]) -> None:
        """Allow only ``peers`` to be promoted to voters from now on. Until the first call there is no such limit."""
        self._promotable = peers

    @property
    def _settled(self) -> bool:
        """Whether this node is admitted and the newest configuration is committed."""
        return not self.admission.waiting and 0 < self.log.members.index <= self.raft.commit_index

    def excluded_at(self, address: str) -> int:
        """Return the index of the committed configuration that shows that ``address`` is not a member.

        Return 0 if the address is a member, if the newest configuration is uncommitted, or if this node is not
        admitted yet.
        """
        members = self.log.members
        return members.index if self._settled and address not in members else 0

    def _notify_non_members(self) -> None:
        """Send a ``not_member`` notice to each connected peer that is not a member, or whose disk was replaced.

        A peer gets the notice once per session and configuration.
        """
        members = self.log.members
        peers = self.peers
        if not self._settled:
            return
        for peer in peers.sessions.keys() - peers.recognised:
            member = members.get(peer)
            if self._noticed.get(peer) == members.index:
                continue
            if member is not None and not member.id and peer not in peers.strangers:
                continue  # The leader is about to record this peer's id.
            # After `raft add`, a node whose peers setting differs from the initial members would wait to bootstrap.
            expected = member is not None and not member.id and not members.bootstrapping
            if members.recognises(peer, peers.id_of(peer)) and not expected:
                continue  # The session began before the peer was admitted, and is about to restart.
            self._noticed[peer] = members.index
            known_as = b"" if member is None else member.id or bytes(ID_BYTES)
            self.outbox.send(peer, {"type": "not_member", "index": members.index, "id": known_as})

    def _introduce_leader(self, now: float) -> None:
        """Periodically send the leader's address to the other followers, in a cluster without a shared secret.

        With certificates alone, a member refuses connections from addresses that it does not know. A member that was
        offline may not know the leader, and would otherwise never receive the entry that adds the leader.
        """
        leader = self.raft.leader
        due = self._certificates_only and now - self._introduced >= INTRODUCE_SECONDS
        if not due or leader not in self.peers.recognised:
            return
        self._introduced = now
        for peer in sorted(self.peers.recognised - {leader}):
            self.outbox.send(peer, {**_NO_ADMISSION, "leader": leader})

    def _check_removal(self) -> None:
        """Record this node's removal if the committed configuration lacks this node."""
        members = self.log.members
        admission = self.admission
        if (
            admission.waiting
            or admission.removed is not None
            or members.index <= admission.admitted_at
            or self.raft.is_leader
        ):
            return
        if members.index <= self.raft.commit_index and self._address not in members and not admission.is_new_disk:
            admission.leave(f"{self._address} was removed from the cluster (log entry {members.index})")
            self.log.sync()

    def meet(self, named: frozenset[str], *, found: bool, search: str | None) -> None:
        """Take the peer addresses from a DNS lookup (``named``), which this node contacts while awaiting admission.

        ``search`` is a message about any problem with the lookup. If ``found`` is true and the log belongs to no
        cluster yet, create a cluster whose initial members are this node and ``named``. Later calls cannot change the
        initial members.
        """
        admission = self.admission
        log = self.log
        if not admission.waiting or admission.removed is not None:
            return
        if found and self.installation.halted:
            found = False
            search = (
                f"the database of {self._address} has content that its log {log.path} does not know, so it does not "
                "found a cluster. Restore that log, or move the database file aside, too"
            )
        admission.meet(named - {self._address}, search)
        if found and not admission.unrecognized and not log.members.index and not log.get_meta(CLUSTER):
            admission.problem = None
            initial_members = named | {self._address}
            name_cluster(log, initial_members)
            self.raft.found(Members.initial_members(initial_members))
            log.sync()
            logger.info("This node is a founder of the cluster of %s", ", ".join(sorted(initial_members)))
            # The existing sessions began without a cluster id, and so carry only messages about membership.
            self.sessions_stale = True
        self.replica.review()

    def disconnected(self, peer: str) -> None:
        """Forget that ``peer`` was notified of not being a member, so that the next session repeats the notice."""
        self._noticed.pop(peer, None)

    def receive(self, peer: str, kind: str, message: Message) -> None:
        """Handle a message about membership (see ADMISSION), which may come from a node of another cluster."""
        match kind:
            case "join":
                self.replica.bootstrapping.asked_to_join(peer)
                self.outbox.send(peer, self._answer_join(peer, message))
            case "join_reply" if not self.admission.waiting:
                if peer in self.peers.recognised and message["leader"] and self._certificates_only:
                    self.admission.introduce(message["leader"])
            case "join_reply":
                if self.admission.on_reply(message):
                    self.raft.forget_members()
                    self.log.sync()
                    # The existing sessions began before the admission, and so carry only messages about membership.
                    self.sessions_stale = True
            case "not_member":
                self.admission.on_not_member(peer, message)
                self.log.sync()

    def _answer_join(self, peer: str, message: Message) -> Message:
        reply = dict(_NO_ADMISSION)
        if self.admission.waiting:
            return reply
        if not self.raft.is_leader:
            return {**reply, "leader": self.raft.leader or ""}
        try:
            changed = admitted(
                self.log.members, peer, self.peers.id_of(peer), learner=message["learner"], again=message["again"]
            )
            if changed is not None:
                if self._closed_in == self.raft.term:
                    return reply  # the node repeats the request
                self.change(lambda _: changed)
        except ChangeRefused as refused:
            return {**reply, "refused": str(refused)[:500]}
        members = self.log.members
        if members.index > self.raft.commit_index:
            return reply
        cluster = self.log.get_meta(CLUSTER) or b""
        addresses = [member.address for member in members]
        return {**reply, "index": members.index, "cluster": cluster, "members": addresses}
