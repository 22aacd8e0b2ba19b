"""The rules for when a node may serve reads, and how long calls wait for a leader. Readiness probes use them too."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from ..exceptions import Unavailable
from ..raft.config import RaftView
from ..raft.driver import RaftDriver
from .api import Availability, NodeConfig
from .apply.applier import Applier
from .cluster.health import Health
from .cluster.leader_client import LeaderClient
from .integrity.note import FileNote
from .integrity.start_gate import ReadGate, StartGate, election_seconds, is_receiving
from .interfaces import NodePart, Tick
from .telemetry.clocks import DeadlineClock

NEW = (
    "this node cannot serve reads yet: it is new or has lost its disk, and has never caught up with its cluster "
    "(`manage.py raft status` shows the progress)"
)


class Outage(NamedTuple):
    """A period in which this node has no leader.

    ``since`` is the start, on the node's :class:`DeadlineClock`. ``grace`` is the extra seconds that calls wait for
    an election. ``quorum`` says whether a majority of the voters is reachable.
    """

    since: float
    grace: float
    quorum: bool


@dataclass(eq=False, repr=False)
class Serving(NodePart):
    """The part that decides whether the node's file may be read, and how long a call may wait for a leader.

    ==================================  ===============================  ============================================
    the node                            local reads                      calls that need the leader, and are not sent
    ==================================  ===============================  ============================================
    has never caught up                 wait, then raise                 as below
    has lost power (:class:`ReadGate`)  wait, then raise                 as below
    has started (:class:`StartGate`)    wait, unless there is no leader  as below
    has just lost its leader            are served                       wait until the outage has lasted ``timeout``
    has had no leader for ``timeout``   are served                       raise at once
    ==================================  ===============================  ============================================

    Waiting is right during an election. In a long outage, waiting writes would occupy all of the web server's threads
    and starve the pages that only read. A sent request is never abandoned early, since its outcome would be unknown.

    The loop thread calls :meth:`begin`, :meth:`on_view`, :meth:`tick` and :meth:`availability`. Any thread may call
    the others. ``unavailable`` builds the error for a given text. ``failed()`` is why the node stopped, or None.
    """

    config: NodeConfig
    driver: RaftDriver
    leader_client: LeaderClient
    applier: Applier
    note: FileNote
    failed: Callable[[], str | None]
    health: Health
    clock: DeadlineClock
    unavailable: Callable[[str], Unavailable]
    takes_over: bool

    def __post_init__(self) -> None:
        self._read_gate = ReadGate(self.note, self.applier.applied)
        self.start_gate = StartGate(
            self.driver, self.leader_client.barrier, self.applier.applied, self.note, takes_over=self.takes_over
        )
        self._had_leader = False
        self._outage: Outage | None = Outage(self.clock.now(), inf, quorum=False)

    def begin(self) -> None:
        """Start the checks that hold back reads until the node has caught up, and start timing the wait for a leader.

        The Raft log must be open.
        """
        self._read_gate.begin(self.config.address, self.driver, self.leader_client.barrier)
        self.start_gate.begin(self.config.address)
        self._outage = None
        self.on_view(self.driver.view)

    def on_view(self, view: RaftView) -> None:
        """Record from a new Raft state whether the node has a leader, and if not, when the outage began.

        The outage's timer restarts when a majority becomes reachable again, so that calls wait for the election.
        """
        self.start_gate.on_view(view)
        if view.role == "leader" or view.leader in view.connected:
            self._outage = None
            self._had_leader = True
            return
        quorum = self._reaches_quorum(view)
        before = self._outage
        since = self.clock.now() if before is None or (quorum and not before.quorum) else before.since
        self._outage = Outage(since, election_seconds(view) if quorum or not self._had_leader else 0.0, quorum)

    def _reaches_quorum(self, view: RaftView) -> bool:
        members = view.members
        return not view.waiting and members.quorum(members.voters & {*view.connected, self.config.address})

    def tick(self, tick: Tick) -> None:
        """Let waiting readers proceed if the node has caught up, and keep track of the time without a leader.

        That time restarts from zero while a leader's message is arriving over a slow link, since the leader is alive.
        """
        if self._outage is not None and is_receiving(self.driver, tick.view):
            self._outage = self._outage._replace(since=self.clock.now())
        self._read_gate.tick()
        self.start_gate.tick(tick.view)

    # ---- calls that need the leader

    def availability(self) -> Availability:
        """Return "leader" if the node can write, "election" if a leader is expected soon, and otherwise "down".

        Unlike :meth:`countdown`, this notices a leader that is still connected but has stopped sending.
        """
        view = self.driver.view
        if self._cannot_apply() or self.health.suspect is not None or self.seconds_for_leader(0.0) <= 0:
            return "down"
        heard = self._outage is None and not self.driver.leader_silent
        if view.role == "leader":
            return "leader" if heard and self._reaches_quorum(view) else "down"
        if heard:
            return "leader"
        return "election" if self._reaches_quorum(view) else "down"

    def seconds_for_leader(self, timeout: float) -> float:
        """Return how much longer a call with this timeout may wait for a leader; infinite while there is a leader.

        The wait is counted from the loss of the leader, not from the start of the call. The limit is ``timeout`` or
        the node's configured timeout, whichever is longer, plus any time allowed for an election.
        """
        outage = self._outage
        if outage is None:
            return inf
        return outage.since + outage.grace + max(timeout, self.config.timeout) - self.clock.now()

    def countdown(self, timeout: float, *, grace: float = 0.0) -> Callable[[], float]:
        """Start the timeout of a call that needs the leader, and return a function that gives the remaining seconds.

        The time runs out early if the node has long been without a leader. So use this only for calls that have sent
        nothing yet, and can safely give up. While there is a leader, ``grace`` seconds are added, so that a refusal
        that the leader sends at the deadline can still arrive.
        """
        deadline = self.clock.now() + timeout

        def left() -> float:
            limit = self.seconds_for_leader(timeout)
            return min(deadline + (grace if limit == inf else 0.0) - self.clock.now(), limit)

        return left

    def require_leader(self, what: str, timeout: float) -> None:
        """Raise Unavailable with the text ``what`` if the node has had no leader for too long to keep waiting."""
        if (
            self.seconds_for_leader(timeout) <= 0 and self.health.suspect is None
        ):  # a suspect node raises a different error
            raise self.unavailable(what)

    # ---- local reads

    def permit_reads(self, timeout: float) -> None:
        """Wait until the node's file may be read. Raises Unavailable."""
        left = self.countdown(timeout)
        self._await_complete_file(left)
        self.require_content(left, await_leader=True)
        if not self.start_gate.wait(left, unless=self._cannot_apply):
            raise self.unavailable(
                "this node cannot serve reads yet: it has just started, and is catching up with the leader (it is at "
                f"log index {self.applier.applied.index}; `manage.py raft status` shows the progress)"
            )

    def require_content(self, left: Callable[[], float], *, await_leader: bool) -> None:
        """Wait until a new node has caught up with its cluster for the first time. Raises Unavailable.

        ``left`` returns the remaining seconds. Without ``await_leader``, the wait ends early if no leader appears.
        With it, the wait continues, because the other initial members may still be starting.
        """
        gate = self.start_gate
        if self.note.new and not gate.wait(
            left, unless=lambda: self._cannot_apply() or (gate.gave_up and not await_leader)
        ):
            raise self.unavailable(NEW)

    def _await_complete_file(self, left: Callable[[], float]) -> None:
        gate = self._read_gate
        note = self.note

        def stands_still() -> bool:
            return self._cannot_apply() or bool(note.complete and self.applier.applying())

        if gate.wait(lambda: 0.0 if stands_still() else left()) or (note.complete and stands_still()):
            return
        raise self.unavailable(
            "this node cannot serve reads yet: the machine lost power, or its disk is a copy, so the node must first "
            f"reapply writes that it had already served (it is at log index {self.applier.applied.index})"
        )

    def _cannot_apply(self) -> bool:
        return self.failed() is not None or self.applier.stuck is not None
