"""When the Raft log is cut, and where."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from ...common.clock import monotonic
from ...raft.config import RaftView
from ..apply.applier import Applier
from ..threads import Stopped, Worker

if TYPE_CHECKING:
    from .retention import Upkeep

logger = logging.getLogger("django_raftsqlite.node")

CHECK_INTERVAL_SECONDS = 1.0
TIGHT_TICK_SECONDS = 0.1
"""The interval on a disk that cannot afford the configured size."""
SLACK_FACTOR = 1.25
"""The log is cut when it has grown this many times beyond its limits, so that it is not cut for every entry;"""
TRUNCATE_INTERVAL_SECONDS = 600.0
"""and after so many seconds even when it is only a little beyond them."""
RETRY_AFTER_SECONDS = 10.0
FAR = 4
"""Beyond this many times its bytes, the log is cut for members that lag, too: they get a snapshot."""


class LogPort(Protocol):
    """The Raft log, as :class:`~django_raftsqlite.raft.driver.RaftDriver` offers it. Loop thread."""

    @property
    def log_bytes(self) -> int: ...

    def index_beyond(self, size: int) -> int: ...

    def compact(self, index: int) -> None: ...

    @property
    def must_truncate(self) -> bool:
        """The log is to be cut whatever its size."""


@dataclass(frozen=True, slots=True)
class Hold:
    """The entries after ``index`` are needed; keeping them saves sending ``worth`` bytes."""

    index: int
    worth: int = 0


@dataclass(frozen=True, slots=True)
class Truncation:
    """The result of a wish: the file is on the disk up to the log index ``synced``, and the log will begin at
    ``first_index``, which is lower if others still need what lies between.
    """

    synced: int
    first_index: int

    def __str__(self) -> str:
        kept = "" if self.first_index == self.synced else "; later entries are kept for those that still need them"
        return (
            f"the database is synced to disk up to log index {self.synced}, and the Raft log is truncated up to "
            f"{self.first_index}{kept}"
        )


TruncateRequest = Callable[[Truncation | Exception], object]
"""Somebody's for the log to be cut now; it is called with what came of it."""


class Compaction:
    """Keeps the log at about ``entries`` entries and ``size`` bytes, which are there for members that lag a little.

    The database file is the snapshot that stands for what is cut (Raft paper section 7), so nothing is copied:
    the applier fsyncs its WAL on the worker's thread and tells up to which index the file is on the disk, whatever
    happens to the machine. What members that lag need is not cut before the log is far larger than
    its limit, by as much as that is worth to them.

    ``room`` is the size that the disk affords. It lowers ``size``, and nobody's hold counts beyond FAR times as much.
    ``synced`` is the newest index that it told, None before it did. Loop thread.
    """

    def __init__(
        self, log: LogPort, *, entries: int, size: int, worker: Worker, applier: Applier, upkeep: Upkeep
    ) -> None:
        self._worker = worker
        self._applier = applier
        self._upkeep = upkeep
        self._log = log
        self._entries = entries
        self._size = size
        self._problem = ""
        self._next = self._truncated_at = monotonic()
        self._busy = False
        self._requests: list[TruncateRequest] = []
        self.room = sys.maxsize
        self.synced: int | None = None

    @property
    def synced_ago(self) -> float | None:
        """Seconds since ``synced`` was told."""
        return None if self.synced is None else monotonic() - self._truncated_at

    def truncate(self, request: TruncateRequest) -> None:
        """Cut everything that nobody in reach needs, whatever the log's size, at the next :meth:`tick` that finds
        nothing under way. ``wish`` gets the result, unless the node fails first.
        """
        self._requests.append(request)

    def tick(self, view: RaftView) -> None:
        """Look whether it is time to cut; to be called often."""
        now = monotonic()
        if self._busy or view.role == "failed":
            return
        if self._requests:
            wishes, self._requests = self._requests, []
            self._busy = True
            self._worker.run(self._applier.sync, lambda result: self._grant(wishes, view.first_index, result))
            return
        if now < self._next:
            return
        limit = min(self._size, self.room)
        self._next = now + (CHECK_INTERVAL_SECONDS if limit == self._size else TIGHT_TICK_SECONDS)
        slack = SLACK_FACTOR if now - self._truncated_at < TRUNCATE_INTERVAL_SECONDS else 1.0
        count, size = view.last_index - view.first_index, self._log.log_bytes
        if self._log.must_truncate and view.commit_index > view.first_index:
            self._busy = True
            self._worker.run(self._applier.sync, lambda result: self._synced(view.commit_index, result))
            return
        if count <= slack * self._entries and size <= slack * limit:
            return
        index = view.last_index - self._entries
        if size > limit:
            index = max(index, self._log.index_beyond(size - limit))
        for hold in self._upkeep.held():
            if hold.index >= view.first_index and size <= min(FAR * self._size + hold.worth, FAR * self.room):
                index = min(index, hold.index)
        if index <= view.first_index:
            return
        self._busy = True
        self._worker.run(self._applier.sync, lambda result: self._synced(index, result))

    def _grant(self, wishes: list[TruncateRequest], first_index: int, result: int | Exception) -> None:
        told: Truncation | Exception
        if isinstance(result, Exception):
            told = result
            self._synced(0, result)
        else:
            # A member that lags is looked for when the file is on the disk: that may have taken long.
            held = [hold.index for hold in self._upkeep.held() if hold.index >= first_index]
            told = Truncation(result, max(first_index, min([result, *held])))
            self._synced(told.first_index, result)
        for request in wishes:
            request(told)

    def _synced(self, index: int, result: int | Exception) -> None:
        self._busy = False
        if isinstance(result, Stopped):
            return
        if isinstance(result, Exception):
            # A disk that has lost something never gives another answer, and the node stops for that.
            self._next = monotonic() + RETRY_AFTER_SECONDS
            if str(result) != self._problem:
                self._problem = str(result)
                logger.warning(
                    "cannot truncate the Raft log, because the database could not be synced to disk: %s", result
                )
            return
        self._problem = ""
        self._truncated_at, self.synced = monotonic(), result
        self._log.compact(min(index, result))
