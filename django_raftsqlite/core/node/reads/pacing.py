"""Lets the members commit a long entry at about the same time.

Once one member has committed an entry, current reads on all others wait for it. Safety does not depend on the delay.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...common.clock import monotonic
from ...common.waiting import wait_until
from ...raft.driver import RaftDriver
from ..apply.applier import Applier
from ..cluster.member_reports import MemberReports
from .visibility import Visibility

LONG_SECONDS = 0.8
"""The time of applying from which an entry counts as long. By then, others that apply it have reported so."""
MAX_DELAY_SECONDS = 10.0
"""The longest time for which a member that is ready to commit a long entry waits for the others."""
POLL_SECONDS = 0.01


@dataclass(eq=False, repr=False)
class CommitPacing:
    """The delay of a COMMIT while other voters still apply its entry, for at most as long as the entry took here.

    The applying thread calls :meth:`wait`. Any thread may read ``prepared``, the last long entry that this node has
    executed up to its COMMIT.
    """

    driver: RaftDriver
    applier: Applier
    reports: MemberReports
    visibility: Visibility
    prepared: int = 0

    def wait(self) -> None:
        """Return when the entry that is being applied should be committed."""
        entry = self.applier.applying()
        if entry is None or entry.seconds < LONG_SECONDS or not self.driver.view.members.read_lease_ms:
            return
        self.prepared = entry.index
        self.driver.call(self.reports.announce)
        deadline = monotonic() + min(entry.seconds, MAX_DELAY_SECONDS)
        wait_until(lambda: self.applier.closing or not self._spares_reads(entry.index), deadline, every=POLL_SECONDS)

    def _spares_reads(self, index: int) -> bool:
        """Return whether some voter is still executing the entry, and its reads can pass that entry meanwhile."""
        voters = self.driver.view.members.voters
        return self.visibility.may_pass(index) and any(
            entry.get("index") == index != report.get("prepared")
            for peer, report in self.reports.recent().items()
            if peer in voters and (entry := report.get("applying"))
        )
