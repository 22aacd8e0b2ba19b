"""The patches with which tests switch off each protection of transactions and of the shell around pysyncobj."""

from __future__ import annotations

from dataclasses import replace
from typing import Any
from unittest import mock

from django_raftsqlite.core.driver.executor import Executor
from django_raftsqlite.core.driver.pinning import Pins
from django_raftsqlite.core.driver.read_committed.transaction import ReadCommittedTransaction
from django_raftsqlite.core.node.apply import speculation
from django_raftsqlite.core.node.apply.applier import Applier
from django_raftsqlite.core.node.apply.file_guard import FileGuard
from django_raftsqlite.core.node.attach.lease_page import PageWriter
from django_raftsqlite.core.node.calls import Calls
from django_raftsqlite.core.node.cluster.aborts import Aborts
from django_raftsqlite.core.node.cluster.leader import Leader
from django_raftsqlite.core.node.cluster.sequencer import Refusal
from django_raftsqlite.core.node.integrity import divergence
from django_raftsqlite.core.node.integrity.start_gate import ReadGate
from django_raftsqlite.core.node.integrity.suspect import SuspectMarker
from django_raftsqlite.core.node.integrity.verification import Verification
from django_raftsqlite.core.node.log.snapshot_target import SnapshotTarget
from django_raftsqlite.core.node.messages.locks import Access
from django_raftsqlite.core.node.reads.visibility import Visibility
from django_raftsqlite.core.node.rows.ids import IdCounters
from django_raftsqlite.core.node.rows.lock_manager import LockManager
from django_raftsqlite.core.node.rows.lock_table import Holder, HolderState, LockTable
from django_raftsqlite.core.node.rows.recovery import Recovery
from django_raftsqlite.core.raft import driver
from django_raftsqlite.core.raft.driver import RaftDriver
from django_raftsqlite.core.raft.engine import consensus, holders, outbox, progress
from django_raftsqlite.core.raft.engine import filter as filters
from django_raftsqlite.core.raft.engine.consensus import Consensus
from django_raftsqlite.core.raft.engine.filter import Filter
from django_raftsqlite.core.raft.member import leases, replica
from django_raftsqlite.core.raft.member import membership as changes
from django_raftsqlite.core.raft.member.elections import Elections
from django_raftsqlite.core.raft.member.installation import Installation
from django_raftsqlite.core.raft.member.reads import ReadIndex, ReadRounds
from django_raftsqlite.core.raft.member.replica import Replica
from django_raftsqlite.core.raft.members import Members
from django_raftsqlite.core.raft.storage.abort_records import AbortPhase
from django_raftsqlite.core.raft.storage.flatfile import FlatFile
from django_raftsqlite.core.raft.storage.log import RaftLog
from django_raftsqlite.core.raft.storage.milestones import Milestones
from django_raftsqlite.core.sqlite.file.foreign_writes import Watch
from django_raftsqlite.core.sqlite.replay import machine
from django_raftsqlite.core.sqlite.replay.ledger import Ledger
from django_raftsqlite.core.sqlite.replay.machine import StateMachine

from .installed import Substitute

Patch = tuple[Any, str, Any]


def truncate_overlaps() -> list[Patch]:
    def delete(log: Any, entry_from: int) -> None:
        index = log.first_index + entry_from
        if index <= log.last_index:
            log._begin()
            log._truncate(index)
            if hasattr(log, "proven_index"):
                log.proven_index = min(log.proven_index, index - 1)

    return [
        (RaftLog, "deleteEntriesFrom", delete),
        (filters, "_without_what_is_held", lambda message, _state: message),
    ]


def committed_replaced() -> list[Patch]:
    original = RaftLog.add

    def add(self: Any, command: bytes, idx: int, term: int) -> None:
        known, self._commit = self._commit, 0
        try:
            original(self, command, idx, term)
        finally:
            self._commit = known

    return [(RaftLog, "add", add)]


def commit_unclamped() -> list[Patch]:
    original = Filter._append_entries

    def unclamped(self: Any, peer: str, message: Any, state: Any) -> Any:
        told = message["commit_index"]
        filtered = original(self, peer, message, state)
        if filtered is not None:
            filtered["commit_index"] = told
        return filtered

    return [(Filter, "_append_entries", unclamped)]


