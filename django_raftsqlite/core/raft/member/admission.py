"""A node's own admission to the cluster and removal from the cluster, as recorded in the log's metadata."""

from __future__ import annotations

import hashlib
import logging
import secrets
from collections.abc import Collection
from typing import Any

import msgpack

from ..config import RaftConfig
from ..members import Members
from ..storage.log import RaftLog

logger = logging.getLogger("django_raftsqlite.raft")

CLUSTER = "cluster_id"
FOUNDED_ALONE = "founded_alone"
"""The metadata key for the id of the cluster that this node founded without any other founder."""
REPLACES = "replaces"
"""The metadata key, and the handshake's fact, for the id of the cluster that `raft recover` has replaced here."""
UNLOGGED = "taken_over"
"""The metadata key that marks the newest change of the database that never passed through the log.

The value is the log index of that change minus 1, but at least 1. No node may join until the log begins after it.
"""
RENAMED = "renamed"
"""The metadata key that is set while a member's address has changed, but no log entry records the change yet."""
ADDRESS = "address"
"""The metadata key for the address of the member that owns this log."""
_ADMITTED = "admitted"
"""The metadata key for the index of the configuration that admitted this log to the cluster."""
_CONTACTS = "contacts"
_UNRECOGNIZED = "estranged"
"""The metadata key that is set when this node learns that the cluster exists but has not admitted this disk.

Either the node's disk was replaced, or the node was about to bootstrap a cluster that exists. The value is the
index of the cluster's configuration at that time, or 1 if unknown.
"""
_REMOVED = "removed"


def cluster_id(peers: Collection[str]) -> bytes:
    """Return the 16-byte id of the cluster whose initial members have the addresses ``peers``, in any order."""
    return hashlib.sha256("\n".join(sorted(peers)).encode()).digest()[:16]


def name_cluster(log: RaftLog, founders: Collection[str]) -> None:
    """Store the id of a new cluster. A sole founder takes a random one, which differs after the loss of its disk."""
    cluster = cluster_id(founders) if len(founders) > 1 else secrets.token_bytes(16)
    log.set_meta(CLUSTER, cluster)
    if len(founders) == 1:
        log.set_meta(FOUNDED_ALONE, cluster)


def was_removed(log: RaftLog) -> bool:
    """Return whether this node has left its cluster for good."""
    return bool(log.get_meta(_REMOVED))


def forget_admission(log: RaftLog) -> None:
    """Delete the log's records of this node's admission and removal. The change is durable after the next sync."""
    for key in (_ADMITTED, _CONTACTS, _UNRECOGNIZED, _REMOVED):
        log.set_meta(key, b"")


def is_joining(log: RaftLog) -> bool:
    """Return whether this node is part-way through joining an existing cluster.

    The node has contacted the cluster, but the log holds none of the cluster's configurations yet.
    """
    return log.members.bootstrapping and bool(log.get_meta(_UNRECOGNIZED) or log.get_meta(_ADMITTED))


