"""The sending side of a snapshot: a copy of the database, for members that need entries the log no longer has.

Messages: ``node.snapshot_offer`` describes the copy, ``node.snapshot_want`` requests a piece, ``node.snapshot_part``
carries a piece, and ``node.snapshot_gone`` says that the copy does not exist (any more). The receiver controls the
flow, so that little data is in flight at any time, and a heartbeat never waits long.
"""

from __future__ import annotations

import hashlib
import logging
import os
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...sqlite.file.copying import Copied
from ..apply.applier import Applier
from ..cluster.leader import Leader
from ..messages.members import MemberReport, SnapshotChunk, SnapshotGone, SnapshotOffer, SnapshotRequest
from ..threads import Stopped, Worker
from .compaction import Hold

logger = logging.getLogger("django_raftsqlite.node")

PART = 64 * 1024
"""The minimum size in bytes of a piece of a snapshot, except for the last piece.

Pieces are small because on a slow link, a heartbeat has to wait until one or two pieces are sent.
"""
LARGEST_PART = 4 * PART
OFFER_INTERVAL_SECONDS = 1.0
OFFER_DELAY_SECONDS = 0.5
"""The time for which a member must lack entries before being offered a snapshot.

The delay lets Raft first probe for a matching entry, which may make the snapshot unnecessary.
"""
KEEP_SECONDS = 120.0
"""The time for which a copy is kept after the last request for a piece, so that a broken transfer can resume."""
KEEP_TAKEN_SECONDS = 3.0
"""The time for which a copy is kept once all members that requested the copy have received all pieces."""
RETRY_SECONDS = 30.0
MAX_RETRY_SECONDS = 3600.0
"""The first and the longest delay in seconds before a new copy is made after a failed or unused copy.

The delay doubles each time.
"""
NAME = "snapshot-out.sqlite3"
_BLOCK = 1024 * 1024


@dataclass(slots=True)
class Copy:
    """A copy of the database that is ready to be sent.

    ``id`` is the copy's SHA-256, and ``used`` the time of the last request for a piece. ``takers`` are the members
    that requested pieces and are not known to have the whole copy.
    """

    id: bytes
    copied: Copied
    descriptor: int
    used: float
    requested: bool = False
    takers: set[str] = field(default_factory=set)


@dataclass(slots=True)
class SnapshotReceiver:
    """The sender's record of a member that needs a snapshot.

    ``since`` is the time at which the need began, ``offered`` the time of the last offer, and ``sent_up_to`` the
    offset up to which the copy was sent.
    """

    since: float
    offered: float = float("-inf")
    sent_up_to: int = 0