def any_term_answers() -> list[Patch]:
    original = Filter._next_node_idx

    def any_term(self: Any, peer: str, message: Any, state: Any) -> Any:
        message["term"] = state.term
        return original(self, peer, message, state)

    return [(Filter, "_next_node_idx", any_term)]


def resets_go_back() -> list[Patch]:
    original = Filter._next_node_idx

    def back(self: Any, peer: str, message: Any, state: Any) -> Any:
        wanted = message["next_node_idx"]
        filtered = original(self, peer, message, state)
        if filtered is not None and filtered["reset"]:
            filtered["next_node_idx"] = wanted
        return filtered

    return [(Filter, "_next_node_idx", back)]


def next_index_unbounded() -> list[Patch]:
    original = Filter._next_node_idx

    def unbounded(self: Any, peer: str, message: Any, state: Any) -> Any:
        wanted = message["next_node_idx"]
        filtered = original(self, peer, message, state)
        if filtered is not None:
            filtered["next_node_idx"] = max(wanted, filtered["next_node_idx"])
        return filtered

    return [(Filter, "_next_node_idx", unbounded)]


def promises_at_once() -> list[Patch]:
    return [(outbox, "PROMISES", frozenset())]


def leader_counts_first() -> list[Patch]:
    original = Replica.flush

    def flush(self: Any) -> None:
        if self._work or self._raft.is_leader:
            self._work = False
            self._elections.gate()
            self._raft.doTick(0.0)
        original(self)

    return [(Replica, "flush", flush), (Consensus, "commit_may_advance", lambda self: self.is_leader)]


def stored_commit_index() -> list[Patch]:
    original = Consensus._restore

    def restore(self: Any, *arguments: Any) -> None:
        original(self, *arguments)
        self._SyncObj__raftCommitIndex = max(self.log.last_index, 1)

    return [(Consensus, "_restore", restore)]


def votes_uncounted() -> list[Patch]:
    return [(Filter, "_response_vote", lambda _self, _peer, message, _state: message)]


def no_stickiness() -> list[Patch]:
    return [(Elections, "leader_alive", property(lambda _self: False))]


def no_prevote() -> list[Patch]:
    def gate(self: Any) -> None:
        self.raft.may_campaign = True

    return [(Elections, "gate", gate)]


def leads_without_quorum() -> list[Patch]:
    """Let a leader without a quorum lead for half a minute, which is pysyncobj's default."""
    original = Consensus._restore

    def restore(self: Any, *arguments: Any) -> None:
        original(self, *arguments)
        self.conf.leaderFallbackTimeout = 30.0

    return [(Consensus, "_restore", restore)]


def no_grace() -> list[Patch]:
    return [(Elections, "allow_for_stall", lambda _self, _stalled: None)]


def reads_unconfirmed() -> list[Patch]:
    def read_index(self: Any, done: Any) -> None:
        done(self.commit_index if self.is_leader else None)

    return [(Replica, "read_index", read_index)]


def reads_before_established() -> list[Patch]:
    def begin(self: Any) -> None:
        while self._reads.waiting and not self._reads.in_flight and self._raft.is_leader:
            first_seq = self._outbox.seq + 1
            self._send_round(list(self._peers.sessions))
            self._reads.begin(first_seq, self._raft.commit_index)

    return [(ReadRounds, "begin", begin)]


def reads_by_old_answers() -> list[Patch]:
    original = ReadIndex.begin

    def begin(self: Any, first_seq: int, commit_index: int) -> None:
        original(self, first_seq - 10**6, commit_index)

    return [(ReadIndex, "begin", begin)]


def unsynced_log() -> list[Patch]:
    original = RaftLog._open

    def opened(self: Any, durable: bool) -> None:
        original(self, durable)
        self._execute("PRAGMA synchronous=OFF")

    return [(RaftLog, "_open", opened)]


def unsynced_flat_file() -> list[Patch]:
    return [(FlatFile, "_sync", lambda _file: None)]


