"""The nodes' metrics for Prometheus. Needs prometheus_client (the extra "metrics").

The hosting process counts for all of a node's processes, and a scraped process asks it for the metrics. So any worker
may answer, and nothing needs to be summed. When another process takes over the node, the counters restart at 0, which
``rate()`` handles. ``raftsqlite_node_info`` names the hosting process.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Any, Literal

from django.core.exceptions import ImproperlyConfigured
from django.db import Error
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    InfoMetricFamily,
    Metric,
)
from prometheus_client.exposition import CONTENT_TYPE_LATEST
from prometheus_client.registry import Collector as BaseCollector

from .backend.migrating.watches import read_consumers
from .backend.nodes import aliases
from .core.node.status_types import MemberStatus, NodeFigures, NodeStatus
from .ops.backups.drill import last_drill
from .status import has_leader, node_figures, node_status, votes

__all__ = ["FIGURES", "PREFIX", "UP", "UP_HELP", "Collector", "Figure", "Sample", "Values", "exposition"]

PREFIX = "raftsqlite_"

Values = Iterable[tuple[tuple[str, ...], Any]]
"""Pairs of label values (without the alias) and a figure. A figure of None is left out."""


@dataclass(frozen=True, slots=True)
class Sample:
    """A node's status and metrics, and the consumers of its changes."""

    status: NodeStatus
    figures: NodeFigures
    change_followers: dict[str, dict[str, Any]] = field(default_factory=dict)

    def members(self, read: Callable[[MemberStatus], Any]) -> Values:
        """Return one figure of each member, labelled with the member's address."""
        return [((member["address"],), read(member)) for member in self.status["members"]]


@dataclass(frozen=True, slots=True)
class Figure:
    """One metric: its name without the prefix (and without ``_total`` or ``_info``), and how it is read.

    ``labels`` come after ``alias``, which each has.
    """

    kind: type[Metric]
    name: str
    help: str
    read: Callable[[Sample], Values]
    labels: tuple[str, ...] = ()

    @property
    def exposed(self) -> str:
        """Return the name that queries use."""
        suffix = {CounterMetricFamily: "_total", InfoMetricFamily: "_info"}.get(self.kind, "")
        return f"{PREFIX}{self.name}{suffix}"


def _gauge(name: str, text: str, read: Callable[[NodeStatus], float | None]) -> Figure:
    return Figure(GaugeMetricFamily, name, text, lambda seen: [((), read(seen.status))])


def _member_gauge(name: str, text: str, read: Callable[[MemberStatus], float | None]) -> Figure:
    return Figure(GaugeMetricFamily, name, text, lambda sample: sample.members(read), ("member",))


def _catch_up_gauge(name: str, text: str, key: Literal["size", "bytes", "seconds"]) -> Figure:
    return _member_gauge(name, text, lambda member: told[key] if (told := member.get("catching_up")) else None)


def _status_counter(name: str, text: str, read: Callable[[NodeStatus], int]) -> Figure:
    return Figure(CounterMetricFamily, name, text, lambda seen: [((), read(seen.status))])


def _counter(name: str, text: str, key: str | None = None) -> Figure:
    return Figure(CounterMetricFamily, name, text, lambda seen: [((), seen.figures["counters"][key or name])])


def _histogram(name: str, text: str, key: str) -> Figure:
    return Figure(HistogramMetricFamily, name, text, lambda seen: [((), seen.figures["histograms"][key])])


def _row_lock_waiters(sample: Sample) -> Values:
    waits = sample.status["row_waits"] if sample.status["role"] == "leader" else []
    return sorted(Counter({wait["waiter"]: (wait["table"],) for wait in waits}.values()).items())


def _info(seen: Sample) -> Values:
    status = seen.status
    info = {"node": status["node"], "name": status["name"], "pid": str(status["host"]["pid"])}
    return [((), {**info, "package": status["package"], "sqlite": status["sqlite"]})]


