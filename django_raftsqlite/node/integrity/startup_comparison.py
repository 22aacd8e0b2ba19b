"""The check whether another program wrote to this node's database file while no process hosted the node."""

from __future__ import annotations

import logging

from ...common.clock import monotonic
from ..interfaces import Host, NodePart, Tick
from .divergence import majority
from .note import FileNote
from .suspect import FileHealth
from .verification import Verification

logger = logging.getLogger("django_raftsqlite.node")

ORDER_INTERVAL_SECONDS = 60.0
"""The time, in seconds, after which a verification that has not begun is requested again."""
RESULT_TIMEOUT_SECONDS = 5.0
"""The time to wait for the remaining voters' hashes when this node's hash differs and no majority agrees yet."""


class StartupComparison(NodePart):
    """A check, by comparison with the other members, whether another program changed a killed node's database file.

    A missing -wal file shows that a program opened the file, but not whether the program wrote. Most such programs
    only read, so the node keeps serving, and requests a :class:`Verification` of all members' content. The node
    becomes suspect if its content differs from the majority's, or from that of a member whose file no program opened.
    If every member's file was opened and no majority agrees, the correct content is unknown, and the difference is
    only reported. Owned by the loop thread.
    """

    def __init__(
        self, address: str, note: FileNote, verification: Verification, *, host: Host, file_health: FileHealth
    ) -> None:
        self._host = host
        self._file_health = file_health
        self._address = address
        self._note = note
        self._verification = verification
        self._reported = False
        self._warned = False
        self._next = 0.0
        self._differs: tuple[bytes, float] | None = None

    def begin(self, reason: str) -> None:
        """Run the same check while the node runs, for a file that is too large to be checked by its pages alone."""
        self._verification.forget()
        self._note.touched, self._warned = reason, False

    def tick(self, tick: Tick) -> None:
        """If another program opened the database file, have the members compare their content.

        Request the comparison, and evaluate the results in the members' reports (``heard``).
        """
        view, heard = tick
        touched, mine = self._note.touched, self._verification.latest
        if touched is None or view.members.voters <= {self._address}:
            return
        if not self._warned:
            self._warned = True
            logger.warning("node %s: %s; the members compare their contents", self._address, touched)
        results = {peer: result for peer, report in heard.items() if (result := report.get("verified")) is not None}
        # If the log holds the request twice, the members may have hashed different states.
        if mine is None or any(
            each["id"] == mine["id"] and each["index"] != mine["index"] for each in results.values()
        ):
            if view.leader is not None and monotonic() >= self._next:
                self._next = monotonic() + ORDER_INTERVAL_SECONDS
                self._host.order_verification()
            return
        if mine["digest"] is None:
            return
        digests = {
            peer: bytes(each["digest"])
            for peer, each in results.items()
            if each["id"] == mine["id"] and each["digest"]
        }
        sure = {peer for peer in digests if not heard[peer].get("touched") and heard[peer].get("suspect") is None}
        right = majority({**digests, self._address: mine["digest"]}, view.members.voters)
        if mine["digest"] == right or any(digests[peer] == mine["digest"] for peer in sure):
            self._note.compared()
        elif right is not None or sure:
            pending = not view.members.voters.isdisjoint(heard.keys() - digests.keys())
            if right is None and pending and self._awaits_results(mine["id"]):
                return  # the file of the member that answered first may be the damaged one
            than = ", ".join(sorted(sure or digests))
            self._host.distrust(f"{touched}, and its content differs from that of {than}", mine["index"])
        elif view.members.voters <= {*digests, self._address} and not self._reported:
            self._reported = True
            other = min(digests)
            reason = (
                f"{touched}; the same happened on {other}, their contents differ, and there is no majority to decide "
                "which copy is correct"
            )
            self._file_health.undecided(other, reason, mine["index"])

    def _awaits_results(self, verification: bytes) -> bool:
        now = monotonic()
        if self._differs is None or self._differs[0] != verification:
            self._differs = verification, now
        return now - self._differs[1] < RESULT_TIMEOUT_SECONDS