def one_salt() -> list[Patch]:
    def rewind(self: Any) -> None:
        self.salt, self._end = b"the same", 0

    return [(FlatFile, "rewind", rewind)]


def votes_forgotten() -> list[Patch]:
    def forget(self: Any, term: int, vote: str | None) -> None:
        self.set_meta("term", b"%d" % term)
        self._term, self._vote = term, vote

    return [(RaftLog, "setCurrentTerm", forget)]


def no_sync_before_leading() -> list[Patch]:
    def become(self: Any) -> None:
        for each in self._progress.values():
            each.restart()
            each.behind = False
        super(Consensus, self)._SyncObj__onBecomeLeader()

    return [(Consensus, "_SyncObj__onBecomeLeader", become)]


def applied_again() -> list[Patch]:
    """Disable both guards: the shell's restart from the applied index, and the state machine's check of the index."""
    original, made = StateMachine.apply, RaftDriver.__init__

    def apply(self: Any, index: int, term: int, data: bytes) -> Any:
        real, self.state = self.state, replace(self.state, applied_index=0)
        try:
            return original(self, index, term, data)
        finally:
            if self.state.applied_index == 0:
                self.state = real

    def init(self: Any, config: Any, listener: Any, **arguments: Any) -> None:
        made(self, config, listener, **{**arguments, "applied": 0})

    return [(StateMachine, "apply", apply), (RaftDriver, "__init__", init)]


def requests_forgotten() -> list[Patch]:
    return [(Ledger, "outcome", lambda _self, _request: None)]


def base_unchecked() -> list[Patch]:
    original = StateMachine._decide

    def decide(self: Any, draft: Any, asked: Any, *arguments: Any, **keywords: Any) -> Any:
        if getattr(asked, "base", None) is not None:
            asked = replace(asked, base=draft.state.base)
        return original(self, draft, asked, *arguments, **keywords)

    return [(StateMachine, "_decide", decide)]


def cut_unsynced() -> list[Patch]:
    return [(Applier, "sync", lambda self: self._machine.applied_index)]


def old_copies_taken() -> list[Patch]:
    original = Consensus.begin_install

    def begin(self: Any, index: int, term: int, members: Any, **keywords: Any) -> bool:
        if index <= self.applied and not self.is_leader:
            return True
        return original(self, index, term, members, **keywords)

    return [(Consensus, "begin_install", begin)]


def copies_unverified() -> list[Patch]:
    original = SnapshotTarget._check

    def check(self: Any, transfer: Any) -> None:
        run = self.worker.run

        def trusting(job: Any, done: Any) -> None:
            run(job, lambda result: done(transfer.id if isinstance(result, bytes) else result))

        with mock.patch.object(self.worker, "run", trusting):
            original(self, transfer)

    return [(SnapshotTarget, "_check", check)]


def sent_to_anybody() -> list[Patch]:
    original = Replica.connected

    def connected(self: Any, peer: str, member_id: bytes, **keywords: Any) -> None:
        original(self, peer, member_id, **keywords)
        raft = self._raft
        if peer not in raft._progress:
            raft._progress[peer] = progress.Progress()
            raft._SyncObj__raftNextIndex[raft._node(peer)] = raft.last_index + 1
            self._peers.recognised |= {peer}
            raft.link_up(peer)

    return [(Replica, "connected", connected)]


def sessions_mixed() -> list[Patch]:
    original = Replica.connected

    def connected(self: Any, peer: str, member_id: bytes, **keywords: Any) -> None:
        held = list(self._outbox._held)
        original(self, peer, member_id, **keywords)
        self._peers.sessions[peer] = 0
        self._outbox._held = [(to, 0 if to == peer else session, message) for to, session, message in held]

    return [(Replica, "connected", connected)]


def apply_raises() -> list[Patch]:
    def apply(self: Any, index: int, term: int, command: bytes) -> None:
        self._on_commit(index, term, command[1:] if command[:1] == consensus.REGULAR else b"")

    return [(Consensus, "_SyncObj__doApplyCommand", apply)]


def every_command_handed_over() -> list[Patch]:
    return [(consensus, "payload_of", lambda command: command[1:])]


