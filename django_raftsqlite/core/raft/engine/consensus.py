"""pysyncobj's rules for elections and commits, combined with this package's log, sending and applying.

Only this module uses pysyncobj's private names.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from math import inf
from typing import Any

import pysyncobj.syncobj as library
from pysyncobj import SyncObj, SyncObjConf
from pysyncobj.config import FAIL_REASON

from .. import clock
from ..config import RaftConfig
from ..members import Member, Members
from ..storage.abort_records import AbortPhase, commit_index_for_follower, decode_abort_record, encode_abort_record
from ..storage.log import CONFIGURATION, MAX_ENTRY, LogFault, RaftLog, StateMismatch
from .holders import Holders
from .outbox import Outbox
from .pinned import MemberNode, NoPoller, Outlet
from .progress import BATCH_BYTES, BATCH_ENTRIES, Pace, Progress

logger = logging.getLogger("django_raftsqlite.raft")

REGULAR = b"\x00"
NO_OP = b"\x01"
"""The type bytes of an application entry and of a no-op. See also CONFIGURATION.

pysyncobj's other types (membership, version) are treated as no-ops.
"""

FOLLOWER = library._RAFT_STATE.FOLLOWER
CANDIDATE = library._RAFT_STATE.CANDIDATE
LEADER = library._RAFT_STATE.LEADER


def payload_of(command: bytes) -> bytes:
    """Return the part of a log entry's bytes (``command``) that is passed to the state machine.

    Only application entries and the abort records that make an abort final have such a payload. For all other entries
    the result is empty.
    """
    if command[:1] == REGULAR:
        return command[1:]
    return decode_abort_record(0, command).payload if command[0] == AbortPhase.CARRIED else b""


APPLY_PER_TICK = 2048
"""The most entries passed to the state machine in one tick, so that a backlog delays no heartbeat."""


_INSTALLING = "installing"
"""The metadata key for the index and term of a snapshot that is being installed, separated by a space."""
_INSTALLING_MEMBERS = "installing_members"
"""The metadata key for the configuration of a snapshot being installed: the index, a space, and the members."""


def _place(index: int, term: int | None) -> bytes:
    return f"{index} {term}".encode()


_PHANTOM_VOTER = MemberNode("")
"""An imaginary voter that never answers, which corrects pysyncobj's majority while this member is not a voter.

