"""The protocol by which the members agree to abort a request that no member can apply (ADR 13)."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...raft.storage.abort_records import AbortPhase, AbortRecord
from ...sqlite.entry import RequestId, decode_entry
from ...sqlite.errors import MalformedEntry
from ...sqlite.later_writes import LaterWrites
from ...sqlite.replay.aborts import Abort, Cause, Work, decode_abort, encode_abort, verbs_in
from ..interfaces import NodePart, Tick
from ..messages.members import MemberReport
from ..status_types import AbortedStatus, UndecidedStatus

if TYPE_CHECKING:
    from ..api import NodeConfig
    from ..apply.applier import Applier
    from .member_reports import MemberReports

logger = logging.getLogger("django_raftsqlite.node")

PROMISE_TIMEOUT_SECONDS = 10.0
"""The time, in seconds, that a leader waits for the members' promises after proposing an abort.

The time does not run while all the members that have yet to promise are still applying the entry.
"""
MAX_TICK_SECONDS = 1.0
"""The most seconds that one tick counts towards the time limit for applying a request.

A longer gap between two ticks means that the process was suspended, which is not the request's fault.
"""
COUNTED_BYTES = 256 * 1024
"""The most bytes of the log that one tick scans while counting the writes that follow a failing request.

The count helps an operator decide whether to abort the request.
"""
NO_REQUEST = -1
HELD = -2
"""Special values for ``BlockedEntry.position``, which normally says which request in an entry cannot be applied.

