"""A node that this process hosts: the node's threads, files and membership in the cluster."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import islice
from math import inf
from typing import Any

from ..common.clock import monotonic
from ..common.timing import IDLE_TICK_SECONDS, TICK_SECONDS
from ..exceptions import OperationalError
from ..raft.clock import until_multiple
from ..raft.config import RaftView
from ..raft.driver import RaftDriver
from ..raft.members import Members
from ..raft.net.handshake import Facts, Hello, Mismatch
from ..raft.storage.log import LogFault, StateMismatch
from ..sqlite.determinism.connections import Snapshot
from ..sqlite.dry_run.speculative import SpeculativeConnection
from ..sqlite.entry import ItemKind
from ..sqlite.errors import Distrust, ForeignWrite
from ..sqlite.file.checksums import Expected
from ..sqlite.replay.aborts import Abort
from .api import NodeConfig
from .apply.applier import Applier
from .apply.attempts import Attempts
from .apply.index_note import rebuild_if_needed
from .apply.speculation import WriterArbiter
from .apply.sqlite_move import SqliteMove
from .apply.stuck import Stuck
from .attach.lease_page import PageWriter
from .calls import Calls
from .cluster.aborts import Aborts
from .cluster.groupcommit import GroupCommit
from .cluster.health import Health
from .cluster.leader_client import LeaderClient, PendingItem
from .cluster.lease import LeaseQueue, WriteLockRequest
from .cluster.member_changes import MemberChangeSender
from .cluster.member_lookup import MemberLookup
from .cluster.member_reports import MemberReports
from .cluster.overdue_locks import OverdueLocks
from .cluster.preference import Preference, promotable
from .cluster.read_lease import ReadLeaseClient
from .cluster.receipts import Receipts
from .cluster.transactions import EndRequests, Transactions
from .disk_space import DiskSpace
from .events import Events
from .integrity.divergence import Divergence
from .integrity.note import FileNote
from .integrity.suspect import FileHealth
from .integrity.verification import ORDER_INTERVAL_SECONDS, StartupComparison, Verification
from .interfaces import NodePart, Tick
from .log.archive import Archiver
from .log.archive_fetch import EntryFetcher
from .log.archive_keys import note_encryption
from .log.retention import Maintenance
from .messages.locks import MAX_LOCKS, Wait
from .messages.members import TYPES, MemberReport
from .protocol import Protocol
from .reads.pacing import CommitPacing
from .reads.visibility import Visibility
from .rows.hints import HintFile
from .serving import Serving
from .start import members_file
from .start.adoption import ADOPTED, how_to_load
from .start.agreement import REFERENCE, Agreement, cluster_name_fact
from .start.clock_file import ClockFile
from .start.facts import handshake_facts, sqlite_build
from .start.gate import TableGate
from .start.lock import FolderLock
from .start.members_file import is_alone
from .start.startup import open_machine, raft_config
from .status.busy import Busy
from .status.delays import Delays
from .status.report import Report
from .telemetry.catching_up import CatchingUp
from .telemetry.clocks import LogTime, is_log_time
from .telemetry.measures import Measures

logger = logging.getLogger("django_raftsqlite.node")

APPLY_INTERVAL_SECONDS = 0.025
"""The seconds for which committed entries accumulate while no caller waits, so that they are applied as one batch."""
SETTLE_SECONDS = 3.0
"""The seconds for which ticks stay frequent after a change of role, leader or connections.

During this time the members exchange reports and agree on a protocol version.
"""
KEEP_UNUSED_LEASE_SECONDS = 0.4
"""The seconds after which a follower releases an unused write lease.

Otherwise a crash of that follower would block all writers until the lease expires.
"""
EXPIRE_INTERVAL_SECONDS = 60.0
"""The seconds between two of the leader's checks for idle origins, and for the parts of abandoned writes."""
ORIGINS_KEPT = 64
"""The leader proposes to expire idle origins only if more than this many origins are registered."""
STOP_TIMEOUT_SECONDS = 5.0
OBSERVER_TIMEOUT_SECONDS = 2.0


