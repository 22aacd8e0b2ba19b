"""Whether this node's file is relied on: how it becomes suspect, who is notified, and how it is repaired.

:class:`SuspectMarker` is written down beside the file, for all processes of the node and for its next start;
:class:`FileHealth` decides, in the process that hosts.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from ...common import files
from ...common.clock import monotonic
from ...exceptions import Unavailable
from ..api import NodeConfig
from ..events import Events
from ..messages import Host

logger = logging.getLogger("django_raftsqlite.node")

NAME = "suspect.json"

RESYNCS = 3
"""How often a node replaces its content within RESYNCS_WITHIN seconds: more would not help."""
RESYNCS_WITHIN_SECONDS = 3600.0


@dataclass(frozen=True, slots=True)
class Difference:
    """An event (see :mod:`.events`): a node's content is not, or may not be, what the log produced.

    ``member`` is the address of the node that differs, and ``node`` of the one that reports it. ``suspect``: it stops
    serving and leading. Otherwise nobody can know which of two is wrong, and both continue. ``index`` is the log
    index at which a comparison found the difference, if one did.
    """

    node: str
    member: str
    reason: str
    suspect: bool
    index: int | None = None


class SuspectMarker:
    """The node's word on its file, in its folder; its host writes it, every process of the node looks at it.

    ``reason`` says why nobody may read it: what it holds is suspect, or, where ``removed``, of the day on which the
    node left its group.

    ``permit`` is cheap enough to be asked at every read: it looks at the file every ``look_every`` seconds at most,
    and after :meth:`recheck`. Thread-safe.
    """

    def __init__(self, folder: Path, *, check_interval: float = 0.005) -> None:
        self._check_interval = check_interval
        self._next = 0.0
        self._path = folder / NAME
        self._text = str(self._path)
        self._seen: tuple[int, int, int] | None = None
        self.reason: str | None = None
        self.removed = False
        self.generation = 0
        self.applied = 0
        self._reload()

    def permit(self) -> int:
        """Which of the files is meant that a resync put at one path. Raises Unavailable while it must not be read."""
        now = monotonic()
        if now >= self._next:
            self._next = now + self._check_interval
            self._reload_if_changed()
        if self.reason is not None:
            raise gone(self.reason) if self.removed else unavailable(self.reason)
        return self.generation

    @property
    def suspect(self) -> str | None:
        """Why what the file holds is not to be relied on, if so."""
        return None if self.removed else self.reason

    def recheck(self) -> None:
        """The next ``permit`` looks at the file: what happened until now must be seen."""
        self._next = 0.0

    def set(self, reason: str | None, applied: int = 0, *, removed: bool = False) -> None:
        """Write it down, on the disk; None when a sound file is in the place of the suspect one. Raises OSError.

        ``applied`` is the log index up to which somebody may have read the suspect file.
        """
        self._reload_if_changed()
        generation = self.generation + (reason is None)
        told = {"reason": reason, "generation": generation, "applied": applied, "time": time.time()}
        if removed:
            told["removed"] = True
        files.put(self._path, json.dumps(told), durable=True)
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
                told = json.load(file)
        except FileNotFoundError:
            self._seen, self.reason, self.removed = None, None, False
            return
        self.generation, self.reason = int(told["generation"]), told["reason"]
        self.removed = bool(told.get("removed"))
        self.applied = int(told.get("applied", 0))
        self._seen = status.st_ino, status.st_mtime_ns, status.st_size


def unavailable(reason: str) -> Unavailable:
    """Return the error for anybody who uses a suspect node."""
    return Unavailable(
        "this node is suspect, so it serves neither reads nor writes until it has copied the database from a healthy "
        f"member: {reason}",
        "suspect",
    )


def gone(reason: str) -> Unavailable:
    """Return the error for anybody who uses a node that has been removed from its group."""
    return Unavailable(
        f"this node serves neither reads nor writes, because it is not a member of a cluster: {reason}", "failed"
    )


class FileHealth:
    """Whether this node's file is relied on. Only :meth:`restored` ends a suspicion.

    ``suspect`` is the reason, None while the file is sound. ``least`` is the lowest log index of a copy that may
    replace it, so that nobody reads an older state afterwards.

    A node becomes suspect once, whoever finds out, on any thread. It stops applying; the suspicion is written down
    (:class:`SuspectMarker`), so that no process of the node reads on; the host and the observers are told. If there
    is no other member to copy from, or the mark cannot be written, the node fails.
    """

    def __init__(self, config: NodeConfig, host: Host, events: Events) -> None:
        self._host = host
        self._events = events
        self._config = config
        self._mark = SuspectMarker(config.folder)
        self._mutex = threading.Lock()
        self._resynced: list[float] = []
        self.suspect: str | None = None
        self.least = self._mark.applied if self._mark.suspect is not None else 0

    @property
    def noted(self) -> str | None:
        """Why the node was suspect when it was stopped, if it was."""
        return self._mark.suspect

    def belongs(self, removed: str | None) -> None:
        """Whether the node is a member, or why not any more: then what it holds grows old, and nobody may read it."""
        if removed is not None:
            self._mark.set(removed, removed=True)
        elif self._mark.removed:
            self._mark.set(None)

    def distrust(self, reason: str, index: int | None = None, *, applied: int = 0) -> None:
        """The file is not what the group decided, or may not be; ``index``: since that log entry. Any thread.

        ``applied`` is up to where this process has applied; 0 where only the file says so.
        """
        config = self._config
        if self._host.alone():
            self._host.fail(reason)
            return
        with self._mutex:
            if self.suspect is not None:
                return
            self.suspect = reason
            self.least = max(self.least, applied)
        self._host.stop_applying()
        try:
            self._mark.set(reason, self.least)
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

    def undecided(self, member: str, reason: str, index: int) -> None:
        """This node or ``member`` is in the wrong, and nobody can tell which."""
        node = self._config.address
        told = {"raft_event": "divergence_undecided", "raft_node": node, "raft_member": member, "raft_index": index}
        logger.error("node %s: %s", node, reason, extra=told)
        self._events.emit(Difference(self._config.address, member, reason, suspect=False, index=index))

    def wants_copy(self) -> bool:
        """Whether the node is to be healed by a sound member's content. Loop thread."""
        if self.suspect is None or self._config.on_divergence == "stop":
            return False
        recent = [moment for moment in self._resynced if monotonic() - moment < RESYNCS_WITHIN_SECONDS]
        return len(recent) < RESYNCS

    def restored(self) -> None:
        """The file is a sound member's now, put in the place of the other. Loop thread."""
        self._resynced.append(monotonic())
        self._mark.set(None)
        with self._mutex:
            reason, self.suspect, self.least = self.suspect, None, 0
        logger.warning(
            "node %s has copied the database from a healthy member, and is serving again; it was suspect: %s",
            self._config.address,
            reason,
            extra={"raft_event": "node_restored", "raft_node": self._config.address},
        )