``NO_REQUEST`` means that no particular request is the cause. ``HELD`` means that the member has not failed, but
deliberately leaves the entry unapplied until a proposed abort is decided.
"""


class BlockedEntry(NamedTuple):
    """The part of a member's report that describes the entry which the member cannot apply.

    If other members are stuck at a later entry, the member reports on that later entry instead, and blames no
    request. The other members have applied the earlier entry, so only the later one can be aborted.

    - ``member`` is the id of the member's log.
    - ``position``, ``cause`` and ``reason`` describe the blamed request; see :data:`NO_REQUEST`.
    - ``sure`` means that the member has certainly never applied the entry.
    - ``promised`` is the index of the proposal for which the member holds the entry back, or 0.
    - ``operator`` names a person who has requested the abort on this member and is waiting for the result.
    """

    member: bytes
    entry: int
    position: int
    cause: str
    reason: str
    sure: bool
    promised: int
    operator: str


class Awaited(Enum):
    """The reason why the cluster waits for a member before aborting a request. The values appear in the status."""

    AT_WORK = "still trying"
    ABSENT = "down, suspect, removed, or on a new disk"
    DOUBTFUL = "its file may have lost recent writes"
    EARLIER = "stuck at an earlier entry"


def blocked_entry_in(report: MemberReport) -> BlockedEntry | None:
    """Return the part of a member's report that describes an entry which the member cannot apply, or None.

    Raises ValueError if that part is malformed.
    """
    fields = report.get("abort")
    if fields is None:
        return None
    if [type(each) for each in fields] != [bytes, int, int, str, str, bool, int, str]:
        raise ValueError("abort has other types")
    blocked = BlockedEntry(*fields)
    Cause(blocked.cause)
    return blocked


class Aborts(NodePart):
    """This member's part in the abort protocol.

    Every member reports why it cannot apply an entry, and holds back an entry whose abort is proposed. The leader
    also writes the abort records that propose, carry or withdraw an abort. Safety depends on no state in the leader's
    memory: the leader decides from the log and the members' latest reports.

    ``complete()`` returns whether the database file still contains every write that it ever contained. Owned by the
    loop thread, except that the apply thread sets ``latest`` and any thread may call :meth:`concerns`.
    """

    def __init__(
        self,
        config: NodeConfig,
        driver: RaftDriver,
        member_reports: MemberReports,
        applier: Applier,
        *,
        complete: Callable[[], bool],
        report: Callable[[], MemberReport],
    ) -> None:
        self._address = config.address
        self._budget = config.timeout + config.apply_timeout
        self._driver = driver
        self._member_reports = member_reports
        self._applier = applier
        self._complete = complete
        self._report = report
        self._work: tuple[int, Work] | None = None
        self._worked = 0.0
        self._ticked = monotonic()
        self._vacuum = 0, False
        self._waits = 0, 0.0
        self._order: tuple[int, int, str] | None = None
        self._later: LaterWrites | None = None
        self.blocked_entry: BlockedEntry | None = None
        self.latest: AbortedStatus | None = None

    # Every member

    def follow_log(self) -> None:
        """Pass the aborts that the log proposes or has decided to the applier. Call before giving it entries."""
        verdicts = self._driver.verdicts()
        if verdicts is not None and verdicts != self._applier.verdicts:
            self._applier.follow(verdicts)

    def tick(self, tick: Tick) -> None:
        """Update what this member reports about an entry that it cannot apply.

        On the leader, also propose an abort that is due, or decide one that was proposed.
        """
        view = tick.view
        self.follow_log()
        self._applier.interrupt_if_overruled()
        self._count_time()
        before, self.blocked_entry = self.blocked_entry, self._update_blocked_entry(view)
        if self.blocked_entry != before:
            self._member_reports.report_soon()
        if view.role == "leader" and view.established:
            self._lead(view)
        self._count_later_writes(view)

    def order(self, order: tuple[int, int, str] | None) -> None:
        """Record an operator's order to abort a request, as (entry, position, operator). None withdraws the order."""
        self._order = order

    def concerns(self, request: RequestId) -> bool:
        """Return whether the cluster may soon abort ``request``. Any thread may call this.

        That is the case if this member is stuck at the request, has promised to wait for the decision on any abort,
        or has nearly used up the time allowed for applying the request.
        """
        stuck = self._applier.stuck
        timed = self._work
        if stuck is not None:
            return self._applier.promised > 0 or (stuck.work is not None and stuck.work.request == request)
        return timed is not None and timed[1].request == request and self._worked > self._budget - MAX_TICK_SECONDS

    def _count_time(self) -> None:
        now = monotonic()
        work = self._applier.working()
        passed = min(now - self._ticked, MAX_TICK_SECONDS)
        self._ticked = now
        if work is None or self._work is None or work[1] is not self._work[1]:
            self._work = work
            self._worked = 0.0
        elif work[1].budgeted:
            before, self._worked = self._worked, self._worked + passed
            if before <= self._budget < self._worked:
                logger.warning(
                    "node %s keeps applying log entry %d: %s",
                    self._address,
                    work[0],
                    self._overdue(),
                    extra={"raft_event": "write_overdue", "raft_node": self._address, "raft_index": work[0]},
                )

    def _overdue(self) -> str:
        return (
            f"{self._applier.statement()} takes longer than the {self._budget:g} s that "
            'OPTIONS["timeout"] and OPTIONS["apply_timeout"] allow together'
        )

    def _update_blocked_entry(self, view: RaftView) -> BlockedEntry | None:
        applier = self._applier
        stuck = self._applier.stuck
        if applier.guard.halted:
            return None
        if self._work is not None and self._worked > self._budget:
            entry = self._work[0]
            position = self._work[1].position
            cause = Cause.TOO_SLOW
            reason = self._overdue()
        elif stuck is None:
            return None
        else:
            entry = stuck.index
            cause = stuck.cause
            position = HELD if stuck.held else NO_REQUEST if stuck.work is None else stuck.work.position
            reason = f"{stuck.statement}: {stuck.reason}" if stuck.statement else stuck.reason
        member = self._driver.member_id
        sure = self._never_applied(entry)
        if (later := self._latest_disputed(view)) > entry:
            sure = sure or self._never_applied(later)
            return BlockedEntry(
                member, later, NO_REQUEST, cause.value, reason, sure, applier.promised_ahead(later), ""
            )
        order = self._order
        operator = order[2] if order is not None and order[:2] == (entry, position) else ""
        return BlockedEntry(member, entry, position, cause.value, reason, sure, applier.promised, operator)

    def _latest_disputed(self, view: RaftView) -> int:
        """Return the index of the latest entry that the cluster may have to abort, or 0 if there is none.

        An entry counts if its abort is proposed but undecided, or if another member reports that one of its requests
        cannot be applied. A report that blames no request may only repeat what another member reported. Such a report
        counts only from the leader, which may reach members that this node cannot. Otherwise two lagging members
        would repeat each other's report forever.
        """
        blocked_entries = _blocked_entries(_sound(self._member_reports.recent()))
        blamed = [
            each.entry for member, each in blocked_entries.items() if each.position >= 0 or member == view.leader
        ]
        proposed = [entry for entry, verdict in self._applier.verdicts.items() if verdict.proposal]
        return max([0, *blamed, *proposed])

    def _never_applied(self, entry: int) -> bool:
        """Return whether this member is certain that it has never applied the entry.

        The database file alone cannot prove that, because the file may have lost writes or been replaced.
        """
        found = self._driver.found_index
        replaced = self._driver.replaced_index
        if entry <= replaced or entry == self._applier.vacuumed:
            return False
        return entry > found or (self._complete() and not self._vacuums(entry))

    def _vacuums(self, entry: int) -> bool:
        if self._vacuum[0] != entry:
            try:
                entries = [
                    decode_entry(payload) for _, _, payload in self._driver.entries(entry, entry, 0) if payload
                ]
                vacuums = any("VACUUM" in verbs_in(each.items[0]) for each in entries if each.solo and each.items)
            except MalformedEntry:
                vacuums = False
            self._vacuum = entry, vacuums
        return self._vacuum[1]

    # The leader

    def _lead(self, view: RaftView) -> None:
        newest = {abort_record.subject: abort_record for abort_record in self._driver.abort_records}
        proposals = [abort_record for abort_record in newest.values() if abort_record.step is AbortPhase.PROPOSED]
        if (
            not proposals
            and self.blocked_entry is None
            and all(t.get("abort") is None for t in self._member_reports.recent().values())
        ):
            return
        reports = self._reports()
        for proposal in proposals:
            step = self._closing(proposal, view, reports)
            if step is not None:
                self._driver.move(step, proposal.subject, proposal.payload)
        if not proposals and all(abort_record.index <= view.commit_index for abort_record in newest.values()):
            abort = self._due(view, reports)
            if abort is not None:
                self._driver.move(AbortPhase.PROPOSED, abort.entry, encode_abort(abort))

    def _reports(self) -> dict[str, MemberReport]:
        """Return the latest reports of the reachable members, including this one, that are not suspect or failed."""
        return _sound({**self._member_reports.recent(), self._address: self._report()})

    def _due(self, view: RaftView, reports: Mapping[str, MemberReport]) -> Abort | None:
        """Return the abort that the leader should propose now, or None.

        An abort is due if no member can apply an entry, or if an operator has ordered it. The members may fail at
        different requests in the entry. The latest of those requests is then aborted, since the member that fails
        there has succeeded with the earlier ones.
        """
        blocked_entries = _blocked_entries(reports)
        for blocked in sorted(blocked_entries.values(), key=lambda each: -each.position):
            entry = blocked.entry
            position = blocked.position
            if position < 0 or _members_that_applied(entry, reports) or self.is_aborted(entry, position):
                continue
            if not self._awaited(entry, reports):
                return Abort(entry, position, Cause(blocked.cause), blocked.reason)
            if blocked.operator and view.members.quorum(reports.keys()):
                return Abort(entry, position, Cause(blocked.cause), blocked.reason, blocked.operator)
        return None

    def _closing(
        self, proposal: AbortRecord, view: RaftView, reports: Mapping[str, MemberReport]
    ) -> AbortPhase | None:
        """Decide whether a proposed abort is carried or withdrawn. Return None to wait for more members' promises."""
        entry = proposal.subject
        abort = decode_abort(proposal.payload)
        if abort is None or _members_that_applied(entry, reports):
            return AbortPhase.WITHDRAWN
        awaited = self._awaited(entry, reports, proposal.index)
        now = monotonic()
        if abort.operator:
            promised = {
                member for member, each in _blocked_entries(reports).items() if each.promised == proposal.index
            }
            silent = reports.keys() - promised
            decision = AbortPhase.CARRIED if view.members.quorum(promised) else AbortPhase.WITHDRAWN
            if not silent:
                return decision
            # After the timeout, a member that is unable to promise counts as down.
            late = (
                decision if all(awaited.get(member) is Awaited.EARLIER for member in silent) else AbortPhase.WITHDRAWN
            )
        elif not awaited:
            return AbortPhase.CARRIED
        elif {Awaited.ABSENT, Awaited.DOUBTFUL}.isdisjoint(awaited.values()):
            silent = set(awaited)
            late = AbortPhase.WITHDRAWN
        else:
            return AbortPhase.WITHDRAWN
        at_work = all((work := reports[member].get("applying")) and work.get("index") == entry for member in silent)
        if self._waits[0] != proposal.index or at_work:
            self._waits = proposal.index, now
        return late if now - self._waits[1] > PROMISE_TIMEOUT_SECONDS else None

    def _awaited(self, entry: int, reports: Mapping[str, MemberReport], proposal: int = 0) -> dict[str, Awaited]:
        """Return the members that the cluster must still wait for before aborting a request in ``entry``, and why.

        Every node that has been a member since the entry must be sure that it has never applied the entry. Before an
        abort is proposed, each of them must also have tried the entry and failed. If ``proposal`` gives the log index
        of a proposed abort, each must instead have promised to wait for the decision.
        """
        blocked_entries = _blocked_entries(reports)
        by_id = {blocked.member: blocked for blocked in blocked_entries.values()}
        awaited: dict[str, Awaited] = {}
        for member in self._driver.members_since(entry):
            address = member.address
            blocked = by_id.get(member.id) if member.id else blocked_entries.get(address)
            if blocked is None:
                if address in blocked_entries or address not in reports:
                    awaited[address] = Awaited.ABSENT  # even if a new disk answers at that address
                    continue
                reason = Awaited.AT_WORK
            elif blocked.entry != entry:
                reason = Awaited.EARLIER if blocked.entry < entry else Awaited.AT_WORK
            elif not blocked.sure:
                reason = Awaited.DOUBTFUL
            elif blocked.promised == proposal if proposal else self._has_failed(blocked):
                continue
            else:
                reason = Awaited.AT_WORK
            awaited.setdefault(address, reason)
        return awaited

    def _has_failed(self, blocked: BlockedEntry) -> bool:
        return blocked.position != HELD and not self.is_aborted(blocked.entry, blocked.position)

    def is_aborted(self, entry: int, position: int) -> bool:
        """Return whether the log has a committed decision to abort this request."""
        verdict = (self._driver.verdicts() or {}).get(entry)
        aborts = [] if verdict is None else [decode_abort(abort_record.payload) for abort_record in verdict.carried]
        return any(abort is not None and abort.position == position for abort in aborts)

    # Information for operators

    def _count_later_writes(self, view: RaftView) -> None:
        """Continue counting the writes in the log that follow a request which cannot be applied.

        The count is shown to the operator who has to decide whether to abort the request. Each call scans only a
        limited part of the log.
        """
        if self.blocked_entry is None:
            self._later = None
        elif (undecided := self.undecided(view)) is not None and undecided["abortable"]:
            entry = undecided["index"]
            position = undecided["position"]
            later = self._later
            if later is None or (later.entry, later.position) != (entry, position):
                state = self._applier.committed_state
                if state.applied_index >= entry:  # the entry has just been applied
                    return
                later = self._later = LaterWrites(entry, position, state)
            for each in self._driver.entries(later.index + 1, view.commit_index, COUNTED_BYTES):
                later.add(*each)

    def undecided(self, view: RaftView) -> UndecidedStatus | None:
        """Describe a request that blocks this member and needs an operator, with advice. Return None if none does.

        A request needs an operator if no reachable voter has applied it and the cluster cannot abort it
        automatically.
        """
        blocked = self.blocked_entry
        if blocked is None or blocked.position < 0:
            return None
        entry = blocked.entry
        reports = self._reports()
        past = _members_that_applied(entry, reports)
        if past & view.members.voters:
            return None
        if past:
            advice = (
                f"only {_listed(past)} has applied it, and a learner cannot send a copy. Fix the cause on a voter"
            )
        else:
            awaited = sorted(self._awaited(entry, reports).items())
            whom = [f"{member} ({why.value})" for member, why in awaited if why is not Awaited.AT_WORK]
            if not whom:
                return None
            advice = (
                f"the cluster does not abort it before it knows that {' and '.join(whom)} never applied it. Fix the "
                "cause, start the members that are down, or run `manage.py raft abort`"
            )
        text = f"log entry {entry} cannot be applied ({blocked.reason}): {advice}"
        position = blocked.position
        later = self._later
        status: UndecidedStatus = {"index": entry, "position": position, "abortable": not past, "text": text}
        if later is not None and (later.entry, later.position) == (entry, position) and _all_counted(later, view):
            status["later_writes"] = {"dependent": later.dependent, "text": str(later)}
        return status


def _all_counted(later: LaterWrites, view: RaftView) -> bool:
    """Return whether ``later``, the count of the writes after a failing request, covers all committed entries.

    The count must also have reached an entry of the current term. Until then, more entries of earlier leaders may yet
    turn out to be committed.
    """
    return view.leader is not None and later.term == view.term and later.index >= view.commit_index


def _sound(reports: Mapping[str, MemberReport]) -> dict[str, MemberReport]:
    return {
        member: report for member, report in reports.items() if not (report.get("suspect") or report.get("failed"))
    }


def _blocked_entries(reports: Mapping[str, MemberReport]) -> dict[str, BlockedEntry]:
    return {
        member: blocked for member, report in reports.items() if (blocked := blocked_entry_in(report)) is not None
    }


def _members_that_applied(entry: int, reports: Mapping[str, MemberReport]) -> set[str]:
    """Return the members that have applied an entry."""
    return {member for member, report in reports.items() if (report.get("applied") or 0) >= entry}


def _listed(members: set[str]) -> str:
    return " and ".join(sorted(members))
