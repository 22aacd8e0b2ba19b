"""The receiving side of a snapshot, which requests the pieces, verifies the copy, and starts the installation."""

from __future__ import annotations

import logging
import os
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from ...common import files
from ...common.clock import monotonic
from ...common.old_files import is_unnumbered_snapshot
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...sqlite.file.copying import Layout, NoSpace, need_space
from ..messages.members import SnapshotChunk, SnapshotGone, SnapshotOffer, SnapshotRequest
from ..threads import Stopped, Worker
from .snapshot_source import LARGEST_PART, PART, digest_of

logger = logging.getLogger("django_raftsqlite.node")

MAX_WINDOW_BYTES = 2 * 1024 * 1024
"""The maximum number of bytes of a snapshot that may be requested but not yet written to disk.

This window starts at FIRST_WINDOW_BYTES bytes, and grows while the pieces arrive promptly.
"""
FIRST_WINDOW_BYTES = 4 * PART
QUEUEING_SECONDS = 0.1
"""The extra delay of a snapshot's piece, compared with the transfer's fastest piece, that indicates congestion.

After a longer delay, the receiver halves the amount of data that is requested at a time.
"""
STALL_SECONDS = 2.0
"""The seconds without a piece after which the missing pieces are requested again, and another offer may be taken."""
SOURCE_TIMEOUT_SECONDS = 10.0
"""The time without a received piece after which a snapshot transfer is abandoned, to allow for another offer.

The partly received file is kept.
"""
SYNC_BYTES = 4 * 1024 * 1024
"""The amount written between two fsyncs, small enough that an fsync of the Raft log never waits long."""
FILES = "snapshot-*.part"


@dataclass(slots=True)
class Transfer:
    """The state of one incoming copy.

    ``written`` is the offset up to which the copy is in the file, and ``requested`` the offset up to which pieces
    were requested. ``heard`` is the time of the last piece, and ``retried`` the time at which missing pieces were
    last requested again. ``phase`` is "opening", "receiving", "checking" or "installing".
    """

    id: bytes
    index: int
    term: int
    size: int
    source: str
    members: bytes
    path: Path
    heard: float
    retried: float = float("-inf")
    phase: str = "opening"
    descriptor: int = -1
    received: int = 0
    written: int = 0
    requested: int = 0
    synced: int = 0
    window: int = FIRST_WINDOW_BYTES
    # The fewest seconds that a piece of this transfer has taken, from its request to its arrival.
    quickest: float = float("inf")
    # The offset of each requested piece that has not arrived, and the time of its request.
    requests: deque[tuple[int, float]] = field(default_factory=deque)
    # Whether the source was connected at the last tick. After a reconnect, the missing pieces are requested again.
    linked: bool = True


class CopyInstaller(Protocol):
    """The part that decides which copies of the database this node can use, and installs them. Loop thread."""

    @property
    def useful_from(self) -> int:
        """The lowest log index that a copy must have reached."""

    def install(
        self, copy: Path, index: int, term: int, members: bytes, done: Callable[[Exception | None], None]
    ) -> None:
        """Replace the database file's content by the copy, and call ``done`` with None or with the error."""


