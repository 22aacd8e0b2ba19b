"""A node that is not a member, or not yet: whom it asks, what it hears, and what its log remembers of that."""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Collection
from typing import Any

import msgpack

from ..config import RaftConfig
from ..members import Members
from ..storage.log import RaftLog

logger = logging.getLogger("django_raftsqlite.raft")

CLUSTER = "cluster_id"
UNLOGGED = "taken_over"
"""Key of the index up to which the state machine has something that never came through the log."""
RENAMED = "renamed"
"""Key of the note that the only member has another address now, which no entry tells yet."""
ADDRESS = "address"
"""Key of the address whose member this log is."""
_ADMITTED = "admitted"
"""Key of the index of the configuration with which this log was admitted to the group."""
_CONTACTS = "contacts"
_ESTRANGED = "estranged"
"""Key of the note that the group knows this address with another id, as of a configuration with this index: this
node's disk is not the one it was."""
_REMOVED = "removed"


def cluster_id(peers: Collection[str]) -> bytes:
    """16 bytes that name the group that begins with these: all of them have the same list, in any order."""
    return hashlib.sha256("\n".join(sorted(peers)).encode()).digest()[:16]


def forget_admission(log: RaftLog) -> None:
    """Delete the log's notes on how this node came to its group. Durable after the next sync."""
    for key in (_ADMITTED, _CONTACTS, _ESTRANGED, _REMOVED):
        log.set_meta(key, b"")


def is_joining(log: RaftLog) -> bool:
    """Whether this log has met an existing group and has none of its configurations yet."""
    return log.members.founding and bool(log.get_meta(_ESTRANGED) or log.get_meta(_ADMITTED))


