"""The handling of a suspect database file: marking the file, notifying observers, and recording the repair.

:class:`SuspectMarker` is stored on disk, for all processes of the node and for the next start. :class:`FileHealth`
makes the decisions, in the hosting process.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from ...common import files, old_files
from ...common.clock import monotonic
from ...exceptions import Unavailable
from ..api import NodeConfig
from ..events import Events

logger = logging.getLogger("django_raftsqlite.node")

NAME = "suspect.json"
CHECK_SECONDS = 0.005
"""The seconds for which a process trusts its last look at the marker, and so may miss a change of it."""

RESYNCS = 3
"""The most times within RESYNCS_WITHIN_SECONDS that a suspect node replaces its database with a healthy copy.

If the content keeps diverging, the cause persists, and further copies would not help.
"""
RESYNCS_WITHIN_SECONDS = 3600.0


@dataclass(frozen=True, slots=True)
class Difference:
    """The event (see :mod:`..events`) that a node's content differs, or may differ, from the result of the log.

    ``member`` is the address of the node that differs, and ``node`` the address of the reporting node. If ``suspect``
    is true, the member stops serving and leading. Otherwise there is no way to know which of the two nodes is wrong,
    and both continue. ``index`` is the log index at which a comparison found the difference, if any.
    """

    node: str
    member: str
    reason: str
    suspect: bool
    index: int | None = None


class SuspectMarker:
    """The file ``suspect.json`` in the node's folder, which says whether the database may be read.

    The hosting process writes the marker, and every process of the node checks the marker. ``reason`` says why
    reading is forbidden: the content is suspect or, if ``removed`` is true, has not been updated since the node left
    the cluster.

    :meth:`permit` is cheap enough to call for every read, because the file is checked at most once in
    ``check_interval`` seconds, and after :meth:`recheck`. Thread-safe.
    """

    def __init__(self, folder: Path, *, check_interval: float = CHECK_SECONDS) -> None:
        self._check_interval = check_interval
        self._next = 0.0
        self._path = folder / NAME
        self._text = str(self._path)
        self._seen: tuple[int, int, int] | None = None
        self.reason: str | None = None
        self.removed = False
        self.generation = 0
        self.applied = 0
        self.digest: str | None = None
        self._reload()

    def permit(self) -> int:
        """Check that the database may be read, and raise Unavailable if it is suspect or the node was removed.

        Return the generation, a counter that grows each time reads are allowed anew. A changed generation tells the
        caller that the database file may have been replaced.
        """
        now = monotonic()
        if now >= self._next:
            self._next = now + self._check_interval
            self._reload_if_changed()
        if self.reason is not None:
            raise gone(self.reason) if self.removed else unavailable(self.reason)
        return self.generation

    @property
    def suspect(self) -> str | None:
        """The reason why the database's content is suspect, or None."""
        return None if self.removed else self.reason

    def recheck(self) -> None:
        """Make the next :meth:`permit` look at the marker file on disk, instead of using the cached result."""
        self._next = 0.0

    def set(self, reason: str | None, applied: int = 0, *, removed: bool = False, digest: str | None = None) -> None:
        """Durably record ``reason`` as the reason why the database must not be read. Raises OSError.

        Pass None to allow reads again, once a healthy file has replaced the suspect one. ``applied`` is the log index
        up to which readers may have seen the suspect file, and ``digest`` is that of its last trusted state.
        """
        self._reload_if_changed()
        generation = self.generation + (reason is None)
        content = {"reason": reason, "generation": generation, "applied": applied, "time": time.time()}
        if removed:
            content["removed"] = True
        files.put(self._path, json.dumps(content | {"digest": digest}), durable=True)
        files.sync(self._path.parent)
        self._reload()

    def _reload_if_changed(self) -> None:
        try:
            status = os.stat(self._text)  # noqa: PTH116 - quicker
        except FileNotFoundError:
            if self._seen is not None:
                self._reload()
        else:
            if self._seen != (status.st_ino, status.st_mtime_ns, status.st_size):
                self._reload()

    def _reload(self) -> None:
        try:
            with self._path.open() as file:
                status = os.fstat(file.fileno())
                content = old_files.upgrade_suspect_marker(json.load(file))
        except FileNotFoundError:
            self._seen = None
            self.reason = None
            self.removed = False
            return
        generation = int(content["generation"])
        self.reason = content["reason"]
        self.generation = generation
        self.removed = bool(content["removed"])
        applied = int(content["applied"])
        self.digest = content["digest"]
        self.applied = applied
        self._seen = status.st_ino, status.st_mtime_ns, status.st_size


def unavailable(reason: str) -> Unavailable:
    """Return the error for reads and writes on a suspect node."""
    return Unavailable(
        "this node is suspect, so it serves neither reads nor writes until it has copied the database from a healthy "
        f"member: {reason}",
        "suspect",
    )


