"""Long operations, on this node or on the leader, that other writes have to wait for."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ..apply.applier import Applier, Applying
from ..cluster.leader import Leader
from ..cluster.member_reports import MemberReports


@dataclass(eq=False, repr=False)
class Busy:
    """A helper that finds the long operation, if any, that currently delays writes.

    Such an operation is applying a slow entry, or sending a large transaction. Any thread may use this object.
    """

    applier: Applier
    member_reports: MemberReports
    leader: Leader
    last_index: Callable[[], int]

    def here(self) -> Applying | None:
        """Return the long operation in progress on this node, or None."""
        applying = self.applier.applying()
        if applying is None and (sending := self.leader.long_commit()) is not None:
            seconds, who = sending
            applying = Applying(self.last_index(), seconds, f"a large transaction of {who}")
        return applying

    def anywhere(self) -> Applying | None:
        """Return the long operation, on this node or else on the leader, that this node's writes wait for."""
        here = self.here()
        if here is None and (reported := self.member_reports.of_leader().get("applying")) is not None:
            here = Applying(**reported)
        return here