def applied_after() -> list[Patch]:
    def apply(self: Any) -> bool:
        while self.applied < self.commit_index:
            index = self.applied + 1
            command, _, term = self.log.entry(index)
            self._on_commit(index, term, command[1:] if command[:1] == consensus.REGULAR else b"")
            self._SyncObj__raftLastApplied = index
        return False

    return [(Consensus, "_SyncObj__applyLogEntries", apply)]


def everything_at_once() -> list[Patch]:
    def apply(self: Any) -> bool:
        while self.applied < self.commit_index and self.apply_fault is None and self._accepts_entries():
            index = self.applied + 1
            command, _, term = self.log.entry(index)
            self._SyncObj__raftLastApplied = index
            self._SyncObj__doApplyCommand(index, term, command)
        return False

    return [(Consensus, "_SyncObj__applyLogEntries", apply)]


def no_window() -> list[Patch]:
    return [(progress, "WINDOW_BYTES", 10**12)]


def anything_valid() -> list[Patch]:
    return [(replica, "validated", dict)]


def found_unsynced() -> list[Patch]:
    original = RaftLog._set

    def put(self: Any, key: str, value: bytes) -> None:
        if key not in {"opened", "milestones"}:  # the keys that every start writes
            original(self, key, value)

    return [(RaftLog, "_set", put)]


def foreign_writes_unnoticed() -> list[Patch]:
    return [
        (Watch, "check_commits", lambda _self: None),
        (Watch, "check_files", lambda _self, **_options: None),
    ]


def read_while_suspect() -> list[Patch]:
    return [(SuspectMarker, "permit", lambda _self: 0)]


def read_at_once() -> list[Patch]:
    return [(ReadGate, "wait", lambda _self, _left: True)]


def contents_uncompared() -> list[Patch]:
    return [(Verification, "tick", lambda _self, _tick: None)]


def digests_uncompared() -> list[Patch]:
    return [(divergence, "_is_healthy", lambda _told: False)]


def installs_unnoted() -> list[Patch]:
    original = Consensus.begin_install

    def begin(self: Any, *arguments: Any, **keywords: Any) -> bool:
        begun = original(self, *arguments, **keywords)
        self.log.set_meta(consensus._INSTALLING, b"")
        return begun

    return [(Consensus, "begin_install", begin)]


def everything_to_the_lagging() -> list[Patch]:
    original = Consensus.replied

    def replied(self: Any, peer: str, message: Any) -> None:
        original(self, peer, message)
        if self._progress[peer].behind:
            self._progress[peer].behind = False
            self._send_entries(peer)

    return [(Consensus, "replied", replied)]


def lagging_unheard() -> list[Patch]:
    original = Filter._next_node_idx

    def silent(self: Any, peer: str, message: Any, state: Any) -> Any:
        return None if message["reset"] else original(self, peer, message, state)

    return [(Filter, "_next_node_idx", silent)]


def one_index_a_round_trip() -> list[Patch]:
    original = Filter.outgoing

    def outgoing(self: Any, message: Any, state: Any, *, transfer: bool) -> Any:
        wanted = message.get("next_node_idx")
        stamped = original(self, message, state, transfer=transfer)
        if wanted is not None and stamped["reset"]:
            stamped["next_node_idx"] = wanted
        return stamped

    return [(Filter, "outgoing", outgoing)]


def whole_log_in_memory() -> list[Patch]:
    original = RaftLog.__init__

    def init(self: Any, path: Any, **arguments: Any) -> None:
        original(self, path, **{**arguments, "tail_bytes": 2**62, "tail_entries": 2**62})

    return [(RaftLog, "__init__", init)]


def copies_unconfirmed() -> list[Patch]:
    return [(FileGuard, "confirm", lambda _self, _go_on, *, resyncs: None)]


def disks_unknown() -> list[Patch]:
    return [(Members, "recognises", lambda self, address, _member_id: address in self)]


def changes_together() -> list[Patch]:
    original = changes.check

    def check(members: Any, changed: Any, **keywords: Any) -> None:
        original(members, changed, **{**keywords, "commit_index": 2**62})

    return [(changes, "check", check)]