@dataclass(eq=False, repr=False)
class SnapshotTarget:
    """The receiver of snapshots, which takes one offered copy at a time, and resumes after reconnects and restarts.

    Received data stays in a file named after the copy's log index and SHA-256 until the node is past that index, and
    a transfer resumes from that file. A window limits the bytes that are requested and not yet written. The window
    adapts to the pieces' queueing delay, so that other messages are not delayed (as in LEDBAT, RFC 6817).

    A copy is normally written into the existing database, which requires the same ``layout`` (page size and
    encoding). An offer with another layout makes the node suspect, so that the file is replaced as a whole instead.

    Loop thread; ``worker`` does the slow work.
    """

    folder: Path
    mode: int
    layout: Layout
    worker: Worker
    driver: RaftDriver
    installer: CopyInstaller
    distrust: Callable[[str], None]

    def __post_init__(self) -> None:
        self._transfer: Transfer | None = None
        self._kept = {path: _index_of(path) for path in self.folder.glob(FILES)}
        self.problem: str | None = None
        self.received_bytes = 0

    def status(self) -> dict[str, Any] | None:
        """Return the progress of the incoming transfer, or None, for the node's status and report."""
        transfer = self._transfer
        if transfer is None:
            return None
        return {
            "from": transfer.source,
            "index": transfer.index,
            "bytes": transfer.written,
            "size": transfer.size,
            "phase": transfer.phase,
        }

    def close(self) -> None:
        """Close the partial file without deleting the data. Call after the worker has ended."""
        if self._transfer is not None and self._transfer.descriptor >= 0:
            os.close(self._transfer.descriptor)
            self._transfer.descriptor = -1

    # Events -----------------------------------------------------------------------------------------------

    def on_offer(self, peer: str, message: SnapshotOffer, view: RaftView) -> None:
        """Handle the leader's offer of a copy, and start a transfer if this node can use the copy."""
        index = int(message["index"])
        transfer = self._transfer
        members = bytes(message["members"])
        if peer != view.leader or index < self.installer.useful_from or not members:
            return
        members += bytes(message["terms"])
        if transfer is not None:
            if transfer.id == message["id"]:
                transfer.source = peer
                return
            if transfer.phase != "receiving" or monotonic() - transfer.heard < STALL_SECONDS:
                return
            self._end(transfer, keep=False)
        layout = Layout(int(message["page_size"]), str(message["encoding"]))
        if layout != self.layout and not self.driver.halted:
            self._report_problem(
                f"{peer} sends a copy with pages of {layout.page_size} bytes in {layout.encoding}, and this node's "
                f"file has pages of {self.layout.page_size} bytes in {self.layout.encoding}: it cannot be installed"
            )
            self.distrust(str(self.problem))
            return
        id_ = bytes(message["id"])
        size = int(message["size"])
        path = self.folder / f"snapshot-{index}-{id_.hex()[:32]}.part"
        self._transfer = transfer = Transfer(id_, index, int(message["term"]), size, peer, members, path, monotonic())
        self._open(transfer)

    def on_part(self, peer: str, message: SnapshotChunk) -> None:
        """Handle a received piece of the copy."""
        transfer = self._transfer
        if transfer is None or transfer.phase != "receiving" or message["id"] != transfer.id:
            return
        offset = message["offset"]
        data = bytes(message["data"])
        if peer != transfer.source or offset != transfer.received or not data:
            return  # a duplicate, or requested in an earlier session
        if offset + len(data) > transfer.size:
            raise ValueError("a received piece lies beyond the end of the copy")
        transfer.heard = monotonic()
        transfer.received += len(data)
        self.received_bytes += len(data)
        self._measure(transfer, offset)
        self._write(transfer, offset, data)

    def on_gone(self, peer: str, message: SnapshotGone) -> None:
        """End the transfer, because the source no longer has the copy."""
        transfer = self._transfer
        if transfer is None or transfer.phase != "receiving":
            return
        if (peer, message["id"]) == (transfer.source, transfer.id):
            self._end(transfer, keep=False)

    def tick(self, view: RaftView) -> None:
        """Request missing pieces again after a reconnect or stall, and drop outdated files and transfers."""
        self._remove_outdated()
        transfer = self._transfer
        if transfer is None or transfer.phase != "receiving":
            return
        now = monotonic()
        if transfer.source not in view.connected:
            transfer.linked = False
        elif not transfer.linked or now - max(transfer.heard, transfer.retried) > STALL_SECONDS:
            transfer.linked = True
            self._request_again(transfer)
        if transfer.index < self.installer.useful_from:
            self._end(transfer, keep=False)  # this node has caught up through the log
        elif now - transfer.heard > SOURCE_TIMEOUT_SECONDS:
            self._end(transfer, keep=True)

    # Helpers ----------------------------------------------------------------------------------------------

    def _remove_outdated(self) -> None:
        for path, index in list(self._kept.items()):
            if index < self.installer.useful_from:
                del self._kept[path]
                self.worker.run(path.unlink, lambda _: None)

    def _open(self, transfer: Transfer) -> None:
        self._kept.clear()

        def begin() -> tuple[int, int]:
            for other in self.folder.glob(FILES):
                if other != transfer.path:
                    other.unlink(missing_ok=True)
            descriptor = os.open(transfer.path, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, self.mode)
            try:
                os.fchmod(descriptor, self.mode)
                there = min(os.fstat(descriptor).st_size, transfer.size) // PART * PART
                os.ftruncate(descriptor, there)
                need_space(self.folder, transfer.size - there)
            except BaseException:
                os.close(descriptor)
                raise
            return descriptor, there

        def begun(result: tuple[int, int] | Exception) -> None:
            if isinstance(result, Exception):
                self._fault(transfer, result)
                return
            transfer.descriptor, there = result
            transfer.received = transfer.written = transfer.requested = transfer.synced = there
            transfer.heard = monotonic()
            transfer.phase = "receiving"
            self.problem = None
            logger.info(
                "receiving a copy of the database at log index %d from %s (%.1f MiB, %.1f MiB already received)",
                transfer.index,
                transfer.source,
                transfer.size / 2**20,
                there / 2**20,
                extra={"raft_event": "snapshot_begun", "raft_member": transfer.source, "raft_index": transfer.index},
            )
            self._request_pieces(transfer)

        self.worker.run(begin, begun)

    def _request_pieces(self, transfer: Transfer) -> None:
        if transfer.written >= transfer.size:
            self._check(transfer)
            return
        # Large pieces have less overhead, and small pieces delay other messages less.
        piece = min(max(transfer.window // 8 // PART, 1) * PART, LARGEST_PART)
        while transfer.requested < transfer.size and transfer.requested - transfer.written + piece <= transfer.window:
            length = min(piece, transfer.size - transfer.requested)
            want = SnapshotRequest(
                type="node.snapshot_want", id=transfer.id, offset=transfer.requested, length=length
            )
            if not self.driver.send(transfer.source, want):
                return
            transfer.requests.append((transfer.requested, monotonic()))
            transfer.requested += length

    def _request_again(self, transfer: Transfer) -> None:
        transfer.retried = monotonic()
        transfer.requested = transfer.received
        transfer.requests.clear()
        transfer.window = FIRST_WINDOW_BYTES
        self._request_pieces(transfer)

    def _measure(self, transfer: Transfer, offset: int) -> None:
        while transfer.requests and transfer.requests[0][0] < offset:
            transfer.requests.popleft()
        if transfer.requests and transfer.requests[0][0] == offset:
            took = monotonic() - transfer.requests.popleft()[1]
            transfer.quickest = min(transfer.quickest, took)
            if took - transfer.quickest > QUEUEING_SECONDS:
                transfer.window = max(transfer.window // 2, PART)
            else:
                transfer.window = min(transfer.window + PART // 2, MAX_WINDOW_BYTES)

    def _write(self, transfer: Transfer, offset: int, data: bytes) -> None:
        descriptor = transfer.descriptor
        sync = offset + len(data) - transfer.synced >= SYNC_BYTES
        if sync:
            transfer.synced = offset + len(data)

        def write() -> None:
            if os.pwrite(descriptor, data, offset) != len(data):
                raise OSError(f"{transfer.path} was only partly written")
            if sync:
                files.sync_descriptor(descriptor, data_only=True)

        def written(result: Exception | None) -> None:
            if self._transfer is not transfer:
                return
            if isinstance(result, Exception):
                self._fault(transfer, result)
                return
            transfer.written = offset + len(data)
            self._request_pieces(transfer)

        self.worker.run(write, written)

    def _check(self, transfer: Transfer) -> None:
        transfer.phase = "checking"
        descriptor = transfer.descriptor

        def check() -> bytes:
            files.sync_descriptor(descriptor)
            return digest_of(descriptor, self.worker.check_stopping)

        def checked(result: bytes | Exception) -> None:
            if isinstance(result, Exception):
                self._fault(transfer, result)
            elif result != transfer.id:
                self._report_problem(
                    f"the copy that came from {transfer.source} is damaged, and will be fetched again"
                )
                self._end(transfer, keep=False)
            else:
                transfer.phase = "installing"
                self.installer.install(
                    transfer.path,
                    transfer.index,
                    transfer.term,
                    transfer.members,
                    lambda error: self._installed(transfer, error),
                )

        self.worker.run(check, checked)

    def _installed(self, transfer: Transfer, error: Exception | None) -> None:
        if error is None:
            logger.info(
                "this node continues from a copy of the database at log index %d",
                transfer.index,
                extra={"raft_event": "snapshot_taken", "raft_member": transfer.source, "raft_index": transfer.index},
            )
            self.problem = None
        elif not isinstance(error, Stopped):
            self._report_problem(f"the copy of the database could not be installed: {error}")
        # Disk space may become free later, so keep the copy in that case. Any other failure starts over.
        self._end(transfer, keep=isinstance(error, NoSpace))

    def _fault(self, transfer: Transfer, error: Exception) -> None:
        if not isinstance(error, Stopped):
            self._report_problem(f"a copy of the database cannot be received: {error}")
        self._end(transfer, keep=isinstance(error, NoSpace))

    def _report_problem(self, problem: str) -> None:
        if problem != self.problem:
            self.problem = problem
            logger.error("%s", problem)

    def _end(self, transfer: Transfer, *, keep: bool) -> None:
        self._transfer = None
        descriptor, transfer.descriptor = transfer.descriptor, -1
        if keep:
            self._kept[transfer.path] = transfer.index

        def end() -> None:
            if descriptor >= 0:
                os.close(descriptor)
            if not keep:
                with suppress(OSError):
                    transfer.path.unlink(missing_ok=True)

        self.worker.run(end, lambda _: None)


def _index_of(path: Path) -> int:
    """Return the log index in the name of a partly received snapshot file, or -1, which counts as outdated."""
    return -1 if is_unnumbered_snapshot(path) else int(path.name.split("-")[1])
