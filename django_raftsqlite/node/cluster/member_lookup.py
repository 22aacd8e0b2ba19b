"""A node whose settings name no members: it looks them up until it belongs to a group.

A following cluster also looks up who leads the cluster that it follows.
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
"""Seconds from the end of one look-up to the beginning of the next."""
CLOSE_TIMEOUT_SECONDS = 1.0
SHOWN = 8
LEADER_VALID_SECONDS = 5.0
"""How long an answer about the followed cluster's leader is used."""


@runtime_checkable
class FollowedCluster(Protocol):
    """A :class:`~..api.Discovery` that is another cluster on the same machines."""

    def leader(self) -> str | None:
        """Return the address, in the following cluster, of the machine that leads. May wait, and raise anything."""


class MemberLookup:
    """Looks up the members while the node waits to become one, and passes them to the driver.

    Once the log knows the members, only the IP addresses of their names are looked up, at each connection. An answer
    may be wrong or incomplete. It is used to find somebody who can admit this node, and to found a group if it names
    exactly as many nodes as expected, this one among them. :meth:`RaftDriver.meet` says why that is enough.

    Belongs to the loop's thread; lookups run in one of their own.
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
        """Start the thread."""
        self._worker.start()

    def close(self) -> None:
        """End it; a look-up that nobody answers is not waited for, its thread ends when it does."""
        self._worker.close(CLOSE_TIMEOUT_SECONDS)

    def tick(self, view: RaftView) -> None:
        """Begin a look-up where one is due."""
        if view.waiting and monotonic() >= self._due:
            self._due = inf
            self._worker.run(self._discovery.look, self._on_answer)

    @property
    def follows(self) -> bool:
        """Whether this node's cluster follows another one."""
        return self._followed is not None

    def followed_leader(self) -> str | None:
        """Return the member on the machine that leads the followed cluster, or None if that is not known.

        The answer is that of the latest look-up. Look-ups run only while this method keeps being called.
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
            # Whoever was named before may still be there.
            problem = str(answer) or type(answer).__name__
            self._driver.meet(self._named, found=False, search=f"{self._discovery}: {problem}")
            return
        if not isinstance(answer, Named):
            answer = Named(answer, *weigh(answer, self._address, self._discovery.expect))
        self._named, found, search = answer
        self._driver.meet(self._named, found=found, search=None if search is None else f"{self._discovery} {search}")


def weigh(named: frozenset[str], own: str, expect: int | None) -> tuple[bool, str | None]:
    """Whether these may found a group, this node (``own``) among them; and if not, what is in the way of that."""
    shown = ", ".join(sorted(named)[:SHOWN]) + (", ..." if len(named) > SHOWN else "")
    if not named - {own}:
        return False, f"names {shown or 'nobody'}: there is no other node to ask"
    if expect is None:
        return False, None
    if len(named) < expect:
        return False, f"names {len(named)} of the {expect} nodes that found a cluster together: {shown}"
    if len(named) > expect:
        return False, (
            f"names {len(named)} nodes, more than the {expect} that found a cluster together: {shown}. One of them "
            f"is asked to admit this node. If there is no cluster yet, write expect={len(named)} on all of them, or "
            "remove the extra nodes from DNS"
        )
    if own not in named:
        return False, (
            f'names {shown}, but not this node, {own}: spell OPTIONS["node"] as in DNS, or wait until DNS lists it'
        )
    return True, None
