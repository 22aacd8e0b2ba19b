"""A node's status, and the report that the node sends to the other members."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Any, cast

from ...common.clock import monotonic
from ...common.timing import RECENT_SECONDS
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...raft.members import Member, Role
from ...sqlite.determinism.connections import Snapshot
from ...sqlite.determinism.stemmer import stemmer_version
from ...sqlite.lock_modes import HASHED
from ...sqlite.text import target_table
from ..api import NodeConfig
from ..apply.applier import Applier
from ..apply.sqlite_move import SqliteMove
from ..cluster.aborts import Aborts
from ..cluster.leader import Leader
from ..cluster.lease import LeaseQueue
from ..cluster.member_reports import MemberReports
from ..cluster.preference import Preference, critical_zones, is_short_lived, priority_of
from ..cluster.transactions import FIELDS, Transactions
from ..disk_space import DiskSpace
from ..integrity.divergence import Divergence
from ..integrity.note import FileNote
from ..integrity.suspect import FileHealth
from ..integrity.verification import Verification
from ..log.archive import Archiver
from ..log.retention import Maintenance
from ..messages.locks import Wait
from ..messages.members import MemberReport, WriteLockReport
from ..protocol import Protocol
from ..start.agreement import Agreement
from ..status_types import (
    ApplyingStatus,
    MemberStatus,
    NodeStatus,
    TransactionStatus,
    VerificationStatus,
    WriteLockStatus,
)
from ..telemetry.catching_up import CatchingUp
from ..telemetry.measures import Measures
from .busy import Busy

QUEUE_SHOWN = 20
COPY_AFTER_SECONDS = 300.0
"""The time, in seconds, after which a stuck node requests a copy from a member that has applied the entry."""


@dataclass(eq=False, repr=False)
class Report:
    """The builder of this node's status and report, which only reads the node's components. Loop thread."""

    config: NodeConfig
    driver: RaftDriver
    member_reports: MemberReports
    applier: Applier
    leader: Leader
    lease_queue: LeaseQueue
    transactions: Transactions
    maintenance: Maintenance
    archiver: Archiver | None
    file_health: FileHealth
    divergence: Divergence
    verification: Verification
    busy: Busy
    disk_space: DiskSpace
    measures: Measures
    catching_up: CatchingUp
    protocol: Protocol
    sqlite_move: SqliteMove
    note: FileNote
    agreement: Agreement
    aborts: Aborts
    preference: Preference
    failed: Callable[[], str | None]
    log_full: Callable[[], bool]
    oldest_snapshot: Callable[[], Snapshot | None]

    def status(self) -> NodeStatus:
        """Return the node's status."""
        view = self.driver.view
        state = self.applier.state
        transactions = self._transactions_by_member()
        waits = self.transactions.waits()
        maintenance = self.maintenance.status(view)
        measures = self.measures.status(self.member_reports.latest.values())
        tls = self.driver.certificates
        members = [self._member(member, view) for member in view.members]
        turns = filter(None, (report.get("turns") for report in self.member_reports.recent().values()))
        # These parts return untyped dicts.
        protocol: Any = self.protocol.status()
        locks: Any = self.applier.locks().to_builtins()
        archive: Any = None if self.archiver is None else self.archiver.status(view)
        return {
            "node": self.config.address,
            "name": str(self.config.name),
            "role": self._role(view),
            "reason": self.failed() or view.reason,
            "removed": self.driver.removed is not None,
            "log_full": self.log_full(),
            "suspect": self.file_health.suspect,
            "stuck": self._stuck(),
            "undecided": self.aborts.undecided(view),
            "aborted": self.aborts.latest,
            "differs": self.divergence.differs,
            "unlike": self.agreement.differing(view.connected),
            "stemmer": stemmer_version(),
            "leader": view.leader,
            "leader_reachable": view.leader == self.config.address or view.leader in view.connected,
            "leader_silent": self.driver.leader_silent,
            "term": view.term,
            "election_timeout": round(view.election_timeout, 3),
            "commit_index": view.commit_index,
            "last_index": view.last_index,
            "applied_index": self.applier.applied.index,
            "version": state.base.version,
            "lineage": state.base.lineage.hex(),
            "digest": state.digest.hex(),
            "protocol": protocol,
            "sqlite_move": self.sqlite_move.status(view),
            "applying": self._applying(),
            "wal_bytes": self.applier.wal_bytes,
            "oldest_snapshot": self._snapshot_age(),
            "members": members,
            "critical_zones": critical_zones([m["zone"] for m in members if m["address"] in view.members.voters]),
            "priorities_paused": self.preference.paused,
            "waiting_to_join": view.waiting,
            "problem": view.problem,
            "host": {"pid": os.getpid(), "reluctant": self.config.reluctant},
            "lease": self.at_work(),
            "write_lock": _write_lock_status([self._write_lock(), *turns], waits),
            "waiting": len(self.leader.sequencer) + len(self.lease_queue),
            "queue": self._queue(),
            "transactions": [
                _transaction(address, row) for address in sorted(transactions) for row in transactions[address]
            ],
            "row_waits": [
                {"waiter": waiter, "holder": holder, "table": table, "row": key if 0 < key < HASHED else None}
                for waiter, holder, table, key in waits
                if holder
            ],
            "transactions_unknown": sorted(view.members.by_address.keys() - transactions.keys()),
            "locks": locks,
            "origins": state.counts["origins"],
            "outcomes": state.counts["outcomes"],
            "parted": state.counts["parted"],
            "archive": archive,
            "certificate": None if tls is None else {"expires": tls.expires, "problem": tls.problem},
            "log": maintenance["log"],
            "snapshots": maintenance["snapshots"],
            "ready": measures["ready"],
            "last_backup": measures["last_backup"],
            "leader_since": measures["leader_since"],
            "package": measures["package"],
            "sqlite": measures["sqlite"],
        }

    def _stuck(self) -> str | None:
        stuck = self.applier.stuck
        return None if stuck is None else str(stuck)

    def _applying(self) -> ApplyingStatus | None:
        applying = self.busy.here()
        return None if applying is None else cast("ApplyingStatus", asdict(applying))

    def _write_lock(self) -> WriteLockReport:
        """Return what this node tells the others about its use of the write lock. A leader counts direct writes."""
        queue = self.lease_queue
        write_lock = self.lease_queue.holder
        holder = ("", "") if write_lock is None else (write_lock.author.transaction, target_table(write_lock.what))
        return round(queue.utilization(), 3), len(queue) + self.leader.sequencer.count_writes(), *holder

    def _snapshot_age(self) -> float | None:
        """Return the age in seconds of the oldest SQLite read snapshot that is open in this process, or None."""
        oldest = self.oldest_snapshot()
        return None if oldest is None else round(monotonic() - oldest.since, 3)

    def at_work(self) -> str | None:
        """Describe the transaction that holds the write lease, on this node or another.

        For another node, the description comes from that node's report, which may be half a second old.
        """
        holder = self.leader.sequencer.holder
        if self.lease_queue.holder is not None or holder is None or holder.source == self.config.address:
            return self.lease_queue.who()
        return self.member_reports.latest.get(holder.source, {}).get("turn")

    def _queue(self) -> list[str]:
        """Describe the transactions that wait for the write lease: this node's and, on the leader, other nodes'."""
        others = [claim.who for claim in self.leader.sequencer.waiting() if claim.source != self.config.address]
        return [*self.lease_queue.waiting(), *others][:QUEUE_SHOWN]

    def _transactions_by_member(self) -> dict[str, list[tuple[Any, ...]]]:
        """Return the transactions of this node and of each member that reports transactions."""
        reports = self.member_reports.recent()
        others = {peer: report.get("transactions") or [] for peer, report in reports.items()}
        return {self.config.address: self.transactions.to_report(), **others}

    def _role(self, view: RaftView) -> str:
        if self.failed():
            return "failed"
        me = view.members.get(self.config.address)
        if view.waiting or (me is None and view.role == "follower"):
            return "joining"
        return view.role if me is None or me.role is Role.VOTER else me.role.value

    def _member(self, member: Member, view: RaftView) -> MemberStatus:
        """Return a member's status as seen from this node. The member's own report is up to half a second old."""
        address = member.address
        own = address == self.config.address
        report: MemberReport = (
            {**self.progress(), "heard": monotonic()} if own else self.member_reports.latest.get(address, {})
        )
        applied = report.get("applied")
        space: Any = self.disk_space.of_member(address, report.get("space") or {})
        role = "leader" if address == view.leader else "unknown" if view.leader is None else "follower"
        if member.role is not Role.VOTER:
            role = member.role.value
        return {
            "address": address,
            "role": role,
            "reachable": own or address in view.connected,
            "round_trip": view.round_trips.get(address),
            "applied": applied,
            "lag": None if applied is None else max(_commit_index(report, view) - applied, 0),
            "catching_up": self.catching_up.of(address),
            "version": report.get("version"),
            "digest": report.get("digest"),
            "failed": report.get("failed"),
            "suspect": report.get("suspect"),
            "stuck": report.get("stuck"),
            "verified": _verification(report.get("verified")),
            "reluctant": report.get("reluctant"),
            "promotion_waits": member.role is Role.NEWCOMER and is_short_lived(report),
            "priority": priority_of(report) if report else None,
            "zone": report.get("zone") or None,
            "applying": report.get("applying"),
            "heard": round(monotonic() - report["heard"], 3) if report else None,
            "clock_offset": self.measures.clocks.offsets.get(address),
            "space": space,
            "log_bytes": report.get("log_bytes"),
            "package": report.get("package"),
            "sqlite": report.get("sqlite"),
            "release": report.get("release"),
        }

    def progress(self) -> MemberReport:
        """Return the report that this node sends to the other members twice a second."""
        applied = self.applier.applied.index
        state = self.applier.state  # read second, so that it is at least as new
        return {
            "applied": applied,
            "version": state.base.version,
            "digest": state.digest.hex(),
            "failed": self.failed(),
            "suspect": self.file_health.suspect,
            "stuck": self._stuck(),
            "abort": self.aborts.blocked_entry,
            "state": [state.at, state.digest],
            "wants": self._wanted_copy(),
            "verified": self.verification.latest,
            "compared": self.maintenance.comparison.result,
            "touched": self.note.touched,
            **self.preference.progress(),
            "speaks": self.config.protocols[1],
            "turn": self.lease_queue.who(),
            "turns": self._write_lock(),
            "transactions": self.transactions.to_report(),
            "receiving": self.maintenance.receiving,
            "lacking": sorted(self.driver.view.awaits_copies),
            "archive": None if self.archiver is None else self.archiver.report(self.driver.view),
            "applying": self._applying(),
            "log_bytes": self.driver.log_bytes,
            **self.measures.progress(),
            **self.sqlite_move.progress(),
            "space": self.disk_space.report,
        }

    def _wanted_copy(self) -> int | None:
        """Return the lowest acceptable log index of the snapshot that this node requests, or None if it needs none.

        A node requests a snapshot when it is suspect, stuck with another SQLite, or stuck for COPY_AFTER_SECONDS.
        """
        if self.file_health.wants_copy() and self.driver.halted:
            return self.maintenance.useful_from
        stuck = self.applier.stuck
        at_once = self.applier.confirmation.needed
        if stuck is not None and (at_once or monotonic() - stuck.since > COPY_AFTER_SECONDS):
            return self.driver.installable_from
        return None