pysyncobj always counts the local member as a voter. :meth:`Consensus._follow_members` adds the phantom to offset that
extra vote where necessary.
"""


def find_mismatch(log: RaftLog, applied: int, applied_term: int | None) -> str | None:
    """Return why the database and the log do not belong together, or None if they do.

    ``applied`` and ``applied_term`` identify the last entry that the database has applied.
    """
    if applied > log.last_index or (applied < log.first_index and (applied, log.first_index) != (0, 1)):
        return (
            f"the database has applied entries up to {applied}, but the Raft log {log.path} holds "
            f"{log.first_index} to {log.last_index}: they do not belong together"
        )
    if applied and applied_term is not None and log.term_at(applied) != applied_term:
        return (
            f"the database has applied entry {applied} of term {applied_term}, which the Raft log {log.path} "
            f"holds with term {log.term_at(applied)}: they do not belong together"
        )
    return None


class Consensus(SyncObj):  # type: ignore[misc]
    """One member's elections, replication and commit counting.

    pysyncobj provides the handlers of votes and append_entries, the election timer, the counting of the commit index
    and the step-down of a leader without a quorum. This class replaces the rest:

    - The log is a :class:`RaftLog` on disk.
    - Sending has flow control, so that a lagging peer is not flooded. An entry is never split into pieces.
    - Applying passes each entry to ``on_commit`` once, in order, with index and term, from ``applied + 1`` on.
      Entries are plain bytes, and nothing is unpickled.
    - pysyncobj's command queue, its forwarding of commands to the leader, and its log compaction are turned off.
    - The members are those of the newest configuration in the log, not the list given to pysyncobj's constructor.
    - An entry is committed only when the ``holders`` of read leases have stored it too, besides a majority.

    ``on_commit(index, term, payload)``
        Receives every index; the payload is empty for Raft's internal entries. The callback must not raise. After an
        exception no more entries are delivered, ``apply_fault`` has the reason, and Raft continues.
    ``accepts_entries()``
        Pauses the delivery of entries by returning False.
    ``may_campaign``
        Whether an election may begin when the election deadline has passed.
    ``applied``, ``applied_term``
        The last entry that the database file has applied. If ``applied`` is None, the file is unreliable, and a
        snapshot has to be installed first. The term is None if no snapshot was ever installed in the file.
    ``initial_members``
        The initial configuration, for a log that has none.
    ``linger``
        The longest delay of non-urgent messages; see :class:`~.progress.Pace`.

    Only one thread uses an instance. Invariants: ``applied <= commit_index <= last_index``; this member counts toward
    a commit only for entries on its disk, because the caller syncs the log before every tick.
    """

    def __init__(
        self,
        config: RaftConfig,
        log: RaftLog,
        *,
        outbox: Outbox,
        on_commit: Callable[[int, int, bytes], None],
        applied: int | None,
        accepts_entries: Callable[[], bool],
        applied_term: int | None = None,
        initial_members: Members | None = None,
        linger: float = 0.0,
    ) -> None:
        self.log = log
        self.apply_fault: str | None = None
        self._on_commit = on_commit
        self._accepts_entries = accepts_entries
        self._pace = Pace(linger)
        self._address = config.address
        self.may_campaign = self._quiet_beat = False
        self.members = Members.none()
        self.nodes: dict[str, MemberNode] = {}
        self._progress: dict[str, Progress] = {}  # One for every other member.
        self.holders = Holders(self._match_of)
        self._outbox = outbox
        self._outlet = Outlet(outbox)
        # With batching on, pysyncobj's constructor creates no pipe for its command queue, which is not used here.
        # Batching is turned off after the constructor.
        least = config.election_timeout
        conf = SyncObjConf(
            autoTick=False,
            appendEntriesUseBatch=True,
            appendEntriesPeriod=config.heartbeat,
            raftMinTimeout=least,
            raftMaxTimeout=2 * least,
            leaderFallbackTimeout=4 * least,
            connectionTimeout=86400.0,
            commandsWaitLeader=False,
            dynamicMembershipChange=False,
            appendEntriesBatchSizeBytes=4 * MAX_ENTRY,
            logCompactionMinEntries=2**62,
            logCompactionMinTime=2**62,
            logCompactionSplit=False,
            useFork=False,
            fullDumpFile=None,
            journalFile=None,
            password=None,
        )
        super().__init__(self._node(config.address), [], conf, transport=self._outlet)
        conf.appendEntriesUseBatch = False
        self._poller = NoPoller()
        self._restore(applied, applied_term, initial_members)
        self._follow_members()
        if self.alone:
            self.election_deadline = float("-inf")

    def _node(self, address: str) -> MemberNode:
        node = self.nodes.get(address)
        if node is None:
            node = self.nodes[address] = MemberNode(address)
        return node

    def _restore(self, applied: int | None, applied_term: int | None, initial_members: Members | None) -> None:
        """Load the persistent state from the log, replacing the in-memory journal that pysyncobj created."""
        log = self.log
        if len(log) == 0 and not applied:
            log.add(NO_OP, 1, 0)
        if initial_members is not None:
            log.found(initial_members)
        if applied is None:
            # The log's first entry is committed, since only committed entries are truncated from the start.
            applied = log.first_index
            applied_term = None
        installing = log.get_meta(_INSTALLING)
        if installing:
            # The process ended during a snapshot installation. The file has either the old state or the new one.
            if installing == _place(applied, applied_term) and log.term_at(applied) != applied_term:
                at, _, data = (log.get_meta(_INSTALLING_MEMBERS) or b"0 \x90").partition(b" ")
                log.restart(applied, applied_term or 0, Members.decode(int(at), data))
            log.set_meta(_INSTALLING, b"")
        mismatch = find_mismatch(log, applied, applied_term)
        if mismatch is not None:
            raise StateMismatch(mismatch)
        log.setRaftCommitIndex(applied)
        self._SyncObj__raftLog = log
        self._SyncObj__raftCurrentTerm = max(log.getCurrentTerm(), log[-1][2])
        self._SyncObj__votedForNodeId = log.getVotedForNodeId()
        # Applied entries are committed, and so is entry 1, which is the same on all members. Any higher commit index
        # must come from a leader: a stored one might be ahead of what the log has kept.
        self._SyncObj__raftCommitIndex = max(1, applied)
        self._SyncObj__raftLastApplied = applied

    # State that the rest of the wrapper reads

    @property
    def term(self) -> int:
        """The current term."""
        return int(self._SyncObj__raftCurrentTerm)

    @property
    def is_leader(self) -> bool:
        """Whether this member is in the leader state. A leader of a later term may exist."""
        return bool(self._SyncObj__raftState == LEADER)

    @property
    def is_candidate(self) -> bool:
        return bool(self._SyncObj__raftState == CANDIDATE)

    @property
    def leader(self) -> str | None:
        """The leader of the current term, if known."""
        node = self._SyncObj__raftLeader
        return None if node is None else str(node.id)

    @property
    def commit_index(self) -> int:
        """The highest index that this member knows to be committed."""
        return int(self._SyncObj__raftCommitIndex)

    @property
    def applied(self) -> int:
        """The last index that was passed to ``on_commit``."""
        return int(self._SyncObj__raftLastApplied)

    @property
    def last_index(self) -> int:
        """The index of the log's last entry, durable or not."""
        return self.log.last_index

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at ``index``, or None if the log lacks the entry."""
        return self.log.term_at(index)

    def match(self, peer: str) -> int:
        """Return the last index known to be on a peer's disk; 0 if this member does not lead."""
        return int(self._SyncObj__raftMatchIndex.get(self._node(peer), 0)) if self.is_leader else 0

    def _match_of(self, member: Member) -> int:
        """Return :meth:`match` for a member, or 0 if the member was removed or another disk has its address."""
        listed = self.members.get(member.address)
        return self.match(member.address) if listed is not None and listed.id == member.id else 0

    def delay(self, peer: str) -> float:
        """Return the usual seconds that a peer needs to acknowledge entries; infinity while it lags. Leader only."""
        return self._progress[peer].delay(clock.now())

    def behind(self, peer: str) -> bool:
        """Return whether this member leads and ``peer`` lacks entries that this log no longer holds."""
        return self.is_leader and peer in self._progress and self._progress[peer].behind

    @property
    def established(self) -> bool:
        """Whether this member leads and an entry of the current term is committed."""
        return self.is_leader and self.commit_index >= self._SyncObj__noopIDx

    @property
    def alone(self) -> bool:
        """Whether this member is the only voter."""
        return self.members.voters == {self._address}

    @property
    def is_voter(self) -> bool:
        """Whether this member is a voter in the newest configuration."""
        return self._address in self.members.voters

    @property
    def may_stand(self) -> bool:
        """Whether this member may stand for election.

        The member must be a voter, and must still have the disk with which it was admitted. A voter that is being
        removed may stand until the removal is known to be committed. That voter may be the only member with the
        removal's entry, and so the only one that can commit the entry (Raft thesis section 4.2.2).
        """
        members = self.members
        if self._votes_in(members):
            return True
        return members.index > self.commit_index and self._votes_in(self.log.members_at(members.index - 1))

    def _votes_in(self, members: Members) -> bool:
        return self._address in members.voters and members.recognises(self._address, self.log.member_id)

    @property
    def election_deadline(self) -> float:
        """The monotonic time at which this member stops waiting for a leader."""
        return float(self._SyncObj__raftElectionDeadline)

    @election_deadline.setter
    def election_deadline(self, value: float) -> None:
        self._SyncObj__raftElectionDeadline = value

    @property
    def next_step(self) -> float:
        """The monotonic time of the next timer: a leader's heartbeat or delayed commit, or the election deadline."""
        if not self.is_leader:
            return self.election_deadline
        heartbeat = float(self._SyncObj__newAppendEntriesTime) if self._progress else inf
        return min(heartbeat, clock.now() + self.holders.seconds_left)

    @property
    def transfer_pending(self) -> bool:
        """Whether the leader has requested that this member start an election at once."""
        return bool(self._SyncObj__transferInProgress)

    @property
    def min_election_timeout(self) -> float:
        """The minimum election timeout, in seconds."""
        return float(self.conf.raftMinTimeout)

    @min_election_timeout.setter
    def min_election_timeout(self, value: float) -> None:
        self.conf.raftMinTimeout = value
        self.conf.raftMaxTimeout = 2 * value
        self.conf.leaderFallbackTimeout = 4 * value

    @property
    def step_down_timeout(self) -> float:
        """The seconds for which a leader stays in office without hearing from a quorum."""
        return float(self.conf.leaderFallbackTimeout)

    def election_timeout(self) -> float:
        """Return a random election timeout, in seconds."""
        return float(self._SyncObj__generateRaftTimeout())

    def heard_since(self, moment: float) -> set[str]:
        """Return the addresses of this member and of the peers that responded after ``moment``. Leader only."""
        heard = {str(node.id) for node, at in self._SyncObj__lastResponseTime.items() if at > moment}
        return heard | {self._address}

    def commit_may_advance(self) -> bool:
        """Return whether this member leads, and the next entry to commit is stored widely enough.

        A majority of the voters must have it on disk, and so must every holder of a read lease.
        """
        stored = self._majority_is_ahead()
        return self.holders.permit(self.commit_index + 1 if stored else 0) and stored

    def _majority_is_ahead(self) -> bool:
        if not self.is_leader or self.log.last_index <= self.commit_index:
            return False
        on_disk = sorted(
            self.log.durable_index if voter == self._address else self.match(voter) for voter in self.members.voters
        )
        return bool(on_disk) and on_disk[(len(on_disk) - 1) // 2] > self.commit_index

    # Events and commands

    def deliver(self, peer: str, message: dict[str, Any]) -> None:
        """Pass a filtered message to pysyncobj."""
        self._outlet._onMessageReceived(self._node(peer), message)
        self._follow_members()

    def forget_members(self) -> None:
        """Discard the members that this log lists, because the node was admitted to an existing cluster instead."""
        self.log.forget_members()
        self._follow_members()

    def found(self, members: Members) -> None:
        """Bootstrap a cluster with ``members``, in a log that has no configuration yet."""
        self.log.found(members)
        self._follow_members()

    def link_up(self, peer: str) -> None:
        """Handle a new session with a member. A leader resumes replication to that member."""
        self._outlet._onNodeConnected(self._node(peer))
        if self.is_leader:
            self._resume(peer)
            self._send_entries(peer)

    def link_down(self, peer: str) -> None:
        """Tell pysyncobj that the connection to ``peer`` has closed. Any messages in flight are lost."""
        self._outlet._onNodeDisconnected(self._node(peer))

    def heard(self, peer: str, moment: float) -> None:
        """Record that ``peer`` was alive at ``moment``. Leader only."""
        heard = self._SyncObj__lastResponseTime
        node = self._node(peer)
        if node in heard:
            heard[node] = max(heard[node], moment)

    def extend_leadership(self, seconds: float) -> None:
        """Keep this leader from stepping down for lack of a quorum during the next ``seconds``."""
        moment = clock.now() - self.step_down_timeout + seconds
        heard = self._SyncObj__lastResponseTime
        for node in heard:
            heard[node] = max(heard[node], moment)

    def lose_leader(self) -> None:
        """Forget the current leader, if any."""
        self._SyncObj__raftLeader = None

    def adopt_term(self, term: int) -> None:
        """Become a follower in a higher term that a peer has reported (Raft paper figure 2, all servers)."""
        assert term > self.term
        self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__setState(FOLLOWER)
        self._SyncObj__raftLeader = None
        self.election_deadline = clock.now() + self.election_timeout()

    def append(self, payload: bytes) -> tuple[int, int] | None:
        """Append an application entry and return its (index, term); return None if this member does not lead.

        The entry is sent to the followers before this member's log is synced.
        """
        return self._append(REGULAR + payload) if self.is_leader else None

    def append_members(self, members: Members) -> tuple[int, int] | None:
        """Append a configuration and return the entry's (index, term); return None if this member does not lead.

        The configuration takes effect at once. The caller must ensure that the previous configuration and an entry of
        the current term are committed. Otherwise two configurations could have majorities that do not overlap.
        """
        return self._append(CONFIGURATION + members.encode()) if self.is_leader else None

    def append_abort_record(self, step: AbortPhase, subject: int, payload: bytes) -> None:
        """Append a record that proposes, finalizes or withdraws an abort of the log entry at index ``subject``.

        Nothing happens unless this member leads.
        """
        if self.is_leader:
            self._append(encode_abort_record(step, subject, payload))

    def _append(self, command: bytes) -> tuple[int, int]:
        index = self.log.last_index + 1
        term = self._SyncObj__raftCurrentTerm
        self.log.add(command, index, term)
        self._follow_members()
        self._pace.appended(clock.now())
        self.announce()
        return index, term

    def awaited_by(self, peer: str) -> None:
        """Stop delaying messages to ``peer`` until it knows that all entries now in the log are committed.

        A caller on that peer is waiting for one of these entries. In a burst of writes the leader would otherwise
        delay the messages. Only a leader sends anything.
        """
        progress = self._progress.get(peer)
        if progress is not None:
            progress.awaited = self.log.last_index
            self._pace.prefer(peer)
            self.announce()

    def announce(self) -> float:
        """Send the followers any new entries and the new commit index, except messages that may still be delayed.

        Return the seconds until the next delayed message is due, or infinity. These messages are not heartbeats: a
        message without entries requests no reply, and the heartbeat timer is unchanged.
        """
        if self._SyncObj__raftState != LEADER:
            return inf
        now = clock.now()
        soonest = inf
        for peer, progress in self._progress.items():
            entries = self._SyncObj__raftNextIndex[self.nodes[peer]] <= self.log.last_index and progress.open
            if entries or progress.sent_commit < self._SyncObj__raftCommitIndex:
                left = self._due(peer, entries=entries) - now
                if left <= 0:
                    self._send_entries(peer, quiet=True)
                elif left < soonest:
                    soonest = left
        return soonest

    def _due(self, peer: str, *, entries: bool) -> float:
        """Return when the next message to ``peer`` is due. Messages to a read lease's holder are never delayed."""
        due = self._pace.due(peer, self._progress[peer], entries=entries)
        return -inf if due > -inf and self.holders.holds(self.members.by_address[peer]) else due

    def replied(self, peer: str, message: dict[str, Any]) -> None:
        """Handle a follower's reply to append_entries: update the follower's flow control, and send more entries.

        pysyncobj must have handled the reply (a ``next_node_idx`` message) first.
        """
        if not self.is_leader:
            return
        node = self._node(peer)
        progress = self._progress[peer]
        next_index = self._SyncObj__raftNextIndex
        self.holders.answered(self.members.by_address[peer].id)
        if message["reset"]:
            progress.restart()
            was_behind, progress.behind = progress.behind, 1 < self.log.first_index >= next_index[node]
            # A peer that is behind is offered the start of the log once, and afterwards only with each heartbeat.
            if not (was_behind and progress.behind):
                self._send_entries(peer)
        elif message["success"]:
            progress.behind = False
            progress.acknowledged(message["next_node_idx"] - 1, clock.now())
            # pysyncobj assumes that an acknowledgement covers all sent entries, and would resend the rest.
            if progress.in_flight:
                next_index[node] = max(next_index[node], progress.in_flight[-1][0] + 1)
            if message["next_node_idx"] - 1 > self._SyncObj__raftCommitIndex:
                self._pace.prefer(peer)
            lacks = next_index[node] <= self.log.last_index
            if lacks and self._due(peer, entries=True) <= clock.now():
                self._send_entries(peer)

    def begin_install(self, index: int, term: int, members: Members, *, min_index: int) -> bool:
        """Record in the log that a snapshot ending at ``index`` and ``term`` is about to be installed.

        Return False, and record nothing, if ``index`` is below ``min_index`` or this member leads. ``members`` is the
        configuration at ``index``. The database file must not be touched before the next sync of the log makes the
        record durable. No entry may be delivered until :meth:`installed`.
        """
        if index < min_index or self.is_leader:
            return False
        self.log.set_meta(_INSTALLING_MEMBERS, b"%d " % members.index + members.encode())
        self.log.set_meta(_INSTALLING, _place(index, term))
        return True

    def installed(self, index: int, term: int) -> None:
        """Advance the log and the commit index to an installed snapshot that ends at ``index`` and ``term``.

        The snapshot must already be on disk. If the log lacks that entry, the log is replaced by one that begins
        there. Raises LogFault if the snapshot contradicts a committed entry.
        """
        log = self.log
        held = log.term_at(index)
        if held != term:
            if index <= self.commit_index and held is not None:
                raise LogFault(
                    f"entry {index} is committed here with term {held}, a snapshot says {term}: the cluster has "
                    "forked"
                )
            at, _, data = (log.get_meta(_INSTALLING_MEMBERS) or b"").partition(b" ")
            log.restart(index, term, Members.decode(int(at), data))
        log.set_meta(_INSTALLING, b"")
        log.setRaftCommitIndex(index)
        self._SyncObj__raftCommitIndex = max(self.commit_index, index)
        self._SyncObj__raftLastApplied = max(self.applied, index)
        self._follow_members()

    def _follow_members(self) -> None:
        """Make elections, replication and quorums use the log's newest configuration, committed or not.

        pysyncobj always counts the local member as a voter. If this member is not one (during its removal) and the
        number of other voters is even, add a phantom voter that never answers: pysyncobj's majority then equals the
        real one.
        """
        before = self.members
        members = self.log.members
        if members is before:
            return
        self.members = members
        self._track_progress(before, members)
        voters = {self._node(address) for address in members.voters if address != self._address}
        self._pace.follow(members.voters - {self._address}, len(voters) - (len(members.voters) - 1) // 2)
        if self._address not in members.voters and len(voters) % 2 == 0:
            self._SyncObj__raftMatchIndex[_PHANTOM_VOTER] = 0
            self._SyncObj__lastResponseTime[_PHANTOM_VOTER] = float("-inf")
            voters.add(_PHANTOM_VOTER)
        self._SyncObj__otherNodes = voters

    def _track_progress(self, before: Members, members: Members) -> None:
        """Forget the progress of the members that have left, and begin anew for those that have come."""
        others = {member.address: member for member in members if member.address != self._address}
        next_index = self._SyncObj__raftNextIndex
        match = self._SyncObj__raftMatchIndex
        heard = self._SyncObj__lastResponseTime
        for address in [address for address in self._progress if address not in others]:
            del self._progress[address]
            for known in (next_index, match, heard):
                known.pop(self._node(address), None)
        for address, member in others.items():
            known_as = before.get(address)
            if address not in self._progress or (known_as and known_as.id and known_as.id != member.id):
                # The member is new or has a new disk, so any earlier progress is void.
                node = self._node(address)
                self._progress[address] = Progress()
                next_index[node] = self.last_index + 1
                match[node] = 0
                heard[node] = clock.now()

    def resign(self) -> None:
        """Step down from leader to follower, and wait for the next election."""
        self._SyncObj__setState(FOLLOWER)
        self._SyncObj__raftLeader = None
        self.election_deadline = clock.now() + self.election_timeout()

    def transfer(self, peer: str | None = None) -> bool:
        """Request that ``peer``, or the most up-to-date peer, take over leadership (Raft thesis section 3.10).

        Return whether pysyncobj started the transfer. Leader only.
        """
        outcome: list[int] = []
        node = None if peer is None else self._node(peer)
        self.transferLeadership(node, callback=lambda _, reason: outcome.append(reason))
        return outcome == [FAIL_REASON.SUCCESS]

    # Overridden parts of pysyncobj

    def _SyncObj__connectedToAnyone(self) -> bool:  # noqa: N802, RUF100
        """Return whether an election may begin. pysyncobj calls this hook only after the election deadline."""
        return self.may_campaign

    def _SyncObj__onBecomeLeader(self) -> None:  # noqa: N802, RUF100
        now = clock.now()
        self.holders.inherit(self.log.members_since(self.commit_index), self.log.member_id)
        for peer, progress in self._progress.items():
            progress.restart()
            progress.behind = False
            node = self._node(peer)
            self._SyncObj__raftNextIndex[node] = self.last_index + 1
            self._SyncObj__raftMatchIndex[node] = 0
        super()._SyncObj__onBecomeLeader()
        heard = self._SyncObj__lastResponseTime
        heard.update((self._node(peer), now) for peer in self._progress)
        if _PHANTOM_VOTER in heard:
            heard[_PHANTOM_VOTER] = float("-inf")
        # A cluster of one commits the new term's first entry later in this same tick, so it must be on disk by then.
        self.log.sync()

    def _SyncObj__getEntries(self, start: int, count: int | None = None) -> Any:  # noqa: N802, RUF100
        """Return entries of the log, but keep pysyncobj from committing one that a read lease's holder lacks.

        pysyncobj asks for a single entry only while it advances the commit index, and it commits no entry that it
        cannot read. So an empty result holds that commit back.
        """
        if count == 1 and self.holders.lacking(start):
            return []
        return super()._SyncObj__getEntries(start, count)

    def _SyncObj__sendAppendEntries(self) -> None:  # noqa: N802, RUF100
        """Send heartbeats to all peers.

        In an idle cluster the interval is up to twice as long, and only every second heartbeat requests a reply.
        """
        now = clock.now()
        idle = self._pace.idle(now) and all(map(self._is_current, self._progress))
        self._quiet_beat = idle and not self._quiet_beat
        period = self.conf.appendEntriesPeriod
        slow = min(2 * period, self.min_election_timeout / 4)
        self._SyncObj__newAppendEntriesTime = clock.next_multiple(now, slow) if idle else now + period
        for peer in self._progress:
            self._send_entries(peer, quiet=self._quiet_beat)

    def _is_current(self, peer: str) -> bool:
        return self.match(peer) == self.last_index and not self._progress[peer].probing

    def _resume(self, peer: str) -> None:
        """Restart replication to a reconnected peer, after the last entry that the peer acknowledged.

        The peer must acknowledge that entry again, because an operator may have restored an older disk since the last
        session.
        """
        self._progress[peer].restart()
        node = self._node(peer)
        if self.match(peer):
            self._SyncObj__raftNextIndex[node] = self.match(peer) + 1
            self._SyncObj__raftMatchIndex[node] = 0

    def _send_entries(self, peer: str, *, quiet: bool = False) -> None:
        """Send ``peer`` as many entries as flow control allows, or one heartbeat if no entry can be sent.

        With ``quiet``, a message without entries carries only the commit index and requests no reply.
        """
        node = self._node(peer)
        progress = self._progress[peer]
        if node not in self._SyncObj__connectedNodes or (quiet and progress.behind):
            return
        progress.sent_commit = self._SyncObj__raftCommitIndex
        progress.sent_at = clock.now()
        while True:
            # The log's first entry is committed and never sent, so a previous entry always exists.
            start = max(self._SyncObj__raftNextIndex[node], self.log.first_index + 1)
            wanted = progress.open and not progress.behind
            entries = self.log.batch(start, BATCH_BYTES, BATCH_ENTRIES) if wanted else []
            committed = progress.sent_commit
            if self.log.abort_records:
                committed = commit_index_for_follower(self.log.abort_records, committed, start - 1 + len(entries))
            sent = self._outbox.send(
                peer,
                {
                    "type": "append_entries",
                    "term": self._SyncObj__raftCurrentTerm,
                    "commit_index": committed,
                    "prevLogIdx": start - 1,
                    "prevLogTerm": self.log.term_at(start - 1),
                    "entries": entries,
                    "quiet": quiet and not entries and not progress.probing,
                },
            )
            if not (sent and entries):
                return
            self._SyncObj__raftNextIndex[node] = start + len(entries)
            progress.sent(entries[-1][1], sum(len(entry[0]) for entry in entries))
            if start + len(entries) > self.log.last_index or not progress.open:
                return

    def _SyncObj__applyLogEntries(self) -> bool:  # noqa: N802, RUF100
        """Deliver committed entries to ``on_commit``.

        Always return False. True would make pysyncobj send the followers the new commit index, which is the job of
        :meth:`announce`.
        """
        applied = self._SyncObj__raftLastApplied
        for index in range(applied + 1, min(self._SyncObj__raftCommitIndex, applied + APPLY_PER_TICK) + 1):
            if self.apply_fault is not None or not self._accepts_entries():
                break
            command, _, term = self.log.entry(index)
            # Advance first, so that no failure can cause a second delivery of the entry.
            self._SyncObj__raftLastApplied = index
            self._SyncObj__doApplyCommand(index, term, command)
        return False

    def _SyncObj__doApplyCommand(self, index: int, term: int, command: bytes) -> None:  # noqa: N802, RUF100
        try:
            self._on_commit(index, term, payload_of(command))
        except MemoryError:
            raise  # the member fails, and its node is reopened
        except Exception as error:
            self.apply_fault = f"log entry {index} could not be delivered: {error!r}"
            logger.exception("log entry %d could not be delivered, so delivery has stopped", index)

    def _SyncObj__tryLogCompaction(self) -> None:  # noqa: N802, RUF100
        """Do nothing, so that pysyncobj neither compacts the log nor forks to write a dump."""

    def _checkCommandsToApply(self) -> None:  # noqa: N802, RUF100
        """Do nothing: there is no command queue."""

    def _applyCommand(self, *_: object) -> None:  # noqa: N802, RUF100
        raise NotImplementedError("commands are appended with append(), never queued or forwarded")
