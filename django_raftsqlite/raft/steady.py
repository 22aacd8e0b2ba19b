"""Raft's steady state: append, acknowledge and commit under a leader that is settled in office.

Nearly all messages are one of these steps. Taking them here, without the filter and pysyncobj's general handlers,
costs a fraction of the time.
"""

from __future__ import annotations

import pysyncobj.syncobj as library

from .admission import Admission
from .consensus import FOLLOWER, LEADER, REGULAR, Consensus
from .elections import Elections
from .filter import Message
from .outbox import Outbox
from .peers import Peers
from .reads import ReadIndex


class Steady:
    """Takes the plain next step, or returns False before it has changed anything; the general way is then taken.

    It has no state: it reads and writes pysyncobj's own fields, and leaves them as pysyncobj would
    (``tests/lockstep`` compares the two after every message). No step here changes term, role, leader or members.
    Belongs to the replica's thread.
    """

    def __init__(
        self,
        raft: Consensus,
        peers: Peers,
        outbox: Outbox,
        *,
        admission: Admission,
        elections: Elections,
        reads: ReadIndex,
    ) -> None:
        self._raft = raft
        self._log = raft.log
        self._peers = peers
        self._outbox = outbox
        self._admission = admission
        self._elections = elections
        self._reads = reads

    def receive(self, peer: str, message: Message) -> bool:
        """Handle a validated message if it continues the log, or acknowledges a part of it."""
        raft = self._raft
        if (
            message.get("term") != raft._SyncObj__raftCurrentTerm
            or peer not in self._peers.recognised
            or raft.members.index > raft._SyncObj__raftCommitIndex
            or self._admission.waiting
        ):
            return False
        kind, role = message["type"], raft._SyncObj__raftState
        if kind == "append_entries" and role == FOLLOWER:
            return self._append(peer, message)
        return kind == "next_node_idx" and role == LEADER and self._acknowledged(peer, message)

    def _append(self, peer: str, message: Message) -> bool:
        raft, log, term, entries = self._raft, self._log, message["term"], message["entries"]
        if (
            raft.leader != peer
            or raft._SyncObj__transferInProgress
            or message["prevLogIdx"] != log.last_index
            or not message["prevLogTerm"] == log.entry(log.last_index)[2] == term
        ):
            return False
        for command, _, _ in entries:
            if command[:1] != REGULAR:
                return False
        self._elections.led()
        raft._SyncObj__raftElectionDeadline = library.monotonicTime() + raft._SyncObj__generateRaftTimeout()
        for entry in entries:
            log.add(*entry)
        # The message has compared the whole log (audit R3).
        self._commit(min(message["commit_index"], log.last_index))
        if not message["quiet"]:
            answer = {
                "type": "next_node_idx",
                "next_node_idx": log.last_index + 1,
                "reset": False,
                "success": True,
                "term": term,
                "re": message["seq"],
            }
            self._outbox.send_stamped(peer, answer)
        return True

    def _acknowledged(self, peer: str, message: Message) -> bool:
        raft, held = self._raft, message["next_node_idx"] - 1
        if (
            message["reset"]
            or not message["success"]
            or not 0 < held <= self._log.last_index
            or not self._peers.sessions[peer] <= message["re"] <= self._outbox.seq  # audit T1
        ):
            return False
        node = raft.nodes[peer]
        if held > raft._SyncObj__raftMatchIndex[node]:
            raft._SyncObj__raftMatchIndex[node], raft._SyncObj__raftNextIndex[node] = held, held + 1
        raft._SyncObj__lastResponseTime[node] = library.monotonicTime()
        self._elections.answered()
        raft.replied(peer, message)
        self._reads.echo(peer, message["re"])
        return True

    def advance(self) -> bool:
        """Commit what a majority has on disk, and hand over what is committed, unless a deadline has passed."""
        raft = self._raft
        role, commit = raft._SyncObj__raftState, raft._SyncObj__raftCommitIndex
        if raft.members.index > commit:
            return False
        if role == LEADER:
            # Behind the committed first entry of its term, all entries are of this term (Raft paper section 5.4.2).
            if commit < raft._SyncObj__noopIDx or library.monotonicTime() > raft._SyncObj__newAppendEntriesTime:
                return False
            if commit < self._log.last_index:
                self._commit(raft.held_by_majority())
        elif role != FOLLOWER or raft.may_campaign or library.monotonicTime() > raft._SyncObj__raftElectionDeadline:
            return False
        if raft._SyncObj__raftLastApplied < raft._SyncObj__raftCommitIndex:
            raft._SyncObj__applyLogEntries()
        return True

    def _commit(self, index: int) -> None:
        if index > self._raft._SyncObj__raftCommitIndex:
            self._raft._SyncObj__raftCommitIndex = index
            self._log.setRaftCommitIndex(index)
