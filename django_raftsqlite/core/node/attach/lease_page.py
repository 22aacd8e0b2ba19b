"""The page of shared memory through which a host shows its read lease to all processes of the machine."""

from __future__ import annotations

import logging
import mmap
import os
import secrets
import struct
import threading
import time
import zlib
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import NamedTuple

from ...common import files
from ...common.clock import boottime
from ...common.interruptions import raise_if_interruption
from ...raft.engine.holders import CLOCK_MARGIN
from ...raft.member.leases import LEASE_MS
from ..threads import Applied

logger = logging.getLogger("django_raftsqlite.node")

NAME = "read-lease"
_RECORD = struct.Struct("=Qdqq")
"""The page's key, the end of the lease on the host's clock, the index that a read needs, and the applied index."""
_CHECKED = _RECORD.size + 4
"""The size of the record with its checksum. Python has no memory fences, so a reader may see half an update."""
_USED = 64
"""The position of the byte that a reader sets, to have the lease renewed."""
_SIZE = 128


def _map(folder: Path) -> mmap.mmap:
    descriptor = os.open(folder / NAME, os.O_RDWR | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        return mmap.mmap(descriptor, _SIZE)
    except ValueError as error:  # The file is too short.
        raise OSError(str(error)) from error
    finally:
        os.close(descriptor)


class PageWriter:
    """The host's side of the page. The file exists from the first read at the level "current" until the host stops.

    The page has a random key, which changes whenever a lease is ended early. A process trusts only the key that it
    got with a read barrier, so no page of an earlier boot or an earlier database file is trusted. While the node is
    ``alone`` in its cluster, the page shows an endless lease that needs no index.

    Thread-safe: ``_mutex`` orders the writes of the loop thread and the apply thread.
    """

    def __init__(self, folder: Path, mode: int, applied: Applied) -> None:
        """End the previous host's read lease. That must happen before this host acknowledges any log entry."""
        self._folder = folder
        self._mode = mode
        self._applied = applied
        self._mutex = threading.Lock()
        self._page: mmap.mmap | None = None
        self._until = -inf
        self._needed = 0
        self.alone = self._closed = self._warned = False
        self.key = 0
        self._end_earlier_lease()
        applied.changed = self._follow_applied

    def _end_earlier_lease(self) -> None:
        try:
            with _map(self._folder) as page:
                page[:_CHECKED] = bytes(_CHECKED)
        except FileNotFoundError:
            pass
        except OSError:
            # The page cannot be cleared, so delete it and wait until any lease has run out. Processes that read under
            # an endless lease open the file anew once in each lease's length, and so notice that it is gone.
            (self._folder / NAME).unlink()
            time.sleep(LEASE_MS / 1000 * CLOCK_MARGIN)

    def open(self) -> bool:
        """Create the page unless it exists, and return whether it can be used."""
        with self._mutex:
            if self._page is None and not self._closed:
                try:
                    (self._folder / NAME).unlink(missing_ok=True)
                    with os.fdopen(files.create(self._folder / NAME, self._mode), "wb") as file:
                        file.write(bytes(_SIZE))  # A hole in the file would raise SIGBUS on a full disk.
                    key = int.from_bytes(secrets.token_bytes(7))
                    self._page = _map(self._folder)
                    self.key = key
                    self._write()
                except OSError as error:
                    raise_if_interruption(error)
                    if not self._warned:
                        logger.warning('reads at the level "current" must ask the leader for now: %s', error)
                    self._warned = True
            return self._page is not None

    def publish(self, until: float, needed: int) -> None:
        """Show the end of the lease and the index that a read needs. Minus infinity ends the lease."""
        with self._mutex:
            self._until = until
            self._needed = needed
            self.key += until == -inf and not self.alone
            self._write()

    def show_alone(self, alone: bool) -> None:
        """Show whether the node is the only member, so that its file holds all that anybody can have seen."""
        if alone != self.alone:
            with self._mutex:
                self.alone = alone
                self.key += not alone
                self._write()

    def _follow_applied(self) -> None:
        if self._page is not None:
            with self._mutex:
                self._write()

    def _write(self) -> None:
        if self._page is not None:
            until, needed = (inf, 0) if self.alone else (self._until, self._needed)
            record = _RECORD.pack(self.key, until, needed, self._applied.index)
            self._page[:_CHECKED] = record + zlib.crc32(record).to_bytes(4)

    @property
    def valid(self) -> bool:
        """Whether the lease is valid now."""
        return self._until > -inf and boottime() < self._until

    def use(self) -> int | None:
        """Return the log index that a read under the lease needs, or None without a lease.

        The lease is marked as used, so that the host renews it.
        """
        with self._mutex:
            if self._page is None or not self.valid:
                return None
            self._page[_USED] = 1
            return self._needed

    def was_used(self) -> bool:
        """Return whether a process has read under the lease since the last call."""
        with self._mutex:
            if self._page is None or not self._page[_USED]:
                return False
            self._page[_USED] = 0
            return True

    def close(self) -> None:
        """End the lease, and delete the page. The caller must still hold the folder's lock."""
        self.show_alone(False)
        self.publish(-inf, 0)
        with self._mutex:
            page, self._page = self._page, None
            self._closed = True
        if page is not None:
            page.close()
            with suppress(OSError):
                (self._folder / NAME).unlink()


class _Trusted(NamedTuple):
    """A page, the key that it must show, and the most seconds by which the host's clock is ahead of the reader's."""

    page: mmap.mmap
    key: int
    ahead: float
    mapped_at: float


class PageReader:
    """A process's side of the page. Thread-safe. A mapping is closed when the last thread has let go of it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._trusted: _Trusted | None = None

    def is_current(self, *, may_lag: bool = False) -> bool:
        """Return whether the lease proves that the node has applied every entry committed before this call.

        If the node ``may_lag``, the lease need only prove that no newer leader has committed anything.
        """
        trusted = self._trusted
        if trusted is None:
            return False
        data = trusted.page[:_CHECKED]
        key, until, needed, applied = _RECORD.unpack_from(data)
        if key != trusted.key or zlib.crc32(data[:-4]) != int.from_bytes(data[-4:]):
            return False
        # The clock is read last, so that a pause of this process can only make the lease seem shorter.
        if (applied < needed and not may_lag) or boottime() + trusted.ahead >= until:
            return False
        if until == inf and boottime() - trusted.mapped_at > LEASE_MS / 1000:
            # The lease is endless, so check now and then that the file is still this page. If the file was deleted
            # or moved, the next host cannot reach this mapping to end the lease.
            return self._map_anew(key, trusted.ahead) and self.is_current()
        if not trusted.page[_USED]:
            trusted.page[_USED] = 1
        return True

    def trust(self, key: int, ahead: float) -> None:
        """Trust the page while it shows ``key``, which the host has named after a read barrier.

        ``ahead`` is an upper bound of the seconds by which the host's clock is ahead of this process's. The two
        clocks differ if the processes are in different time namespaces.
        """
        trusted = self._trusted
        if trusted is not None and trusted.key == key:
            self._trusted = trusted._replace(ahead=min(ahead, trusted.ahead))
        elif key:
            self._map_anew(key, ahead)

    def _map_anew(self, key: int, ahead: float) -> bool:
        now = boottime()
        try:
            self._trusted = _Trusted(_map(self._folder), key, ahead, now)
        except OSError as error:  # The next read asks the host, and tries again.
            raise_if_interruption(error)
            return False
        return True

    def close(self) -> None:
        """Let go of the page."""
        self._trusted = None