def _commit_index(report: MemberReport, view: RaftView) -> int:
    """Return the commit index against which to measure how far a member lags.

    A recent report's own commit index is used, since it dates from the same moment as the member's applied index. If
    the report is old, this node's current commit index is used.
    """
    lately = monotonic() - float(report["heard"]) < RECENT_SECONDS
    return int(report["commit"]) if lately and "commit" in report else view.commit_index


def _transaction(address: str, row: Sequence[Any]) -> TransactionStatus:
    """Convert a reported transaction from a tuple to a dictionary. A newer release may append more fields."""
    return cast("TransactionStatus", {"node": address, **dict(zip(FIELDS, row, strict=False))})


def _verification(verified: Any) -> VerificationStatus | None:
    """Return the verification that a member reported, with the id and digest in hexadecimal."""
    if verified is None:
        return None
    status: VerificationStatus = verified.copy()
    status["id"] = verified["id"].hex()
    status["digest"] = None if verified["digest"] is None else verified["digest"].hex()
    return status


def _write_lock_status(reports: Iterable[WriteLockReport], waits: Iterable[Wait]) -> WriteLockStatus:
    """Add up the members' reports, and find the longest queue, for the write lock or for one transaction's rows."""
    waiters = Counter({wait.waiter: (wait.holder, wait.table) for wait in waits}.values())
    deferred = waiters.pop(("", ""), 0)
    shares, queued, transactions, tables = zip(*reports, strict=True)
    waiters[max(zip(transactions, tables, strict=True))] += sum(queued) + deferred
    ((transaction, table), most), *_ = waiters.most_common(1)
    return {
        "held": round(min(sum(shares), 1.0), 3),
        "waiting": waiters.total(),
        "most_awaited": {"transaction": transaction or None, "table": table or None, "waiting": most}
        if most
        else None,
    }
