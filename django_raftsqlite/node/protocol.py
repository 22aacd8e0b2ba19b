"""Which version of the protocol the group uses: the newest that all its members speak, by a log entry."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ..raft.config import RaftView
from ..sqlite.entry import OLDEST
from .messages import Host, Message, RaftPort

if TYPE_CHECKING:
    from .cluster.leader_client import LeaderClient

VERIFY = 2
"""Verifications in the log."""
RESTORE = 2
"""The content of the whole group replaced by a file's."""
ARCHIVE = 2
"""Archives of the log, which an entry begins."""
CLAIM_BACKUP = 3
"""Databases that know which backups are theirs."""
SHARED_CLOCK = 4
"""Members that tell each other their log time."""
RECEIPTS = 4
"""Members that tell the author of a cache write when they have applied it."""
LOCKS = 3
"""Locks of the group."""
LEAVE_ARCHIVE = 3
"""Another archive in the place of one into which another database writes."""
HELD = 2
"""Claims on the write lease that say since when it is held."""


class Protocol:
    """The group's version of the protocol, and what it waits for before it uses the next one.

    What a version brings (kinds of log entries and of messages, fields) is used by nobody before an entry has said
    that the group uses that version, and is used by all from there on. The leader puts that entry into the log while
    it is in touch with every member, and each of them speaks the version. It is part of the state, never goes back,
    and from then on nobody is let in who does not speak it: a member that was downgraded since stops at that entry.

    ``speaks`` are the oldest and the newest version of this node. Loop thread, but for that and :attr:`used`.
    """

    def __init__(
        self, address: str, supported: tuple[int, int], host: Host, raft: RaftPort, leader_client: LeaderClient
    ) -> None:
        self._host = host
        self._raft = raft
        self._leader_client = leader_client
        self.supported = supported
        self._address = address
        self._raised: tuple[int, int] | None = None

    @property
    def used(self) -> int:
        """The version that the group uses; any thread."""
        return self._host.protocol_used

    def tick(self, view: RaftView) -> None:
        """As the leader, let the group use what all members speak."""
        if view.role != "leader" or not view.established:
            return
        wanted = self._common()
        if wanted > self.used and self._raised != (view.term, wanted):
            self._raised = view.term, wanted
            self._leader_client.leader.use_protocol(wanted, lambda: self._confirm(wanted))

    def _common(self) -> int:
        """The newest version that all members speak; 0 while one is not heard."""
        return min((newest or 0 for newest in self._supported_by_members().values()), default=0)

    def _confirm(self, wanted: int) -> bool:
        """Whether all members still speak it. A node may have been admitted since; then it is tried again."""
        if self._common() < wanted:
            self._raised = None
            return False
        self._raft.expect_protocol(wanted)
        return True

    def blockers(self, protocol: int) -> dict[str, int | None]:
        """Why the group does not use this version: the members that do not speak it, and the newest that each of them
        speaks, None where it was not heard of."""
        if self.used >= protocol:
            return {}
        return {
            member: newest
            for member, newest in sorted(self._supported_by_members().items())
            if newest is None or newest < protocol
        }

    def status(self) -> dict[str, Any]:
        """For the node's status."""
        return {
            "used": self.used,
            "speaks": list(self.supported),
            "waits_for": describe_blockers(self.blockers(self.supported[1])),
        }

    def _supported_by_members(self) -> dict[str, int | None]:
        heard = self._leader_client.reports()
        return {
            member: self.supported[1] if member == self._address else _newest(heard.get(member))
            for member in self._raft.view.members.by_address
        }


def describe_blockers(lacking: Mapping[str, int | None]) -> list[str]:
    """Return them in words."""
    return [
        f"{member} has not been heard from" if newest is None else f"{member} speaks {newest} at most"
        for member, newest in lacking.items()
    ]


def _newest(progress: Message | None) -> int | None:
    return None if progress is None else int(progress.get("speaks", OLDEST))
