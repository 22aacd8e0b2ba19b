"""``follows`` and ``port_offset``: a further group that lives on the machines of another one.

A *group* is a cluster, and the *first* group is the one that is followed. In this module, a *follower* is the group
that has the option ``follows``, and not a role in Raft. It has its own log, leader and file. It takes its address,
its credentials and its initial members from the first group.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ...core.common.addresses import split_address
from ...core.common.encryption import NO_KEY, KeyFile
from ...core.common.wording import listed
from ...core.node.api import Named, NodeConfig
from ...core.node.registry import hosted_status, open_node
from ...core.node.status_types import NodeStatus
from .archive import read_backup_key
from .engines import ENGINE, is_ours
from .environment import merge_environment
from .given import Given
from .members import LOCALHOST
from .purposes import only_caches
from .read_only import mirror, original_of

PORT_OFFSET = 100
HIGHEST_PORT = 65535

DERIVED = ("node", "peers", "join", "role", "secret", "tls")
"""Options that a follower cannot have, since they come from the first group."""
INHERITED = ("group", "readmit", "mode", "host", "timeout", "election_timeout", "priority", "zone")
"""Options that a follower takes from the first group, unless it has its own. It also takes ``archive``,
unless it holds only caches."""

Databases = Mapping[str, MutableMapping[str, Any]]


def followed_by(alias: str, databases: Databases | None = None) -> str | None:
    """Return the alias that ``alias`` follows, or None. ``databases`` is the project's DATABASES by default."""
    follows = _options(alias, databases).get("follows")
    return follows if isinstance(follows, str) and follows != alias else None


def with_followers(alias: str, databases: Databases | None = None) -> list[str]:
    """Return ``alias``, and then the aliases that follow it, in the order of DATABASES."""
    databases = connections.settings if databases is None else databases
    followers = [other for other in databases if followed_by(other, databases) == alias]
    return [alias, *(each for each in followers if original_of(databases[each], databases) is None)]


def port_offset(alias: str, databases: Databases | None = None) -> int:
    """Return how far the ports of ``alias`` are from those of its first group; 0 if it follows none."""
    if followed_by(alias, databases) is None:
        return 0
    offset = _options(alias, databases).get("port_offset")
    return offset if isinstance(offset, int) else PORT_OFFSET


def shifted(address: str, offset: int) -> str:
    """Return the address of the same machine whose port is ``offset`` higher. Raises ValueError."""
    if not offset or address == LOCALHOST:
        return address
    port = split_address(address)[1] + offset
    if not 1 <= port <= HIGHEST_PORT:
        raise ValueError(f"the port of {address} plus {offset} is {port}, which is not a port")
    return f"{address.rpartition(':')[0]}:{port}"


def complete(alias: str, settings_dict: MutableMapping[str, Any], databases: Databases | None = None) -> None:
    """Merge the environment into ``settings_dict``, and give a follower without a NAME one beside the first group's.

    ``db.sqlite3`` and the alias ``cache`` make ``db-cache.sqlite3``. A read-only alias mirrors its original.
    Raises ImproperlyConfigured.
    """
    merge_environment(alias, settings_dict)
    if (original := original_of(settings_dict, databases)) is not None:
        mirror(settings_dict, original, (databases or connections.settings)[original])
        return
    follows = followed_by(alias, {alias: settings_dict})
    if follows is None or settings_dict.get("NAME"):
        return
    databases = connections.settings if databases is None else databases
    if follows in databases:
        with suppress(ImproperlyConfigured, TypeError, ValueError):  # the first group's own checks report these
            merge_environment(follows, databases[follows])
            first = Path(databases[follows].get("NAME") or "").resolve()
            word = re.sub(r"[^\w-]", "_", alias)
            settings_dict["NAME"] = first.with_name(f"{first.stem}-{word}{first.suffix}")


def read_follows(given: Given, databases: Databases) -> str | None:
    """Return the alias that ``given`` follows, and let it inherit that one's options; None without one."""
    follows = given.option("follows")
    if follows is None:
        if given.option("port_offset") is not None:
            given.problem("E003", "port_offset", 'is given, but "follows" is not.', 'Add "follows", or remove it.')
        return None
    firsts = [
        alias
        for alias, each in databases.items()
        if alias != given.alias and is_ours(each.get("ENGINE", "")) and followed_by(alias, databases) is None
        if original_of(each, databases) is None
    ]
    if follows not in firsts:
        given.problem(
            "E003",
            "follows",
            f"is {follows!r}, which is not another database of this backend that has members of its own.",
            f"Write one of: {listed(firsts)}." if firsts else "Remove it, or add the database that it names.",
        )
        return None
    for option in DERIVED:
        if given.option(option) is not None:
            given.problem("E003", option, f'is given, but "follows" takes it from {follows!r}.', "Remove it.")
    theirs = _options(follows, databases)
    own = {option: value for option, value in given.options.items() if value is not None and option not in DERIVED}
    inherited = INHERITED if only_caches(given.alias) else (*INHERITED, "archive")
    given.options = {option: theirs.get(option) for option in inherited} | own
    return str(follows)


