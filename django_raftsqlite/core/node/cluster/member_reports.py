"""The exchange of the reports in which members regularly describe their state to each other."""

from __future__ import annotations

from collections.abc import Callable, Collection

from ...common.clock import monotonic
from ...common.timing import REPORT_INTERVAL_SECONDS
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ..interfaces import NodePart, Tick
from ..messages.locks import Wait
from ..messages.members import MemberReport, ProgressReport
from ..telemetry.clocks import Clocks
from .aborts import blocked_entry_in
from .health import Health


class MemberReports(NodePart):
    """The sender of this node's reports, and the store of the other members' reports. Owned by the loop thread.

    ``progress()`` builds this node's report. ``latest`` holds each member's last report, however old.
    """

    prefix = "node.progress"

    def __init__(
        self, address: str, progress: Callable[[], MemberReport], raft: RaftDriver, health: Health, clocks: Clocks
    ) -> None:
        self._address = address
        self._progress = progress
        self._raft = raft
        self._health = health
        self._clocks = clocks
        self._view = RaftView("follower", 0, None, 0, 0, frozenset(), {})
        self._leader_arriving = False
        self._lacking: Collection[str] = ()
        self._reported_at = 0.0
        self.on_report: Callable[[MemberReport], None] = lambda _report: None
        self.latest: dict[str, MemberReport] = {}

    def on_view(self, view: RaftView) -> None:
        """Handle a change of the leader, or of the connections to other members."""
        before, self._view = self._view, view
        for gone in before.connected - view.connected:
            # A different process may host the member when it reconnects.
            self.latest.get(gone, {}).pop("reluctant", None)
            self._clocks.forget(gone)
        if view.connected - before.connected:
            self.report_soon()

    def on_message(self, peer: str, message: ProgressReport) -> None:
        report = _checked(message)
        self._clocks.receive(peer, message)
        self.latest[peer] = {**report, "heard": monotonic(), "commit": self._raft.view.commit_index}
        self.on_report(report)

    def tick(self, _tick: Tick | None = None) -> None:
        """Send this node's report if it is due."""
        self._leader_arriving = self._raft.receiving(self._view.leader or "") < REPORT_INTERVAL_SECONDS
        # The interval is a multiple of the tick, so allow for a tick that comes slightly early.
        if monotonic() - self._reported_at >= REPORT_INTERVAL_SECONDS * 0.9:
            self.announce()

    def announce(self) -> None:
        """Send this node's report to the connected members."""
        self._reported_at = monotonic()
        report = self._progress()
        self._lacking = report.get("lacking") or ()
        for peer in self._view.connected:
            self._raft.send(peer, {"type": "node.progress", **report, **self._clocks.stamp(peer)})

    def report_soon(self) -> None:
        """Schedule this node's report for the next :meth:`tick`."""
        self._reported_at = 0.0

    def willing(self) -> frozenset[str]:
        """Return the connected members that could take over the leadership, according to their recent reports.

        Normally these are the members that are healthy and not reluctant. If this node is suspect or stuck, reluctant
        members count too. So does a stuck member, whose file is intact and can be copied, in two cases: if this node
        is suspect, or if that member has applied the entry at which this node is stuck.
        """
        return frozenset(peer for peer, report in self.recent().items() if self._may_lead(report))

    def _may_lead(self, report: MemberReport) -> bool:
        if report.get("failed") is not None or report.get("suspect") is not None:
            return False
        if report.get("stuck") is not None:
            further = self._health.stuck is not None and report.get("applied", 0) >= self._health.stuck_at
            return further or self._health.suspect is not None
        return report.get("reluctant") is False or self._health.suspect is not None or self._health.stuck is not None

    def recent(self) -> dict[str, MemberReport]:
        """Return the latest report of each connected member, omitting outdated reports."""
        now = monotonic()
        return {
            peer: report
            for peer in self._view.connected
            if (report := self.latest.get(peer)) is not None and now - report["heard"] < 3 * REPORT_INTERVAL_SECONDS
        }

    def of_leader(self) -> MemberReport:
        """Return the leader's report, which is empty if this node leads or has no recent report."""
        report = self.latest.get(self._view.leader or "")
        # On a slow link, the next report waits behind a large message.
        fresh = report is not None and (
            self._leader_arriving or monotonic() - report["heard"] < 3 * REPORT_INTERVAL_SECONDS
        )
        return report if report is not None and fresh else {}

    def lacking(self) -> Collection[str]:
        """Return the members that need a copy of the database before any entry can be committed. Any thread.

        The result comes from the leader's latest report, and so may be slightly out of date.
        """
        members = self._lacking if self._view.leader == self._address else self.of_leader().get("lacking")
        return [str(member) for member in members or ()]


_REPORT_FIELDS: dict[str, tuple[type, ...]] = {
    "applied": (int,),
    "version": (int,),
    "digest": (str,),
    "wants": (int,),
    "speaks": (int,),
    "priority": (int,),
    "zone": (str,),
    "build": (str,),
    "paused": (int, float),
    "prepared": (int,),
    "applying": (dict,),
    "read_wait": (int, float),
    "log_bytes": (int,),
    "state": (list, tuple),
    "abort": (list, tuple),
    "lacking": (list, tuple),
    "reaches": (list, tuple),
    "transactions": (list, tuple),
    "turns": (list, tuple),
    "verified": (dict,),
    "receiving": (dict,),
    "space": (dict,),
    "release": (dict,),
}


def _check_field_types(message: MemberReport) -> None:
    for name, types in _REPORT_FIELDS.items():
        value = message.get(name)
        if value is not None and (not isinstance(value, types) or isinstance(value, bool)):
            raise ValueError(f"{name} has the wrong type")


def _checked(message: MemberReport) -> MemberReport:
    """Return a message as a report, or raise ValueError if a field has the wrong type.

    Reports are checked on arrival because every later tick reads them.
    """
    _check_field_types(message)
    for state in (message.get("state"), message.get("compared")):
        if state is not None and [type(each) for each in state] != [int, bytes]:
            raise ValueError("a state must be an index and a digest")
    if not all(isinstance(size, int) for size in (message.get("space") or {}).values()):
        raise ValueError("disk space must be a number of bytes")
    if (turns := message.get("turns")) is not None and [*map(type, turns)] != [float, int, str, str]:
        raise ValueError("turns must be a share, a count, an id and a table")
    if "row_waits" in message:
        message["row_waits"] = [*map(Wait.decode, message["row_waits"])]
    release = message.get("release")
    if release and [type(release.get(key)) for key in ("number", "id", "finished")] != [int, str, str]:
        raise ValueError("a release must be a number and two ids")
    blocked_entry_in(message)
    return message
