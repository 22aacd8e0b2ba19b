"""The check that a follower's port is the one that its log knows."""

from __future__ import annotations

from ..common.addresses import split_address
from ..configuration.following import FirstGroup
from ..configuration.given import Problem
from ..node.api import NodeConfig
from ..node.start import members_file


def wrong_offset(alias: str, node: NodeConfig) -> Problem | None:
    """Return a problem if the folder of a follower belongs to a member on this machine that has another port."""
    first = node.discovery
    if not isinstance(first, FirstGroup):
        return None
    ours, theirs = members_file.read(node.folder), members_file.read(first.config.folder)
    if ours is None or theirs is None or len(ours.roles) < 2:
        return None
    if first.config.address not in theirs.roles:  # the machines have moved, or this one was removed
        return None
    members, firsts = ({split_address(address) for address in each.roles} for each in (ours, theirs))
    host, port = split_address(first.config.address)

    def fitting(offset: int) -> int:
        return len({(machine, number + offset) for machine, number in firsts} & members)

    best = max((number - port for machine, number in members if machine == host), key=fitting, default=first.offset)
    if fitting(best) <= fitting(first.offset):
        return None
    return Problem(
        "E003",
        f'DATABASES["{alias}"]["OPTIONS"]["port_offset"]',
        f"is {first.offset}, which makes this node {node.address}, but its directory {node.folder} belongs to the "
        f"member with the port {port + best}.",
        f'Write "port_offset": {best}.',
    )