@dataclass(eq=False, repr=False)
class SnapshotSource:
    """The sender of snapshots: one copy serves all members, at a total of at most ``rate`` bytes per second.

    Two kinds of members get a copy:

    - A member that lacks entries which the log no longer holds is served as soon as this node leads, because the
      leader may need that member to commit the first entry of the term. That is safe: a copy holds only applied
      entries, which stay committed in every later term (Raft paper section 7 requires no more).
    - A suspect or stuck member requests a copy that includes a certain index. No commit depends on such a copy, and a
      new leader may not know yet that the index is committed. So the member is served only after the leader has
      committed an entry of its own term.

    A copy has the log index that is stored in the database file, which Raft's internal entries do not advance. If
    that index is too low for a member, the leader proposes an ordinary entry just to advance the index. A stuck
    leader cannot apply that entry, and so serves only the other members.

    Loop thread; ``worker`` does the slow work.
    """

    folder: Path
    rate: int
    worker: Worker
    driver: RaftDriver
    applier: Applier
    leader: Leader
    make_copy: Callable[[Path, Callable[[], object]], Copied]

    def __post_init__(self) -> None:
        self._path = self.folder / NAME
        self._advanced = float("-inf")
        self._copy: Copy | None = None
        self._making: Hold | None = None
        self._not_before = 0.0
        self._retry = RETRY_SECONDS
        self._receivers: dict[str, SnapshotReceiver] = {}  # the members that need a copy
        self._wanted: deque[tuple[str, int, int]] = deque()
        # The bytes that the rate limit allows to be sent now (a token bucket), as of the time _refilled.
        self._tokens = 0.0
        self._refilled = monotonic()
        self.problem: str | None = None
        self.sent_bytes = 0
        self._path.unlink(missing_ok=True)

    @property
    def needed(self) -> Hold | None:
        """A Hold that keeps the log entries after the current copy, which a receiver needs to catch up.

        The value is None if no copy exists and none is being made.
        """
        copy = self._copy
        return self._making if copy is None else Hold(copy.copied.index, copy.copied.size)

    @property
    def throttled(self) -> bool:
        """Whether requested pieces wait for a tick, because of the rate limit."""
        return bool(self._wanted)

    def status(self) -> list[dict[str, Any]]:
        """Return the outgoing transfers, for the node's status."""
        copy = self._copy
        if copy is None:
            return []
        return [
            {"to": peer, "index": copy.copied.index, "bytes": receiver.sent_up_to, "size": copy.copied.size}
            for peer, receiver in self._receivers.items()
            if receiver.sent_up_to
        ]

    def close(self) -> None:
        """Close and delete the copy. Call after the worker has ended."""
        if self._copy is not None:
            os.close(self._copy.descriptor)
            self._copy = None
        self._path.unlink(missing_ok=True)

    # Events -----------------------------------------------------------------------------------------------

    def tick(self, view: RaftView, reports: Mapping[str, MemberReport]) -> None:
        """Make, offer, send and expire the copy as needed. ``reports`` are the other members' recent reports."""
        now = monotonic()
        self._wanted = deque(want for want in self._wanted if want[0] in view.connected)
        self._serve()
        wanted = _requested_indexes(reports) if view.established else {}
        lacking = (view.behind | wanted.keys()) & view.connected if view.role == "leader" else frozenset()
        self._receivers = {peer: self._receivers.get(peer) or SnapshotReceiver(now) for peer in lacking}
        due = self._due_members(wanted, now)
        least = max([view.first_index, *(wanted[peer] for peer in due if peer in wanted)])
        if (copy := self._copy) is not None:
            self._forget_finished_takers(copy, reports)
            if (due and copy.copied.index < least) or self._has_expired(copy, now):
                self._retire(copy, now)
        if self._copy is not None:
            self._offer_to(due, self._copy, now)
        elif due:
            self._prepare_copy(least, due, reports, now)

    def on_want(self, peer: str, message: SnapshotRequest) -> None:
        """Handle a member's request for a piece of the copy."""
        copy = self._copy
        if copy is None or message["id"] != copy.id:
            self.driver.send(peer, SnapshotGone(type="node.snapshot_gone", id=message["id"]))
            return
        offset = int(message["offset"])
        length = int(message["length"])
        if not (0 <= offset < copy.copied.size and 0 < length <= LARGEST_PART):
            raise ValueError("the requested offset or length is out of range")
        copy.takers.add(peer)
        copy.used = monotonic()
        copy.requested = True
        self._retry = RETRY_SECONDS
        self._wanted.append((peer, offset, length))
        self._serve()

    def drop(self) -> None:
        """Discard the current copy, if any, so that no more pieces are sent."""
        copy, self._copy = self._copy, None
        if copy is not None:
            self._receivers.clear()
            self._wanted.clear()
            self._path.unlink(missing_ok=True)
            # Close on the worker, after the reads that are already queued.
            self.worker.run(lambda: os.close(copy.descriptor), lambda _: None)

    # Helpers ----------------------------------------------------------------------------------------------

    def _due_members(self, wanted: Mapping[str, int], now: float) -> list[str]:
        """Return the members that have waited long enough for a copy. ``wanted`` has the indexes they request."""
        # A member that requests an index which no copy can have yet must not delay the other members.
        newest = self.applier.applied.index if self.applier.stuck is None else self.applier.state.at
        return [
            peer
            for peer, receiver in self._receivers.items()
            if now - receiver.since >= OFFER_DELAY_SECONDS and wanted.get(peer, 0) <= newest
        ]

    def _forget_finished_takers(self, copy: Copy, reports: Mapping[str, MemberReport]) -> None:
        """Forget the takers that neither need a copy nor report that they are still receiving this one."""
        copy.takers -= {
            peer
            for peer in (copy.takers & reports.keys()) - self._receivers.keys()
            if (reports[peer].get("receiving") or {}).get("index") != copy.copied.index
        }

    def _has_expired(self, copy: Copy, now: float) -> bool:
        taken = copy.requested and not copy.takers and not self._receivers
        return now - copy.used > (KEEP_TAKEN_SECONDS if taken else KEEP_SECONDS)

    def _retire(self, copy: Copy, now: float) -> None:
        """Discard the copy. If nobody requested it, delay the next one."""
        if not copy.requested:
            self._later(now)
        self.drop()

    def _offer_to(self, due: Iterable[str], copy: Copy, now: float) -> None:
        for peer in due:
            receiver = self._receivers[peer]
            if now - receiver.offered >= OFFER_INTERVAL_SECONDS:
                receiver.offered = now
                self.driver.send(peer, self._offer(copy))

    def _prepare_copy(self, least: int, due: Iterable[str], reports: Mapping[str, MemberReport], now: float) -> None:
        """Start making a copy at the log index ``least`` or later, or first advance the file's index that far."""
        if self._making is not None or now < self._not_before or self.applier.applied.index < least:
            return
        if self.applier.state.at >= least:
            self._begin(least, due, reports)
        elif now - self._advanced >= OFFER_INTERVAL_SECONDS:
            self._advanced = now
            # Propose an entry only to advance the file's index. Any kind of entry would do.
            self.leader.expire_parts()

    def _begin(self, least: int, due: Iterable[str], reports: Mapping[str, MemberReport]) -> None:
        """Start making a copy for the members ``due``, which need a snapshot at the log index ``least`` or later.

        Do nothing if their reports show that all of them are already receiving such a snapshot from another member.
        """
        in_progress = (reports.get(peer, {}).get("receiving") or {} for peer in due)
        if all(receiving.get("index", 0) >= least for receiving in in_progress):
            return
        self._making = Hold(self.applier.applied.index)
        began = monotonic()

        def make() -> Copy:
            self._path.unlink(missing_ok=True)
            copied = self.make_copy(self._path, self.worker.check_stopping)
            descriptor = os.open(self._path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                return Copy(digest_of(descriptor, self.worker.check_stopping), copied, descriptor, 0.0)
            except BaseException:
                os.close(descriptor)
                raise

        def made(result: Copy | Exception) -> None:
            self._making = None
            now = monotonic()
            if isinstance(result, Copy):
                result.used = now
                self._copy = result
                self.problem = None
                copied = result.copied
                logger.info(
                    "copied the database at log index %d for members that need entries no longer in the log "
                    "(%.1f MiB in %.1f s)",
                    copied.index,
                    copied.size / 2**20,
                    now - began,
                    extra={"raft_event": "snapshot_made", "raft_index": copied.index},
                )
            elif not isinstance(result, Stopped):
                self._later(now)
                self.problem = f"no copy of the database can be made for members that need one: {result}"
                logger.error("%s", self.problem)

        self.worker.run(make, made)

    def _later(self, now: float) -> None:
        self._not_before = now + self._retry
        self._retry = min(2 * self._retry, MAX_RETRY_SECONDS)

    def _offer(self, copy: Copy) -> SnapshotOffer:
        copied = copy.copied
        return SnapshotOffer(
            type="node.snapshot_offer",
            id=copy.id,
            index=copied.index,
            term=copied.term,
            size=copied.size,
            page_size=copied.layout.page_size,
            encoding=copied.layout.encoding,
            members=self.driver.members_at(copied.index),
            terms=self.driver.terms_at(copied.index),
        )

    def _serve(self) -> None:
        now = monotonic()
        most = max(self.rate / 10, LARGEST_PART)
        self._tokens = min(self._tokens + (now - self._refilled) * self.rate, most)
        self._refilled = now
        copy = self._copy
        while copy is not None and self._wanted and self._tokens >= self._wanted[0][2]:
            peer, offset, length = self._wanted.popleft()
            self._tokens -= length
            self._read(copy, peer, offset, length)

    def _read(self, copy: Copy, peer: str, offset: int, length: int) -> None:
        def done(data: bytes | Exception) -> None:
            if isinstance(data, Exception):
                logger.error("the copy of the database cannot be read: %s", data)
                if self._copy is copy:
                    self.drop()
            elif self.driver.send(
                peer, SnapshotChunk(type="node.snapshot_part", id=copy.id, offset=offset, data=data)
            ):
                self.sent_bytes += len(data)
                receiver = self._receivers.get(peer)
                if receiver is not None:
                    receiver.sent_up_to = max(receiver.sent_up_to, offset + len(data))

        self.worker.run(lambda: os.pread(copy.descriptor, length, offset), done)


def _requested_indexes(reports: Mapping[str, MemberReport]) -> dict[str, int]:
    """Map each member that requests a copy to the log index which the copy must include."""
    return {peer: index for peer, report in reports.items() if (index := report.get("wants")) is not None}


def digest_of(descriptor: int, go_on: Callable[[], object]) -> bytes:
    """Return the SHA-256 of a file. ``go_on`` is called repeatedly, and may raise to cancel. Raises OSError."""
    digest = hashlib.sha256()
    offset = 0
    while block := os.pread(descriptor, _BLOCK, offset):
        go_on()
        digest.update(block)
        offset += len(block)
    return digest.digest()
