"""The message of each refusal in :mod:`.table`: the cause, and what to type."""

from __future__ import annotations

import os
import shlex
from itertools import chain, count
from pathlib import Path

from ...raft.member.admission import ADDRESS
from ...raft.storage.log import RaftLog
from ..api import NodeConfig
from .adoption import how_to_load
from .situation import Follows
from .table import Obstacle, Situation

_TEXTS = {
    Obstacle.OWN_CLUSTER: (
        "{folder} holds a cluster of its own, but the settings name other machines. Its data stays in {name}. To "
        "join their cluster, {move_aside}, and do the same for each database that follows this one. To let them join "
        'this one instead, remove "join" and "peers" from this machine\'s settings until they have joined'
    ),
    Obstacle.CLAIMED: (
        "{detail} counts {address} as a member of a cluster whose data this machine does not have. What this machine "
        "has stored stays in {name}. To join that cluster, {move_aside}, do the same for each database that follows "
        'this one, and write OPTIONS["join"] = ["{detail}"] instead of "peers". To keep this data instead, stop that '
        "cluster for good, and run `manage.py raft recover --members {address}`"
    ),
    Obstacle.LOG_LOST: (
        "{folder} belongs to a member of a cluster, but its log is gone, and the settings would start a new cluster. "
        'To rejoin, write OPTIONS["join"] = [the address of a member] instead of "peers". To start over, {move_aside}'
    ),
    Obstacle.NO_DATA: (
        "this machine has been deployed, but its database {name} is missing. Mount the disk for the data. If it is "
        "lost, run `sh machines/deploy.sh --no-migrate` in the project, and then `raft restore`. To begin with an "
        "empty database, create the directory {folder} for the service's user"
    ),
    Obstacle.OTHER_ADDRESS: (
        "The log in {folder} belongs to the member {owner}, not to {address}. Restore the old address, or remove "
        "that member from the cluster, move the directory aside, and join with the new address. If all members have "
        "new addresses, run `manage.py raft readdress`."
    ),
    Obstacle.OTHER_FOUNDERS: (
        "The log in {folder} was created for a new cluster of {founders}, which it has not heard from since, but the "
        "settings say {named}. Restore the old peers setting. To start over, {move_aside}"
    ),
    Obstacle.FILE_GONE: (
        "{name} is gone, and the log in {folder} is not enough to rebuild it. Put the file back, or a backup of it. "
        "To start with an empty database, delete that directory as well: rm -r {folder}"
    ),
    Obstacle.FILE_DAMAGED: (
        "the node of {name} cannot be opened: {detail}. No other member has a copy, so {move_aside}, and run "
        "`manage.py raft restore`"
    ),
    Obstacle.FILE_WITHOUT_LOG: (
        "{name} comes from a node whose Raft log is not in {folder}, so they do not belong together. {how_to_load}"
    ),
    Obstacle.UNLOGGED_TABLES: (
        "{name} holds tables that did not come through the log of this cluster, so the other nodes would not have "
        "them. Move the file aside, start the cluster without it, and then run: manage.py raft load FILE"
    ),
    Obstacle.UNLISTED: (
        "{name} and {folder} are in a state from which no node starts ({situation}). Put back the files and settings "
        "of its last run. Or {move_aside}, and join the cluster or run `manage.py raft restore`"
    ),
}


_OF_FOLLOWERS = {
    Obstacle.OWN_CLUSTER: (
        "{folder} holds a cluster of its own, but it follows a cluster of other machines. Its data stays in {name}. "
        "To get their data, {move_aside}"
    ),
    Obstacle.CLAIMED: (
        "{detail} counts {address} as a member of a cluster whose data this machine does not have. What this machine "
        "has stored stays in {name}. To join that cluster, {move_aside}"
    ),
}
"""The messages for a cluster that follows another, and so has neither ``join`` nor ``peers``."""


def explain(
    obstacle: Obstacle, situation: Situation, config: NodeConfig, log: RaftLog | None, detail: str = ""
) -> str:
    """Return the message of a refusal.

    - ``situation`` is what was decided on.
    - ``config`` and ``log`` are the node's.
    - ``detail`` is the address of the peer that dialled, or SQLite's error.
    """
    name = config.name
    aside = _free_name(config.name.parent)
    texts = _TEXTS | _OF_FOLLOWERS if isinstance(config.discovery, Follows) else _TEXTS
    return texts[obstacle].format(
        name=name,
        folder=config.folder,
        address=config.address,
        named=", ".join(sorted((*config.peers, *config.join))),
        owner="" if log is None else (log.get_meta(ADDRESS) or b"").decode(),
        founders="" if log is None else ", ".join(sorted(log.members.voters)),
        detail=detail,
        situation=", ".join(map(str, situation)),
        how_to_load=how_to_load(config),
        move_aside=f"stop this machine's processes, run `mkdir {aside} && mv {shlex.quote(name.name)}* {aside}` in "
        f"{name.parent}",
    )


def _free_name(folder: Path) -> str:
    """Return a name for a new directory in ``folder``, since another database may have been moved aside before."""
    names = chain(["aside"], (f"aside{number}" for number in count(2)))
    return next(name for name in names if not os.path.lexists(folder / name))
