"""The cluster's protocol version: the newest that all members support, as set by a log entry."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..common.protocols import OLDEST
from ..raft.config import RaftView
from ..raft.driver import RaftDriver
from .interfaces import NodePart, Tick
from .messages.members import MemberReport

if TYPE_CHECKING:
    from .cluster.leader import Leader
    from .cluster.member_reports import MemberReports


@dataclass(eq=False, repr=False)
class Protocol(NodePart):
    """The component that tracks the cluster's protocol version, and raises it when all members support a newer one.

    No member uses a version's features (kinds of log entries, kinds of messages, fields) before a log entry has
    switched the cluster to that version, and all members use them from that entry on. The leader proposes the entry
    while every member is in contact and supports the version. The version is part of the replicated state and never
    decreases. From then on, a node without support for the version is not admitted, and a member that was downgraded
    stops at that entry.

    A new cluster and an older release's data have a version below ``OLDEST``, which this release only replays. The
    leader's first entry raises the version to ``OLDEST`` without waiting for absent members, since a node that does
    not support ``OLDEST`` cannot connect anyway. An absent member may lack any newer version, so that entry goes
    beyond ``OLDEST`` only if all members have reported.

    ``supported`` holds this node's oldest and newest version. Any thread may read ``supported`` and :attr:`used`;
    everything else belongs to the loop thread.
    """

    address: str
    supported: tuple[int, int]
    applied_version: Callable[[], int]
    raft: RaftDriver
    member_reports: MemberReports
    leader: Leader

    def __post_init__(self) -> None:
        self._raised: tuple[int, int] | None = None  # the term and the version of the last upgrade proposed here

    @property
    def used(self) -> int:
        """The version that the cluster uses. Any thread may read this property."""
        return self.applied_version()

    def tick(self, tick: Tick) -> None:
        """On the leader, raise the cluster's version to the newest that all members support."""
        view = tick.view
        if view.role != "leader" or not view.established:
            return
        if self.used < OLDEST:
            self._begin(view)
            return
        wanted = self._common()
        if wanted > self.used and self._raised != (view.term, wanted):
            self._raised = view.term, wanted
            self.leader.use_protocol(wanted, lambda: self._confirm(wanted))

    def _begin(self, view: RaftView) -> None:
        """Propose the first version that this release speaks.

        A new leader first waits briefly for all members' reports. It also lets the founders' ids enter the log, since
        they do not count as a running cluster before that.
        """
        common = self._common()
        is_founding = bool(view.connected) and self.raft.view.members.bootstrapping
        waits = self.leader.is_new and (is_founding or not common)
        if self.leader.needs_protocol and not waits:
            wanted = max(common, OLDEST)
            if self.leader.begin_protocol(wanted):
                self.raft.expect_protocol(wanted)

    def _common(self) -> int:
        """Return the newest version that all members support, or 0 while a member's report is missing."""
        return min((newest or 0 for newest in self._supported_by_members().values()), default=0)

    def _confirm(self, wanted: int) -> bool:
        """Return whether all members still support version ``wanted``, and if so, stop admitting new members for now.

        The leader calls this just before proposing the upgrade, because an older node may have been admitted since
        :meth:`tick` decided on it. In that case a later tick tries again.
        """
        if self._common() < wanted:
            self._raised = None
            return False
        self.raft.expect_protocol(wanted)
        return True

    def blockers(self, protocol: int) -> dict[str, int | None]:
        """Return the members that keep the cluster from using this version, each with its newest supported version.

        The value is None for a member whose report is missing.
        """
        if self.used >= protocol:
            return {}
        return {
            member: newest
            for member, newest in sorted(self._supported_by_members().items())
            if newest is None or newest < protocol
        }

    def status(self) -> dict[str, Any]:
        """Return the protocol's section of the node's status."""
        return {
            "used": self.used,
            "speaks": list(self.supported),
            "waits_for": describe_blockers(self.blockers(self.supported[1])),
        }

    def _supported_by_members(self) -> dict[str, int | None]:
        reports = self.member_reports.recent()
        return {
            member: self.supported[1] if member == self.address else _newest(reports.get(member))
            for member in self.raft.view.members.by_address
        }


def describe_blockers(lacking: Mapping[str, int | None]) -> list[str]:
    """Describe each member that blocks the protocol upgrade."""
    return [
        f"{member} has not been heard from" if newest is None else f"{member} speaks {newest} at most"
        for member, newest in lacking.items()
    ]


def _newest(progress: MemberReport | None) -> int | None:
    return None if progress is None else int(progress.get("speaks", OLDEST))
