"""The archive: the leader keeps all committed entries somewhere else, so that any moment can be had back."""

from __future__ import annotations

import io
import logging
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import dropwhile, takewhile, tee
from typing import Any

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...raft.storage.motions import Step
from ...sqlite.tables import Archive
from ..api import ArchiveConfig, ArchiveStore
from ..apply.applier import Applier
from ..cluster.leader_client import LeaderClient
from ..protocol import ARCHIVE, LEAVE_ARCHIVE
from ..threads import Latch, Stopped, Worker
from .archive_fetch import EntryFetcher
from .archive_history import parting
from .archive_segments import (
    LARGEST,
    BadSegment,
    LogEntry,
    SegmentName,
    decode_segment,
    encode_segment,
    folder_of,
    parse_name,
)
from .archive_watch import Drills, StorageCheck
from .compaction import Hold

logger = logging.getLogger("django_raftsqlite.node")

SEGMENT_BYTES = 2 * 1024 * 1024
"""Of entries in one segment, before they are packed; at least one entry."""
MOTION_BYTES = LARGEST // 2
"""Of entries in a segment that is made longer, so that it holds the decisions about its entries."""
RECENT = 500
"""How many of the newest known segments are listed again before an upload. What another database writes turns up
among them, and a folder with tens of thousands of segments costs a single request."""
MAX_RETRY_SECONDS = 60.0
LOG_READ_TIMEOUT_SECONDS = 2.0
"""Seconds in which the loop gives what its log has."""
CLOSE_TIMEOUT_SECONDS = 2.0
"""Seconds for which the end of an upload is waited for when the node stops; it is of no use, and harmless."""


