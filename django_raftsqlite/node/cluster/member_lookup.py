"""Discovery for a node whose settings name no members: the node looks up members until it belongs to a cluster.

A cluster that follows another cluster also looks up the followed cluster's leader.
"""

from __future__ import annotations

from math import inf
from typing import Protocol, runtime_checkable

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ..api import Discovery, Named
from ..threads import Worker

INTERVAL_SECONDS = 1.0
"""The time, in seconds, from the end of one lookup to the start of the next."""
CLOSE_TIMEOUT_SECONDS = 1.0
SHOWN = 8
LEADER_VALID_SECONDS = 5.0
"""The time, in seconds, for which this node trusts a lookup of which machine leads the cluster that it follows."""


@runtime_checkable
class FollowedCluster(Protocol):
    """A source of member addresses for a cluster that mirrors the members of another one on the same machines."""

    def leader(self) -> str | None:
        """Return the address of this cluster's node on the machine where the other cluster has its leader.

        This method may block, and may raise any exception.
        """


class MemberLookup:
    """The periodic lookup of members, whose results go to the driver while this node waits to join a cluster.

    Once the log lists the members, only the IP addresses of the members' names are resolved, at each connection. A
    lookup's result may be wrong or incomplete. The result is used to find a member that can admit this node, and to
    found a cluster if exactly the expected number of nodes is named, including this one. :meth:`RaftDriver.meet`
    explains why that is enough.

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

    def tick(self, view: RaftView) -> None:
        """Start a lookup if one is due and this node is waiting to join."""
        if view.waiting and monotonic() >= self._due:
            self._due = inf
            self._worker.run(self._discovery.look, self._on_answer)

    @property
    def follows(self) -> bool:
        """Whether this node's cluster takes its members from another cluster on the same machines."""
        return self._followed is not None

    def followed_leader(self) -> str | None:
        """Return the member on the machine that leads the followed cluster, or None if that is not known.

        The result comes from the latest lookup. Lookups run only as long as this method is called regularly.
        """
        now = monotonic()
        if self._followed is not None and now >= self._due:
            self._due = inf
            self._worker.run(self._followed.leader, self._on_leader)
        return self._leader if now - self._leader_found < LEADER_VALID_SECONDS else None

    def _on_leader(self, answer: str | Exception | None) -> None:
        self._due = monotonic() + INTERVAL_SECONDS
        if not isinstance(answer, Exception):
            self._leader, self._leader_found = answer, monotonic()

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
    """Return whether the nodes that a lookup has found (``named``) may found a new cluster.

    They may if there are exactly ``expect`` of them, and this node (``own``) is one of several. The second value is
    the reason why not, if the operator needs to know.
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
