"""The state of the node that serves an alias: its status and metrics, and whether it is ready to serve.

Pages and probes of the application, load balancers, orchestrators and health checks ask here.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Literal, cast

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, Error, connections

from .backend.configuration import configure
from .backend.configuration.following import followed_by
from .backend.nodes import node_of
from .core.exceptions import OperationalError
from .core.node.status_types import MemberStatus, NodeFigures, NodeStatus

__all__ = [
    "Demands",
    "Obstacle",
    "awaits_founders",
    "has_begun",
    "has_leader",
    "node_figures",
    "node_status",
    "obstacles",
    "votes",
    "why_not_ready",
]

Obstacle = Literal[
    "failed", "suspect", "stuck", "no leader", "catching up", "lagging", "joining", "slow reads", "other results"
]
"""A reason why a node may not count as ready."""
SAMPLE_TIMEOUT_SECONDS = 1.0


def node_status(using: str = DEFAULT_DB_ALIAS) -> NodeStatus:
    """Return what ``manage.py raft status --format json`` prints, as plain types. Opens the node if necessary.

    Raises ValueError for an alias of another backend, ImproperlyConfigured, or django.db.OperationalError.
    """
    node = node_of(using)
    with connections[using].wrap_database_errors:
        return node.status()


def node_figures(using: str = DEFAULT_DB_ALIAS) -> NodeFigures:
    """Return what the node has counted and measured, for all of its processes, as plain types.

    ``counters``, ``writes`` (by how they ended), ``histograms`` and ``recent`` (the last ten minutes). Opens the node
    if necessary; raises as :func:`node_status`.
    """
    node = node_of(using)
    with connections[using].wrap_database_errors:
        return cast("NodeFigures", node.figures())


def has_leader(status: NodeStatus) -> bool:
    """Return whether the node knows a leader and reaches it."""
    return status.get("leader") is not None and bool(status.get("leader_reachable", True))


def has_begun(status: NodeStatus) -> bool:
    """Return whether the node has any entry of a leader. Until then, its cluster may not exist yet."""
    return status.get("last_index", status["commit_index"]) > 1


def awaits_founders(alias: str, status: NodeStatus) -> bool:
    """Return whether this is a follower that waits for the other machines to run it for the first time.

    It does not count for readiness, or the rolling deploy that adds it would stop at its first machine.
    """
    bootstrapping = not has_begun(status) and not status.get("waiting_to_join") and status["role"] != "failed"
    return bootstrapping and followed_by(alias) is not None


def votes(member: MemberStatus) -> bool:
    """Return whether a member counts for majorities."""
    return member["role"] not in {"learner", "newcomer"}


@dataclass(frozen=True, slots=True)
class Demands:
    """Conditions for a node to count as ready, besides that it answers, is healthy, and has caught up with its
    cluster since its start.

    ``leader``
        It reaches a leader, so that it can write, and its current reads are not much slower than the other members'.
    ``max_lag``
        It reaches a leader, and has applied all but this many of the committed log entries.
    ``sync``
        It applies everything that is committed anywhere at this moment (a read barrier), within ``timeout`` seconds;
        None: within the alias's own ``timeout``.
    ``joined``
        It has its final role in the cluster, so that another machine may be stopped.
    ``only_reads``
        It may be stuck if all members are stuck at the same entry, as on full disks, since it then serves reads.
    """

    leader: bool = False
    max_lag: int | None = None
    sync: bool = False
    timeout: float | None = None
    joined: bool = False
    only_reads: bool = False


def why_not_ready(using: str, demands: Demands) -> str | None:
    """Return why the node of an alias does not meet the demands, or None if it does.

    The reason is a few words that are safe to show to anyone. Raises ValueError for an alias of another backend.
    """
    try:
        node = node_of(using)
        with connections[using].wrap_database_errors:
            status = node.status()
            if awaits_founders(using, status):
                return None
            why = next(iter(obstacles(status, demands)), None)
            if why == "slow reads":  # Without visitors, only the probes' reads can show that the node has recovered.
                with suppress(OperationalError):
                    node.backend().leasing_barrier(timeout=SAMPLE_TIMEOUT_SECONDS)
            if why is None and demands.sync:
                timeout = demands.timeout or configure(using, connections[using].settings_dict).node.timeout
                node.read_barrier(timeout=timeout)
            return why
    except ImproperlyConfigured:
        return "its settings are wrong"
    except Error:
        return "not synchronized" if demands.sync else "no answer"


def obstacles(status: NodeStatus, demands: Demands) -> list[Obstacle]:
    """Return all that keeps a node with this status from meeting the demands, the gravest first.

    Every probe of readiness uses this rule. The read barrier of ``demands.sync`` is left to the caller.
    """
    needs_leader = demands.leader or demands.max_lag is not None or demands.sync
    # A follower's own commit index ends with its log, however far ahead the others are.
    committed = max([status["commit_index"], *(each["applied"] or 0 for each in status.get("members", ()))])
    places = {(bool(each.get("stuck")), each["applied"]) for each in status.get("members", ())}
    still_reads = demands.only_reads and places == {(True, status["applied_index"])}
    found: dict[Obstacle, bool] = {
        "failed": status["role"] == "failed",
        "suspect": status.get("suspect") is not None,
        "stuck": status.get("stuck") is not None and not still_reads,
        "other results": "sqlite_move" in status and status["sqlite_move"]["keeps_differing"],
        "no leader": needs_leader and not has_leader(status),
        "catching up": not status.get("ready"),
        "lagging": demands.max_lag is not None and committed - status["applied_index"] > demands.max_lag,
        "joining": demands.joined and status["role"] in {"joining", "newcomer"},
        "slow reads": demands.leader and status.get("slow_reads", False),
    }
    return [obstacle for obstacle, present in found.items() if present]
