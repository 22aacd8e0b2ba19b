"""A file that lists the cluster's members, so that system checks and a starting node need not open the Raft log."""

from __future__ import annotations

import json
import logging
from dataclasses import dataclass
from pathlib import Path

from ...common import files, old_files
from ...raft.members import Members
from ..api import NodeConfig

logger = logging.getLogger("django_raftsqlite.node")

NAME = "members.json"


@dataclass(frozen=True, slots=True)
class Roster:
    """The role of each member by address, as of the node's last run.

    ``several`` says whether there ever were several members, and ``was_sole_voter`` whether this disk ever was the
    only voter.
    """

    roles: dict[str, str]
    several: bool = False
    was_sole_voter: bool = False

    @property
    def voters(self) -> frozenset[str]:
        """The addresses of the voters."""
        return frozenset(address for address, role in self.roles.items() if role == "voter")


def write(config: NodeConfig, members: Members, member_id: bytes) -> None:
    """Store the members. The file is only a hint, so the write is not synced, and a failure is only logged."""
    path = config.folder / NAME
    before = read(config.folder) or Roster({})
    is_sole_voter = [member.id for member in members if member.address in members.voters] == [member_id]
    content = {
        "index": members.index,
        "members": {member.address: member.role.value for member in members},
        "several": before.several,
        "was_sole_voter": before.was_sole_voter or is_sole_voter,
    }
    try:
        files.put(path, json.dumps(content, indent=1) + "\n", durable=False, mode=config.mode)
    except OSError as error:
        logger.warning("%s could not be written: %s", path, error)


def read(folder: Path) -> Roster | None:
    """Return the stored members, or None if the file is missing or invalid."""
    try:
        content = old_files.upgrade_members_file(json.loads((folder / NAME).read_text()))
        roles = {str(address): str(role) for address, role in content["members"].items()}
        return Roster(roles, len(roles) > 1 or bool(content["several"]), bool(content["was_sole_voter"]))
    except (OSError, ValueError, KeyError, AttributeError, TypeError):
        return None


def had_several(folder: Path) -> bool:
    """Return whether the node is known to have had other members."""
    return (known := read(folder)) is not None and known.several


def is_alone(config: NodeConfig) -> bool:
    """Return whether the node was the cluster's only member at its last run. Without a record, go by the settings."""
    known = read(config.folder)
    if known is None or not known.roles:
        return config.peers == (config.address,) and not config.join and config.discovery is None
    return known.roles.keys() == {config.address}