def follow(given: Given, node: NodeConfig, follows: str, first: NodeConfig, databases: Databases) -> NodeConfig:
    """Return ``node`` with the address, the credentials and the members that come from the ``first`` group."""
    offset = _read_offset(given, follows, databases)
    try:
        address = shifted(first.address, offset)
    except ValueError as error:
        given.problem("E003", "port_offset", f"is out of range: {error}.", "Write another number.")
        return node
    node = replace(node, address=address, secret=first.secret, second_secret=first.second_secret, tls=first.tls)
    node = replace(node, backup_key=node.backup_key or first.backup_key)  # also with an archive of its own, or none
    if first.closed:
        return replace(node, peers=(address,))
    if address in (*first.peers, *first.join):
        given.problem(
            "E003",
            "port_offset",
            f"is {offset}, which gives this node the address {address} of a member of {follows!r}.",
            f"Write a number that is larger than the distance between the ports of {follows!r}.",
        )
    return replace(node, peers=(), learner=first.learner, discovery=FirstGroup(follows, offset, first))


def site_key(databases: Databases | None = None) -> KeyFile:
    """Return the first backup key in DATABASES, which also serves the databases that name none."""
    try:
        databases = connections.settings if databases is None else databases
    except ImproperlyConfigured:  # a program without Django's settings has no other databases
        return NO_KEY
    keys = (read_backup_key(Given(alias, {"OPTIONS": _options(alias, databases)})) for alias in databases)
    return next(filter(None, keys), NO_KEY)


def _read_offset(given: Given, follows: str, databases: Databases) -> int:
    offset = given.option("port_offset")
    if offset is None:
        offset = PORT_OFFSET
    elif isinstance(offset, bool) or not isinstance(offset, int) or not offset:
        given.problem("E005", "port_offset", f"is {offset!r}.", f"Write a whole number, such as {PORT_OFFSET}.")
        return PORT_OFFSET
    others = {
        port_offset(each, databases): each for each in with_followers(follows, databases) if each != given.alias
    }
    if offset in others:
        free = next(each for each in range(PORT_OFFSET, HIGHEST_PORT, PORT_OFFSET) if each not in others)
        given.problem(
            "E003",
            "port_offset",
            f'is {offset}, and so is that of DATABASES["{others[offset]}"]: both clusters would use the same port.',
            f'Write "port_offset": {free} for the new database.',
        )
    return int(offset)


def _options(alias: str, databases: Databases | None) -> Mapping[str, Any]:
    settings_dict = (connections.settings if databases is None else databases).get(alias)
    if settings_dict is None or not is_ours(settings_dict.get("ENGINE", ENGINE)):
        return {}
    with suppress(ImproperlyConfigured):  # reported when that alias is used or checked
        merge_environment(alias, settings_dict)
    return settings_dict.get("OPTIONS") or {}


@dataclass(frozen=True, slots=True)
class FirstGroup:
    """A :class:`~..node.api.Discovery` that asks this machine's node of the first group who its members are.

    The settings would not do: ``peers`` still names initial members that were replaced long ago. As with initial
    members from DNS, a group begins only when all initial members have recorded the same list, and an
    existing group comes first.
    """

    alias: str
    offset: int
    config: NodeConfig = field(repr=False)
    expect: None = None

    def __str__(self) -> str:
        return f'OPTIONS["follows"] = "{self.alias}"'

    @property
    def peers(self) -> tuple[str, ...]:
        """The follower's addresses on the machines in the first group's ``peers``."""
        return tuple(shifted(peer, self.offset) for peer in self.config.peers)

    def look(self) -> Named:
        """Return whom to ask for admission, and whether they may found the group. Raises OperationalError."""
        return initial_members_of(hosted_status(self.config) or open_node(self.config).status(), self.offset)

    def leader(self) -> str | None:
        """Return the follower's address on the machine that leads the first cluster, if this machine reaches it.

        Raises OperationalError.
        """
        status = hosted_status(self.config)
        if status is None or status["leader"] is None or not status["leader_reachable"]:
            return None
        return shifted(status["leader"], self.offset)


def initial_members_of(first: NodeStatus, offset: int) -> Named:
    """Return the follower's members, by the status of this machine's node of the ``first`` group.

    Newcomers count as initial members: after a recovery, the only voter must not begin a group without the other
    machines, one of which may have the follower's data.
    """
    members = [member for member in first["members"] if member["role"] != "learner"]
    addresses = frozenset(shifted(member["address"], offset) for member in members)
    if not first["ready"] or not first["leader_reachable"] or first["waiting_to_join"]:
        return Named(addresses, found=False, search="waits until that cluster is ready on this machine")
    if first["node"] not in {member["address"] for member in members}:
        return Named(addresses, found=False, search=None)
    away = [member["address"] for member in members if not member["reachable"]]
    if away:
        why = f"cannot start a new cluster while {', '.join(away)} is down: start that machine, or remove it"
        return Named(addresses, found=False, search=why)
    return Named(addresses, found=True, search=None)
