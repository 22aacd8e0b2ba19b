"""The checkpoints that empty the WAL, and the warnings about a WAL that cannot be emptied."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress

import apsw

from ...common.clock import monotonic
from ...common.disks import free_bytes
from ...sqlite.determinism.connections import Snapshot
from ...sqlite.errors import ForeignWrite, LostWrite
from ...sqlite.file.database_file import DatabaseFile
from ...sqlite.text import shortened
from ..cluster.lease import WriteLockRequest
from .old_readers import FAR_ABOVE
from .speculation import WriterArbiter

logger = logging.getLogger("django_raftsqlite.node")

FIRST_WAIT_SECONDS = 0.005
"""The time that the first attempt to empty the WAL waits for readers while log entries are queued.

Each further attempt waits twice as long.
"""
MAX_WAIT_SECONDS = 0.1  # the limit of that doubling
OVERSIZED_WAIT_SECONDS = 2.0  # replaces MAX_WAIT_SECONDS once the WAL exceeds FAR_ABOVE times its size limit
IDLE_WAIT_SECONDS = 0.1  # while no log entry is queued, an attempt gives readers at least this long to finish

FIRST_PAUSE_SECONDS = 0.1
PAUSE_FACTOR = 20
"""The limit on the delay between two attempts to empty the WAL, as a multiple of one attempt's wait for readers.

