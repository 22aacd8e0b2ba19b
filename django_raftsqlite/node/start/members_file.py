"""A file that lists the cluster's members, so that system checks and a starting node need not open the Raft log."""

from __future__ import annotations

import json
import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ...common import files
from ...raft.members import Members
from ..api import FollowedCluster, NodeConfig

logger = logging.getLogger("django_raftsqlite.node")

NAME = "members.json"


@dataclass(frozen=True, slots=True)
class Roster:
    """The role of each member by address, as of the node's last run, and whether there ever were ``several``."""

    roles: dict[str, str]
    several: bool = False

    @property
    def voters(self) -> frozenset[str]:
        """The addresses of the voters."""
        return frozenset(address for address, role in self.roles.items() if role == "voter")


def write(folder: Path, members: Members, mode: int) -> None:
    """Store the members. The file is only a hint, so the write is not synced, and a failure is only logged."""
    path, roles = folder / NAME, {member.address: member.role.value for member in members}
    content = {"index": members.index, "members": roles, "several": had_several(folder)}
    try:
        files.put(path, json.dumps(content, indent=1) + "\n", durable=False, mode=mode)
    except OSError as error:
        logger.warning("%s could not be written: %s", path, error)


def read(folder: Path) -> Roster | None:
    """Return the stored members, or None if the file is missing or invalid."""
    try:
        content: Any = json.loads((folder / NAME).read_text())
        roles = {str(address): str(role) for address, role in content["members"].items()}
        return Roster(roles, len(roles) > 1 or bool(content.get("several")))
    except (OSError, ValueError, KeyError, AttributeError, TypeError):
        return None


def had_several(folder: Path) -> bool:
    """Return whether the node is known to have had other members."""
    return (known := read(folder)) is not None and known.several


def own_cluster(config: NodeConfig, members: Members) -> str | None:
    """Return a message if the settings name other nodes, although this node has always been the only member."""
    if members.by_address.keys() != {config.address} or isinstance(config.discovery, FollowedCluster):
        return None  # the status compares a follower's members with those of the first cluster
    if ({*config.peers, *config.join} <= {config.address} and not config.discovery) or had_several(config.folder):
        return None
    return (
        f"{config.folder} holds a cluster of its own, and the other nodes that the settings name have not joined it. "
        "If this machine is to join theirs, stop it, and move its database files and .raft directories away"
    )


def is_alone(config: NodeConfig) -> bool:
    """Return whether the node was the cluster's only member at its last run. Without a record, go by the settings."""
    known = read(config.folder)
    if known is None or not known.roles:
        return config.peers == (config.address,) and not config.join and config.discovery is None
    return known.roles.keys() == {config.address}
