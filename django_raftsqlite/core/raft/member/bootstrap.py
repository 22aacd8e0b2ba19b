"""The preparation of a member's log at startup, and changes to the log of a stopped node."""

from __future__ import annotations

import secrets
from collections.abc import Collection, Mapping
from dataclasses import replace

from ..config import RaftConfig
from ..engine.consensus import REGULAR
from ..members import ChangeRefused, Member, Members, Role, check_address
from ..storage.log import CONFIGURATION, RaftLog
from .admission import ADDRESS, CLUSTER, RENAMED, REPLACES, UNLOGGED, forget_admission, is_joining, name_cluster

_DECIDED = "decided"
"""The metadata key for the index of the entry in which `raft recover` forces a request to fail."""

EDITS = "edits"
"""The metadata key for the results of :func:`edits_of` but the newest, which is derived from UNLOGGED."""
EDITS_KEPT = 64


def is_sole_member(log: RaftLog) -> bool:
    """Return whether the log's owner is the only member, under whatever address."""
    # The start of a newcomer's log, or the end of a removed member's, may list only another node.
    return [member.id for member in log.members] in ([log.member_id], [b""]) and not is_joining(log)


def record_settings(config: RaftConfig, log: RaftLog) -> None:
    """Store this member's address and, in an initial member's new log, the cluster's id.

    The log's members take precedence over the settings.
    """
    stored = log.members
    if is_sole_member(log) and config.address not in stored:
        # The address of a sole member can change freely, since no other member has stored the old one.
        log.forget_addresses()
        log.found(replace(stored, all=tuple(replace(member, address=config.address) for member in stored)))
        log.set_meta(RENAMED, b"1")
    log.set_meta(ADDRESS, config.address.encode())
    log.sync()
    if log.get_meta(CLUSTER) is None and config.peers:
        name_cluster(log, config.peers)
        log.sync()
    note_unlogged(log, config.unlogged)


def note_unlogged(log: RaftLog, index: int) -> None:
    """Record that the database's state at ``index`` includes changes that never passed through the log.

    A new member then needs a snapshot, since replaying the log would miss those changes.
    """
    # A log's first entry stands for all earlier history. The second entry is the first that a follower receives.
    unlogged = max(index - 1, 1) if index else 0
    if unlogged > int(log.get_meta(UNLOGGED) or 0):
        log.set_meta(EDITS, b" ".join(b"%d" % each for each in edits_of(log)[-EDITS_KEPT:]))
        log.set_meta(UNLOGGED, b"%d" % unlogged)
        log.sync()


def edits_of(log: RaftLog) -> tuple[int, ...]:
    """Return the log index after each of the last changes that :func:`note_unlogged` has recorded."""
    earlier = map(int, (log.get_meta(EDITS) or b"").split())
    last = log.get_meta(UNLOGGED)
    return (*earlier, int(last) + 2) if last else ()


def leads_to_all(log: RaftLog) -> bool:
    """Return whether the database can be rebuilt from the log alone."""
    return log.first_index == 1 and not log.get_meta(UNLOGGED)


def note_decision(log: RaftLog, index: int) -> None:
    """Record that `raft recover` is about to force a request in entry ``index`` to fail instead of being applied.

    The database will then differ from that of a member which applies the entry as written. So the node must not run
    until :func:`reset_to_single_voter` has started a new cluster.
    """
    log.set_meta(_DECIDED, b"%d" % index)
    log.sync()


def decided(log: RaftLog, applied: int) -> int:
    """Return the index of the entry in which `raft recover` has forced a request to fail, or 0 if there is none.

    Also return 0 if the database, whose last applied index is ``applied``, has not reached that entry.
    """
    index = int(log.get_meta(_DECIDED) or b"0")
    return index if applied >= index else 0


def check_decision(log: RaftLog, applied: int | None) -> None:
    """Raise ValueError if `raft recover` was interrupted after forcing a request in the log to fail.

    The database may then differ from the other members', so the node must not start before the recovery is finished.
    If the interruption came before the database was changed, delete the record of the attempt instead.
    """
    if not log.get_meta(_DECIDED):
        return
    if index := decided(log, applied or 0):
        raise ValueError(
            f"`manage.py raft recover` was interrupted after it had decided how log entry {index} ends: run it again"
        )
    log.set_meta(_DECIDED, b"")


def readdress(log: RaftLog, addresses: Mapping[str, str], address: str) -> Members:
    """Durably change the members' addresses in the log. ``address`` is this member's new address.

    This must be done on all members while all are stopped. The members remain one cluster, whose next leader writes
    the new addresses into a log entry. Raises ChangeRefused.
    """
    members = log.members
    for old, new in addresses.items():
        member = members.get(old)
        if member is None:
            raise ChangeRefused(f"{old} is not a member; the members are {', '.join(m.address for m in members)}")
        if not member.id:
            raise ChangeRefused(f"{old} has never been seen: leave it out, or run all members at the old addresses")
        check_address(new)
    ids = {addresses.get(member.address, member.address): member.id for member in members}
    if len(ids) < len(members.all):
        raise ChangeRefused("two members would have the same address")
    if ids.get(address) != log.member_id:
        raise ChangeRefused(f'OPTIONS["node"] of this member is {address}, which is not its new address')
    log.readdress({member_id: new for new, member_id in ids.items() if member_id})
    # A vote names an address, so in the current term a member with two addresses could get two votes.
    log.setCurrentTerm(log.getCurrentTerm() + 1, None)
    log.set_meta(ADDRESS, address.encode())
    log.set_meta(RENAMED, b"1")
    log.sync()
    return log.members


def reset_to_single_voter(
    log: RaftLog, address: str, others: Collection[str], payload: bytes, *, behind: int = 0
) -> Members:
    """Start a new cluster in this log, with this member as the only voter, and return the new configuration.

    This is for a cluster that has permanently lost its quorum. The node must be stopped. ``others`` become learners
    that are promoted once they have caught up. ``payload`` is the new cluster's first application entry.

    All existing entries count as committed once this member leads, even those that the old cluster may not have
    committed. The entries before index ``behind`` are truncated, so that the other members copy this node's database
    instead of replaying those entries. The cluster gets a new id, so returning members of the old cluster are treated
    as nodes of another cluster. The change is durable on return.
    """
    log.setRaftCommitIndex(behind)
    while log.first_index < behind:
        log.compact(behind)
    log.set_meta(_DECIDED, b"")
    log.forget_addresses()
    members = Members(0, (Member(address, Role.VOTER, log.member_id),))
    for other in others:
        members = members.add(other, learner=False)
    term = max(log.getCurrentTerm(), log.term_at(log.last_index) or 0) + 1
    log.setCurrentTerm(term, address)
    log.add(CONFIGURATION + members.encode(), log.last_index + 1, term)
    log.add(REGULAR + payload, log.last_index + 1, term)
    log.set_meta(REPLACES, log.get_meta(CLUSTER) or b"")
    log.set_meta(CLUSTER, secrets.token_bytes(16))
    log.set_meta(ADDRESS, address.encode())  # the new cluster knows this member by no other address
    forget_admission(log)
    log.sync()
    return log.members