FIGURES: tuple[Figure, ...] = (
    Figure(InfoMetricFamily, "node", "The node, and the process that hosts it and keeps its counters.", _info),
    # The node and its cluster
    _gauge("leads", "1 while this node leads its cluster.", lambda s: s["role"] == "leader"),
    _gauge(
        "has_leader",
        "1 while this node reaches a leader (itself included), otherwise 0: then it cannot write.",
        has_leader,
    ),
    _gauge(
        "failed",
        "1 after this node stopped itself, for example because its disk failed.",
        lambda s: s["role"] == "failed",
    ),
    _gauge(
        "suspect",
        "1 while the content of this node is suspect: it serves neither reads nor writes.",
        lambda s: s["suspect"] is not None,
    ),
    _gauge(
        "stuck",
        "1 while this node cannot apply the next log entry: it votes, serves local reads, and refuses writes.",
        lambda s: s["stuck"] is not None,
    ),
    _gauge("ready", "1 once this node has caught up with its cluster after its start.", lambda s: s["ready"]),
    _gauge("term", "The Raft term.", lambda s: s["term"]),
    _gauge("commit_index", "The newest log entry that this node knows to be committed.", lambda s: s["commit_index"]),
    _gauge("applied_index", "The newest log entry that this node has applied.", lambda s: s["applied_index"]),
    _gauge(
        "lag_entries",
        "Committed log entries that this node has not applied yet.",
        lambda s: max(s["commit_index"] - s["applied_index"], 0),
    ),
    _gauge(
        "version",
        "Transactions that the cluster has committed in this lineage; the same on all nodes that are up to date.",
        lambda s: s["version"],
    ),
    _counter("elections", "Elections in which this node was a candidate."),
    _counter("leader_changes", "Leader changes that this node has seen, including the first leader."),
    # Members
    _gauge("members", "Members of the cluster.", lambda s: len(s["members"])),
    _gauge(
        "voters", "Members that count towards the majority.", lambda s: sum(votes(member) for member in s["members"])
    ),
    _gauge(
        "voters_reachable",
        "Voters that this node is connected to, including itself if it is a voter.",
        lambda s: sum(votes(member) and member["reachable"] for member in s["members"]),
    ),
    _member_gauge(
        "member_reachable",
        "1 while this node is connected to the member (or is that member).",
        lambda m: m["reachable"],
    ),
    _member_gauge(
        "member_lag_entries",
        "Committed log entries that the member has not applied yet, as far as this node knows.",
        lambda m: m["lag"],
    ),
    _catch_up_gauge("member_copy_bytes", "Size of the copy of the database that the member is receiving.", "size"),
    _catch_up_gauge("member_copy_received_bytes", "How much of that copy the member has.", "bytes"),
    _catch_up_gauge(
        "member_catch_up_seconds", "How long the member still needs for its copy, or for the log.", "seconds"
    ),
    _member_gauge(
        "member_round_trip_seconds",
        "Time from this node to the member and back, smoothed.",
        lambda m: m["round_trip"],
    ),
    _member_gauge(
        "member_clock_offset_seconds",
        "How far the member's clock is ahead of this node's (negative: behind).",
        lambda m: m["clock_offset"],
    ),
    # Writes
    Figure(
        CounterMetricFamily,
        "writes",
        "Writes (autocommit statements and COMMITs) of this node's processes, by how they ended: done, error, "
        "conflict, locked, unavailable, unknown.",
        lambda seen: (((end,), count) for end, count in seen.figures["writes"].items()),
        ("end",),
    ),
    _histogram(
        "commit_seconds",
        "Time from when the node receives a write until it is committed and applied here, for successful writes.",
        "commit",
    ),
    _histogram(
        "lease_wait_seconds",
        "How long a transaction waited for the write lock, whether it got it or gave up.",
        "lease_wait",
    ),
    _histogram(
        "lease_held_seconds",
        "How long a transaction held the write lock, until its COMMIT was sent or it was rolled back.",
        "lease_held",
    ),
    _histogram(
        "read_barrier_seconds",
        'How long a read barrier took: reads("leader"), and the other levels where they had to ask.',
        "read_barrier",
    ),
    Figure(
        CounterMetricFamily,
        "current_reads",
        'Reads at the level "current" in this node\'s processes, by what answered them: lease, leader.',
        lambda seen: (((by,), seen.figures["counters"][f"current_by_{by}"]) for by in ("lease", "leader")),
        ("by",),
    ),
    _histogram(
        "read_lease_wait_seconds",
        "How long this leader delayed a commit for holders of read leases, after a majority had the entry.",
        "read_lease_wait",
    ),
    _counter("aborted_writes", "Writes, of any node, that were aborted because no member could apply them."),
    _counter("rebases", "How often a transaction had to be replayed on the newest state."),
    _counter("conflicts", "Transactions that ended with TransactionConflict."),
    _counter(
        "dropped_writes",
        "Background writes that were dropped because the cluster did not accept them in time.",
        "dropped",
    ),
    _gauge(
        "waiting",
        "Writes and transactions that are waiting for other writers on this node; on the leader, also those of other "
        "nodes.",
        lambda s: s["waiting"],
    ),
    Figure(
        GaugeMetricFamily,
        "row_lock_waiters",
        "Transactions of the whole cluster that wait for a row lock in a table. Only the leader reports them.",
        _row_lock_waiters,
        ("table",),
    ),
    # Log and apply
    _histogram("batch_transactions", "Transactions in one log entry, as this node applied them.", "batch"),
    _histogram("batch_bytes", "Size of one log entry, as this node applied it.", "batch_bytes"),
    _histogram("fsync_seconds", "How long an fsync of the Raft log took.", "fsync"),
    _histogram("apply_seconds", "How long it took to apply one log entry to the database file.", "apply"),
    _gauge(
        "applying_seconds",
        "How long the current entry has been running, if that is over 0.25 s; otherwise 0.",
        lambda s: s["applying"]["seconds"] if s["applying"] else 0.0,
    ),
    # Files
    _gauge("log_entries", "Entries in the Raft log.", lambda s: s["log"]["entries"]),
    _gauge("log_bytes", "Size of the Raft log's entries.", lambda s: s["log"]["bytes"]),
    _gauge("wal_bytes", "Size of the database's -wal file.", lambda s: s["wal_bytes"]),
    _member_gauge(
        "member_database_bytes", "Size of the member's database file.", lambda m: m["space"].get("database")
    ),
    _member_gauge(
        "member_disk_free_bytes",
        "Free space on the disk of the member's database file.",
        lambda m: m["space"].get("free"),
    ),
    _member_gauge(
        "member_room_bytes",
        "Disk space left for the member's database. Writes are refused unless a majority of voters has enough.",
        lambda m: m["space"].get("room"),
    ),
    _gauge(
        "oldest_snapshot_seconds",
        "Age of the oldest state that the hosting process still reads, which keeps the -wal file from shrinking.",
        lambda s: s["oldest_snapshot"] or 0.0,
    ),
    _status_counter(
        "snapshot_sent_bytes",
        "Bytes of snapshots that this node sent to members that were too far behind to catch up from the log.",
        lambda s: s["snapshots"]["sent_bytes"],
    ),
    _status_counter(
        "snapshot_received_bytes",
        "Bytes of snapshots that this node received.",
        lambda s: s["snapshots"]["received_bytes"],
    ),
    _gauge(
        "last_backup_timestamp_seconds",
        "Unix time of the last backup that the members know of.",
        lambda s: s["last_backup"]["time"] if s["last_backup"] else None,
    ),
    _gauge(
        "certificate_expiry_timestamp_seconds",
        "Unix time at which the certificate that this node uses expires.",
        lambda s: certificate["expires"] if (certificate := s.get("certificate")) else None,
    ),
    _gauge(
        "drill_passed_timestamp_seconds",
        "Unix time of the last `raft drill` that passed on this machine.",
        lambda s: last_drill(s["name"], passed=True),
    ),
    _gauge(
        "drill_failed_timestamp_seconds",
        "Unix time of the last `raft drill` that failed on this machine.",
        lambda s: last_drill(s["name"], passed=False),
    ),
    _gauge(
        "archive_behind_entries",
        "Committed log entries that are not archived yet.",
        lambda s: s["archive"]["behind"] if s["archive"] else None,
    ),
    _gauge(
        "archive_gap",
        "1 if the archive lacks log entries, so that you need to take a backup.",
        lambda s: None if s["archive"] is None else s["archive"]["gap"] is not None,
    ),
    _gauge(
        "archive_failing",
        "1 while the log cannot be archived, for example because the storage fails.",
        lambda s: None if s["archive"] is None else s["archive"]["problem"] is not None,
    ),
    # The change feed
    Figure(
        GaugeMetricFamily,
        "change_follower_lag",
        "Changes of watched tables that a consumer has not passed yet. Beyond 100,000, it has to reload.",
        lambda seen: [((name,), each["lag"]) for name, each in seen.change_followers.items()],
        ("follower",),
    ),
    # The cache
    _counter("cache_hits", "Values that GroupCache found in this database; a process reports every 100 hits."),
    _counter("cache_misses", "Values that GroupCache did not find; a process reports every 100 misses."),
    # Processes
    _gauge(
        "attached_processes",
        "Processes of this machine that use the node besides the one that hosts it.",
        lambda s: len(s["host"].get("attached") or ()),
    ),
    _gauge("origins", "Writing processes that the cluster tracks, on all nodes.", lambda s: s["origins"]),
    _gauge(
        "outcomes",
        "Outcomes of writes that are kept until the writing process has received them.",
        lambda s: s["outcomes"],
    ),
)

