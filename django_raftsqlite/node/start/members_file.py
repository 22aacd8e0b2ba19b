"""A file that lists the cluster's members, so that system checks and a starting node need not open the Raft log."""

from __future__ import annotations

import json
import logging
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ...common import files
from ...raft.members import Members
from ..api import NodeConfig

logger = logging.getLogger("django_raftsqlite.node")

NAME = "members.json"


@dataclass(frozen=True, slots=True)
class Roster:
    """The role of each member by address, as of the node's last run."""

    roles: dict[str, str]

    @property
    def voters(self) -> frozenset[str]:
        """The addresses of the voters."""
        return frozenset(address for address, role in self.roles.items() if role == "voter")


def write(folder: Path, members: Members, mode: int) -> None:
    """Store the members. The file is only a hint, so the write is not synced, and a failure is only logged."""
    path = folder / NAME
    content = {"index": members.index, "members": {member.address: member.role.value for member in members}}
    try:
        files.put(path, json.dumps(content, indent=1) + "\n", durable=False, mode=mode)
    except OSError as error:
        logger.warning("%s could not be written: %s", path, error)


def read(folder: Path) -> Roster | None:
    """Return the stored members, or None if the file is missing or invalid."""
    try:
        content: Any = json.loads((folder / NAME).read_text())
        return Roster({str(address): str(role) for address, role in content["members"].items()})
    except (OSError, ValueError, KeyError, AttributeError, TypeError):
        return None


def is_alone(config: NodeConfig) -> bool:
    """Return whether the node was the cluster's only member at its last run. Without a record, go by the settings."""
    known = read(config.folder)
    if known is None or not known.roles:
        return config.peers == (config.address,) and not config.join and config.discovery is None
    return known.roles.keys() == {config.address}