class _Periodic(NodePart):
    """Periodic work of the node itself, which involves several parts."""

    def __init__(self, work: Callable[[Tick], object]) -> None:
        self._work = work

    def tick(self, tick: Tick) -> None:
        self._work(tick)


class HostedNode(Calls):
    """A node that runs in this process. Implements :class:`~django_raftsqlite.core.node.api.Backend`.

    The object creates the node's parts, and hands each the collaborators and callbacks that it uses. A part with
    several callbacks declares them as a protocol in its own file, as the driver does with
    :class:`~django_raftsqlite.core.raft.delivery.Listener`. Those protocols document the callbacks.

    Threads: the *loop* thread (the driver's) runs consensus and :class:`LeaderClient`. The *apply* thread is the only
    one that changes the database, and settles the requests of this process and of attached ones. Callers' threads run
    their own statements on the speculative connection, and wait for the other two threads with a deadline
    (:class:`Calls`). The loop thread runs SQL only to apply small entries, which saves waking the apply thread
    (:class:`Applier`).

    =======  ==============================  ===========================================  ================
    state    cause                           the node still                               reads and writes
    =======  ==============================  ===========================================  ================
    stuck    the next entry cannot be        stores and votes; leads if no other member   local reads only
             applied                         can
    suspect  the file cannot be trusted      stores and votes; leaves leading to others   neither
             (:class:`FileHealth`)
    failed   the log cannot be written, or   keeps the folder's lock; is reopened after   local reads only
             has lost data                   a shortage (:class:`Reopener`)
    =======  ==============================  ===========================================  ================

    A stuck node also serves current reads while no member is ahead of it (:class:`Visibility`).
    A refused write raises :class:`Unavailable`. A stuck node keeps retrying the entry. A suspect node recovers when
    its file is replaced by another member's copy. The attributes ``suspect`` and ``failed`` hold the reasons.
    ``view`` is the Raft state that the driver last passed to the node, with the role "failed" once it has failed.
    """

    def __init__(  # noqa: PLR0915
        self,
        config: NodeConfig,
        lock: FolderLock,
        *,
        takes_over: bool,
        oldest_snapshot: Callable[[], Snapshot | None],
        reopen_later: Callable[[], None],
    ) -> None:
        """Create the node's parts.

        - ``lock`` is the lock of the node's folder, which :meth:`close` releases.
        - ``takes_over`` means that this process was attached to the previous host, and has already been reading.
        - ``oldest_snapshot()`` returns the longest-running read transaction among this process's connections.
        - ``reopen_later()`` has the node opened anew after a shortage has stopped it. It does not wait.
        """
        super().__init__(config)
        self._lock = lock
        self._reopen_later = reopen_later
        self.failed: str | None = None
        self.reopens = False
        self._closing = self._closed = self._lingers = self._idle = False
        self.view = RaftView("follower", 0, None, 0, 0, frozenset(), {})
        # The members as they were last written to the members file. Only committed members are written.
        self._noted: Members | None = None
        # The times at which the applier was last woken for committed entries, and at which on_events last found a
        # waiter.
        self._woken = self._waited = -inf
        # The times of the last check for idle origins, and of the last change of the Raft state.
        self._expired = self._placed = monotonic()
        self._swept = -1  # the database's version when origins were last expired
        self._timer: asyncio.TimerHandle | None = None
        address = config.address
        name = config.name.name
        self._events = Events(config.observers, name=name)
        self._file_health = FileHealth(config, self, self._events)
        self._note = FileNote(config)
        machine, suspect = open_machine(config, self._note, self._file_health.mark.suspect)
        build = sqlite_build(config.registrars)
        rebuild_if_needed(config, machine, build, alone=is_alone(config), suspect=suspect is not None)
        self._measures = Measures(config, self._events)
        self._catching_up = CatchingUp()
        self._lease_queue = LeaseQueue(self, self._measures.metrics.lease_held.observe, config.lease_timeout)
        self._arbiter = WriterArbiter(SpeculativeConnection(config.name, config.registrars, durable=config.durable))
        self._attempts = Attempts(config.folder, machine.applied_index)
        self._applier = applier = Applier(
            self,
            machine,
            self._arbiter,
            name=name,
            file_listener=self,
            oldest_snapshot=oldest_snapshot,
            attempts=self._attempts,
            reserve=self._reserve,
            metrics=self._measures.metrics,
            wal_limit=config.wal_limit,
            build=build,
            halted=suspect is not None,
        )
        self._applied = applier.applied
        self._lease_page = PageWriter(config.folder, config.mode, self._applied)
        self._overdue_locks = OverdueLocks(applier.locks)
        self._agreement = Agreement(config, machine)
        raft = raft_config(config, machine.protocol, unlogged=machine.unlogged)
        self._driver = driver = RaftDriver(
            raft,
            self,
            applied=None if suspect is not None else machine.applied_index,
            applied_term=machine.state.applied_term,
            facts=self._facts() if raft.listens else None,
            name=str(config.name),
            gate=TableGate(config, self._note),
        )
        self._log_time = LogTime(lambda: machine.state.time)
        self._clock_file = ClockFile(config, self._log_time, driver)
        self._health = Health()
        self._member_reports = reports = MemberReports(
            address, self.progress, driver, self._health, self._measures.clocks
        )
        self._leader_client = leader_client = LeaderClient(
            address,
            driver,
            self._requests,
            self._lease_queue,
            lease_timeout=config.lease_timeout,
            applied=self._applied,
            log_time=self._log_time,
            deadline_clock=self._deadline_clock,
            health=self._health,
            read_lease=ReadLeaseClient(driver, self._lease_page),
            hint_file=HintFile(config.folder, config.mode),
            release_lease=self.release_lease,
            may_propose=self.may_propose,
            applied_lineage=lambda: applier.state.base.lineage,
            protocol_used=lambda: applier.state.protocol,
        )
        self._leader = leader = leader_client.leader
        self._transactions = Transactions(self._lease_queue, leader_client.row_locks, self._row_waits)
        self._serving = Serving(
            config,
            driver,
            leader_client,
            applier,
            self._note,
            failed=lambda: self.failed,
            health=self._health,
            clock=self._deadline_clock,
            unavailable=self._unavailable,
            takes_over=takes_over,
        )
        self._visibility = Visibility(
            driver,
            machine,
            applier,
            note=self._note,
            page=self._lease_page,
            member_reports=reports,
            view=lambda: self.view,
            alone=self.alone,
        )
        self._pacing = CommitPacing(driver, applier, reports, self._visibility)
        machine.before_commit = self._pacing.wait
        self._group_commit = GroupCommit(driver, leader_client, self._lease_queue)
        self._protocol = Protocol(
            address, config.protocols, lambda: applier.state.protocol, driver, reports, leader=leader
        )
        self._sqlite_move = SqliteMove(config, driver, reports, applier, leader)
        self._receipts = Receipts(driver, self._applied)
        self._member_lookup = None if config.discovery is None else MemberLookup(address, config.discovery, driver)
        self._preference = Preference(config, driver.transfer, reports.announce, self._member_lookup)
        self._member_changes = MemberChangeSender(address, driver, reports, self._preference.pause)
        self._end_requests = EndRequests(address, self._transactions, driver, reports)
        self._aborts = Aborts(
            config, driver, reports, applier, complete=lambda: self._note.complete, report=self.progress
        )
        self._busy = Busy(applier, reports, leader=leader, last_index=lambda: self.view.last_index)
        self._delays = Delays(self._lease_queue, applier, self._row_waits)
        self._entry_fetcher = EntryFetcher(address, driver, reports)
        if config.backup_key and config.archive is None:  # an archiver notes that itself
            note_encryption(config.folder)
        self._archiver = (
            None
            if config.archive is None
            else Archiver(
                config.archive,
                driver,
                reports,
                applier,
                self._entry_fetcher,
                leader=leader,
                name=name,
                key=config.backup_key,
                survey=partial(config.archive.survey, config),
                require_mounted=partial(config.archive.require_mounted, config),
            )
        )
        self._maintenance = Maintenance(
            config,
            driver,
            reports,
            applier,
            leader=leader,
            file_health=self._file_health,
            archiver=self._archiver,
            distrust=self.distrust,
            on_installed=self.on_installed,
        )
        self._disk_space = DiskSpace(
            address,
            machine.file,
            driver=driver,
            member_reports=reports,
            applier=applier,
            compaction=self._maintenance.compaction,
        )
        leader.disk_space_refusal = self._disk_space.refusal
        self._divergence = Divergence(
            address, applier.digests, distrust=self.distrust, raft=driver, file_health=self._file_health
        )
        self._verification = Verification(address, driver, machine, name=name, distrust=self.distrust)
        self._startup_comparison = StartupComparison(
            address,
            self._note,
            self._verification,
            file_health=self._file_health,
            order_verification=self.order_verification,
            distrust=self.distrust,
        )
        self._report = Report(
            config,
            driver,
            reports,
            applier,
            leader=leader,
            lease_queue=self._lease_queue,
            transactions=self._transactions,
            maintenance=self._maintenance,
            archiver=self._archiver,
            file_health=self._file_health,
            divergence=self._divergence,
            verification=self._verification,
            busy=self._busy,
            disk_space=self._disk_space,
            measures=self._measures,
            catching_up=self._catching_up,
            protocol=self._protocol,
            sqlite_move=self._sqlite_move,
            note=self._note,
            agreement=self._agreement,
            aborts=self._aborts,
            preference=self._preference,
            failed=lambda: self.failed,
            log_full=lambda: self.view.log_full,
            oldest_snapshot=oldest_snapshot,
        )
        reports.on_report = self._on_report
        self._clock_file.on_known = reports.report_soon
        self._parts = [*filter(None, self._parts_in_order())]
        by_prefix = sorted(self._parts, key=lambda part: len(part.prefix or ""))  # the longest prefix wins
        self._receivers = {kind: p for p in by_prefix for kind in TYPES if p.prefix and kind.startswith(p.prefix)}
        if suspect is not None:
            self._file_health.distrust(suspect, digest=self._note.known.digest if self._note.known else b"")
        if (lost := self._note.lost) is not None:
            applier.digests.expected[lost.applied] = lost.digest, partial(self._rebuilt_differently, lost.digest)
        self._note.begin()
        machine.file.observe_checkpoints(self._note.written_back)

    def _parts_in_order(self) -> Iterator[NodePart | None]:
        """Yield the parts in the order in which they tick, and None for each that is not configured."""
        yield _Periodic(lambda _: self._deadline_clock.tick(busy=self._busy.anywhere() is not None))
        yield _Periodic(self._tick_preference)
        yield from (self._protocol, self._aborts, self._disk_space, self._leader_client, self._member_reports)
        yield from (self._receipts, self._serving, self._visibility, _Periodic(self._tick_telemetry), self._delays)
        yield from (self._member_changes, self._agreement, _Periodic(lambda tick: self._note_members(tick.view)))
        yield from (self._maintenance, self._member_lookup, self._archiver, self._entry_fetcher)
        yield from (self._divergence, self._verification, self._startup_comparison, self._clock_file)
        yield from (self._end_requests, _Periodic(self._tick_lease), _Periodic(self._tick_expiry), self._sqlite_move)

    def start(self) -> None:
        """Open the port and join the cluster. Raises OperationalError on failure."""
        self._applier.start()
        try:
            self._driver.start()
        except (OSError, ValueError, LogFault, OperationalError) as error:
            self.close()
            cure = f". {how_to_load(self.config)}" if isinstance(error, StateMismatch) else ""
            raise OperationalError(
                f"this process cannot host the node {self.config.address}: {error}{cure}"
            ) from error
        self._file_health.belongs(self._driver.removed)
        if self.suspect is not None:
            self._driver.call(self._health.distrust, self.suspect)
        elif self._driver.mismatch is not None:
            self._file_health.distrust(self._driver.mismatch)
        self._maintenance.start()
        self._clock_file.start()
        if self._member_lookup is not None:
            self._member_lookup.start()
        if self._archiver is not None:
            self._archiver.start()
        self._driver.call(self._serving.begin)
        self._driver.call(self._on_timer)

    def close(self, *, hand_over: bool = True) -> None:
        """Stop hosting: hand leadership over, close all parts, and release the folder's lock. Idempotent."""
        if self._closed:
            return
        self._closing = True
        self._attempts.stop()
        self._driver.call(self._health.stop, f"process {os.getpid()} no longer hosts this node")
        self._maintenance.stop()
        if self._archiver is not None:
            self._archiver.close()
        self._driver.stop(timeout=STOP_TIMEOUT_SECONDS, hand_over=hand_over)
        self._lease_page.close()
        if self._member_lookup is not None:
            self._member_lookup.close()
        self._maintenance.close()
        self._arbiter.close()
        self._verification.close()
        self._applier.close()
        self._agreement.tick()
        self._clock_file.close()
        self._events.close(OBSERVER_TIMEOUT_SECONDS)
        self._sqlite_move.backups.close(OBSERVER_TIMEOUT_SECONDS)
        if (self.failed is None or (self.reopens and not self._applier.guard.halted)) and self.suspect is None:
            self._note.disputed = bool(self._divergence.differs)
            self._note.keep(self._applier.file_identity)
        self._lock.release()
        self._closed = True

    # The loop thread ----------------------------------------------------------------------------------------

    def on_commit(self, index: int, term: int, payload: bytes) -> None:
        self._aborts.follow_log()
        self._applier.put(index, term, payload)
        self._disk_space.on_commit(index, len(payload))
        self._leader.on_committed(index)

    def on_events(self) -> None:
        self._leader.on_events()
        if self._has_waiters():
            self._waited = monotonic()
            if self._idle:
                self._schedule_tick(TICK_SECONDS)

    def on_sync(self, seconds: float) -> None:
        self._measures.metrics.fsync.observe(seconds)

    def on_read_lease(self, until: float, needed: int) -> None:
        self._lease_page.publish(until, needed)

    def on_commit_delayed(self, seconds: float) -> None:
        self._measures.metrics.read_lease_wait.observe(seconds)

    def accepts_entries(self) -> bool:
        return self._applier.accepts_entries()

    def may_propose(self) -> bool:
        """Return whether to propose new entries: not while applying lags far behind, or during a transfer."""
        return self._applier.accepts_entries() and not self._driver.yielding

    def compare(self, here: Hello, there: Hello) -> Iterable[Mismatch]:
        if reference := there.facts.get(REFERENCE):
            self._applier.confirmation.announced = reference
        return self._agreement.compare(here, there)

    def progress(self) -> MemberReport:
        """Return the report that this node regularly sends to the other members."""
        report = self._report.progress()
        report.update(self._clock_file.progress())
        report["prepared"] = self._pacing.prepared
        report["read_wait"] = self._slow_reads.usual_wait()
        if self.view.role == "leader" and (waits := self._row_waits()):
            report["row_waits"] = waits
        return report

    def _row_waits(self) -> list[Wait]:
        """Return the waits for row locks: from the lock manager on the leader, and else from the leader's report."""
        if self.view.role == "leader":
            return list(islice(self._leader.row_locks.manager.waits(), MAX_LOCKS))
        return self._member_reports.recent().get(self.view.leader or "", {}).get("row_waits", [])

    def order_verification(self) -> None:
        """Submit a log entry that makes all members hash their databases and compare the results."""
        deadline = self._deadline_clock.now() + ORDER_INTERVAL_SECONDS
        self._leader_client.open_origin(PendingItem(os.urandom(16), deadline, ItemKind.VERIFY))

    def on_commit_announced(self) -> None:
        """Schedule the applying of newly committed entries.

        They are applied at once if a local caller may wait or read under the lease, or a member awaits their digests.
        Otherwise they are applied later, as a batch.
        """
        if not self._applier.collected:
            return
        now = monotonic()
        left = self._woken + (APPLY_INTERVAL_SECONDS if self._driver.config.linger else 0.0) - now
        awaited = self._applied.awaited or self._lease_page.valid or self._sqlite_move.asked
        if left <= 0 or now - self._waited < TICK_SECONDS or awaited:
            self._woken = now
            self._applier.wake()
        elif not self._lingers:
            self._lingers = True
            self._driver.loop.call_later(left, self._lingered)

    def _lingered(self) -> None:
        self._lingers = False
        if self._applier.collected:
            self._woken = monotonic()
            self._applier.wake()

    def on_message(self, peer: str, message: Mapping[str, Any]) -> None:
        self._receivers[message["type"]].on_message(peer, message)

    def _on_report(self, report: MemberReport) -> None:
        if is_log_time(reached := report.get("log_time")):
            self._log_time.advance(reached)
        if paused := report.get("paused"):
            self._preference.adopt_pause(paused)
        if paused or report.get("stuck") or report.get("suspect"):
            self._update_successors()  # before the next tick, because this node may be about to lead

    def on_view(self, view: RaftView) -> None:
        if view.role == "failed":
            self.fail(view.reason or "the Raft log failed", log_full=view.log_full, reopens=self._driver.ran_short)
        if self.failed is None:
            self.view = view
        self._placed = monotonic()
        if self._idle:
            self._schedule_tick(TICK_SECONDS)
        self._measures.on_view(view)
        self._serving.on_view(view)
        self._member_reports.on_view(view)
        self._clock_file.learn(Tick(view, self._member_reports.recent()))
        self._leader_client.on_view(view)

    def on_removed(self, reason: str) -> None:
        self._file_health.belongs(reason)

    def _note_members(self, view: RaftView) -> None:
        members = view.members
        if members.index and members.index <= view.commit_index and members != self._noted:
            before, self._noted = self._noted, members
            self._measures.on_members(before, members)
            members_file.write(self.config, members, self._driver.member_id)

    def _facts(self) -> Facts:
        lasting = handshake_facts(self.config.registrars) | cluster_name_fact(self.config.group)
        uses = {"uses": lambda: " ".join(sorted(self._agreement.uses()))}
        return Facts(lasting, uses | {REFERENCE: self._applier.confirmation.announce})

    def on_installed(self, resync: bool) -> None:
        """Resume work after a copy from another node has replaced the database file.

        ``resync`` means that the old file was replaced because it could not be trusted.
        """
        if resync:
            self._file_health.restored()
            self._note.compared()
            self._verification.forget()
            self._health.trust()
        elif self.suspect is not None:  # the node became suspect during the installation
            self._driver.halt()
        self._leader_client.resend_requests()

    def _on_timer(self) -> None:
        if self._closing:
            return
        try:
            self._tick()
        finally:  # the loop logs any exception, and the ticks must continue
            settles = monotonic() - self._placed < SETTLE_SECONDS
            self._schedule_tick(TICK_SECONDS if settles or self._has_waiters() else IDLE_TICK_SECONDS)

    def _schedule_tick(self, seconds: float) -> None:
        self._idle = seconds > TICK_SECONDS
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._driver.loop.call_later(until_multiple(seconds) if self._idle else seconds, self._on_timer)

    def _has_waiters(self) -> bool:
        """Return whether a request, abort, snapshot or transaction is in progress, so that ticks must be frequent."""
        lease_queue = self._lease_queue
        waits = self._leader_client.waits or self._member_changes.waits or self._aborts.blocked_entry is not None
        has_writers = lease_queue.holder is not None or lease_queue.wanted
        return waits or self._maintenance.waits or has_writers

    def _tick(self) -> None:
        tick = Tick(self._driver.view, self._member_reports.recent())
        for part in self._parts:
            part.tick(tick)

    def _tick_preference(self, tick: Tick) -> None:
        self._preference.tick(*tick, at_work=self._report.at_work() is not None)
        self._update_successors()
        ready = promotable(tick.reports)
        if self.suspect is None and self._health.stuck is None:
            # Newcomers that replay the log with other results could outvote the members that have the data.
            ready &= self._divergence.agreeing(tick)
        self._driver.allow_promotion(ready)

    def _tick_telemetry(self, tick: Tick) -> None:
        self._slow_reads.tick(tick.view.members.by_address.keys() - {self.config.address}, tick.reports)
        self._measures.tick(self._applier.state.base.version, self._serving.start_gate.caught_up_at)
        own: MemberReport = {"applied": self._applied.index, "receiving": self._maintenance.receiving}
        self._catching_up.tick({**tick.reports, self.config.address: own}, tick.view.commit_index)

    def _tick_lease(self, tick: Tick) -> None:
        """Revoke the write lock if its holder delays others for too long, and renew or release the write lease."""
        now = monotonic()
        overtime = self._arbiter.limit(wanted=self._lease_queue.wanted)
        holder = self._lease_queue.holder
        if overtime is not None and holder is not None:
            self._lease_queue.revoke(holder, overtime)  # only this node waits for the statement to end
        if self._lease_queue.wanted:
            self._revoke_idle_write_lock(now)
        if self._lease_queue.holder is not None:
            self._leader_client.touch()
        elif tick.view.role != "leader" and now - self._lease_queue.finished > KEEP_UNUSED_LEASE_SECONDS:
            self._lease_queue.spare()

    def _tick_expiry(self, tick: Tick) -> None:
        """On the leader, propose entries that remove expired locks, idle origins, and parts of abandoned writes."""
        now = monotonic()
        view, reports = tick
        applying = self._busy.here() is not None or any(report.get("applying") for report in reports.values())
        behind = self._applied.index < view.last_index
        if self._overdue_locks.tick_is_due(now, counting=view.role == "leader" and not applying, behind=behind):
            self._leader.tick_locks()
        if now - self._expired > EXPIRE_INTERVAL_SECONDS:
            self._expired = now
            state = self._applier.state
            # An origin expires only as the cluster commits writes. Without the check of the version, an idle cluster
            # would propose the expiry again and again.
            if state.counts["origins"] > ORIGINS_KEPT and state.base.version != self._swept:
                self._swept = state.base.version
                self._leader.expire_origins()
            if state.counts["parted"]:
                self._leader.expire_parts()

    def _update_successors(self) -> None:
        sound = self.suspect is None and self._health.stuck is None
        self._driver.prefer(self._preference.successors(self._member_reports.willing(), sound=sound))

    def _decline_to_lead(self) -> None:
        """Report to the members that this node cannot apply entries, and then hand leadership over.

        Without the report, the other members would hand leadership back.
        """
        if not self._closing:
            self._member_reports.announce()
            self._update_successors()

    def _revoke_idle_write_lock(self, now: float) -> None:
        """Revoke the write lock of an idle transaction that fails to yield, as when its process is frozen."""
        write_lock = self._lease_queue.holder
        if (
            write_lock is not None
            and self._arbiter.is_idle(write_lock)
            and self._lease_queue.is_overdue(write_lock, now)
        ):
            self._lease_queue.revoke(
                write_lock,
                f"it was idle for {now - write_lock.timer.used:.1f} s while others waited for the write lock",
            )

    # The apply thread ---------------------------------------------------------------------------------------

    def on_stuck_changed(self, stuck: Stuck | None) -> None:
        address = self.config.address
        if stuck is None:
            extra = {"raft_event": "node_goes_on", "raft_node": address}
            logger.warning("node %s is no longer stuck", address, extra=extra)
        elif stuck.tries == 1:
            extra = {"raft_event": "node_stuck", "raft_node": address}
            logger.error("node %s is stuck, and keeps retrying: %s", address, stuck, extra=extra)
        reason, index = (None, 0) if stuck is None else (str(stuck), stuck.index)
        self._driver.call(self._health.set_stuck, reason, index)
        if stuck is not None and stuck.tries == 1:
            self._driver.call(self._decline_to_lead)
        self._driver.call(self._driver.set_stuck, index)

    def _rebuilt_differently(self, digest: bytes) -> None:
        reason = (
            f"{self.config.name.name} was rebuilt from the log, but differs from the lost file, as after a change of "
            "SQLite or of a SQL function"
        )
        if self.alone():
            reason += f". Stop the node, and put a backup in its place, or keep it. Then delete {self.config.folder}"
            reason += "/suspect.json"
        # Write the marker even on a sole member, where distrust() writes none. Otherwise a mere restart would accept
        # the rebuilt file.
        self._file_health.mark.set(reason, digest=digest.hex())
        self.distrust(reason)

    def on_aborted(self, abort: Abort) -> None:
        address = self.config.address
        extra = {"raft_event": "write_aborted", "raft_node": address, "raft_index": abort.entry}
        logger.error("node %s, log entry %d: %s", address, abort.entry, abort, extra=extra)
        self._measures.metrics.aborted_writes += 1
        self._aborts.latest = {"index": abort.entry, "time": time.time(), "text": str(abort)}

    def on_wrong_file(self, error: Distrust) -> None:
        reason = str(error)
        if isinstance(error, ForeignWrite) and self.alone():
            reason += ". Restart this process to continue with the file that is there at that time"
            reason += f" (process {os.getpid()} hosts the node), or put the former file back"
        self.distrust(reason)

    def expect_file(self, expected: Expected | None) -> bool:
        return self._note.expect(expected if self.alone() else None)

    def on_renewed(self) -> None:
        self._file_health.reopen_readers()
        self.reopens |= self.failed is not None and self._applier.guard.halted

    def on_touched(self, reason: str) -> None:
        self._driver.call(self._startup_comparison.begin, reason)

    def on_adopted(self, reason: str, index: int) -> None:
        logger.warning("node %s: %s. %s", self.config.address, reason, ADOPTED)
        self._driver.call(self._driver.note_unlogged, index)

    def on_protocol(self, version: int) -> None:
        self._driver.call(self._driver.require_protocol, version)

    def on_verify(self, verification: bytes, index: int) -> None:
        self._verification.begin(verification, index)
        self._driver.call(self._leader_client.origin_opened, verification)

    # Any thread ---------------------------------------------------------------------------------------------

    @property
    def suspect(self) -> str | None:
        """The reason why the node's database file cannot be trusted, or None if the file is trusted."""
        return self._file_health.suspect

    @property
    def term(self) -> int:
        return self._driver.term

    def alone(self) -> bool:
        if self.view.waiting:
            return False
        members = self.view.members
        return members.by_address.keys() == {self.config.address} if members.index else is_alone(self.config)

    def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
        self._driver.call(lambda: self._leader_client.claim(claim, who, nowait=nowait))

    def release_lease(self, claim: bytes) -> None:
        self._group_commit.flush()
        self._driver.call(self._leader_client.release, claim)

    def defer_lease(self, claim: bytes, index: int) -> None:
        self._driver.call(self._leader_client.defer, claim, index)

    def interrupt(self, write_lock: WriteLockRequest) -> None:
        self._arbiter.interrupt(write_lock)

    def fail(self, reason: str, *, log_full: bool = False, reopens: bool = False) -> None:
        if self.failed is None:
            self.failed = reason
            self.reopens = reopens or log_full
            self.view = replace(self.view, role="failed", reason=reason, log_full=log_full)
            logger.error(
                "node %s stopped itself: %s",
                self.config.address,
                reason,
                extra={"raft_event": "node_failed", "raft_node": self.config.address},
            )
            self._driver.call(self._health.fail, reason)
            self._driver.call(self._driver.fail, reason)
            if self.reopens:
                self._reopen_later()

    def distrust(self, reason: str, index: int | None = None) -> None:
        """Mark the node's database file as untrustworthy ("suspect"), which stops the node's reads and writes.

        If a comparison with other members showed that the file differs, ``index`` is the log index of that
        comparison.
        """
        if self.failed is None:
            self._file_health.distrust(reason, index, applied=self._applied.index, digest=self._applier.state.digest)

    def stop_applying(self) -> None:
        self._applier.halt()

    def on_suspect(self, reason: str) -> None:
        self._driver.call(self._health.distrust, reason)
        self._driver.call(self._decline_to_lead)
        self._driver.call(self._driver.halt)
