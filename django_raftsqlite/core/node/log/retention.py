"""The coordination of log truncation and of snapshots for members that need truncated entries."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import apsw

from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...sqlite.errors import UNKNOWN_SYNTAX, NodeFault
from ...sqlite.file.copying import Copied, copy_database, inspect_copy
from ..api import NodeConfig
from ..apply.applier import Applier
from ..cluster.leader import Leader
from ..cluster.member_reports import MemberReports
from ..integrity.suspect import FileHealth
from ..interfaces import NodePart, Tick
from ..messages.members import SnapshotMessage
from ..threads import Stopped, Worker
from .archive import Archiver
from .compaction import Compaction, Hold
from .snapshot_source import SnapshotSource
from .snapshot_target import SnapshotTarget
from .suspect_comparison import SuspectComparison

logger = logging.getLogger("django_raftsqlite.node")


@dataclass(eq=False, repr=False)
class Maintenance(NodePart):
    """The part of a node that truncates the log, and sends and receives snapshots. A worker thread does the disk I/O.

    While the database file is suspect, the log is not truncated and no copy is made. Entries that ``archiver`` has
    yet to archive are kept. ``distrust(reason)`` makes the node suspect. ``on_installed(resync)`` is called once a
    copy has replaced the content; ``resync`` means that the old file could not be trusted.

    Loop thread, except for :meth:`start`, :meth:`stop` and :meth:`close`.
    """

    prefix = "node.snapshot_"

    config: NodeConfig
    driver: RaftDriver
    member_reports: MemberReports
    applier: Applier
    leader: Leader
    file_health: FileHealth
    archiver: Archiver | None
    distrust: Callable[[str], None]
    on_installed: Callable[[bool], None]

    def __post_init__(self) -> None:
        config = self.config
        driver = self.driver
        applier = self.applier
        self._broken = False
        self.worker = worker = Worker(f"raftsqlite-maintenance {config.name.name}", driver)
        self.compaction = Compaction(
            driver,
            entries=config.log_entries,
            size=config.log_bytes,
            worker=worker,
            applier=applier,
            held=self.held,
        )
        self._source = SnapshotSource(
            config.folder,
            rate=config.snapshot_rate,
            worker=worker,
            driver=driver,
            applier=applier,
            leader=self.leader,
            make_copy=self.make_copy,
        )
        self._target = SnapshotTarget(
            config.folder,
            mode=config.mode,
            layout=applier.layout,
            worker=worker,
            driver=driver,
            installer=self,
            distrust=self.distrust,
        )
        self.comparison = SuspectComparison(config, driver, applier, self.file_health, worker, installer=self)

    def start(self) -> None:
        """Start the worker thread."""
        self.worker.start()

    def stop(self) -> None:
        """End the worker thread. Call from a thread other than the loop thread.

        The loop must still be running, because the loop closes the files that the worker has opened.
        """
        self.worker.close()

    def close(self) -> None:
        """Close all files, after the loop has ended."""
        self._source.close()
        self._target.close()

    def tick(self, tick: Tick) -> None:
        """Advance truncation and snapshots. Raises only MemoryError: consensus must not depend on this work."""
        if self._broken:
            return
        try:
            self._tick(tick.view)
        except MemoryError:
            raise  # the node is then reopened
        except Exception:
            self._broken = True
            logger.exception("the Raft log is no longer being truncated, and no copies of the database are sent")

    def _tick(self, view: RaftView) -> None:
        if self.file_health.suspect is None:
            self.compaction.tick(view)
            self._source.tick(view, self.member_reports.recent())
        else:
            self._source.drop()
        self._target.tick(view)
        self.comparison.tick(view, self.member_reports.recent())

    def on_message(self, peer: str, message: SnapshotMessage) -> None:
        match message["type"]:
            case "node.snapshot_offer":
                self._target.on_offer(peer, message, self.driver.view)
            case "node.snapshot_want":
                self._source.on_want(peer, message)
            case "node.snapshot_part":
                self._target.on_part(peer, message)
            case "node.snapshot_gone":
                self._target.on_gone(peer, message)

    @property
    def waits(self) -> bool:
        """Whether the sending of a snapshot continues only with the next tick."""
        return self._source.throttled

    @property
    def receiving(self) -> dict[str, Any] | None:
        """The status of the snapshot that this node is receiving, or None."""
        return self._target.status()

    def status(self, view: RaftView) -> dict[str, Any]:
        """Return the "log" and "snapshots" parts of the node's status."""
        ago = self.compaction.synced_ago
        return {
            "log": {
                "first_index": view.first_index,
                "entries": max(view.last_index - view.first_index + 1, 0),
                "bytes": self.driver.log_bytes,
                "synced_index": self.compaction.synced,
                "synced_ago": None if ago is None else round(ago, 3),
            },
            "snapshots": {
                "behind": sorted(view.behind),
                "sending": self._source.status(),
                "receiving": self._target.status(),
                "sent_bytes": self._source.sent_bytes,
                "received_bytes": self._target.received_bytes,
                "problem": self._source.problem or self._target.problem,
            },
        }

    def held(self) -> list[Hold]:
        """Return a Hold for each range of log entries that should not be truncated yet.

        These are the entries that are not archived, that a healthy member has not applied, or that a member will need
        after installing a snapshot.
        """
        held = [self._source.needed] if self._source.needed is not None else []
        if self.archiver is not None:
            held.append(self.archiver.hold(self.driver.view))
        for report in self.member_reports.recent().values():
            receiving = report.get("receiving")
            if receiving is not None:
                held.append(Hold(int(receiving["index"]), int(receiving["size"])))
            elif report.get("failed") is None and report.get("suspect") is None:
                held.append(Hold(int(report["applied"])))
        return held

    def make_copy(self, path: Path, go_on: Callable[[], object]) -> Copied:
        """Copy the database for other members. ``go_on`` may raise to cancel the copy. Worker thread."""
        resyncs = self.applier.guard.resyncs
        copied = copy_database(self.config.name, path, self.config.mode, go_on)
        self.applier.guard.confirm(go_on, resyncs=resyncs)
        return copied

    @property
    def useful_from(self) -> int:
        """The lowest log index that a snapshot must have reached for this node to install it."""
        return max(self.driver.installable_from, self.file_health.min_index)

    def install(
        self, copy: Path, index: int, term: int, members: bytes, done: Callable[[Exception | None], None]
    ) -> None:
        """Replace the database file's content by a received copy.

        ``done`` is called with None on success, or else with the error. The error is Stopped if the copy is no longer
        needed.
        """
        resync = self.driver.halted
        try:
            found = inspect_copy(copy)
        except apsw.Error as error:
            newer = UNKNOWN_SYNTAX in str(error)  # the copy has passed its checksum
            done(NodeFault(f"upgrade apsw on this member, whose SQLite cannot read it: {error}") if newer else error)
            return
        if (found.index, found.term) != (index, term):
            done(NodeFault(f"the copy is at log index {found.index}, term {found.term}, not at {index}, term {term}"))
            return
        if index < self.file_health.min_index or not self.driver.begin_install(index, term, members):
            done(Stopped())
            return

        def finished(error: Exception | None) -> None:
            if error is None:
                self.driver.installed(index, term)
                self._target.layout = self.applier.layout
                self.on_installed(resync)
            else:
                self.driver.install_failed()
            done(error)

        self.applier.installer.install(copy, index, lambda error: self.driver.call(finished, error), resync=resync)