The delay doubles after each failed attempt until this limit is reached.
"""
WARN_AFTER_SECONDS = 5.0
POLL_SECONDS = 0.001

QUIET_SECONDS = 3.0
"""The time without a commit after which the whole WAL is checkpointed, so that the main file alone is complete."""


class Checkpoints:
    """The task that keeps the WAL below ``limit`` bytes as far as readers allow, and frees disk space after VACUUM.

    When the database is idle, the whole WAL is written back to the main file. Apply thread only.

    Every commit of the apply connection runs a passive checkpoint. A passive checkpoint stops at the oldest reader's
    snapshot, and SQLite restarts the WAL only when no reader uses the WAL. So this class truncates a WAL that exceeds
    the limit. Writes then wait for the current readers to finish: for milliseconds at first, longer after each
    failure, and not at all while the same old reader blocks the checkpoint. A transaction on the speculative
    connection is interrupted and run again, but only once: if the WAL is then full again, the transaction's own
    changes exceed the limit.

    ``oldest_snapshot()`` is this process's longest-running read transaction. ``entries_wait()`` says whether log
    entries wait to be applied.
    """

    def __init__(
        self,
        file: DatabaseFile,
        arbiter: WriterArbiter,
        limit: int,
        *,
        name: str,
        oldest_snapshot: Callable[[], Snapshot | None],
        entries_wait: Callable[[], bool],
    ) -> None:
        self._oldest_snapshot = oldest_snapshot
        self._entries_wait = entries_wait
        self._file = file
        self._arbiter = arbiter
        self._configured_limit = limit
        self._name = name
        self._since: float | None = None
        self._interrupted: WriteLockRequest | None = None
        self._shrinks = False
        self._frames = 0
        self._quiet_since = 0.0
        self._forget()

    def _forget(self) -> None:
        self._pause = FIRST_PAUSE_SECONDS
        self._wait_seconds = FIRST_WAIT_SECONDS
        self._next = 0.0
        self._held: tuple[int, int] | None = None
        self._warned = False

    @property
    def _limit(self) -> int:
        return min(self._configured_limit, self._file.wal_budget)

    @property
    def above_limit(self) -> bool:
        """Whether the WAL exceeds the size limit. Read this only on the thread that is currently applying entries."""
        return self._file.wal_seen > self._limit

    def left(self) -> float | None:
        """Return the seconds until the next attempt to empty the WAL, or None if the WAL need not be emptied."""
        return None if self._since is None else max(self._next - monotonic(), 0.0)

    def on_idle(self) -> None:
        """Checkpoint the WAL if nothing has been committed for QUIET_SECONDS. Call while no entry is being applied.

        Also record whether a checkpoint would shrink the database file, as after VACUUM, so that :meth:`maintain`
        runs one. Raises OSError and apsw.Error.
        """
        self._shrinks = self._file.will_shrink()
        frames, written = self._file.wal.frames()
        now = monotonic()
        if frames != self._frames:
            self._frames = frames
            self._quiet_since = now
        elif written < frames and now - self._quiet_since >= QUIET_SECONDS and self._write_back_fits():
            with suppress(apsw.Error, LostWrite):  # if the error lasts, applying the next entry will raise it
                self._file.wal.write_back()

    def _write_back_fits(self) -> bool:
        """Return whether the disk has space for a checkpoint. A checkpoint that lacks space would fill the disk."""
        size: int = self._file.connection.pragma("page_count") * self._file.layout.page_size
        return size - self._file.path.stat().st_size <= free_bytes(self._file.path.parent)

    def maintain(self) -> None:
        """Try to empty the WAL if it exceeds the limit, or if that would shrink the database file, as after VACUUM.

        Do nothing during the delay that follows a failed attempt. Disk errors are never raised.
        """
        size = self._file.wal_seen
        now = monotonic()
        if size <= self._limit and not self._shrinks:
            if self._since is not None:
                self._below(size)
            return
        if self._since is None:
            self._since = now
            self._forget()
        if now < self._next:
            return
        problem = None
        try:
            if self._try(size):
                self._below(0)
                return
        except (apsw.Error, ForeignWrite, LostWrite) as error:  # the next entry will stop the node if necessary
            problem = str(error)
        self._failed(self._since, size, problem)

    def give_back(self) -> None:
        """Shrink the -wal file to free disk space, after a failed write has filled the disk with WAL data."""
        with suppress(apsw.Error, OSError, ForeignWrite), self._arbiter.apply():
            self._file.trim_wal()

    def _below(self, size: int) -> None:
        if self._warned:
            logger.info("the WAL of %s is below its limit again (%s)", self._name, _mebibytes(size))
        self._since = None
        self._shrinks = False

    def _try(self, size: int) -> bool:
        frames, written = self._file.wal.write_back()
        held = None if written >= frames else (frames - written, written)
        stuck = held is not None and self._held is not None and held[1] == self._held[1]
        self._held = held
        if stuck:  # the same reader as last time: waiting again would only delay writes
            return False
        if self._fills():
            return False
        self._interrupted = self._arbiter.write_lock
        wait_seconds = self._wait_seconds
        most = OVERSIZED_WAIT_SECONDS if size > FAR_ABOVE * self._limit else MAX_WAIT_SECONDS
        self._wait_seconds = min(2 * wait_seconds, most)
        with self._arbiter.apply():
            began = monotonic()

            def keep_waiting() -> bool:
                time.sleep(POLL_SECONDS)
                waited = monotonic() - began
                return waited < (wait_seconds if self._entries_wait() else max(wait_seconds, IDLE_WAIT_SECONDS))

            return self._file.empty_wal(keep_waiting)

    def _fills(self) -> bool:
        """Return whether the transaction on the speculative connection seems to fill the WAL with its own changes.

        This is assumed if the same transaction was already interrupted for an earlier checkpoint.
        """
        return self._interrupted is not None and self._interrupted is self._arbiter.write_lock

    def _failed(self, since: float, size: int, problem: str | None) -> None:
        now = monotonic()
        self._next = now + self._pause
        self._pause = min(2 * self._pause, max(PAUSE_FACTOR * self._wait_seconds, FIRST_PAUSE_SECONDS))
        if self._warned or size <= self._configured_limit or (problem is None and now - since < WARN_AFTER_SECONDS):
            return
        self._warned = True
        logger.warning(
            'the WAL of %s has grown to %s, above its limit of %s (OPTIONS["wal_limit"]): %s',
            self._name,
            _mebibytes(size),
            _mebibytes(self._configured_limit),
            problem or self._describe_blocker(),
        )

    def _describe_blocker(self) -> str:
        if self._fills():
            assert self._interrupted is not None
            return f"the current transaction alone exceeds the limit: {self._interrupted.what}"
        oldest = self._oldest_snapshot()
        if oldest is not None and (age := monotonic() - oldest.since) >= WARN_AFTER_SECONDS:
            return f"this process reads a state that is {age:.0f} s old: {shortened(oldest.reader)}"
        return (
            "another process that reads the file (attached to this node, or any tool) keeps an old state of it, or "
            "readers overlap all the time"
        )


def _mebibytes(size: int) -> str:
    return f"{size / 2**20:.1f} MiB"
