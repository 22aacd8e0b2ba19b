"""Discovery for a node whose settings name no members: the node looks up members until it belongs to a cluster.

A cluster that follows another cluster also looks up the followed cluster's leader.
"""

from __future__ import annotations

from math import inf

from ...common.clock import monotonic
from ...raft.driver import RaftDriver
from ..api import Discovery, FollowedCluster, Named
from ..interfaces import NodePart, Tick
from ..threads import Worker

INTERVAL_SECONDS = 1.0
"""The time, in seconds, from the end of one lookup to the start of the next."""
CLOSE_TIMEOUT_SECONDS = 1.0
SHOWN = 8
LEADER_VALID_SECONDS = 5.0
"""The time, in seconds, for which a following cluster's node trusts its last lookup of the main cluster's leader."""


class MemberLookup(NodePart):
    """The periodic search for other nodes, for example in DNS, while this node waits to join a cluster.

    The result goes to the Raft driver, and may be wrong or incomplete. It is used to find a member that can admit
    this node, and to bootstrap a cluster if it names exactly the expected number of nodes, including this one.
    :meth:`RaftDriver.meet` explains why that is safe. Once the log lists the members, the search stops, and their
    host names are only resolved at each connection.

    Owned by the loop thread. The lookups run in a separate thread.
    """

    def __init__(self, address: str, discovery: Discovery, driver: RaftDriver) -> None:
        self._address = address
        self._discovery = discovery
        self._driver = driver
        self._worker = Worker(f"raftsqlite look-ups {address}", driver)
        self._due = monotonic()
        self._named: frozenset[str] = frozenset()
        self._followed = discovery if isinstance(discovery, FollowedCluster) else None
        self._leader: str | None = None
        self._leader_found = -inf

    def start(self) -> None:
        """Start the lookup thread."""
        self._worker.start()

    def close(self) -> None:
        """Stop the lookup thread. If a lookup hangs, return after a timeout; the thread ends with that lookup."""
        self._worker.close(CLOSE_TIMEOUT_SECONDS)

    def tick(self, tick: Tick) -> None:
        """Start a lookup if one is due and this node is waiting to join."""
        if tick.view.waiting and monotonic() >= self._due:
            self._due = inf
            self._worker.run(self._discovery.look, self._on_answer)

    @property
    def follows(self) -> bool:
        """Whether this node's cluster takes its members from another cluster on the same machines."""
        return self._followed is not None

    def followed_leader(self) -> str | None:
        """Return this cluster's member on the machine that leads the followed cluster, or None if that is unknown.

        The result comes from the latest background lookup. Call this regularly, since only a call starts a lookup.
        """
        now = monotonic()
        if self._followed is not None and now >= self._due:
            self._due = inf
            self._worker.run(self._followed.leader, self._on_leader)
        return self._leader if now - self._leader_found < LEADER_VALID_SECONDS else None

    def _on_leader(self, answer: str | Exception | None) -> None:
        self._due = monotonic() + INTERVAL_SECONDS
        if not isinstance(answer, Exception):
            self._leader_found = monotonic()
            self._leader = answer

    def _on_answer(self, answer: frozenset[str] | Named | Exception) -> None:
        self._due = monotonic() + INTERVAL_SECONDS
        if isinstance(answer, Exception):
            # The nodes from the previous lookup may still exist.
            problem = str(answer) or type(answer).__name__
            self._driver.meet(self._named, found=False, search=f"{self._discovery}: {problem}")
            return
        if not isinstance(answer, Named):
            answer = Named(answer, *weigh(answer, self._address, self._discovery.expect))
        self._named, found, search = answer
        self._driver.meet(self._named, found=found, search=None if search is None else f"{self._discovery} {search}")


def weigh(named: frozenset[str], own: str, expect: int | None) -> tuple[bool, str | None]:
    """Return whether the nodes that a lookup has found (``named``) may bootstrap a new cluster, and if not, why.

    They may if there are exactly ``expect`` of them, and they include this node (``own``) and at least one other. The
    reason is None if the operator need not be informed.
    """
    shown = ", ".join(sorted(named)[:SHOWN]) + (", ..." if len(named) > SHOWN else "")
    if not named - {own}:
        return False, f"names {shown or 'nobody'}: there is no other node to ask"
    if expect is None:
        return False, None
    if len(named) < expect:
        return False, f"names {len(named)} of the {expect} nodes expected to start the cluster: {shown}"
    if len(named) > expect:
        return False, (
            f"names {len(named)} nodes, more than the {expect} expected to start the cluster: {shown}. One of "
            f"them is asked to admit this node. If there is no cluster yet, write expect={len(named)} on all of "
            "them, or remove the extra nodes from DNS"
        )
    if own not in named:
        return False, (
            f'names {shown}, but not this node, {own}: spell OPTIONS["node"] as in DNS, or wait until DNS lists it'
        )
    return True, None