class Archiver:
    """Ships committed entries while this node leads, and reports up to where they are archived.

    What counts is what the storage holds: a new leader lists it, reads the newest segment again, and continues behind
    it. So no entry is left out, and none is shipped twice, unless a deposed leader's last upload ends after that
    look; both then hold the same committed entries. ``archived`` is the newest index known to be in the storage (on
    other members, as the leader reported it), None while it is unknown. Entries that this node's log no longer has
    are fetched from members that have them (``missing``). ``gap`` is the first index after entries that the archive
    lacks, because all logs in reach were cut before they were shipped.

    Segments carry this node's digests, as far as it remembers them. No upload waits for a digest.

    The group's log gets an archive by an entry of its own. It gets another one when the group is begun again from
    what was left of it (``raft recover``). So nothing is shipped before everything is applied that was committed when
    this node became leader.

    The storage may also contain what a copy of this database wrote, which runs elsewhere. So segments that this node
    has not written are compared with its log: at the first look, and whenever one appears. If they differ, that
    archive is left alone, and another one is requested, with the last index that the two have in common.

    Loop thread; everything that waits for the storage runs on a thread of its own.
    """

    def __init__(
        self,
        config: ArchiveConfig,
        driver: RaftDriver,
        leader_client: LeaderClient,
        applier: Applier,
        missing: EntryFetcher,
        *,
        name: str,
    ) -> None:
        self._driver = driver
        self._leader_client = leader_client
        self._applier = applier
        self._config = config
        self._entry_fetcher = missing
        self._worker = Worker(f"raftsqlite-archive {name}", driver)
        self._store: ArchiveStore | None = None
        self._term: int | None = None  # in which this node, as the leader, knows where to continue
        self._led: tuple[int, int] | None = None  # the term, and what was committed when it began to lead in it
        self._busy = self._broken = False
        self._due = 0.0
        self._failures = 0
        self._name = b""
        self._sending: Sequence[LogEntry] = ()
        self._digests: dict[int, bytes] = {}  # after the entries in _sending; a segment's name depends on them
        self._sure = False
        self._given_up: int | None = None
        self._parted: tuple[bytes, int] | None = None  # the archive into which another database writes
        self._doubted = b""  # one that may be so
        self._known: set[SegmentName] = set()  # what was compared, or written, lately; the worker's
        self._first = 0
        self._written: str | None = None  # the path of the newest segment, while this node leads
        self._check = StorageCheck(self._worker, self._touch)
        self._drills = Drills(driver.config.log.parent)
        self.archived: int | None = None
        self.gap: int | None = None
        self.problem: str | None = None
        self.segments = 0

    def start(self) -> None:
        """Start the thread."""
        self._worker.start()

    def close(self) -> None:
        """End the thread, or leave it to its last upload. Not on the loop's thread."""
        self._worker.close(CLOSE_TIMEOUT_SECONDS)

    def status(self, view: RaftView) -> dict[str, Any]:
        """For the node's status. ``behind`` counts the entries that are not archived yet."""
        archive = self._applier.archive
        reports = {each: told.get("archive") for each, told in self._leader_client.reports().items()}
        others = {each: told for each, told in reports.items() if isinstance(told, dict)}
        unshared = {each: told.get("unshared") for each, told in others.items()}
        unshared[self._driver.config.address] = self._check.problem
        return {
            "name": None if archive is None else archive.name.hex(),
            "begun": None if archive is None else archive.begun,
            "index": self.archived,
            "behind": None if self.archived is None else max(view.commit_index - self.archived, 0),
            "gap": self.gap,
            "left": None if archive is None or not archive.left else archive.left.hex(),
            "segments": self.segments,
            "problem": self.problem,
            "unshared": {each: problem for each, problem in unshared.items() if problem},
            "unset": sorted(reports.keys() - others.keys()),
            "drills": self._drills.newest(others.values()),
        }

    def report(self, view: RaftView) -> dict[str, Any]:
        """Return this node's report for the others. About the archive, the leader's word counts."""
        said = {"index": self.archived, "gap": self.gap, "problem": self.problem, "sure": self._sure}
        own = {"written": self._written, "unshared": self._check.problem, "drills": self._drills.own()}
        return {**said, **own, "has": self._entry_fetcher.has(view)}

    def hold(self, view: RaftView) -> Hold:
        """Return which entries are still to be archived, if need be by this node as the next leader."""
        index = view.first_index if self.archived is None else max(self.archived, view.first_index)
        return Hold(index, self._config.hold)

    def tick(self, view: RaftView) -> None:
        """Do what is due; to be called often. Never raises: consensus must not depend on it."""
        if self._broken:
            return
        try:
            self._tick(view)
        except Exception as error:
            self._broken = True
            self.problem = f"the log is no longer being archived: {error!r}"
            logger.exception("the log is no longer being archived")

    def _tick(self, view: RaftView) -> None:
        now, self._first = monotonic(), view.first_index
        if view.role != "leader" or not view.established:
            self._follow(view)
            return
        if self._led is None or self._led[0] != view.term:
            self._led = view.term, view.commit_index
            self._check.lead()
        if self._busy or now < self._due or self._applier.applied.index < self._led[1]:
            return
        archive = self._applier.archive
        if archive is None:
            if self._applier.state.protocol >= ARCHIVE:
                self._due = now + self._config.interval
                self._leader_client.leader.begin_archive(os.urandom(16))
        elif not self._driver.has_quorum_contact:
            return
        elif self._parted is not None and self._parted[0] == archive.name:
            self._due = now + self._config.interval
            if self._applier.state.protocol >= LEAVE_ARCHIVE:
                self._leader_client.leader.leave_archive(archive.name, os.urandom(16), self._parted[1])
        elif self._term != view.term or self._name != archive.name:
            self._inspect_archive(archive, view)
        else:
            self._ship(archive, view)

    def _follow(self, view: RaftView) -> None:
        self._term, self._due, self._failures, self._sure = None, 0.0, 0, False
        self._parted, self._doubted, self._written = None, b"", None
        self._entry_fetcher.drop()
        said = self._leader_client.leader_report("archive")
        if isinstance(said, dict) and said.get("sure"):
            self.archived, self.gap, self.problem = said["index"], said["gap"], said["problem"]
            self._check.follow(view.leader, said.get("written"))

    def _touch(self, path: str) -> None:
        """Read the beginning of a file in the storage. The worker's thread."""
        with self._opened().open(path) as file:
            file.read(1)

    # Where to continue ---------------------------------------------------------------------------------------

    def _inspect_archive(self, archive: Archive, view: RaftView) -> None:
        term, committed = view.term, view.commit_index

        def look() -> tuple[int, int | None]:
            # One listing for all: what another leader writes meanwhile is neither gone behind nor compared here.
            listed, compared, known = tee(self._backwards(archive), 3)
            newest = self._newest(archive, listed)
            if newest is None:
                self._known = set()
                return archive.begun - 1, None
            from_newest = dropwhile(lambda name: name != newest, compared)
            parted = self._compare(archive, from_newest, committed, since=newest.first)
            from_newest = dropwhile(lambda name: name != newest, known)
            self._known = set(takewhile(lambda name: name.folder == newest.folder, from_newest))
            return max(newest.last, archive.begun - 1), parted

        def looked(found: tuple[int, int | None]) -> None:
            newest, parted = found
            if parted is not None:
                self._part(archive, parted, view)
                return
            self._doubted = b""
            if self._name != archive.name:
                self.gap = None
            self._term, self._name, self._sure, self._sending = term, archive.name, True, ()
            self._given_up = None
            self.archived = newest
            logger.info("the archive %s holds the log up to index %d", archive.name.hex(), newest)

        self._run(look, looked)

    def _newest(self, archive: Archive, names: Iterable[SegmentName]) -> SegmentName | None:
        """The last of these segments; one that a leader's death left half written is removed."""
        for name in names:
            try:
                self._read(archive, name)
            except BadSegment as error:
                logger.warning("the archive's segment %s is written again: %s", name, error)
                self._opened().delete(name.path(archive.name))
                continue
            return name
        return None

    def _backwards(self, archive: Archive) -> Iterator[SegmentName]:
        """Yield what the storage holds, the newest first."""
        store, root = self._opened(), folder_of(archive.name)
        for folder in sorted(store.folders(root), reverse=True):
            names = [found for name in store.names(f"{root}/{folder}") if (found := parse_name(name)) is not None]
            yield from sorted(names, key=lambda each: each.last, reverse=True)

    def _read(self, archive: Archive, name: SegmentName) -> list[LogEntry]:
        with self._opened().open(name.path(archive.name)) as file:
            return decode_segment(name, archive.name, file.read())

    def _compare(
        self, archive: Archive, names: Iterable[SegmentName], committed: int, *, since: int = 0
    ) -> int | None:
        """See :func:`parting`. The worker's thread."""
        return parting(names, lambda name: self._read(archive, name), self._own, committed=committed, since=since)

    def _own(self, first: int, last: int) -> Sequence[LogEntry]:
        """Entries of this node's log, as far as it has them. The worker's thread."""
        answer: Latch[Sequence[LogEntry]] = Latch()

        def look() -> None:
            start = max(first, self._first + 1)
            answer.set(self._driver.entries(start, last, LARGEST) if start <= last else ())

        self._driver.call(look)
        found = answer.wait(LOG_READ_TIMEOUT_SECONDS)
        if found is None:
            raise TimeoutError("this node's log could not be read in time")
        return found

    def _part(self, archive: Archive, last: int, view: RaftView) -> None:
        """Continue in another archive, since another database writes into this one.

        Or the next leader of this group does, and this one has yet to hear of it. So it looks twice.
        """
        if self._doubted != archive.name:
            self._doubted, self._term = archive.name, None
            self._due = monotonic() + max(self._config.interval, 2 * view.election_timeout)
            return
        self._parted, self._due = (archive.name, last), 0.0
        self.problem = (
            f"a copy of this database, which runs elsewhere, writes to the archive {archive.name.hex()}: the entries "
            f"after log index {last} are not this database's, so a new archive starts there. Give the copy its own "
            "storage"
        )
        logger.error("%s", self.problem)

    # Shipping ---------------------------------------------------------------------------------------------

    def _ship(self, archive: Archive, view: RaftView) -> None:
        assert self.archived is not None
        if self._sending and self._sending[0][0] == self.archived + 1:
            entries = self._sending  # what failed may be there in part: under this name, and no other
        else:
            found = self._next(self.archived, view)
            if found is None:
                return
            entries = self._sending = found
            known = self._applier.digests
            self._digests = {index: digest for index, _, _ in found if (digest := known.get(index)) is not None}
        if not entries:
            self._due = monotonic() + self._config.interval
            return
        more, digests = entries[-1][0] < view.commit_index, self._digests

        def ship() -> SegmentName | int:
            name, data = encode_segment(archive.name, entries, digests)
            parted = self._keep(archive, name, data, view.commit_index)
            return name if parted is None else parted

        def shipped(name: SegmentName | int) -> None:
            if isinstance(name, int):
                self._part(archive, name, view)
                return
            self.segments += 1
            self._written = name.path(archive.name)
            self.archived = max(self.archived or 0, name.last)
            if self.gap is not None and name.first < self.gap:
                self.gap = None  # an earlier leader's word, who was lost before anything was archived behind it
            if not more:
                self._due = monotonic() + self._config.interval

        self._run(ship, shipped)

    def _next(self, archived: int, view: RaftView) -> Sequence[LogEntry] | None:
        """Return what is to be shipped next; None while others are asked for it."""
        # Of its first entry a log may have no more than the place.
        first = max(archived, view.first_index) + 1
        if first > archived + 1 and self._given_up != archived:
            found = self._entry_fetcher.get(archived + 1, first - 1, view)
            if found is not None:
                return found or None
            self._given_up, self.gap = archived, first
            logger.error(
                "the archive lacks the log entries %d to %d, which were truncated from the log before they could be "
                "archived, and which no reachable member has: point-in-time recovery is not possible from there "
                "until the next backup. Take a backup now",
                archived + 1,
                view.first_index,
            )
        return self._decided(first, view)

    def _decided(self, first: int, view: RaftView) -> Sequence[LogEntry]:
        """Return entries that are applied here, and so can no longer be aborted, together with their aborts."""
        applied = min(self._applier.applied.index, view.commit_index)
        entries = self._driver.entries(first, applied, SEGMENT_BYTES)
        if not entries:
            return entries
        last = entries[-1][0]
        for motion in self._driver.motions:
            if motion.step is Step.CARRIED and motion.subject <= last < motion.index:
                last = motion.index
        if last > applied:
            return ()
        return entries if last == entries[-1][0] else self._driver.entries(first, last, MOTION_BYTES)

    def _keep(self, archive: Archive, name: SegmentName, data: bytes, committed: int) -> int | None:
        """Write a segment, and read it again. One of this name that is there already may be half of it.

        Where another database has written something, nothing is written: the last index in common with that.
        """
        store, path = self._opened(), name.path(archive.name)
        recent = sorted(self._known)[-RECENT:]
        names = store.names(path.rpartition("/")[0], str(recent[0]) if len(recent) == RECENT else "")
        there = {found for each in names if (found := parse_name(each)) is not None}
        new = there - self._known - {name}
        if new:
            ordered = sorted(new, key=lambda each: each.last, reverse=True)
            parted = self._compare(archive, ordered, committed)
            if parted is not None:
                return parted
        self._known = {*there, name}
        if name in there:
            with store.open(path) as file:
                if file.read() == data:
                    return None
            store.delete(path)
        store.write(path, io.BytesIO(data), lambda _: None)
        with store.open(path) as file:
            if file.read() != data:
                raise BadSegment(f"{path} is not what was written")
        return None

    # Inside -----------------------------------------------------------------------------------------------

    def _opened(self) -> ArchiveStore:
        if self._store is None:
            self._store = self._config.open()
        return self._store

    def _run(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self._busy = True

        def finished(result: Any) -> None:
            self._busy = False
            if not isinstance(result, Exception):
                self._failures, self.problem = 0, None
                done(result)
            elif not isinstance(result, Stopped):
                self._failures += 1
                wait = min(self._config.interval * 2 ** min(self._failures, 16), MAX_RETRY_SECONDS)
                self._due = monotonic() + wait
                problem = f"the log cannot be archived: {result}"
                if problem != self.problem:
                    logger.error("%s", problem)
                self.problem = problem

        self._worker.run(job, finished)