class Admission:
    """What one member knows about its own membership; the log keeps it.

    ``waiting``: the group has not admitted this log yet. Until it does, the node only asks for admission. It neither
    votes nor accepts entries, since it may have voted and acknowledged with a disk that is now gone. ``told_leader``
    is the leader that other members named. ``removed`` is the reason why this node no longer belongs to the group,
    once that is final. ``named`` are addresses that a lookup returned while it ran, and ``search`` says what was
    wrong with that answer.

    Belongs to the loop's thread, as the log does.
    """

    def __init__(self, config: RaftConfig, log: RaftLog) -> None:
        self._config = config
        self._log = log
        self.reported_leader = ""
        self._reported_problem: str | None = None
        self.problem: str | None = None
        self.named: frozenset[str] = frozenset()
        self.search: str | None = None
        removed = log.get_meta(_REMOVED)
        self.removed = removed.decode() if removed else None
        self.admitted_at = int(log.get_meta(_ADMITTED) or b"0")

    @property
    def estranged(self) -> bool:
        """The group knows this address with another disk."""
        return bool(self._log.get_meta(_ESTRANGED)) and not self.admitted_at

    @property
    def waiting(self) -> bool:
        """See above."""
        return not self.admitted_at and (self.estranged or not self._log.members.index)

    @property
    def begins(self) -> bool:
        """This log knows of nothing but its own beginning."""
        return not self.admitted_at and self._log.members.founding

    def join_request(self) -> dict[str, Any] | None:
        """The question to be let in, if there is one to be asked."""
        if not self.waiting or self.removed is not None:
            return None
        if self.estranged and not self._config.readmit:
            self._report_problem(
                'this node\'s disk is not the one that the cluster knows, and OPTIONS["readmit"] is off'
            )
            return None
        # A node that found the group through DNS may never have been a member, so it must not claim to return.
        again = self.estranged and not self._config.seeks
        return {"type": "join", "again": again, "learner": self._config.learner}

    @property
    def contacts(self) -> frozenset[str]:
        """Return whom to connect to: the known members, or else the addresses that were named."""
        known = {member.address for member in self._log.members}
        if not known:
            known = {
                *self._config.join,
                *self._config.peers,
                *msgpack.unpackb(self._log.get_meta(_CONTACTS) or b"\x90"),
            }
        if self.waiting:
            known |= self.named
        if self.reported_leader:
            known.add(self.reported_leader)
        return frozenset(known - {self._config.address})

    def introduce(self, leader: str) -> None:
        """Accept sessions with a leader that a member has named, if this log does not know it as a member."""
        self.reported_leader = "" if leader in self._log.members else leader

    def review_introduction(self, *, led_by_member: bool) -> None:
        """Forget the named leader once the log decides about it, so that it gets no session after its removal."""
        if self.reported_leader and not self.waiting and (led_by_member or self.reported_leader in self._log.members):
            self.reported_leader = ""

    def on_reply(self, message: dict[str, Any]) -> bool:
        """Handle a reply to :meth:`join_request`, and return whether the reply admits this node.

        The admission is durable after the log's next sync.
        """
        if not self.waiting:
            return False
        if not message["index"]:
            self.reported_leader = message["leader"] or self.reported_leader
            if message["refused"]:
                self._report_problem(f"the cluster does not admit this node: {message['refused']}")
            return False
        log = self._log
        log.set_meta(CLUSTER, message["cluster"])
        log.set_meta(_CONTACTS, msgpack.packb(message["members"]))
        log.set_meta(_ADMITTED, b"%d" % message["index"])
        self.admitted_at, self.problem = message["index"], None
        logger.info("The cluster has admitted this node as a learner")
        return True

    def on_not_member(self, peer: str, message: dict[str, Any]) -> None:
        """Handle a member's notice that the committed configuration ``index`` lacks this node, or has another log's
        ``id``.
        """
        if message["id"] == self._log.member_id:
            return  # It is one: only its session began before that, and is about to begin again.
        index, other = message["index"], bool(message["id"])
        estranged = int(self._log.get_meta(_ESTRANGED) or b"0")
        members = self._log.members
        newest = max(members.index, self.admitted_at, estranged)
        if index == newest == members.index and self._config.address not in members:
            newest = 0  # Its own log has the entry that removed it, and now it hears that this is committed.
        if self.removed is not None or index <= newest or (self.waiting and (other or not estranged)):
            return
        if self.begins and (other or self._config.seeks):
            how = (
                "knows this node with another disk"
                if other
                else "does not know this node yet, and its cluster already exists"
            )
            logger.warning("%s %s: this node asks to be admitted", peer, how)
            self._log.set_meta(_ESTRANGED, b"%d" % index)
            return
        if self.begins:
            reason = (
                f'{self._config.address} is no longer a member (log entry {index}). To rejoin, write OPTIONS["join"] '
                f'= [the address of a member] instead of "peers", and delete its directory {self._log.path.parent}'
            )
        else:
            how = (
                "a node with another data directory was admitted at this address"
                if other
                else "it was removed from the cluster"
            )
            reason = (
                f"{self._config.address} is no longer a member: {how} (log entry {index}). To rejoin, delete its "
                f'directory {self._log.path.parent} and write OPTIONS["join"] = [the address of a member]'
            )
        self.leave(reason)

    def abandon_founding(self) -> bool:
        """This node has met a member of a group that has begun. Return whether it asks for admission from now on.

        That group does not tell a founder to do so if it already expects it, as after `raft add`.
        """
        if not self._config.seeks or not self.begins or self.waiting or self._log.last_index > 1:
            return False
        logger.info("The cluster already exists: this node asks to be admitted")
        self._log.set_meta(_ESTRANGED, b"1")
        return True

    def leave(self, reason: str) -> None:
        """Record that this node has been removed for good."""
        self.removed = reason
        self._log.set_meta(_REMOVED, reason.encode())

    def founders(self) -> Members | None:
        """The configuration to begin with, where the log knows none and this node is one of the founders."""
        if self._log.members.index or self.admitted_at or self.estranged or not self._config.peers:
            return None
        return Members.founders(self._config.peers)

    def meet(self, named: frozenset[str], search: str | None) -> None:
        """Store a lookup's addresses until this node is admitted; ``search`` says why they are unusable, if so."""
        if search is not None and search != self.search:
            logger.warning("%s", search)
        self.named, self.search = named, search

    def _report_problem(self, problem: str) -> None:
        self.problem = problem
        if problem != self._reported_problem:
            self._reported_problem = problem
            logger.warning("%s", problem)
