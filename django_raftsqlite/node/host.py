"""A node hosted in this process: its threads, its files and its place in the group."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import Any

from ..exceptions import OperationalError
from ..raft.config import RaftView
from ..raft.driver import LINGER, RaftDriver
from ..raft.handshake import Facts
from ..raft.log import LogFault
from ..raft.members import Members
from ..sqlite.connections import Snapshot
from ..sqlite.entry import ItemKind, Outcome
from ..sqlite.errors import Distrust, ForeignWrite
from ..sqlite.scratch import Scratch
from ..sqlite.wellformed import check_item
from . import members_file
from .adoption import ADOPTED
from .agreement import Agreement, named_group
from .api import NOBODY, UNLIMITED, Allowance, Author, NodeConfig
from .apply.applier import Applier
from .apply.attempts import Attempts
from .apply.session import LocalSession
from .apply.speculation import ScratchLane
from .apply.stuck import Stuck
from .busy import Busy
from .calls import Calls
from .events import Events
from .facts import handshake_facts
from .group.core import Core, Opening
from .group.groupcommit import GroupCommit
from .group.lease import Turn, Turns
from .group.member_changes import PREFIX as MEMBERS
from .group.member_changes import Membership
from .group.member_lookup import Seeker
from .group.staleness import Staleness
from .group.transactions import PREFIX as TRANSACTIONS
from .group.transactions import Endings, Transactions
from .integrity.divergence import PREFIX as DIVERGENCE
from .integrity.divergence import Divergence
from .integrity.doubt import ORDER_EVERY, Doubt
from .integrity.note import FileNote
from .integrity.shown import Shown
from .integrity.suspect import Trust
from .integrity.verification import PREFIX as VERIFIED
from .integrity.verification import Verification
from .lock import FolderLock
from .log.archive import Archiver
from .log.archive_fetch import PREFIX as MISSING
from .log.archive_fetch import Missing
from .log.retention import PREFIX, Upkeep
from .members_file import is_alone
from .messages import Message
from .protocol import ARCHIVE, LEAVE_ARCHIVE, VERIFY, Protocol
from .report import Report
from .requests import Attempt, Request, Requests
from .startup import open_machine, raft_config
from .telemetry.catching_up import CatchingUp
from .telemetry.clocks import LogTime, Patience
from .telemetry.measures import Measures

logger = logging.getLogger("django_raftsqlite.node")

TICK = 0.05
"""Seconds between two looks around while somebody waits, or the group is settling."""
REST = 0.25
"""At all other times."""
SETTLES = 3.0
"""Seconds after a change of roles or sessions: members hear of each other, agree on a protocol, and get ready."""
EXPIRE_EVERY = 60.0
ORIGINS_KEPT = 64
STOP_TIMEOUT = 5.0
OBSERVER_TIMEOUT = 2.0


class HostedNode:
    """One node, alive in this process: a :class:`~django_raftsqlite.node.api.Backend`.

    Threads: the *loop* thread (the driver's) runs consensus and :class:`Core`. The *apply* thread is the only one
    that changes the database, and settles the requests of this process and of attached ones. Callers' threads run
    their own statements on scratch, through the lane, and wait for the two others with a deadline (:class:`Calls`).
    SQL never runs on the loop.

    =======  ==============================  ==========================================  =====================
    a node   because                         it still                                    reads and writes
    =======  ==============================  ==========================================  =====================
    stuck    it cannot apply the next entry  stores and votes, leads if nobody else can  local reads only
    suspect  its file is not to be relied    stores and votes, leaves leading to others  neither
             on (:class:`Trust`)
    failed   its log or disk has lost        keeps its lock                              local reads only
             something
    =======  ==============================  ==========================================  =====================

    A refused write raises :class:`Unavailable`. A stuck node tries the entry again and again. A suspect one is sound
    again when its file is replaced by another member's. ``suspect`` and ``failed`` have the reasons.
    """

    def __init__(
        self, config: NodeConfig, lock: FolderLock, oldest_snapshot: Callable[[], Snapshot | None] = lambda: None
    ) -> None:
        """``oldest_snapshot`` tells what is read since longest by this process."""
        self.config = config
        self.failed: str | None = None
        self._lock = lock
        self._closing = False
        self._view = RaftView("follower", 0, None, 0, 0, frozenset(), {})
        self._noted: Members | None = None
        self._woken = self._waited = -inf
        self._lingers = False
        self._expired = self._placed = time.monotonic()
        self._timer: asyncio.TimerHandle | None = None
        self._rests = False
        self._events = Events(config.observers, name=config.name.name)
        # The parts call each other once all of them are there: hence the lambdas.
        self._trust = Trust(
            config,
            tell=self._events.tell,
            alone=self._alone,
            stop_applying=lambda: self._applier.halt(),  # noqa: PLW0108
            announce=self._on_suspect,
            failed=self._fail,
        )
        self._note = FileNote(config)
        machine, suspect = open_machine(config, self._note, self._trust.noted)
        self._measures = Measures(
            config,
            self._events,
            version=lambda: self._applier.state.base.version,
            applied=lambda: self._applied.index,
        )
        self._turns = Turns(
            ask=lambda claim, who, nowait: self._driver.call(lambda: self._core.claim(claim, who, nowait=nowait)),
            give_back=self._give_back,
            defer=lambda claim, index: self._driver.call(self._core.defer, claim, index),
            term=lambda: self._driver.term,
            interrupt=lambda turn: self._lane.interrupt(turn),  # noqa: PLW0108
        )
        self._transactions = Transactions(self._turns)
        self._group_commit = GroupCommit(self._send_together, lambda: len(self._turns) > 0)
        self._lane = ScratchLane(Scratch(config.name, config.registrars, durable=config.durable))
        self._attempts = Attempts(config.folder, machine.applied_index)
        self._applier = Applier(
            machine,
            self._lane,
            name=config.name.name,
            attempts=self._attempts,
            wal_limit=config.wal_limit,
            oldest=oldest_snapshot,
            settled=lambda outcomes: self._calls.settle(outcomes),  # noqa: PLW0108
            hindered=self._on_hindered,
            failed=self._fail,
            distrusted=self._on_wrong_file,
            adopted=self._on_adopted,
            alone=self._alone,
            verify=self._on_verify,
            measured=self._measures.figures.applied,
            protocol=lambda version: self._driver.call(self._driver.speak, version),
            halted=suspect is not None,
        )
        self._applied = self._applier.applied
        self._shown = Shown(self._note, self._applied)
        self._patience = Patience(config.apply_timeout)
        requests = Requests()
        self._agreement = Agreement(
            config, schema=lambda: machine.borrowed, writes=lambda: machine.borrowed_by_writes
        )
        raft = raft_config(config, machine.protocol, unlogged=machine.unlogged)
        self._driver = RaftDriver(
            raft,
            applied=None if suspect is not None else machine.applied_index,
            applied_term=machine.applied_term,
            on_commit=self._on_commit,
            on_message=self._on_message,
            on_view=self._on_view,
            on_told=self._on_told,
            on_events=self._on_events,
            room=self._applier.room,
            on_sync=self._measures.figures.fsync.observe,
            facts=self._facts() if raft.listens else None,
            compare=self._agreement.compare,
            name=str(config.name),
        )
        self._log_time = LogTime(lambda: machine.time)
        self._core = Core(
            config.address,
            self._driver,
            requests,
            self._turns,
            lease_timeout=config.lease_timeout,
            clock=time.monotonic,
            log_time=self._log_time.now,
            progress=lambda: self._report.progress(),  # noqa: PLW0108
            applied=lambda: self._applied.index,
            room=lambda: self._applier.room() and not self._driver.giving_way,
            patience=self._patience.now,
            staleness=Staleness(lambda: self._applied.index),
            wall=lambda: time.time_ns() // 1_000_000,
            clocks=self._measures.clocks,
            protocol=lambda: self._applier.state.protocol,
        )
        self._protocol = Protocol(
            config.address,
            config.protocols,
            used=lambda: self._applier.state.protocol,
            members=lambda: frozenset(self._driver.view.members.by_address),
            heard=self._core.heard,
            raise_to=self._core.leader.use_protocol,
        )
        self._membership = Membership(config.address, self._driver, clock=time.monotonic)
        self._endings = Endings(
            config.address,
            self._transactions,
            send=self._driver.send,
            heard=self._core.heard,
            members=lambda: self._driver.view.members.by_address,
        )
        self._busy = Busy(self._applier, self._core, last_index=lambda: self._view.last_index)
        self._calls = Calls(
            config,
            self._driver,
            self._core,
            self._applier,
            requests=requests,
            turns=self._turns,
            group_commit=self._group_commit,
            lane=self._lane,
            patience=self._patience,
            trust=self._trust,
            busy=self._busy,
            figures=self._measures.figures,
            protocol=self._protocol,
            membership=self._membership,
            transactions=self._transactions,
            endings=self._endings,
            shown=self._shown,
            cut=lambda wish: self._upkeep.cut(wish),  # noqa: PLW0108
            view=lambda: self._view,
        )
        self._seeker = None if config.discovery is None else Seeker(config.address, config.discovery, self._driver)
        self._missing = Missing(self._driver, address=config.address, send=self._driver.send, told=self._core.heard)
        self._archiver = self._make_archiver(config)
        self._upkeep = Upkeep(
            config,
            self._driver,
            self._applier,
            peers=self._core.heard,
            installed=self._on_installed,
            suspect=lambda: self.suspect is not None,
            distrust=self._distrust,
            archiver=self._archiver,
            least=lambda: self._trust.least,
            advance=self._core.leader.expire_parts,  # any entry would do
        )
        self._divergence = Divergence(
            config.address,
            self._applier.digests,
            send=self._driver.send,
            accused=self._distrust,
            undecided=self._trust.undecided,
        )
        self._verification = Verification(
            config.address,
            name=config.name.name,
            call=self._driver.call,
            send=self._driver.send,
            pin=self._applier.pin,
            accused=self._distrust,
        )
        self._doubt = Doubt(
            config.address,
            self._note,
            self._verification,
            order=self._order_verification,
            accused=self._distrust,
            undecided=self._trust.undecided,
        )
        self._catching_up = CatchingUp()
        self._report = Report(
            config,
            self._driver,
            self._core,
            self._applier,
            turns=self._turns,
            transactions=self._transactions,
            upkeep=self._upkeep,
            archiver=self._archiver,
            trust=self._trust,
            divergence=self._divergence,
            verification=self._verification,
            busy=self._busy,
            measures=self._measures,
            catching_up=self._catching_up,
            protocol=self._protocol,
            note=self._note,
            agreement=self._agreement,
            failed=lambda: self.failed,
            oldest_snapshot=oldest_snapshot,
        )
        if suspect is not None:
            self._trust.distrust(suspect)
        self._note.begin()
        machine.tell_written_back(self._note.written_back)

    def _make_archiver(self, config: NodeConfig) -> Archiver | None:
        if config.archive is None:
            return None
        return Archiver(
            config.archive,
            self._driver,
            name=config.name.name,
            call=self._driver.call,
            missing=self._missing,
            archive=lambda: self._applier.archive,
            begin=self._begin_archive,
            leave=self._leave_archive,
            told=lambda: self._core.told_by_leader("archive"),
            applied=lambda: self._applied.index,
        )

    def _begin_archive(self, name: bytes) -> None:
        if self._applier.state.protocol >= ARCHIVE:  # else the archiver asks again
            self._core.leader.begin_archive(name)

    def _leave_archive(self, former: bytes, name: bytes, last: int) -> None:
        if self._applier.state.protocol >= LEAVE_ARCHIVE:
            self._core.leader.leave_archive(former, name, last)

    def start(self) -> None:
        """Open the port, join the group. Raises OperationalError when that cannot be done."""
        self._applier.start()
        try:
            self._driver.start()
        except (OSError, ValueError, LogFault) as error:
            self.close()
            raise OperationalError(f"this process cannot host the node {self.config.address}: {error}") from error
        self._trust.belongs(self._driver.removed)
        if self.suspect is not None:
            self._driver.call(self._core.distrust, self.suspect)
        elif self._driver.mismatch is not None:
            self._trust.distrust(self._driver.mismatch)
        self._upkeep.start()
        if self._seeker is not None:
            self._seeker.start()
        if self._archiver is not None:
            self._archiver.start()
        self._driver.call(self._shown.begin, self.config.address, self._driver, self._core.barrier)
        self._driver.call(self._tick)

    # The Backend protocol -----------------------------------------------------------------------------------

    @property
    def lost(self) -> bool:
        """See Backend: a node that is hosted here is not lost, even when it failed."""
        return False

    @property
    def suspect(self) -> str | None:
        """Why the node is suspect, None while it is not."""
        return self._trust.suspect

    def open_origin(self, origin: bytes, *, timeout: float) -> None:
        """See Backend."""
        self._calls.open_origin(origin, timeout=timeout)

    def close_origin(self, origin: bytes) -> None:
        """See Backend."""
        self._calls.close_origin(origin)

    def execute(self, request: Request, *, timeout: float) -> Outcome:
        """See Backend."""
        return self._calls.execute(request, timeout=timeout)

    def begin(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        timeout: float,
        nowait: bool = False,
        allowance: Allowance = UNLIMITED,
        author: Author = NOBODY,
    ) -> LocalSession:
        """See Backend."""
        turn = Turn(f"process {os.getpid()}", reason, nowait=nowait, allowance=allowance, author=author)
        return self.begin_turn(turn, pragmas, timeout=timeout)

    def begin_turn(self, turn: Turn, pragmas: Mapping[str, int], *, timeout: float) -> LocalSession:
        """:meth:`begin`, also on behalf of an attached process."""
        turn.who = f"node {self.config.address}, {turn.who}"
        return self._calls.begin(turn, pragmas, timeout=timeout)

    def permit_reads(self, *, timeout: float) -> None:
        """See Backend."""
        self._calls.permit_reads(timeout=timeout)

    def read_barrier(self, *, timeout: float) -> None:
        """See Backend."""
        self._calls.read_barrier(timeout=timeout)

    def staleness(self, limit: float, *, timeout: float) -> float:
        """See Backend."""
        return self._calls.staleness(limit, timeout=timeout)

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        """See Backend."""
        return self._calls.reach(lineage, version, timeout=timeout)

    def wait_for_entry(self, index: int, *, timeout: float) -> int:
        """See Backend."""
        return self._calls.wait_for_entry(index, timeout=timeout)

    def verify(self, *, timeout: float) -> str:
        """See Backend."""
        return self._calls.verify(timeout=timeout)

    def claim_backup(self, name: bytes, *, timeout: float) -> None:
        """See Backend."""
        self._calls.claim_backup(name, timeout=timeout)

    def snapshot(self, *, timeout: float) -> str:
        """See Backend."""
        return self._calls.snapshot(timeout=timeout)

    def retry(self, *, timeout: float) -> str:
        """See Backend."""
        return self._calls.retry(timeout=timeout)

    def end_transaction(self, name: str, by: str, *, timeout: float) -> str:
        """See Backend."""
        return self._calls.end_transaction(name, by, timeout=timeout)

    def change_members(self, verb: str, address: str, *, learner: bool, timeout: float) -> str:
        """See Backend."""
        return self._calls.change_members(verb, address, learner=learner, timeout=timeout)

    def status(self) -> dict[str, Any]:
        """See Backend."""
        status = self._calls.ask(self._report.status)
        if status is None:
            raise OperationalError(
                f"the node {self.config.address} did not tell its status in {self.config.timeout:g} s"
            )
        return {**status, "log_time": self._log_time.now()}

    def figures(self) -> dict[str, Any]:
        """See Backend."""
        return self._measures.plain()

    def note(self, counts: Mapping[str, int]) -> None:
        """See Backend."""
        self._measures.figures.note(counts)

    def close(self, *, hand_over: bool = True) -> None:
        """Stop hosting: leadership handed over, everything closed, the lock free. Idempotent."""
        if self._closing:
            return
        self._closing = True
        self._attempts.stop()
        self._driver.call(self._core.stop, f"process {os.getpid()} no longer hosts this node")
        self._upkeep.stop()
        if self._archiver is not None:
            self._archiver.close()
        self._driver.stop(timeout=STOP_TIMEOUT, hand_over=hand_over)
        if self._seeker is not None:
            self._seeker.close()
        self._upkeep.close()
        self._lane.close()
        self._verification.close()
        self._applier.close()
        self._agreement.tick()
        self._events.close(OBSERVER_TIMEOUT)
        if self.failed is None and self.suspect is None:
            self._note.keep(self._applier.whole)
        self._lock.release()

    # The loop thread ----------------------------------------------------------------------------------------

    def _on_commit(self, index: int, term: int, payload: bytes) -> None:
        self._applier.put(index, term, payload)
        self._core.on_committed(index)

    def _on_events(self) -> None:
        self._core.on_events()
        if self._somebody_waits():
            self._waited = time.monotonic()
            if self._rests:
                self._look_in(TICK)

    def _send_together(self, attempts: Sequence[Attempt]) -> None:
        self._driver.leave(self._core.submit, *attempts)

    def _give_back(self, claim: bytes) -> None:
        # What was committed under the lease leaves before it.
        self._group_commit.flush()
        self._driver.call(self._core.release, claim)

    def _order_verification(self) -> None:
        if self._protocol.used >= VERIFY:
            deadline = self._patience.now() + ORDER_EVERY
            self._core.open_origin(Opening(os.urandom(16), deadline, ItemKind.VERIFY))

    def _on_told(self) -> None:
        """Have committed entries applied: at once if somebody here may wait for them, else every LINGER seconds."""
        if not self._applier.collected:
            return
        now = time.monotonic()
        left = self._woken + LINGER - now
        if left <= 0 or now - self._waited < TICK or self._applied.awaited:
            self._woken = now
            self._applier.wake()
        elif not self._lingers:
            self._lingers = True
            self._driver.loop.call_later(left, self._lingered)

    def _lingered(self) -> None:
        self._lingers = False
        if self._applier.collected:
            self._woken = time.monotonic()
            self._applier.wake()

    def _on_message(self, peer: str, message: Message) -> None:
        kind = message["type"]
        if kind.startswith(PREFIX):
            self._upkeep.on_message(peer, message)
        elif kind.startswith(DIVERGENCE):
            self._divergence.on_message(peer, message, self._driver.view, suspect=self.suspect is not None)
        elif kind.startswith(MEMBERS):
            self._membership.on_message(peer, message)
        elif kind.startswith(TRANSACTIONS):
            self._endings.on_message(peer, message)
        elif kind.startswith(VERIFIED):
            self._verification.on_message(peer, message, self._driver.view)
        elif kind.startswith(MISSING):
            self._missing.on_message(peer, message, self._driver.view)
        else:
            if kind == "node.submit":
                # What no node could decode must not get into the log: it would stop them all, for good.
                check_item(ItemKind(message["kind"]), message["data"], message["id"], message.get("solo"))
                if not message.get("budget", 0.0) >= 0:  # NaN is neither more nor less
                    raise ValueError("a request has so many seconds")
            self._core.on_message(peer, message)

    def _on_view(self, view: RaftView) -> None:
        if view.role == "failed":
            self._fail(view.reason or "the Raft log failed")
            if self._driver.removed is not None:
                self._trust.belongs(self._driver.removed)
        if self.failed is None:
            self._view = view
        self._placed = time.monotonic()
        self._measures.on_view(view)
        self._core.on_view(view)

    def _note_members(self, view: RaftView) -> None:
        members = view.members
        if members.index and members.index <= view.commit_index and members != self._noted:
            before, self._noted = self._noted, members
            self._measures.on_members(before, members)
            members_file.write(self.config.folder, members, self.config.mode)

    def _facts(self) -> Facts:
        lasting = handshake_facts(self.config.registrars) | named_group(self.config.group)
        return Facts(lasting, {"uses": lambda: " ".join(sorted(self._agreement.uses()))})

    def _alone(self) -> bool:
        """Return whether there is no other member. Any thread."""
        members = self._view.members
        return members.by_address.keys() == {self.config.address} if members.index else is_alone(self.config)

    def _on_installed(self, resync: bool) -> None:
        """The file holds another node's state."""
        if resync:
            self._trust.restored()
            self._note.compared()
            self._verification.forget()
            self._core.trust()
        elif self.suspect is not None:  # it became so meanwhile
            self._driver.halt()
        self._core.ask_again()

    def _tick(self) -> None:
        if self._closing:
            return
        try:
            self._look_around()
        finally:  # whatever went wrong is logged by the loop, and must not be the last thing that is done
            settles = time.monotonic() - self._placed < SETTLES
            self._look_in(TICK if settles or self._somebody_waits() else REST)

    def _look_in(self, seconds: float) -> None:
        self._rests = seconds > TICK
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._driver.loop.call_later(seconds, self._tick)

    def _somebody_waits(self) -> bool:
        """For what only a look around may bring about."""
        turns = self._turns
        return self._core.waits or turns.holder is not None or turns.wanted or self._membership.waits

    def _look_around(self) -> None:
        view, heard = self._driver.view, self._core.heard()
        self._patience.tick(busy=self._busy.anywhere() is not None)
        self._driver.prefer(self._core.willing())
        self._protocol.tick(view)
        self._core.tick()
        self._measures.tick(self._core.barrier)
        own = {"applied": self._applied.index, "receiving": self._upkeep.receiving}
        self._catching_up.tick({**self._core.heard(), self.config.address: own}, self._driver.view.commit_index)
        self._shown.tick()
        self._membership.tick()
        self._agreement.tick()
        self._note_members(view)
        self._upkeep.tick(view)
        if self._seeker is not None:
            self._seeker.tick(view)
        if self._archiver is not None:
            self._archiver.tick(view)
        self._divergence.tick(view, heard, suspect=self.suspect is not None)
        self._verification.tick(view, heard)
        self._doubt.tick(view, heard)
        self._log_time.now()  # it goes on from the newest entry's time, also where the next one comes in an hour
        now = time.monotonic()
        in_the_way = self._lane.limit(wanted=self._turns.wanted)
        holder = self._turns.holder
        if in_the_way is not None and holder is not None:
            self._turns.take_away(holder, in_the_way)  # only this node waits for its end
        if self._turns.wanted:
            self._look_for_idleness(now)
        if self._turns.wanted or self._turns.contested:
            self._core.touch()
        if now - self._expired > EXPIRE_EVERY:
            self._expired = now
            if self._applier.state.counts["origins"] > ORIGINS_KEPT:
                self._core.leader.expire_origins()
            if self._applier.state.counts["parted"]:
                self._core.leader.expire_parts()

    def _look_for_idleness(self, now: float) -> None:
        """A transaction that does nothing while others wait loses its turn; it may be run again."""
        turn, limit = self._turns.holder, self.config.lease_timeout
        if turn is None or limit is None or turn.busy or self._lane.turn is not turn or now - turn.used < limit:
            return
        self._turns.take_away(
            turn, f"it was idle for {now - turn.used:.1f} s while others waited for the write lease"
        )

    # The apply thread ---------------------------------------------------------------------------------------

    def _on_hindered(self, stuck: Stuck | None) -> None:
        address = self.config.address
        if stuck is None:
            told = {"raft_event": "node_goes_on", "raft_node": address}
            logger.warning("node %s is not stuck any more", address, extra=told)
        elif stuck.tries == 1:
            told = {"raft_event": "node_stuck", "raft_node": address}
            logger.error("node %s is stuck, and keeps trying: %s", address, stuck, extra=told)
        reason, index = (None, 0) if stuck is None else (str(stuck), stuck.index)
        self._driver.call(self._core.hinder, reason, index)
        self._driver.call(self._driver.hinder, index)

    def _on_wrong_file(self, error: Distrust) -> None:
        reason = str(error)
        if isinstance(error, ForeignWrite) and error.replaced and self._alone():
            self._note.replaced()
            reason += ". Start this process again, and it goes on with the file that is there then"
        self._distrust(reason)

    def _on_adopted(self, reason: str, index: int) -> None:
        logger.warning("node %s: %s. %s", self.config.address, reason, ADOPTED)
        self._driver.call(self._driver.lacks, index)

    def _on_verify(self, verification: bytes, index: int) -> None:
        self._verification.begin(verification, index)
        self._driver.call(self._core.origin_opened, verification)

    # Any thread ---------------------------------------------------------------------------------------------

    def _fail(self, reason: str) -> None:
        if self.failed is None:
            self.failed = reason
            self._view = replace(self._view, role="failed", reason=reason)
            logger.error(
                "node %s stopped itself: %s",
                self.config.address,
                reason,
                extra={"raft_event": "node_failed", "raft_node": self.config.address},
            )
            self._driver.call(self._core.fail, reason)
            self._driver.call(self._driver.fail, reason)

    def _distrust(self, reason: str, index: int | None = None) -> None:
        if self.failed is None:
            self._trust.distrust(reason, index, applied=self._applied.index)

    def _on_suspect(self, reason: str) -> None:
        self._driver.call(self._core.distrust, reason)
        self._driver.call(self._driver.halt)