UP = f"{PREFIX}up"
UP_HELP = "1 if the node answered this scrape; otherwise 0, and the other metrics are missing."


class Collector(BaseCollector):
    """Collects the metrics of all aliases. Register it with ``prometheus_client.REGISTRY.register(Collector())``."""

    def collect(self) -> Iterator[Metric]:
        """Ask all nodes; called by prometheus_client."""
        seen: dict[str, Sample] = {}
        up = GaugeMetricFamily(UP, UP_HELP, labels=["alias"])
        for alias in aliases():
            with suppress(Error, ImproperlyConfigured):
                status = node_status(alias)
                seen[alias] = Sample(status, node_figures(alias), read_consumers(alias, status))
            up.add_metric([alias], int(alias in seen))
        yield up
        for figure in FIGURES:
            kind: Any = figure.kind
            family = kind(PREFIX + figure.name, figure.help, labels=["alias", *figure.labels])
            for alias, node in seen.items():
                for labels, value in figure.read(node):
                    if value is not None:
                        _add(family, [alias, *labels], value)
            yield family

    def describe(self) -> list[Metric]:
        """Return nothing, so that registering this collector does not ask the nodes."""
        return []


def _add(family: Any, labels: list[str], value: Any) -> None:
    if not isinstance(family, HistogramMetricFamily):
        family.add_metric(labels, value)
        return
    buckets = list(zip([*map(str, value["bounds"]), "+Inf"], accumulate(value["counts"]), strict=True))
    family.add_metric(labels, buckets, value["sum"])


def exposition() -> tuple[bytes, str]:
    """Return all metrics in Prometheus's text format, and its content type."""
    registry = CollectorRegistry()
    registry.register(Collector())
    return generate_latest(registry), CONTENT_TYPE_LATEST
