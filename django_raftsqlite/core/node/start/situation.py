"""Finds the states that :mod:`.table` decides on."""

from __future__ import annotations

from typing import Protocol, runtime_checkable

from ...raft.member.admission import ADDRESS, CLUSTER, FOUNDED_ALONE, REPLACES, is_joining, was_removed
from ...raft.member.bootstrap import is_sole_member
from ...raft.net.handshake import Hello
from ...raft.storage.log import RaftLog
from ..api import Discovery, NodeConfig
from ..telemetry.releases import installed_release
from . import members_file
from .table import Caller, Log, Settings


@runtime_checkable
class Follows(Discovery, Protocol):
    """The ``discovery`` of a cluster that follows another."""

    @property
    def config(self) -> NodeConfig:
        """The settings of this machine's node of the followed cluster."""

    @property
    def peers(self) -> tuple[str, ...]:
        """This cluster's addresses on the machines that the followed cluster's ``peers`` lists."""


def log_state(config: NodeConfig, log: RaftLog | None) -> Log:
    """Return what the node's log, if it has one, and its folder say about its cluster."""
    if log is None:
        return _without_members(config)
    if not is_sole_member(log) and log.get_meta(ADDRESS) not in (None, b"", config.address.encode()):
        return Log.OTHER_ADDRESS
    if _awaits_other_founders(config, log):
        return Log.OTHER_FOUNDERS
    if was_removed(log):
        return Log.STOPPED
    return _membership(config, log)


def _membership(config: NodeConfig, log: RaftLog) -> Log:
    if is_sole_member(log):
        return Log.LAST if _had_others(config, log) else Log.ALONE
    if not log.members.index and not is_joining(log):
        return _without_members(config)
    founded = log.get_meta(FOUNDED_ALONE)
    return Log.GROWN if founded and founded == log.get_meta(CLUSTER) else Log.MEMBER


def _without_members(config: NodeConfig) -> Log:
    if is_unmounted(config):
        return Log.UNMOUNTED
    known = members_file.read(config.folder)
    return Log.LOST if known is not None and len(known.roles) > 1 else Log.EMPTY


def is_unmounted(config: NodeConfig) -> bool:
    """Return whether a machine that has finished a deploy has neither this database nor its folder."""
    release = installed_release()
    if release is None or not release["number"]:
        return False
    return not config.name.exists() and not config.folder.exists()


def _awaits_other_founders(config: NodeConfig, log: RaftLog) -> bool:
    if log.last_index > 1 or not log.members.index or not log.members.bootstrapping or config.discovery is not None:
        return False
    only_moved = is_sole_member(log) and config.peers == (config.address,)
    return not only_moved and log.members.voters != set(config.peers)


def _had_others(config: NodeConfig, log: RaftLog) -> bool:
    in_log = any(len(members.all) > 1 for members in log.members_since(log.first_index))
    return in_log or bool(log.get_meta(REPLACES)) or members_file.had_several(config.folder)


def settings_state(config: NodeConfig) -> Settings:
    """Return what the settings say about other nodes."""
    if isinstance(config.discovery, Follows):
        return _following(config.discovery.config)
    if config.join or config.discovery is not None:
        return Settings.JOIN
    if len(config.peers) > 1:
        return Settings.FOUNDERS
    return Settings.STANDALONE if config.closed else Settings.SOLE


def _following(first: NodeConfig) -> Settings:
    known = members_file.read(first.folder)
    if known is not None and known.several:
        is_own = known.was_sole_voter or known.voters == {first.address}
        return Settings.FOLLOWS_OWN if is_own else Settings.FOLLOWS_OTHER
    settings = settings_state(first)
    if settings is Settings.SOLE:
        return Settings.FOLLOWS_OWN
    return Settings.FOLLOWS_FOUNDERS if settings is Settings.FOUNDERS and known else Settings.FOLLOWS_OTHER


def named_peers(config: NodeConfig) -> frozenset[str]:
    """Return this cluster's addresses on the other machines in ``peers``."""
    peers = config.discovery.peers if isinstance(config.discovery, Follows) else config.peers
    return frozenset(peers) - {config.address}


def peers_state(config: NodeConfig, log: RaftLog, hello: Hello) -> Caller:
    """Return who has dialled this node, given the ``hello`` of a member of a running cluster."""
    cluster = log.get_meta(CLUSTER) or b""
    if not config.secret and hello.source not in log.members:
        return Caller.CERTIFICATE
    if hello.cluster == cluster:
        return Caller.SAME_CLUSTER
    return Caller.SUCCESSOR if hello.facts.get(REPLACES) == cluster.hex() else Caller.OTHER_CLUSTER
