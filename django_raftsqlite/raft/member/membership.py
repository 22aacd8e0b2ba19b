"""Changes of the group's members: what a leader writes down, one change at a time, and what it tells the others.

The rules are pure (:class:`CatchUp`, :func:`check`, :func:`unbound`, :func:`admitted`); :class:`Membership` applies
them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Set
from typing import TYPE_CHECKING

from .. import clock
from ..config import RaftConfig
from ..engine.consensus import Consensus
from ..engine.filter import Message
from ..engine.outbox import Outbox
from ..engine.peers import Peers
from ..members import ID_BYTES, ChangeRefused, Member, Members, Role, check_address
from ..storage.log import RaftLog
from .admission import CLUSTER, RENAMED, UNLOGGED, Admission, cluster_id
from .handover import Handover
from .installation import Installation
from .roundtrips import RoundTrips

if TYPE_CHECKING:
    from .replica import Replica

logger = logging.getLogger("django_raftsqlite.raft")

JOIN_INTERVAL_SECONDS = 0.2
"""Seconds between two questions to be admitted."""
INTRODUCE_SECONDS = 2.0
"""Seconds between two messages in which a follower names its leader to another follower."""
REQUESTS_KEPT = 64
"""For how many requests a leader remembers when they came. One that is forgotten counts as new."""
_NO_ADMISSION: Message = {
    "type": "join_reply",
    "index": 0,
    "leader": "",
    "refused": "",
    "cluster": b"",
    "members": [],
}


class CatchUp:
    """Whether newcomers have the log (Raft thesis section 4.2.1).

    A newcomer is sent the log in rounds: each ends when it has what the leader had when the round began. It has
    caught up when one took less than an election timeout, its distance apart: then what it still lacks keeps nobody
    waiting for longer.
    """

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._rounds: dict[str, tuple[int, float]] = {}

    def caught_up(self, peer: str, match: int, last_index: int, now: float, *, distance: float = 0.0) -> bool:
        """To be asked again and again; ``match`` is what the newcomer has on its disk, ``distance`` the round trip to
        it, in seconds, of which a round takes two: the entries may wait for room on their way."""
        target, began = self._rounds.setdefault(peer, (last_index, now))
        if match < target:
            return False
        self._rounds[peer] = (last_index, now)
        return now - began < self._timeout + 2 * distance

    def keep(self, peers: Set[str]) -> None:
        """Forget all others."""
        self._rounds = {peer: known for peer, known in self._rounds.items() if peer in peers}


def check(members: Members, changed: Members, *, commit_index: int, established: bool, heard: Set[str]) -> None:
    """Raise ChangeRefused unless the leader may write ``changed`` now.

    ``heard`` are the members it has heard of lately, and itself. One change at a time, after an entry of its own
    term is committed (the fault in the first description of single-server changes, Raft thesis section 4.1).
    """
    if not established:
        raise ChangeRefused("the leader has just been elected; try again", passing=True)
    missing = sorted(member.address for member in members if not member.id and member.address not in heard)
    if members.founding and missing and changed.by_address.keys() - members.by_address.keys():
        raise ChangeRefused(
            f"the cluster's founders have not all been up at the same time yet: start {', '.join(missing)}, or "
            "remove those that will never start",
            passing=True,
        )
    if members.index > commit_index:
        raise ChangeRefused("another change of the members is under way; try again when it is done", passing=True)
    if not changed.quorum(heard):
        there = len(changed.voters & heard)
        raise ChangeRefused(
            f"the cluster would have {len(changed.voters)} voters, of which only {there} are reachable, so nothing "
            "could be committed. Start the others first"
        )


def unbound(members: Members, ids: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the log ids to write down, of connected members whose ids were not known.

    For a founding group, return the ids of all members or none. As soon as one id is written down, voters without an
    id are no longer recognised, and if one more voter failed, the remaining majority could not elect a leader.
    """
    missing = [member.address for member in members if not member.id]
    if members.founding and not all(ids.get(address) for address in missing):
        return {}
    return {address: ids[address] for address in missing if ids.get(address)}