def changes_at_once() -> list[Patch]:
    original = changes.check

    def check(members: Any, changed: Any, **keywords: Any) -> None:
        original(members, changed, **{**keywords, "established": True})

    return [(changes, "check", check)]


def changes_without_quorum() -> list[Patch]:
    original = changes.check

    def check(members: Any, changed: Any, **keywords: Any) -> None:
        original(members, changed, **{**keywords, "heard": changed.voters})

    return [(changes, "check", check)]


def configurations_outlive_their_entries() -> list[Patch]:
    original = RaftLog._truncate

    def truncate(self: Any, index: int) -> None:
        known = self._configurations
        original(self, index)
        self._configurations = known

    return [(RaftLog, "_truncate", truncate)]


def learners_count() -> list[Patch]:
    return [(Members, "voters", property(lambda self: frozenset(self.by_address)))]


def removed_counts_itself() -> list[Patch]:
    original = Consensus._follow_members

    def follow(self: Any) -> None:
        original(self)
        self._SyncObj__otherNodes.discard(consensus._PHANTOM_VOTER)

    return [
        (Consensus, "_follow_members", follow),
        (Consensus, "commit_may_advance", lambda self: self.is_leader),
    ]


def failed_where_stuck() -> list[Patch]:
    """Make a node fail when an entry cannot be applied, as the first release did."""

    def fail(self: Any, index: int, error: Exception, *_: Any, **__: Any) -> None:
        self.guard.halted = True
        self._listener.fail(f"log entry {index} could not be applied: {error}")

    return [(Applier, "_get_stuck", fail)]


def stuck_entries_passed_over() -> list[Patch]:
    original = Applier._apply_one

    def applied(self: Any, *arguments: Any) -> bool:
        done = original(self, *arguments)
        if not done and not self.guard.halted:
            self._clear_stuck()
        return done or not self.guard.halted

    return [(Applier, "_apply_one", applied)]


def aborts_unpromised() -> list[Patch]:
    """Let the leader decide an abort from the members' reports, without waiting for promises."""
    return [(Aborts, "_closing", lambda *_: AbortPhase.CARRIED)]


def promises_after_power_failures() -> list[Patch]:
    return [(Aborts, "_never_applied", lambda _self, _entry: True)]


def stuck_leaders_stay() -> list[Patch]:
    def leave(self: Any) -> None:
        self._reluctance.idle = self.halted

    return [(Installation, "_leave_leading", leave)]


def disks_trusted() -> list[Patch]:
    def resume(self: Any, peer: str) -> None:
        progress = self._progress[peer]
        progress.restart()
        if self.match(peer):
            self._SyncObj__raftNextIndex[self._node(peer)] = self.match(peer) + 1
            progress.probing = False

    return [(Consensus, "_resume", resume)]


def histories_uncompared() -> list[Patch]:
    return [(driver, "parting", lambda _log, _told: None)]


def terms_forgotten() -> list[Patch]:
    return [(Milestones, "record", lambda _milestones, _index, _term, _checksum: False)]


def commits_unnoted() -> list[Patch]:
    return [(RaftLog, "note_commit", lambda _log: None)]


def lacking_leaders() -> list[Patch]:
    return [(Elections, "note_peer_commit", lambda _elections, _peer, _index, _term: None)]


def no_row_locks() -> list[Patch]:
    return [(LockTable, "blockers", lambda *_: [])]


def locking_reads_uncommitted() -> list[Patch]:
    return [(ReadCommittedTransaction, "_saw_the_newest", lambda _transaction: True)]


def row_locks_trusted() -> list[Patch]:
    return [(machine, "find_conflict", lambda *_: None)]


def locks_outlive_restores() -> list[Patch]:
    return [(LockManager, "end_lineage", lambda *_: None)]


def leader_refuses_commits() -> list[Patch]:
    submit = Leader.on_submit

    def judge_at_once(leader: Leader, peer: str, message: Any) -> None:
        if "access" in message and not leader.row_locks.manager.admits(Access.decode(message["access"])):
            leader._refuse(Refusal(peer, message["id"], "row locks", ""))
        else:
            submit(leader, peer, message)

    return [(Leader, "on_submit", judge_at_once)]


