"""The move of a cluster to another SQLite, one member at a time (ADR 19)."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from math import inf

from ...common.clock import monotonic
from ...common.protocols import OLDEST
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...sqlite.tables import Reference
from ..api import NodeConfig
from ..cluster.leader import Leader
from ..cluster.member_reports import MemberReports
from ..events import Events
from ..integrity.divergence import KEPT
from ..interfaces import NodePart, Tick
from ..messages.members import DigestExchange, MemberReport
from ..status_types import SqliteMoveStatus
from ..telemetry.measures import newest, read_last_backup
from .applier import Applier

DIGESTS_AT_ONCE = 256
"""The most digests in one answer."""
ASK_INTERVAL_SECONDS = 0.25
"""The time after which a node that needs digests repeats its request to the voters."""
DECIDE_AFTER_SECONDS = 2.0
"""How long a node waits for a voter with the reference SQLite, once a majority of the voters has another SQLite.

After that, the leader commits its own results without confirmation. So may any node whose SQLite all voters share.
"""
BACKUP_RETRY_SECONDS = 60.0
"""The first pause between two attempts at the backup that follows a change of the reference. Each pause doubles."""


def _reports_of_sound_voters(view: RaftView, reports: Mapping[str, MemberReport]) -> list[MemberReport]:
    return [
        report
        for member, report in reports.items()
        if member in view.members.voters and not (report.get("failed") or report.get("suspect"))
    ]


class SqliteMove(NodePart):
    """The exchange of the digests that :class:`~.confirmation.Confirmation` needs, and the leader's decisions.

    A node that needs confirmations keeps one request open with each voter, which answers when it has committed the
    entry. Any voter will do, because it has either run the entry with the reference SQLite, or had its own result
    confirmed. ``asked`` has the open requests of other members: the first log index that each wants. Owned by the
    loop thread.
    """

    prefix = "node.digests_"

    def __init__(
        self, config: NodeConfig, raft: RaftDriver, reports: MemberReports, applier: Applier, leader: Leader
    ) -> None:
        self._address = config.address
        self._folder = config.folder
        self._raft = raft
        self._reports = reports
        self._applier = applier
        self._confirmation = applier.confirmation
        self._leader = leader
        back_up = None if config.archive is None or config.reluctant else config.archive.back_up
        self.backups = Events([partial(back_up, config)] if back_up else [], name=config.name.name)
        self._backup_due = -inf
        self._backup_pause = BACKUP_RETRY_SECONDS
        self._followed: tuple[int, Reference] | None = None  # the protocol and the reference that were last acted on
        self._proposed: object = None  # what _choose() last wanted, so that it proposes each change only once
        self._next = 0  # the log index after the last one that an answer has covered
        self._ask_due = -inf
        self._unaided_since = inf  # since when no voter with the reference could help; see DECIDE_AFTER_SECONDS
        self.asked: dict[str, int] = {}
        applier.on_publish = self._on_publish

    def _on_publish(self) -> None:
        """Act on newly applied entries without waiting for a tick. Any thread."""
        state = self._applier.committed_state
        if (state.protocol, state.reference) != self._followed:
            self._followed = state.protocol, state.reference
            self._raft.call(self._on_reference)
        elif self.asked:
            self._raft.call(self._answer)

    def _on_reference(self) -> None:
        self._ask_due = -inf
        self._backup_due = -inf
        self._backup_pause = BACKUP_RETRY_SECONDS
        self.tick(Tick(self._raft.view, self._reports.recent()))

    def tick(self, tick: Tick) -> None:
        """Ask for digests if this node needs them. On the leader, choose the reference, and have backups taken."""
        view, reports = tick
        confirmation = self._confirmation
        state = self._applier.committed_state
        leads = view.role == "leader" and view.established
        if leads and state.protocol >= OLDEST:
            self._choose(view, reports, state.reference)
            self._back_up(state.reference.since)
        # A member that is copying the database needs the digests of all entries that the log holds for it.
        self._applier.digests.kept_from = view.first_index if state.reference.moving else inf
        self._answer()
        confirmation.known = {at: known for at, known in confirmation.known.items() if at > state.applied_index}
        self._leader.hurries = confirmation.needed
        if confirmation.needed:
            self._watch(view, reports, confirmation.reference, leads=leads)
        else:
            confirmation.decides = False
            self._unaided_since = inf

    def _choose(self, view: RaftView, reports: Mapping[str, MemberReport], reference: Reference) -> None:
        """As the leader, propose a new reference if the present one is outdated.

        The reference should name the SQLite that a majority of the voters has, and say whether the cluster is still
        moving, that is, whether any member has another SQLite.
        """
        builds = self._builds(view, reports)
        build = reference.build or self._confirmation.build
        build = self._confirmation.build if self._confirmation.decides else build
        for each in {*builds.values()}:
            build = each if view.members.quorum({member for member in builds if builds[member] == each}) else build
        unheard = len(builds) < len(view.members.by_address)
        wanted = build, bool({*builds.values()} - {build}) or (reference.moving and unheard)
        if wanted != reference[:2] and self._proposed != (view.term, reference, wanted):
            self._leader.use_sqlite(*wanted)
        self._proposed = view.term, reference, wanted

    def _builds(self, view: RaftView, reports: Mapping[str, MemberReport]) -> dict[str, str]:
        builds = {each: report.get("build") for each, report in reports.items()}
        builds[self._address] = self._confirmation.build
        return {each: build for each in view.members.by_address if (build := builds.get(each))}

    def _back_up(self, switched: int) -> None:
        if switched and monotonic() >= self._backup_due:
            self._backup_due = monotonic() + self._backup_pause
            self._backup_pause *= 2
            others = (report.get("backup") for report in self._reports.latest.values())
            last = newest([read_last_backup(self._folder), *others])
            if last is not None and last["index"] < switched:
                self.backups.emit(switched)

    def _watch(self, view: RaftView, reports: Mapping[str, MemberReport], reference: str, *, leads: bool) -> None:
        """Tell the confirmation whether a digest is on its way, or whether this node must commit without one."""
        confirmation = self._confirmation
        applied = self._applier.applied.index
        now = monotonic()
        sound = _reports_of_sound_voters(view, reports)
        able = [each for each in sound if each.get("abort") is None]
        witnesses = [each for each in able if each.get("build") == reference]
        if any(each["applied"] <= applied for each in witnesses) or any(each.get("applying") for each in able):
            confirmation.expected = now
        waited = self._has_waited_for_help(view, reports, reference, now, leads=leads, has_witness=bool(witnesses))
        decided = confirmation.decides
        confirmation.decides = waited and all(each["applied"] <= applied for each in sound)
        if confirmation.decides and not decided and self._applier.busy:
            self._try_again()
        self._ask_voters(view, applied + 1, now)

    def _has_waited_for_help(
        self,
        view: RaftView,
        reports: Mapping[str, MemberReport],
        reference: str,
        now: float,
        *,
        leads: bool,
        has_witness: bool,
    ) -> bool:
        """Track since when this node is without a reference member, and return whether that is long enough."""
        voters = view.members.voters
        builds = self._builds(view, reports)
        others = {each for each, build in builds.items() if build != reference}
        # If all voters have this node's SQLite, its results equal the leader's. So it may decide even as a follower.
        alike = all(builds.get(each) == self._confirmation.build for each in voters)
        unaided = (leads or alike) and not has_witness and view.members.quorum(others)
        self._unaided_since = min(self._unaided_since, now) if unaided else inf
        return unaided and (others >= voters or now - self._unaided_since > DECIDE_AFTER_SECONDS)

    def _ask_voters(self, view: RaftView, index: int, now: float) -> None:
        if now >= self._ask_due:
            self._ask_due = now + ASK_INTERVAL_SECONDS
            for peer in sorted(view.connected & view.members.voters):
                self._raft.send(peer, DigestExchange(type="node.digests_wanted", index=index))

    def on_message(self, peer: str, message: DigestExchange) -> None:
        applier = self._applier
        known = self._confirmation.known
        if message["type"] == "node.digests_wanted":
            self.asked[peer] = int(message["index"])
            applier.wake()
            self._answer()
        elif self._confirmation.needed:
            stuck_at = applier.stuck.index if applier.stuck else 0
            before = known.get(stuck_at)
            for index, digest in message["digests"]:
                known[int(index)] = known.get(index, frozenset()) | {bytes(digest)}
            if known.get(stuck_at) != before:
                self._try_again()
            elif applier.busy:
                applier.call(lambda: None)
            self._next = max(self._next, int(message["index"]) + 1)
            if self._next < applier.applied.index + KEPT:
                self._raft.send(peer, DigestExchange(type="node.digests_wanted", index=self._next))

    def _try_again(self) -> None:
        """Have the applier retry its entry now, unless a request in it has failed: a retry could crash again."""
        if (stuck := self._applier.stuck) is None or stuck.work is None:
            self._applier.try_again()

    def _answer(self) -> None:
        applier = self._applier
        for peer, first in list(self.asked.items()):
            last = min(applier.state.at, first + DIGESTS_AT_ONCE - 1)
            if first <= last and not applier.guard.halted:
                del self.asked[peer]
                digests = [(at, found) for at in range(first, last + 1) if (found := applier.digests.get(at))]
                self._raft.send(peer, DigestExchange(type="node.digests_known", index=last, digests=digests))

    def progress(self) -> MemberReport:
        """Return this node's SQLite and its last different result, for its report."""
        difference = self._confirmation.difference if self._confirmation.needed else None
        return {"build": self._confirmation.build, "difference": str(difference) if difference else None}

    def status(self, view: RaftView) -> SqliteMoveStatus:
        """Return the move's section of the node's status."""
        confirmation = self._confirmation
        reports = {**self._reports.latest, self._address: self.progress()}
        return {
            "reference": self._applier.committed_state.reference.build or None,
            "builds": self._builds(view, reports),
            "differences": {each: text for each, report in reports.items() if (text := report.get("difference"))},
            "keeps_differing": confirmation.needed and monotonic() < confirmation.unready_until,
        }
