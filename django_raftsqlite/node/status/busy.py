"""Long operations on this node or on the leader, for which others have to wait."""

from __future__ import annotations

from ..apply.applier import Applier, Applying
from ..cluster.leader_client import LeaderClient
from ..messages import Host


class Busy:
    """Tells of one long entry that is being applied, or one large transaction that is being sent. Any thread."""

    def __init__(self, host: Host, applier: Applier, leader_client: LeaderClient) -> None:
        self._host = host
        self._applier = applier
        self._leader_client = leader_client

    def here(self) -> Applying | None:
        """Return what this node is busy with."""
        applying = self._applier.applying()
        if applying is None and (sending := self._leader_client.leader.long_commit()) is not None:
            seconds, who = sending
            applying = Applying(self._host.view.last_index, seconds, f"a large transaction of {who}")
        return applying

    def anywhere(self) -> Applying | None:
        """Return what a write of this node waits for: here, or on the leader."""
        here = self.here()
        if here is None and (told := self._leader_client.leader_report("applying")) is not None:
            here = Applying(**told)
        return here
