"""The rule that lets a current read pass committed entries which no member has made visible (docs/design/reads.md).

A member's *visible index* is the highest log index whose effects any of its readers or writers may have seen. A read
is linearizable if it includes the visible index that each member had at some moment after the read began.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...raft.members import Members
from ...sqlite.replay.machine import StateMachine
from ..apply.applier import Applier
from ..attach.lease_page import PageWriter
from ..cluster.member_reports import MemberReports
from ..integrity.note import FileNote
from ..interfaces import NodePart, Tick
from ..messages.members import VisibleAnswer, VisibleRequest

STALL_SECONDS = 0.05
"""How long the applied index must stand still before reads ask the members, and the interval of further requests."""
ROUND_TIMEOUT_SECONDS = 1.0


@dataclass(slots=True)
class _Round:
    """One request to all ``members``. ``awaited`` has the ids of those that have not answered."""

    members: Members
    awaited: set[bytes]
    highest: float
    deadline: float
    next_wanted: bool = False


@dataclass(eq=False, repr=False)
class Visibility(NodePart):
    """The part that reports this node's visible index, and collects the other members' for reads that wait.

    ``view()`` is the Raft state that the node has last been given. ``alone()`` says that there is no other member.

    Any thread may call :meth:`wait` and :meth:`may_pass`; a race on ``_stalled`` only changes when a read asks. All
    else belongs to the loop thread.
    """

    prefix = "node.visible"

    driver: RaftDriver
    machine: StateMachine
    applier: Applier
    note: FileNote
    page: PageWriter
    member_reports: MemberReports
    view: Callable[[], RaftView]
    alone: Callable[[], bool]

    def __post_init__(self) -> None:
        self._applied = self.applier.applied
        # A member may still answer this node's previous host, so the numbers of the rounds must not start again.
        self._number = int(monotonic() * 1_000_000)
        self._round: _Round | None = None
        self._result = (0, inf)  # the number of the last complete round, and the highest answer
        self._stalled = (-1, 0.0)  # an applied index, and when a read first had to wait there

    def wait(self, committed: int, left: Callable[[], float]) -> bool:
        """Wait until the file has the entry ``committed``, or all that any member may have shown before this call.

        Return False if ``left()``, the remaining seconds, reaches zero first.
        """
        earlier = self._number  # rounds up to this one may have been answered before the read began

        def is_current() -> bool:
            number, highest = self._result
            # The machine's index is ahead of the published one during the checkpoint that follows a large write.
            return self._applied.index >= committed or (number > earlier and self.machine.applied_index >= highest)

        def remaining() -> float:
            return min(left(), ask_at - monotonic())

        while not is_current():
            if left() <= 0:
                return False
            if self._stalled[0] != self._applied.index:
                self._stalled = self._applied.index, monotonic()
            ask_at = self._stalled[1] + STALL_SECONDS
            if monotonic() >= ask_at:
                self.driver.call(self._ask)
                ask_at = monotonic() + STALL_SECONDS  # an answer may be lost, or name a COMMIT that then fails
            if self._applied.wait_for(is_current, remaining):
                break
        return True

    def may_pass(self, index: float) -> bool:
        """Return whether all members can be asked, and none has reported that it applied the entry ``index``."""
        view = self.view()
        reports = self.member_reports.latest
        return all(
            peer in view.connected and reports.get(peer, {}).get("applied", 0) < index
            for peer in view.members.by_address.keys() - {self.driver.config.address}
        )

    def _own_index(self) -> float:
        """Return this node's visible index, or infinity if it is unknown."""
        if self.applier.guard.halted or self.driver.halted or self.driver.view.role == "failed":
            return inf
        # A file that lost writes in a power failure, or was replaced, may have shown any entry that the log then had.
        lost = 0 if self.note.complete else self.driver.found_index
        return max(self.machine.visible_index, lost, self.driver.replaced_index)

    def _settled_members(self) -> Members | None:
        """Return the members, or None if a node that they do not name may have seen entries that this one lacks.

        A removed member has no write that follows its removal: it is sent none, and as the leader it proposes none.
        """
        view = self.driver.view
        members = view.members
        is_applied = members.index <= min(view.commit_index, self._applied.index)
        ids = {member.id for member in members}
        return members if is_applied and all(ids) and self.driver.member_id in ids else None

    def _ask(self) -> None:
        if self._round is not None and monotonic() < self._round.deadline:
            self._round.next_wanted = True
            return
        members = self._settled_members()
        if members is None or not self.may_pass(inf):
            return
        # Count the round before reading this node's own index. A read relies only on rounds that were counted after
        # it began, so every answer in such a round, including this node's, is from after the read began.
        self._number += 1
        others = [member for member in members if member.id != self.driver.member_id]
        deadline = monotonic() + ROUND_TIMEOUT_SECONDS
        self._round = _Round(members, {member.id for member in others}, self._own_index(), deadline)
        for member in others:
            self.driver.send(member.address, VisibleRequest(type="node.visible_wanted", number=self._number))
        self._finish_if_complete(self._round)

    def on_message(self, peer: str, message: VisibleRequest | VisibleAnswer) -> None:
        """Handle a request for the visible index, or an answer. Raises KeyError or TypeError if it is malformed."""
        driver = self.driver
        current = self._round
        if message["type"] == "node.visible_wanted":
            number = message["number"]
            members = driver.view.members.index
            own = self._own_index()
            driver.send(
                peer,
                VisibleAnswer(
                    type="node.visible_index", number=number, id=driver.member_id, members=members, index=own
                ),
            )
        elif current is not None and message["number"] == self._number:
            # Another configuration may name a member that was not asked.
            index = message["index"] if message["members"] == current.members.index else inf
            current.highest = max(current.highest, index)
            current.awaited.discard(message["id"])
            self._finish_if_complete(current)

    def _finish_if_complete(self, current: _Round) -> None:
        if not current.awaited:
            self._round = None
            self._result = (self._number, current.highest)
            self._applied.recheck()
            if current.next_wanted:
                self._ask()

    def tick(self, _tick: Tick | None = None) -> None:
        """Let all processes read without asking while this node is the only member, and its file is complete."""
        if self.applier.guard.halted:
            self.page.show_alone(False)
        elif not self.page.alone and self.alone():
            members = self._settled_members()
            if members is not None and len(members.all) == 1 and self._own_index() <= self._applied.index:
                self.driver.read_lease.on_other_member = lambda: self.page.show_alone(False)
                self.page.show_alone(True)