def gone(reason: str) -> Unavailable:
    """Return the error for reads and writes on a node that has been removed from the cluster."""
    return Unavailable(
        f"this node serves neither reads nor writes, because it is not a member of a cluster: {reason}", "failed"
    )


class FileHealthHost(Protocol):
    """What :class:`FileHealth` asks of the hosted node, on any thread. No method waits for a thread."""

    def alone(self) -> bool:
        """Return whether there is no other member."""

    def fail(self, reason: str) -> None:
        """Stop the hosted node."""

    def stop_applying(self) -> None:
        """Stop applying the log once the current entry is finished."""

    def on_suspect(self, reason: str) -> None:
        """Refuse requests and hand leadership over, because the database file has been marked as untrustworthy."""


class FileHealth:
    """The hosting process's record of whether the database file is suspect. Only :meth:`restored` ends a suspicion.

    ``suspect`` is the reason, or None while the file is healthy. ``min_index`` is the lowest log index that a
    replacement copy must have, so that no reader sees an older state afterwards.

    Any thread may report a suspicion, and only the first report takes effect. The node then stops applying entries,
    writes the :class:`SuspectMarker` so that all of the node's processes stop reading, and notifies the host and the
    observers. The node fails instead if there is no other member to copy from, or if the marker cannot be written.
    """

    def __init__(self, config: NodeConfig, host: FileHealthHost, events: Events) -> None:
        self._host = host
        self._events = events
        self._config = config
        self.mark = SuspectMarker(config.folder)
        self._mutex = threading.Lock()
        self._resynced: list[float] = []
        self.suspect: str | None = None
        self.min_index = self.mark.applied if self.mark.suspect is not None else 0

    def belongs(self, removed: str | None) -> None:
        """Forbid reads if this node was removed from the cluster, or allow reads again once it is a member again.

        ``removed`` is the reason for the removal, or None for a member. A removed node's content becomes outdated.
        """
        if removed is not None:
            self.mark.set(removed, removed=True)
        elif self.mark.removed:
            self.mark.set(None)

    def distrust(self, reason: str, index: int | None = None, *, applied: int = 0, digest: bytes = b"") -> None:
        """Mark the database file as suspect, because it may not contain what the log's entries produced. Any thread.

        ``index`` is the log entry at which the difference was found. ``applied`` is the last index that this process
        has applied, or 0 if unknown. A replacement copy must be at least that new. ``digest`` is the database's
        digest at that index.
        """
        config = self._config
        if self._host.alone():
            self._host.fail(reason)
            return
        with self._mutex:
            if self.suspect is not None:
                return
            self.suspect = reason
            self.min_index = max(self.min_index, applied)
        self._host.stop_applying()
        try:
            self.mark.set(reason, self.min_index, digest=self.mark.digest if self.mark.suspect else digest.hex())
        except OSError as error:
            self._host.fail(f"this node is suspect ({reason}), and could not record that on disk: {error}")
            return
        logger.error(
            "node %s is suspect, and serves neither reads nor writes: %s",
            config.address,
            reason,
            extra={"raft_event": "node_suspect", "raft_node": config.address, "raft_index": index},
        )
        self._host.on_suspect(reason)
        self._events.emit(Difference(config.address, config.address, reason, suspect=True, index=index))

    def reopen_readers(self) -> None:
        """Make each later read of any process open the database file anew. Raises OSError."""
        with self._mutex:
            if self.suspect is None and not self.mark.removed:
                self.mark.set(None)
        time.sleep(CHECK_SECONDS)

    def undecided(self, member: str, reason: str, index: int) -> None:
        """Report that this node and ``member`` differ, with no majority to decide which is wrong."""
        node = self._config.address
        extra = {"raft_event": "divergence_undecided", "raft_node": node, "raft_member": member, "raft_index": index}
        logger.error("node %s: %s", node, reason, extra=extra)
        self._events.emit(Difference(self._config.address, member, reason, suspect=False, index=index))

    def wants_copy(self) -> bool:
        """Return whether this node should now replace its content with a healthy member's copy. Loop thread."""
        if self.suspect is None or self._config.on_divergence == "stop":
            return False
        recent = [moment for moment in self._resynced if monotonic() - moment < RESYNCS_WITHIN_SECONDS]
        return len(recent) < RESYNCS

    def restored(self) -> None:
        """End the suspicion, because a healthy member's copy has replaced the database file. Loop thread."""
        self._resynced.append(monotonic())
        self.mark.set(None)
        with self._mutex:
            reason, self.suspect = self.suspect, None
            self.min_index = 0
        logger.warning(
            "node %s has copied the database from a healthy member, and is serving again; it was suspect: %s",
            self._config.address,
            reason,
            extra={"raft_event": "node_restored", "raft_node": self._config.address},
        )
