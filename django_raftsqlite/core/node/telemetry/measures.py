"""The measurements that a hosted node reports, and the events that the node emits for the application.

The measurements include the time of the cluster's last backup.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable
from datetime import datetime
from pathlib import Path
from typing import Any

import apsw

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.members import Members, Role
from ...version import __version__
from ..api import NodeConfig
from ..events import Events, LeaderChanged, MemberChanged, NodeReady
from ..messages.members import MemberReport
from ..status_types import BackupStatus, NodeMeasures
from .clocks import Clocks
from .metrics import Metrics, Recent
from .releases import installed_release

logger = logging.getLogger("django_raftsqlite.node")

DISK_CHECK_INTERVAL_SECONDS = 5.0
"""The time for which the content of ``last-backup.json`` is cached, since the loop thread reads that file."""
RELEASE_CACHE_SECONDS = 0.4

LAST_BACKUP = "last-backup.json"
"""The file in the node's folder in which a backup records its manifest and destination."""

_CHANGES = {Role.VOTER: "promoted", Role.LEARNER: "learner", Role.NEWCOMER: "readmitted"}


def read_last_backup(folder: Path) -> BackupStatus | None:
    """Return the last backup that this node took, or None if the record is missing or unreadable."""
    try:
        record = json.loads((folder / LAST_BACKUP).read_text())
        return {
            "time": datetime.fromisoformat(record["time"]).timestamp(),
            "index": int(record["index"]),
            "place": str(record["place"]),
            "file": str(record["file"]),
        }
    except (OSError, ValueError, KeyError, TypeError):
        return None


def last_backed_up(folder: Path) -> str | None:
    """Return the hexadecimal id of the database that this node last backed up."""
    try:
        database = json.loads((folder / LAST_BACKUP).read_text())["database"]
        return database if isinstance(database, str) else None
    except (OSError, ValueError, KeyError, TypeError):
        return None


class LastBackup:
    """A cache of this node's record of the last backup, read at most every DISK_CHECK_INTERVAL_SECONDS.

    The nodes report their records to each other, so that every node can show the newest backup. The value is only
    informational.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._next = 0.0
        self._known: BackupStatus | None = None

    def __call__(self) -> BackupStatus | None:
        """Return this node's last backup, as :func:`read_last_backup` does, but from the cache."""
        now = monotonic()
        if now >= self._next:
            self._next = now + DISK_CHECK_INTERVAL_SECONDS
            self._known = read_last_backup(self._folder)
        return self._known


def newest(known: Iterable[BackupStatus | None]) -> BackupStatus | None:
    """Return the newest of the given backups, or None if there is none."""
    backups = [each for each in known if isinstance(each, dict)]
    return max(backups, key=lambda each: float(each["time"]), default=None)


class Measures:
    """The metrics that a node's components collect, for the status. The node bases no decision on them.

    The components write to ``metrics`` and ``clocks``. All methods except :meth:`to_builtins` belong to the loop
    thread.
    """

    def __init__(self, config: NodeConfig, events: Events) -> None:
        self._events = events
        self._address = config.address
        self._backup = LastBackup(config.folder)
        self._release = installed_release()
        self._release_read = monotonic()
        self._view: RaftView | None = None
        self._leader: str | None = None
        self._led: tuple[str, int] | None = None  # the latest known leader and term
        self._since = monotonic()
        self._ready = False
        self.metrics = Metrics()
        self.clocks = Clocks()
        self.recent = Recent(self.metrics.commit)

    def on_view(self, view: RaftView) -> None:
        """Handle a change of the Raft state: count elections, and emit an event when there is a new leader."""
        before, self._view = self._view, view
        if view.role in {"candidate", "leader"} and (before is None or view.term != before.term):
            self.metrics.elections += 1
        if view.leader != self._leader:
            self._since = monotonic()
            self._leader = view.leader
        if view.leader is None or self._led == (view.leader, view.term):
            return
        previous, self._led = self._led, (view.leader, view.term)
        if previous is not None and previous[0] == view.leader:
            return  # elected again
        self.metrics.leader_changes += 1
        former = None if previous is None else previous[0]
        logger.info(
            "node %s follows the leader %s in term %d",
            self._address,
            view.leader,
            view.term,
            extra={
                "raft_event": "leader_changed",
                "raft_node": self._address,
                "raft_member": view.leader,
                "raft_term": view.term,
            },
        )
        self._events.emit(LeaderChanged(self._address, view.leader, former, view.term))

    def tick(self, version: int, caught_up_at: int | None) -> None:
        """Update the time series of metrics, and emit an event once the starting node has caught up."""
        self.recent.tick(version)
        if not self._ready and caught_up_at is not None and self._leader is not None:
            self._ready = True
            logger.info(
                "node %s has caught up with its cluster at log index %d",
                self._address,
                caught_up_at,
                extra={"raft_event": "node_ready", "raft_node": self._address, "raft_index": caught_up_at},
            )
            self._events.emit(NodeReady(self._address, self._leader, caught_up_at))

    def on_members(self, before: Members | None, members: Members) -> None:
        """Emit events for the application about the differences between the members ``before`` and ``members``."""
        if before is None or not before.index:
            return
        for address in sorted(before.by_address.keys() | members.by_address.keys()):
            was = before.get(address)
            now = members.get(address)
            if was is None or now is None or was.role is not now.role:
                change = "added" if was is None else "removed" if now is None else _CHANGES[now.role]
                logger.info(
                    "node %s: member %s: %s",
                    self._address,
                    address,
                    change,
                    extra={
                        "raft_event": f"member_{change}",
                        "raft_node": self._address,
                        "raft_member": address,
                        "raft_index": members.index,
                    },
                )
                self._events.emit(MemberChanged(self._address, address, change, members.index))

    def progress(self) -> MemberReport:
        """Return the last backup and the software versions, for this node's report to the other members."""
        if monotonic() - self._release_read > RELEASE_CACHE_SECONDS:
            self._release = installed_release()
            self._release_read = monotonic()
        return {
            "backup": self._backup(),
            "release": self._release,
            "package": __version__,
            "sqlite": apsw.sqlite_lib_version(),
        }

    def status(self, reports: Iterable[MemberReport]) -> NodeMeasures:
        """Return the measurements for the node's status. ``reports`` are the other members' reports."""
        seconds = round(monotonic() - self._since, 3)
        return {
            "ready": self._ready,
            "last_backup": newest([self._backup(), *(each.get("backup") for each in reports)]),
            "leader_since": None if self._leader is None else seconds,
            "package": __version__,
            "sqlite": apsw.sqlite_lib_version(),
        }

    def to_builtins(self) -> dict[str, Any]:
        """Return the node's counters, histograms and time series as built-in types. Any thread may call this."""
        return {**self.metrics.to_builtins(), "recent": self.recent.to_builtins()}
