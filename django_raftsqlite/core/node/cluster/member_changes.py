"""Requests to add or remove a member or to transfer the leadership, and the leader's handling of such requests."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import dataclass

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...raft.member.leadership_transfer import CLOSE
from ...raft.members import ChangeRefused, Members, Role
from ..interfaces import NodePart, Tick
from ..messages.members import ChangeAnswer, ChangeRequest
from ..threads import Latch
from .member_reports import MemberReports

RESEND_INTERVAL_SECONDS = 0.2


class MemberChange(Latch[str | ChangeRefused]):
    """A thread's request to change the members or the leader.

    The thread waits on this object, whose value becomes a description of the result, or the refusal.

    ``verb`` is "add", "remove" or "transfer". ``address`` is empty if the leader is to choose a successor.
    """

    __slots__ = ("address", "again", "leader", "learner", "refused", "sent_at", "token", "verb")

    def __init__(self, verb: str, address: str, *, learner: bool) -> None:
        super().__init__()
        self.verb = verb
        self.address = address
        self.learner = learner
        self.token = os.urandom(16)
        self.sent_at = float("-inf")
        self.again = False
        self.leader: str | None = None
        self.refused: str | None = None


@dataclass(slots=True)
class _Pending:
    """A change that this leader has written to the log but not yet committed, and the member to notify."""

    source: str
    token: bytes
    index: int
    term: int
    done: str


class MemberChangeSender(NodePart):
    """The component that sends membership changes to the leader, and carries them out while this node leads.

    The leader makes one change at a time. A request is resent until it succeeds, is refused permanently, or times
    out. A request for a change that is already in effect succeeds. ``transferring`` is called on the leader before a
    leadership transfer. Owned by the loop thread.
    """

    prefix = "node.members_"

    def __init__(
        self, address: str, raft: RaftDriver, reports: MemberReports, transferring: Callable[[], object]
    ) -> None:
        self._transferring = transferring
        self._reports = reports
        self._next_transfer = float("-inf")
        self._address = address
        self._raft = raft
        self._requests: dict[bytes, MemberChange] = {}
        self._pending: dict[bytes, _Pending] = {}

    def submit(self, request: MemberChange) -> None:
        """Send a request to the leader, and keep resending until the request is answered or canceled."""
        request.leader = self._raft.view.leader
        self._requests[request.token] = request
        self.tick()

    def cancel(self, request: MemberChange) -> None:
        """Stop resending a request whose author no longer waits."""
        self._requests.pop(request.token, None)

    @property
    def waits(self) -> bool:
        """Whether a request or an uncommitted change is pending."""
        return bool(self._requests or self._pending)

    def tick(self, _tick: Tick | None = None) -> None:
        """Answer the members whose requested changes are now committed, and resend this node's unanswered requests.

        Call this about every 50 ms while :attr:`waits` is true.
        """
        if not self.waits:
            return
        view = self._raft.view
        now = monotonic()
        for pending in list(self._pending.values()):
            if view.role != "leader" or view.term != pending.term:
                del self._pending[pending.token]  # The sender repeats the request to the next leader.
            elif view.commit_index >= pending.index:
                del self._pending[pending.token]
                self._reply(pending.source, pending.token, done=pending.done)
        for request in list(self._requests.values()):
            if request.verb == "transfer" and view.leader is not None and self._transferred(request, view.leader):
                self._requests.pop(request.token)
                request.set(f"{view.leader} leads the cluster")
            elif (request.verb, request.address) == ("remove", self._address) and self._raft.removed is not None:
                self._requests.pop(request.token)  # the leader no longer answers this node
                request.set(f"{self._address} is no longer a member")
            elif now - request.sent_at >= RESEND_INTERVAL_SECONDS and view.leader is not None:
                request.sent_at = now
                self._send_request(request, view.leader)

    def _transferred(self, request: MemberChange, leader: str) -> bool:
        return (
            leader == request.address if request.address else request.leader is not None and leader != request.leader
        )

    def on_message(self, peer: str, message: ChangeRequest | ChangeAnswer) -> None:
        match message["type"]:
            case "node.members_ask":
                verb = str(message["verb"])
                address = str(message["address"])
                self._on_request(peer, bytes(message["token"]), verb, address, message)
            case "node.members_told":
                request = self._requests.get(message["token"])
                if request is None:
                    return
                if message["again"]:
                    request.refused = str(message["refused"])
                    return
                del self._requests[request.token]
                request.set(ChangeRefused(str(message["refused"])) if message["refused"] else str(message["done"]))

    # The leader's side

    def _on_request(self, peer: str, token: bytes, verb: str, address: str, message: ChangeRequest) -> None:
        if token in self._pending:
            return
        learner = bool(message["learner"])
        view = self._raft.view
        if view.role != "leader":
            return
        try:
            if verb == "transfer":
                self._transfer(address, view)
                return
            if verb not in ("add", "remove"):
                raise ValueError(f"no such change: {verb!r:.40}")
            done = _done(view.members, verb, address, learner=learner, again=bool(message["again"]))
            index = view.members.index
            if done is None:
                index = self._raft.change_members(
                    (lambda members: members.add(address, learner=learner))
                    if verb == "add"
                    else (lambda members: members.remove(address)),
                    request=token,
                )
                done = _done(self._raft.view.members, verb, address, learner=learner, again=True) or "done"
            self._pending[token] = _Pending(peer, token, index, view.term, done)
        except ChangeRefused as refused:
            self._reply(peer, token, refused=str(refused), again=refused.passing)
        self.tick()

    def _transfer(self, address: str, view: RaftView) -> None:
        """Try to hand over to ``address``, or to any voter. Raises ChangeRefused if none could take over.

        Writes wait during an attempt, which lasts an election timeout. So they get as long between two attempts.
        """
        if address and address not in view.members.voters:
            raise ChangeRefused(f"{address} is not a voter, and cannot lead")
        successors = {address} if address else view.members.voters - {self._address}
        if not successors:
            raise ChangeRefused(f"{self._address} is the only voter, so no other member can lead")
        if not any(
            view.match.get(peer, 0) >= view.last_index - CLOSE and not (report.get("stuck") or report.get("suspect"))
            for peer, report in self._reports.recent().items()
            if peer in successors
        ):
            who = " and ".join(sorted(successors))
            why = "a leader must be reachable, healthy and up to date. See `manage.py raft status`"
            raise ChangeRefused(f"{who} cannot take over: {why}", passing=True)
        if monotonic() >= self._next_transfer:
            self._next_transfer = monotonic() + 2 * view.election_timeout
            self._transferring()
            self._raft.transfer(address or None)

    def _send_request(self, request: MemberChange, leader: str) -> None:
        message = ChangeRequest(
            type="node.members_ask",
            token=request.token,
            verb=request.verb,
            address=request.address,
            learner=request.learner,
            again=request.again,
        )
        request.again = True
        self._send(leader, message)

    def _reply(self, peer: str, token: bytes, *, done: str = "", refused: str = "", again: bool = False) -> None:
        self._send(peer, ChangeAnswer(type="node.members_told", token=token, done=done, refused=refused, again=again))

    def _send(self, peer: str, message: ChangeRequest | ChangeAnswer) -> None:
        if peer == self._address:
            self.on_message(peer, message)
        else:
            self._raft.send(peer, message)


def _done(members: Members, verb: str, address: str, *, learner: bool, again: bool) -> str | None:
    """Return a success message if the requested change is already in effect, or else None.

    ``again`` means that the request is a resent one. If the member to remove is already gone, the earlier copy of the
    request is then assumed to have removed it.
    """
    member = members.get(address)
    if verb == "remove":
        return f"{address} is no longer a member" if member is None and again else None
    if member is None or learner != (member.role is Role.LEARNER):
        return None
    if learner:
        return f"{address} is a learner"
    how = "is a voter" if member.role is Role.VOTER else "is a learner, and becomes a voter when it has caught up"
    return f"{address} {how}"