def admitted(members: Members, address: str, member_id: bytes, *, learner: bool, again: bool) -> Members | None:
    """Return the entry for a node that asks to be admitted; None if it is a member already. Raises ChangeRefused."""
    member: Member | None = members.get(address)
    if member is None:
        if again:
            raise ChangeRefused(f'{address} is no longer a member; it can rejoin with OPTIONS["join"]')
        return members.add(address, learner=learner, member_id=member_id)
    if member.id == member_id:
        return None
    if not member.id and member.role is not Role.VOTER:
        return members.bind({address: member_id})
    if not member.id and members.founding:
        return None
    return members.readmit(address, member_id)


class Membership:
    """Changes of the members, one at a time (Raft thesis chapter 4), and the messages about membership.

    A configuration is in force as soon as it is written. ``sessions_stale``: this node
    has just become part of a group, so all its sessions must begin again. ``closed_in`` is a term in which this
    leader admits nobody for now, since it is raising the protocol and cannot yet refuse who does not speak it.
    """

    def __init__(
        self,
        config: RaftConfig,
        log: RaftLog,
        raft: Consensus,
        peers: Peers,
        outbox: Outbox,
        *,
        admission: Admission,
        handover: Handover,
        installation: Installation,
        round_trips: RoundTrips,
        replica: Replica,
    ) -> None:
        self._address = config.address
        self._log = log
        self._raft = raft
        self._peers = peers
        self._outbox = outbox
        self._admission = admission
        self._handover = handover
        self._installation = installation
        self._round_trips = round_trips
        self._replica = replica
        self._catch_up = CatchUp(config.election_timeout)
        self._certificates_only = config.certificate is not None and not config.secret
        self._noticed: dict[str, int] = {}
        self._introduced = float("-inf")
        self._requests: dict[bytes, int] = {}
        self._requested_at = float("-inf")
        self.sessions_stale = False
        self.closed_in: int | None = None
        self._promotable: frozenset[str] | None = None

    def change(self, make: Callable[[Members], Members], *, request: bytes | None = None) -> int:
        """Leader only: write what ``make`` makes of the members; the index of the entry, in force at once.

        ``request`` identifies an operator's request, which is repeated while the refusal is a passing one.
        Raises ChangeRefused, also where this member does not lead.
        """
        raft = self._raft
        if not raft.is_leader:
            raise ChangeRefused("this node does not lead the cluster", passing=True)
        members = self._log.members
        changed = make(members)
        for address in changed.by_address.keys() - members.by_address.keys():
            check_address(address)
        if len(changed.all) > len(members.all) and self.must_truncate:
            raise ChangeRefused("the log does not have all of the database yet, and is being truncated", passing=True)
        heard = raft.heard_since(clock.now() - 2 * raft.least_timeout)
        # Of whom the answers will count, so that the change can be committed.
        ids = self._peers.bindable
        heard &= {self._address, *(peer for peer in ids if changed.recognises(peer, ids[peer]))}
        check(members, changed, commit_index=raft.commit_index, established=raft.established, heard=heard)
        if request is not None:
            self._confirm(request, changed, heard)
        place = raft.append_members(changed)
        assert place is not None
        self._replica.review()
        return place[0]

    def _confirm(self, request: bytes, changed: Members, heard: Set[str]) -> None:
        """Raise ChangeRefused until a majority of ``changed`` has answered a message sent after the request came.

        A machine that has just lost its power still counts as heard. Heartbeats bring the answers.
        """
        first_seq = self._requests.setdefault(request, self._outbox.seq + 1)
        if len(self._requests) > REQUESTS_KEPT:
            del self._requests[next(iter(self._requests))]
        answered = {peer for peer, seq in self._peers.answered.items() if seq >= first_seq} | {self._address}
        if not changed.quorum(heard & answered):
            silent = ", ".join(sorted(changed.voters - (heard & answered)))
            raise ChangeRefused(f"the leader is still waiting for an answer from {silent}; try again", passing=True)

    @property
    def must_truncate(self) -> bool:
        """The database has what never came through the log: the log has to begin after that before anybody joins, so
        that who comes gets a snapshot."""
        return self._log.first_index <= int(self._log.get_meta(UNLOGGED) or 0)

    def tick(self, now: float) -> None:
        """Let time pass."""
        # A session from before this node recorded its founders proves nothing; it is about to end.
        if self._peers.strangers and not self.sessions_stale and self._admission.abandon_founding():
            self._log.sync()
            self._replica.review()
        self._request_admission(now)
        if self._raft.is_leader:
            self._lead(now)
        self._notify_non_members()
        self._introduce_leader(now)
        self._admission.review_introduction(led_by_member=self._raft.leader in self._log.members)
        self._check_removal()

    def _request_admission(self, now: float) -> None:
        if not self._admission.waiting or now - self._requested_at < JOIN_INTERVAL_SECONDS:
            return
        question = self._admission.join_request()
        if question is not None:
            self._requested_at = now
            for peer in sorted(self._peers.sessions):
                self._outbox.send(peer, dict(question))

    def _lead(self, now: float) -> None:
        """As the leader: write down ids that were not known, promote newcomers that have caught up, and leave if
        removed.
        """
        members, raft = self._log.members, self._raft
        if not raft.established or members.index > raft.commit_index:
            return
        if self._address not in members.voters:
            self._handover.to_whoever_is_ready()
            raft.resign()
            return
        ids = unbound(members, {**self._peers.bindable, self._address: self._log.member_id})
        if self._log.get_meta(RENAMED):
            ids = {"": b""}
        newcomers = {m.address for m in members if m.role is Role.NEWCOMER} & self._peers.recognised
        if self._promotable is not None:
            newcomers &= self._promotable
        self._catch_up.keep(newcomers)
        try:
            if ids:
                self.change(lambda members: members.bind(ids))
                self._log.set_meta(RENAMED, b"")
                return
            for peer in sorted(newcomers):
                distance = self._round_trips.to(peer) or 0.0
                if self._catch_up.caught_up(peer, raft.match(peer), raft.last_index, now, distance=distance):
                    self.change(lambda members, peer=peer: members.promote(peer))  # type: ignore[misc]
                    return
        except ChangeRefused:
            pass  # Soon again.

    def allow_promotion(self, peers: frozenset[str]) -> None:
        """Promote only these peers from now on. Before the first call, every newcomer may be promoted."""
        self._promotable = peers

    @property
    def _settled(self) -> bool:
        """Whether this node is admitted and its newest configuration is committed."""
        return not self._admission.waiting and 0 < self._log.members.index <= self._raft.commit_index

    def excluded_at(self, address: str) -> int:
        """Return the log index of the configuration if it is committed and lacks ``address``, or else 0."""
        members = self._log.members
        return members.index if self._settled and address not in members else 0

    def on_not_member(self, peer: str, index: int) -> None:
        """Handle a member's refusal of a session, which names a committed configuration that lacks this node."""
        self.receive(peer, "not_member", {"index": index, "id": b""})

    def _notify_non_members(self) -> None:
        """Those that are no members any more, or have another disk, are told once in a session and configuration."""
        members, peers = self._log.members, self._peers
        if not self._settled:
            return
        for peer in peers.sessions.keys() - peers.recognised:
            member = members.get(peer)
            if self._noticed.get(peer) == members.index:
                continue
            if member is not None and not member.id and peer not in peers.strangers:
                continue  # It is about to be written down.
            # After `raft add`, a node whose peers are not the founders would wait for them to found a cluster.
            expected = member is not None and not member.id and not members.founding
            if members.recognises(peer, peers.id_of(peer)) and not expected:
                continue  # Its session began as a stranger's, and is about to begin again.
            self._noticed[peer] = members.index
            known_as = b"" if member is None else member.id or bytes(ID_BYTES)
            self._outbox.send(peer, {"type": "not_member", "index": members.index, "id": known_as})

    def _introduce_leader(self, now: float) -> None:
        """Without a secret, name the leader to the other followers now and then.

        A member that was away may not know the leader as a member. It would refuse the leader's sessions, and so
        never get the entry that says otherwise.
        """
        leader = self._raft.leader
        due = self._certificates_only and now - self._introduced >= INTRODUCE_SECONDS
        if not due or leader not in self._peers.recognised:
            return
        self._introduced = now
        for peer in sorted(self._peers.recognised - {leader}):
            self._outbox.send(peer, {**_NO_ADMISSION, "leader": leader})

    def _check_removal(self) -> None:
        """The committed configuration may be one that this node does not belong to."""
        members, known = self._log.members, self._admission
        if known.waiting or known.removed is not None or members.index <= known.admitted_at or self._raft.is_leader:
            return
        if members.index <= self._raft.commit_index and self._address not in members:
            known.leave(f"{self._address} was removed from the cluster (log entry {members.index})")
            self._log.sync()

    def meet(self, named: frozenset[str], *, found: bool, search: str | None) -> None:
        """While this node waits to be admitted: whom it is to look for. ``search`` says what is amiss with that.

        ``found``: where its log knows of no group, these and itself are to begin one. That is for good: it is not
        undone by other names, told later.
        """
        admission, log = self._admission, self._log
        if not admission.waiting or admission.removed is not None:
            return
        if found and self._installation.halted:
            found = False
            search = (
                f"the database of {self._address} has content that its log {log.path} does not know, so it does not "
                "found a cluster. Restore that log, or move the database file aside, too"
            )
        admission.meet(named - {self._address}, search)
        if found and not admission.estranged and not log.members.index and not log.get_meta(CLUSTER):
            admission.problem = None
            founders = named | {self._address}
            log.set_meta(CLUSTER, cluster_id(founders))
            self._raft.found(Members.founders(founders))
            log.sync()
            logger.info("This node is a founder of the cluster of %s", ", ".join(sorted(founders)))
            # Begun by a node of no group, they let nothing pass.
            self.sessions_stale = True
        self._replica.review()

    def disconnected(self, peer: str) -> None:
        """Notify this peer again in its next session."""
        self._noticed.pop(peer, None)

    def receive(self, peer: str, kind: str, message: Message) -> None:
        """Handle a message about membership (see ADMISSION), perhaps from a node of another group."""
        match kind:
            case "join":
                self._outbox.send(peer, self._answer_join(peer, message))
            case "join_reply" if not self._admission.waiting:
                if peer in self._peers.recognised and message["leader"] and self._certificates_only:
                    self._admission.introduce(message["leader"])
            case "join_reply":
                if self._admission.on_reply(message):
                    self._raft.forget_members()
                    self._log.sync()
                    # Begun as a stranger's, they let nothing else pass.
                    self.sessions_stale = True
            case "not_member":
                self._admission.on_not_member(peer, message)
                self._log.sync()

    def _answer_join(self, peer: str, message: Message) -> Message:
        reply = dict(_NO_ADMISSION)
        if self._admission.waiting:
            return reply
        if not self._raft.is_leader:
            return {**reply, "leader": self._raft.leader or ""}
        try:
            changed = admitted(
                self._log.members,
                peer,
                self._peers.id_of(peer),
                learner=message["learner"],
                again=message["again"],
            )
            if changed is not None:
                if self.closed_in == self._raft.term:
                    return reply  # it asks again
                self.change(lambda _: changed)
        except ChangeRefused as refused:
            return {**reply, "refused": str(refused)[:500]}
        members = self._log.members
        if members.index > self._raft.commit_index:
            return reply
        cluster = self._log.get_meta(CLUSTER) or b""
        addresses = [member.address for member in members]
        return {**reply, "index": members.index, "cluster": cluster, "members": addresses}
