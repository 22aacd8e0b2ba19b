"""Adds or removes a machine, or makes it the leader, in all of a project's clusters that share their machines.

A *following* cluster runs on the machines of the *first* cluster, with shifted ports. In this module, ``follower``
means such a cluster, and not a member that is not the leader.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ..backend.configuration.following import port_offset, shifted
from ..core.common.clock import monotonic
from ..core.common.waiting import wait_until
from ..core.exceptions import OperationalError
from ..core.node.api import Backend
from ..core.node.status_types import NodeStatus
from ..status import has_begun, has_leader, votes

__all__ = ["POLL", "change_machine", "follower_address"]

POLL = 0.05
"""Seconds between two polls of clusters that have no leader."""


def follower_address(alias: str, address: str) -> str:
    """Translate an address in the first cluster to the following cluster ``alias``. Raises OperationalError."""
    try:
        return shifted(address, port_offset(alias))
    except ValueError as error:
        raise OperationalError(f"{alias}: {error}") from error


def change_machine(
    nodes: Mapping[str, Backend], verb: str, address: str, *, learner: bool, timeout: float
) -> Iterator[str]:
    """Do "add", "remove" or "transfer" in all clusters, and yield what was done in each. Raises OperationalError.

    ``nodes`` begins with the first cluster, and ``address`` is the machine's address in that cluster. All clusters
    are checked before any is changed. A cluster that has the change already is skipped, so that an interrupted change
    finishes when it is repeated.
    """
    first, *followers = nodes
    if not followers:
        yield nodes[first].change_members(verb, address, learner=learner, timeout=timeout)
        return
    statuses = _wait_for_leaders(nodes, timeout)
    order = [first, *(alias for alias in followers if has_begun(statuses[alias]))]
    yield from _skip([alias for alias in followers if alias not in order], statuses[first], verb, address)

    def address_in(alias: str) -> str:
        return address if alias == first or not address else follower_address(alias, address)

    if verb == "remove":
        members = {alias: [member["address"] for member in statuses[alias]["members"]] for alias in order}
        # The first cluster comes last: a machine that leaves it stops hosting all its nodes.
        order = [alias for alias in reversed(order) if address_in(alias) in members[alias]] or [first]
    for alias in order:
        if (obstacle := _obstacle(statuses[alias], verb, address_in(alias))) is not None:
            raise OperationalError(f"nothing was changed, because {alias} {obstacle}")
    for number, alias in enumerate(order):
        try:
            done = nodes[alias].change_members(verb, address_in(alias), learner=learner, timeout=timeout)
        except OperationalError as error:
            changed = ", ".join(order[:number])
            rest = f". The change was made in {changed}: run the command again to finish" if number else ""
            raise OperationalError(f"{alias}: {error}{rest}") from error
        yield f"{alias}: {done}"
        # A transfer without an address lets the first cluster choose its leader. The other clusters then get the same
        # machine as theirs.
        address = address or nodes[first].status()["leader"] or ""


def _skip(followers: list[str], first: NodeStatus, verb: str, address: str) -> Iterator[str]:
    """Yield a message for each of these following clusters, which have not started on this machine.

    Raises OperationalError at the removal of another, reachable machine, since that machine may have the only copy of
    such a cluster's data. A machine that is down can always be removed, because a new cluster may be waiting for it.
    """
    for alias in followers:
        if verb == "remove" and any(
            member["address"] == address != first["node"] and member["reachable"] for member in first["members"]
        ):
            raise OperationalError(
                f"nothing was changed, because {alias} has not started on this machine, and only {address} may have "
                "its data. Restart the processes there, wait with manage.py raft status --wait 300, and try again"
            )
        yield f"{alias}: skipped, because that cluster has not started on this machine"


def _wait_for_leaders(nodes: Mapping[str, Backend], timeout: float) -> dict[str, NodeStatus]:
    """Return the statuses once every founded cluster has a leader, or after ``timeout`` seconds."""
    return wait_until(
        lambda: {alias: node.status() for alias, node in nodes.items()},
        monotonic() + timeout,
        every=POLL,
        accept=lambda statuses: all(has_leader(status) for status in statuses.values() if has_begun(status)),
    )


def _obstacle(status: NodeStatus, verb: str, address: str) -> str | None:
    """Return why the cluster would refuse the change, as far as this node can tell. Its leader checks again."""
    if not has_leader(status):
        return "has no reachable leader. Try again, or see manage.py raft status"
    left = [member for member in status["members"] if votes(member) and member["address"] != address]
    reachable = sum(member["reachable"] for member in left)
    if verb == "remove" and reachable <= len(left) // 2:
        return f"would be left with {len(left)} voters, of which {reachable} are reachable. Start the others first"
    return None
