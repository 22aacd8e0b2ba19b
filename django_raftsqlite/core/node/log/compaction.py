"""The decision when to truncate the Raft log, and up to which index."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from dataclasses import dataclass

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ..apply.applier import Applier
from ..threads import Stopped, Worker

logger = logging.getLogger("django_raftsqlite.node")

CHECK_INTERVAL_SECONDS = 1.0
TIGHT_TICK_SECONDS = 0.1
"""The shorter interval between checks of the log's size, used while the disk is too full for the configured size."""
SLACK_FACTOR = 1.25
"""The factor by which the log must exceed a limit before being truncated. The slack keeps truncations infrequent."""
TRUNCATE_INTERVAL_SECONDS = 600.0
"""The time without a truncation after which the log is truncated even if only slightly above a limit."""
RETRY_AFTER_SECONDS = 10.0
FAR = 4
"""The multiple of the size limit above which even entries that lagging members need are truncated.

Such members then get a snapshot.
"""


@dataclass(frozen=True, slots=True)
class Hold:
    """A request to keep the log entries after ``index``, which a member or the archive still needs.

    A hold is ignored once the log is too large, and ``worth`` raises that limit by a number of bytes. For a member
    that is receiving a snapshot, ``worth`` is the size of the snapshot, which would otherwise have to be sent again.
    """

    index: int
    worth: int = 0


@dataclass(frozen=True, slots=True)
class Truncation:
    """The result of a requested truncation.

    The database file is durable up to the log index ``synced``. The log will begin at ``first_index``, which is below
    ``synced`` if other members or the archive still need older entries.
    """

    synced: int
    first_index: int

    def __str__(self) -> str:
        kept = "" if self.first_index == self.synced else "; later entries are kept for other members or the archive"
        return (
            f"the database is synced to disk up to log index {self.synced}, and the Raft log is truncated up to "
            f"{self.first_index}{kept}"
        )


TruncateRequest = Callable[[Truncation | Exception], object]
"""A request to truncate the log now, in the form of a callback that receives the result or the error."""


@dataclass(eq=False, repr=False)
class Compaction:
    """The task that truncates the Raft log to about ``entries`` entries and ``size`` bytes.

    The remaining entries let a member that lags a little catch up without a snapshot. The database file is the
    snapshot that replaces the truncated entries (Raft paper section 7), so no data is copied. On the worker thread,
    the applier fsyncs the WAL and returns the index up to which the file would survive a crash of the machine.
    ``synced`` is that index, or None before the first sync.

    A :class:`Hold` protects entries that a member or the archive still needs. Such entries are kept until the log
    exceeds FAR times ``size`` plus the hold's ``worth``.

    ``disk_limit`` is the log size for which the disk has space, and replaces ``size`` if smaller. Once the log
    exceeds FAR times ``disk_limit``, even protected entries are truncated. Loop thread.
    """

    log: RaftDriver
    entries: int
    size: int
    worker: Worker
    applier: Applier
    held: Callable[[], list[Hold]]

    def __post_init__(self) -> None:
        self._problem = ""
        self._next = self._truncated_at = monotonic()
        self._busy = False
        self._requests: list[TruncateRequest] = []
        self.disk_limit = sys.maxsize
        self.synced: int | None = None

    @property
    def synced_ago(self) -> float | None:
        """The seconds since the database file was last synced for a truncation, or None before the first sync."""
        return None if self.synced is None else monotonic() - self._truncated_at

    def truncate(self, request: TruncateRequest) -> None:
        """Request a truncation of all entries that no reachable member needs, regardless of the log's size.

        The truncation starts at the next :meth:`tick` during which no sync is running. ``request`` is called with the
        result, unless the node fails first.
        """
        self._requests.append(request)

    def tick(self, view: RaftView) -> None:
        """Start a truncation if one was requested or is due. Call often."""
        now = monotonic()
        if self._busy or view.role == "failed":
            return
        if self._requests:
            requests, self._requests = self._requests, []
            self._busy = True
            self.worker.run(self.applier.sync, lambda result: self._grant(requests, view.first_index, result))
            return
        if now < self._next:
            return
        limit = min(self.size, self.disk_limit)
        self._next = now + (CHECK_INTERVAL_SECONDS if limit == self.size else TIGHT_TICK_SECONDS)
        slack = SLACK_FACTOR if now - self._truncated_at < TRUNCATE_INTERVAL_SECONDS else 1.0
        count = view.last_index - view.first_index
        size = self.log.log_bytes
        if self.log.must_truncate and view.commit_index > view.first_index:
            # This truncation ignores all holds. So it stops at the index of the last change that bypassed the log,
            # since the archive may still need the entries after that.
            changed = min(view.commit_index, max(self.log.edits, default=1) - 1)
            self._busy = True
            self.worker.run(self.applier.sync, lambda result: self._synced(changed, result))
            return
        if count <= slack * self.entries and size <= slack * limit:
            return
        index = view.last_index - self.entries
        if size > limit:
            index = max(index, self.log.index_beyond(size - limit))
        for hold in self.held():
            if hold.index >= view.first_index and size <= min(FAR * self.size + hold.worth, FAR * self.disk_limit):
                index = min(index, hold.index)
        if index <= view.first_index:
            return
        self._busy = True
        self.worker.run(self.applier.sync, lambda result: self._synced(index, result))

    def _grant(self, requests: list[TruncateRequest], first_index: int, result: int | Exception) -> None:
        outcome: Truncation | Exception
        if isinstance(result, Exception):
            outcome = result
            self._synced(0, result)
        else:
            # Collect the holds only now, since the sync may have taken a long time.
            held = [hold.index for hold in self.held() if hold.index >= first_index]
            outcome = Truncation(result, max(first_index, min([result, *held])))
            self._synced(outcome.first_index, result)
        for request in requests:
            request(outcome)

    def _synced(self, index: int, result: int | Exception) -> None:
        self._busy = False
        if isinstance(result, Stopped):
            return
        if isinstance(result, Exception):
            # A disk that has lost data fails every later sync too, and the node then stops.
            self._next = monotonic() + RETRY_AFTER_SECONDS
            if str(result) != self._problem:
                self._problem = str(result)
                logger.warning(
                    "cannot truncate the Raft log, because the database could not be synced to disk: %s", result
                )
            return
        self._problem = ""
        self._truncated_at = monotonic()
        self.synced = result
        self.log.compact(min(index, result))