def direct_writes_pass_locks() -> list[Patch]:
    admits = LockManager.admits
    return [(LockManager, "admits", lambda manager, access: not access.owner or admits(manager, access))]


def locks_pass_the_lease() -> list[Patch]:
    set_lease = LockManager.set_lease
    return [(LockManager, "set_lease", lambda manager, lease, **_: set_lease(manager, lease, is_open=True))]


def grants_outlive_terms() -> list[Patch]:
    await_floor = Calls._await_floor
    return [(Calls, "_await_floor", lambda calls, grant, timeout: await_floor(calls, grant, timeout) and grant)]


def revocations_unstored() -> list[Patch]:
    take = LockManager.take_revoked
    return [(LockManager, "take_revoked", lambda manager: take(manager)[:0])]


def reports_trusted() -> list[Patch]:
    return [(Recovery, "_was_used", lambda *_: False)]


def ids_unreported() -> list[Patch]:
    advance = IdCounters.advance

    def only_for_requests(counters: IdCounters, holder: Holder, *ids: Any) -> None:
        if holder.state is HolderState.ACTIVE:
            advance(counters, holder, *ids)

    return [(IdCounters, "advance", only_for_requests)]


def floors_forgotten() -> list[Patch]:
    note = LockTable._note

    def forget(locks: LockTable, table: Any, *arguments: Any) -> None:
        note(locks, table, *arguments)
        if table.has_forgotten:
            table.writes.clear()
            table.references.clear()

    return [(LockTable, "_note", forget)]


def ids_unreserved() -> list[Patch]:
    return [(Pins, "highest", lambda _pins: {})]


def hosts_exit_at_once() -> list[Patch]:
    return [(Calls, "end_write_locks", lambda _calls: None)]


def pending_commits_unawaited() -> list[Patch]:
    return [
        (Executor, "_catch_up_with", lambda _executor, _seen: True),
        (speculation, "apsw", Substitute(speculation.apsw, SQLITE_CONSTRAINT=None)),
    ]


def commits_pass_holders() -> list[Patch]:
    return [(holders.Holders, "grant", lambda *_: True)]


def earlier_leases_forgotten() -> list[Patch]:
    inherit = holders.Holders.inherit
    return [(holders.Holders, "inherit", lambda self, _configurations, own_id: inherit(self, [], own_id))]


def late_grants_accepted() -> list[Patch]:
    accept = leases.ReadLease.accept

    def count_from_now(self: leases.ReadLease, seconds: float, index: int) -> None:
        self.request()
        accept(self, seconds, index)

    return [(leases.ReadLease, "accept", count_from_now)]


def old_page_stays_valid() -> list[Patch]:
    return [(PageWriter, "_end_earlier_lease", lambda _self: None)]


def clocks_trusted() -> list[Patch]:
    return [(holders, "CLOCK_MARGIN", 1.0)]


def leases_outlive_terms() -> list[Patch]:
    follow = leases.ReadLease._follow_log

    def in_any_term(self: leases.ReadLease) -> None:
        self._term = self._raft.term
        follow(self)

    return [(leases.ReadLease, "_follow_log", in_any_term)]


def removed_leader_keeps_lease() -> list[Patch]:
    return [(leases.ReadLease, "_may_hold", lambda _self: True)]


def visible_after_commit() -> list[Patch]:
    return [(StateMachine, "visible_index", StateMachine.applied_index)]


def majority_asked() -> list[Patch]:
    finish = Visibility._finish_if_complete

    def with_a_majority(self: Visibility, current: Any) -> None:
        if current.members.quorum({member.address for member in current.members if member.id not in current.awaited}):
            current.awaited.clear()
        finish(self, current)

    return [(Visibility, "_finish_if_complete", with_a_majority)]


def visible_index_forgotten() -> list[Patch]:
    return [(Visibility, "_own_index", lambda self: self.machine.visible_index)]


def alone_for_ever() -> list[Patch]:
    show = PageWriter.show_alone
    return [(PageWriter, "show_alone", lambda self, _alone: show(self, True))]