class Admission:
    """The state of this node's own membership, which is stored in the log.

    While ``waiting``, the node only requests admission. A waiting node neither votes nor accepts entries, since the
    node may have voted and acknowledged with a disk that is now gone.

    ``reported_leader`` is the leader's address according to other members. ``removed`` is the reason why this node no
    longer belongs to the cluster, once the removal is final. ``named`` holds the peer addresses that a DNS lookup
    returned, and ``search`` is a message about any problem with that lookup.

    Like the log, this object belongs to the loop thread.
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
    def unrecognized(self) -> bool:
        """Whether this node awaits admission after learning that the cluster exists but has not admitted this disk.

        Either the node's disk was replaced, or the node was about to bootstrap a cluster that exists.
        """
        return bool(self._log.get_meta(_UNRECOGNIZED)) and not self.admitted_at

    @property
    def waiting(self) -> bool:
        """Whether this node still has to be admitted to the cluster before it may vote or accept entries."""
        return not self.admitted_at and (self.unrecognized or not self._log.members.index)

    @property
    def begins(self) -> bool:
        """Whether the log shows no sign yet that this node belongs to a running cluster.

        No cluster has admitted the node, and no leader has recorded the members' log ids in the configuration.
        """
        return not self.admitted_at and self._log.members.bootstrapping

    @property
    def is_new_disk(self) -> bool:
        """Whether the log lists this node's address only with the ids of other disks.

        A removal in the log then concerns an earlier node at this address, not this one. That happens if a removed
        founder is expected again after `raft add`: the new node gets the log without an admission, and so reads the
        old removal.
        """
        listed = (members.get(self._config.address) for members in self._log.members_since(0))
        ids = {member.id for member in listed if member is not None and member.id}
        return bool(ids) and self._log.member_id not in ids

    def join_request(self) -> dict[str, Any] | None:
        """Return the message that requests admission, or None if this node need not or must not send one."""
        if not self.waiting or self.removed is not None:
            return None
        if self.unrecognized and not self._config.readmit:
            self._report_problem(
                'this node\'s disk is not the one that the cluster knows, and OPTIONS["readmit"] is off'
            )
            return None
        # A node that found the cluster through DNS may never have been a member, and so must not claim to return.
        again = self.unrecognized and not self._config.seeks
        return {"type": "join", "again": again, "learner": self._config.learner}

    @property
    def contacts(self) -> frozenset[str]:
        """The addresses of the peers to connect to.

        These are the members in the log or, if there are none, the addresses from the settings and from the admission
        reply. A leader reported by another member is added, and so are the results of a DNS lookup while this node
        awaits admission.
        """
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
        """Allow sessions with a leader that another member has reported, but that this log does not list yet.

        A member that was offline needs such a session to receive the entry that added the leader.
        """
        self.reported_leader = "" if leader in self._log.members else leader

    def review_introduction(self, *, led_by_member: bool) -> None:
        """Stop making an exception for the leader from :meth:`introduce`, once the exception is no longer needed.

        That is the case when the log lists that leader as a member, or a listed member leads (``led_by_member``). If
        the exception stayed, that leader could still connect after being removed from the cluster.
        """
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
        self.admitted_at = message["index"]
        self.problem = None
        logger.info("The cluster has admitted this node as a learner")
        return True

    def on_not_member(self, peer: str, message: dict[str, Any]) -> None:
        """Handle a peer's notice that this node is not a member of the cluster.

        The notice says that the committed configuration at ``index`` lacks this address, or lists the address with
        another disk's log ``id``. An outdated notice is ignored. Otherwise this node normally records its removal. A
        node that has never been part of a running cluster requests admission instead, if the address is listed with
        another disk or the node discovers its peers through DNS.
        """
        if message["id"] == self._log.member_id:
            return  # This node is a member. The session predates the admission, and is about to restart.
        index = message["index"]
        other = bool(message["id"])
        unrecognized = int(self._log.get_meta(_UNRECOGNIZED) or b"0")
        members = self._log.members
        newest = max(members.index, self.admitted_at, unrecognized)
        if index == newest == members.index and self._config.address not in members:
            newest = 0  # This log has the entry that removed this node, which is now known to be committed.
        if self.removed is not None or index <= newest or (self.waiting and (other or not unrecognized)):
            return
        if self.begins and (other or self._config.seeks):
            how = (
                "knows this address with a different data directory"
                if other
                else "does not know this node yet, and its cluster already exists"
            )
            logger.warning("%s %s: this node asks to be admitted", peer, how)
            self._log.set_meta(_UNRECOGNIZED, b"%d" % index)
            return
        how = "it was removed from the cluster" + ", or never added" * self.begins
        how = "a node with another data directory was admitted at this address" if other else how
        self.leave(
            f"{self._config.address} is no longer a member: {how} (log entry {index}). To rejoin, move all of its "
            f"database files and .raft directories away, such as {self._log.path.parent}, and write "
            'OPTIONS["join"] = [the address of a member] instead of "peers"'
        )

    def abandon_bootstrapping(self) -> bool:
        """Stop bootstrapping, because a running cluster was discovered. Return whether it was stopped.

        This applies only to a node with an empty log that discovers the members through DNS. The node then requests
        admission. Usually the cluster's ``not_member`` notice has this effect, but a cluster that already expects the
        node, as after `raft add`, sends no such notice.
        """
        if not self._config.seeks or not self.begins or self.waiting or self._log.last_index > 1:
            return False
        logger.info("The cluster already exists: this node asks to be admitted")
        self._log.set_meta(_UNRECOGNIZED, b"1")
        return True

    def leave(self, reason: str) -> None:
        """Record that this node has been permanently removed."""
        self.removed = reason
        self._log.set_meta(_REMOVED, reason.encode())

    def initial_members(self) -> Members | None:
        """Return the initial configuration if this node is an initial member whose log has none, or else None."""
        if self._log.members.index or self.admitted_at or self.unrecognized or not self._config.peers:
            return None
        return Members.initial_members(self._config.peers)

    def meet(self, named: frozenset[str], search: str | None) -> None:
        """Store the addresses from a DNS lookup, which this node contacts until it is admitted.

        ``search`` describes any problem with the lookup, and is logged when it changes.
        """
        if search is not None and search != self.search:
            logger.warning("%s", search)
        self.named = named
        self.search = search

    def _report_problem(self, problem: str) -> None:
        self.problem = problem
        if problem != self._reported_problem:
            self._reported_problem = problem
            logger.warning("%s", problem)
