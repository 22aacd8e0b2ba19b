"""The archive: the leader uploads all committed entries to separate storage, for point-in-time recovery."""

from __future__ import annotations

import io
import logging
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext, suppress
from functools import cache
from itertools import chain, dropwhile, takewhile, tee
from math import inf
from typing import Any

from ...common.clock import monotonic
from ...common.encryption import NO_KEY, OPTION, KeyFile, UnusableKey
from ...common.interruptions import InternalTimeoutError
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...raft.storage.abort_records import AbortPhase
from ...sqlite.tables import Archive
from ..api import ArchiveConfig, ArchiveStore, Survey
from ..apply.applier import Applier
from ..cluster.leader import Leader
from ..cluster.member_reports import MemberReports
from ..interfaces import NodePart, Tick
from ..status_types import BackupStatus
from ..telemetry.measures import LastBackup, newest
from ..threads import Latch, Stopped, Worker
from .archive_fetch import EntryFetcher
from .archive_keys import NOTE, mark_key, require_plain
from .archive_reader import MOST_UNREADABLE, ArchiveReader, UnreadableSegment
from .archive_segments import (
    LARGEST,
    BadSegment,
    LogEntry,
    SegmentName,
    encode_segment,
    folder_of,
    newest_first,
    parse_name,
)
from .archive_watch import ArchiveFacts, Drills, StorageCheck, StorageWatch
from .compaction import Hold

logger = logging.getLogger("django_raftsqlite.node")

SEGMENT_BYTES = 2 * 1024 * 1024
"""The maximum size of the entries in one segment, before compression. A segment holds at least one entry."""
ABORT_RECORD_BYTES = LARGEST // 2
"""The size limit for a segment (a file of the archive) that contains an aborted request.

Such a segment may exceed SEGMENT_BYTES, because it must also contain the later entry that records the abort.
"""
RECENT = 500
"""How far back, in segments, the storage is listed before each upload.

The listing detects segments that a copy of this database, running elsewhere, has added to the archive. The limit
keeps the listing to a single request, even in a folder with tens of thousands of segments.
"""
MAX_RETRY_SECONDS = 60.0
"""The longest pause after a failure, and the time after which a silent storage counts as failing."""
LOG_READ_TIMEOUT_SECONDS = 2.0
"""The time that the worker waits for the loop thread to read entries from the log."""
CLOSE_TIMEOUT_SECONDS = 2.0
"""The time that a stopping node waits for a running upload. An upload that outlasts this time is harmless."""


class Archiver(NodePart):
    """The part of a node that, while the node leads, uploads committed entries in files called segments.

    A new leader *inspects* the archive: it lists the segments in the storage, rereads the newest one, and continues
    after that segment. So no entry is left out. No entry is uploaded twice either, unless a deposed leader's last
    upload ends after the listing; both segments then hold the same committed entries.

    ``archived`` is the newest index known to be in the storage (on followers, as reported by the leader), or None
    while unknown. ``missing`` fetches entries that this node's log no longer has from other members. If no reachable
    member has them either, the archive skips them, and ``gap`` is the index at which the archive resumes. A new
    leader finds that index in the segments' names.

    A segment also stores the database's digest after each entry, if this node still has that digest in memory. No
    upload waits for a digest.

    The name of the cluster's archive is set by a log entry, and changes after ``raft recover``. To be sure of the
    name, a new leader uploads nothing until it has applied all entries that were committed when it began to lead.

    A copy of this database that runs elsewhere may write to the same storage. So segments that this node did not
    write are compared with the node's log, at the first listing and whenever such a segment appears. If the entries
    differ, the leader leaves that archive untouched, and requests a new archive from the last common index on.

    With a ``key``, segments are encrypted, and keep the names of their plain form. A leader that lacks the key of the
    newest segment neither deletes that segment nor uploads another, unless encryption was turned off.

    If the storage keeps refusing to read the newest segment, that segment is not deleted. Its entries are uploaded
    again, as far as a member's log still has them.

    Loop thread. All calls to the storage run on a worker thread.
    """

    def __init__(
        self,
        config: ArchiveConfig,
        driver: RaftDriver,
        member_reports: MemberReports,
        applier: Applier,
        missing: EntryFetcher,
        *,
        leader: Leader,
        name: str,
        key: KeyFile = NO_KEY,
        survey: Callable[[BackupStatus | None, Sequence[int]], Survey] = lambda *_: Survey([], [], {}),
        require_mounted: Callable[[ArchiveStore], None] = lambda _: None,
    ) -> None:
        self._driver = driver
        self._member_reports = member_reports
        self._leader = leader
        self._applier = applier
        self._config = config
        self._entry_fetcher = missing
        self._worker = Worker(f"raftsqlite-archive {name}", driver)
        self._opened = cache(config.open)
        self._reader = ArchiveReader(self._opened, key)
        self._term: int | None = None  # the term in which this leader found out where to continue
        self._led: tuple[int, int] | None = None  # the term, and the commit index when this node began to lead
        self._busy_since: float | None = None
        self._broken = False
        self._due = 0.0
        self._failures = 0
        self._name = b""
        self._sending: Sequence[LogEntry] = ()
        self._digests: dict[int, bytes] = {}  # the digests after _sending's entries, which affect the segment's name
        self._sure = False
        # The value of ``archived`` at which fetching the next entries from other members has failed. They are
        # skipped.
        self._given_up: int | None = None
        self._parted: tuple[bytes, int] | None = None  # an archive with foreign entries, and the last common index
        # Like _parted, but the foreign entries were seen only once, and a second inspection must confirm them.
        self._doubted: tuple[bytes, int] | None = None
        self._known: set[SegmentName] = set()  # segments that were recently compared or written; worker thread only
        self._stored: SegmentName | None = None  # the newest segment that was seen in the storage; worker thread only
        self._inspections = 0
        self._require_mounted = require_mounted
        # The first index of this node's log, as of the last tick.
        self._first = 0
        self._written: str | None = None  # the path of the newest segment, while this node leads
        self._check = StorageCheck(self._worker, self._touch)
        self._key = key
        self._folder = driver.config.log.parent
        self._drills = Drills(self._folder)
        self._own_backup = LastBackup(self._folder)
        self._watch = StorageWatch(Worker(f"raftsqlite-keys {name}", driver), key, survey, self._folder)
        self.archived: int | None = None
        self.gap: int | None = None
        self.problem: str | None = None
        self.segments = 0

    def start(self) -> None:
        """Start the worker threads."""
        self._worker.start()
        self._watch.worker.start()

    def close(self) -> None:
        """End the worker threads, waiting at most CLOSE_TIMEOUT_SECONDS for each. Not on the loop thread."""
        self._worker.close(CLOSE_TIMEOUT_SECONDS)
        self._watch.worker.close(CLOSE_TIMEOUT_SECONDS)

    def status(self, view: RaftView) -> dict[str, Any]:
        """Return the archive's part of the node's status. ``behind`` counts the entries that are not archived yet."""
        archive = self._applier.archive
        others = self._others()
        unshared = self._of_members("unshared", self._check.problem)
        unopened = self._of_members("unopened", [*self._watch.survey.unopened.values()])
        return {
            "name": None if archive is None else archive.name.hex(),
            "begun": None if archive is None else archive.begun,
            "index": self.archived,
            "behind": None if self.archived is None else max(view.commit_index - self.archived, 0),
            "gap": self._open_gap(archive),
            "left": None if archive is None or not archive.left else archive.left.hex(),
            "segments": self.segments,
            "problem": self.problem,
            "unshared": {each: problem for each, problem in unshared.items() if problem},
            "unset": sorted(self._member_reports.recent().keys() - others.keys()),
            "drills": self._drills.newest(others.values()),
            "keys": self._of_members("keys", self._watch.own()),
            "unopened": {each: files for each, files in unopened.items() if files},
            "restorable": self._watch.restorable(self._facts(), self.archived),
            "faults": self._watch.survey.faults,
            "edits": list(self._driver.edits),
        }

    def _open_gap(self, archive: Archive | None) -> int | None:
        """Return the log index before which the archive may lack writes, or None if a backup has reached it."""
        backed_up = self._backed_up()
        gap = self.gap
        if gap is None and backed_up and archive is not None:
            # A restore cannot go on from an older backup into an archive that began later, nor past an edit by
            # another program. The exception is an archive that continues one that the cluster has left.
            gap = max([0 if archive.left else archive.begun, *self._driver.edits])
        return gap if gap is not None and backed_up < gap else None

    def _others(self) -> dict[str, dict[str, Any]]:
        """Return the :meth:`report` of each other member that has an archive."""
        reports = {each: report.get("archive") for each, report in self._member_reports.recent().items()}
        return {each: report for each, report in reports.items() if isinstance(report, dict)}

    def _of_members(self, key: str, own: object) -> dict[str, Any]:
        """Map each member with an archive to ``key``'s value in its :meth:`report`. ``own`` is this node's value."""
        told = {each: report.get(key, []) for each, report in self._others().items()}
        return {**told, self._driver.config.address: own}

    def _facts(self) -> ArchiveFacts:
        name = None if self._applier.archive is None else self._applier.archive.name.hex()
        return ArchiveFacts(name, self._last_backup(), self._driver.edits, self.gap, self._inspections)

    def _last_backup(self) -> BackupStatus | None:
        return newest([self._own_backup(), *(each.get("backup") for each in self._member_reports.latest.values())])

    def _backed_up(self) -> int:
        """Return the log index of the members' last backup, or 0."""
        last = self._last_backup()
        return 0 if last is None else last["index"]

    def report(self, view: RaftView) -> dict[str, Any]:
        """Return the archive's part of the report that this node sends to the other members.

        Followers take the archived index, and any gap or upload problem, from the leader's report.
        """
        state = {"index": self.archived, "gap": self.gap, "problem": self.problem, "sure": self._sure}
        own = {"written": self._written, "unshared": self._check.problem, "drills": self._drills.own()}
        keys = {
            "keys": self._watch.own(),
            "unopened": [*self._watch.survey.unopened.values()][:1],
        }  # reports stay small
        return {**state, **own, **keys, "encrypts": self._watch.encrypts, "has": self._entry_fetcher.has(view)}

    def hold(self, view: RaftView) -> Hold:
        """Return a Hold that protects the entries that are not archived yet from truncation.

        A follower keeps such entries too, because the follower may become the next leader and have to upload them.
        """
        index = view.first_index if self.archived is None else max(self.archived, view.first_index)
        return Hold(index, self._config.hold)

    def tick(self, tick: Tick) -> None:
        """Do the archiving that is due. Raises only MemoryError: consensus must not depend on the archive."""
        if self._broken:
            return
        try:
            self._tick(tick.view)
        except MemoryError:
            raise  # the node is then reopened
        except Exception as error:
            self._broken = True
            self.problem = f"the log is no longer being archived: {error!r}"
            logger.exception("the log is no longer being archived")

    def _tick(self, view: RaftView) -> None:
        now = monotonic()
        self._first = view.first_index
        self._watch.tick(self._facts, self.archived, self._others)
        if view.role != "leader" or not view.established:
            self._follow(view)
            return
        if self._led is None or self._led[0] != view.term:
            self._led = view.term, view.commit_index
            self._check.lead()
        if self._busy_since is not None and now - self._busy_since > MAX_RETRY_SECONDS:
            self._report_problem("the storage has not answered for a minute. If that lasts, restart the leader")
        if self._busy_since is not None or now < self._due or self._applier.applied.index < self._led[1]:
            return
        self._take_next_step(view, now)

    def _take_next_step(self, view: RaftView, now: float) -> None:
        """Start the leader's next step: begin an archive, leave it, inspect it, or upload entries to it."""
        archive = self._applier.archive
        if archive is None:
            self._due = now + self._config.interval
            self._leader.begin_archive(os.urandom(16))
        elif not self._driver.has_quorum_contact:
            return
        elif self._parted is not None and self._parted[0] == archive.name:
            self._due = now + self._config.interval
            self._leader.leave_archive(archive.name, os.urandom(16), self._parted[1])
        elif self._term != view.term or self._name != archive.name:
            self._inspect_archive(archive, view)
        elif (obstacle := self._obstacle()) is not None:
            self._due = now + self._config.interval
            self._report_problem(obstacle)
        else:
            self._ship(archive, view)

    def _obstacle(self) -> str | None:
        """Return why a segment can be uploaded neither encrypted nor plain, if that is so."""
        if not self._key and any(self._of_members("keys", []).values()):
            return f"other members have {OPTION}: set it on {self._driver.config.address} too"
        return None

    def _follow(self, view: RaftView) -> None:
        self._term = None
        self._due = 0.0
        self._failures = 0
        self._sure = False
        self._parted = None
        self._doubted = None
        self._written = None
        self._entry_fetcher.drop()
        report = self._member_reports.of_leader().get("archive")
        if isinstance(report, dict) and report.get("sure"):
            self.archived = report["index"]
            self.gap = report["gap"]
            self.problem = report["problem"]
            self._check.follow(view.leader, report.get("written"))
        elif isinstance(report, dict) and report.get("problem"):  # the leader cannot even read the archive
            self.problem = report["problem"]

    def _touch(self, path: str) -> None:
        """Check that a file in the storage is readable, by reading the first byte. Worker thread."""
        with self._opened().open(path) as file:
            file.read(1)

    # Where to continue ---------------------------------------------------------------------------------------

    def _inspect_archive(self, archive: Archive, view: RaftView) -> None:
        term = view.term
        committed = view.commit_index
        needed = max(archive.begun, self._backed_up() + 1)
        doubted = self._doubted_after(archive)

        def look() -> tuple[int, int | None, int | None]:
            self._require_mounted(self._opened())
            if not self._key:
                require_plain(self._opened(), remembered=(self._folder / NOTE).exists())
            # Use one listing for all steps, so that they agree even if another leader adds segments meanwhile.
            listed, passed, rest = tee(newest_first(self._opened(), archive.name), 3)
            end = self._stored = self._newest(archive, listed)
            unread = self._reader.refused(archive.name, takewhile(lambda name: name != end, passed))
            if end is None:
                self._known = set()
                return archive.begun - 1, self._compare(archive, unread, committed), None
            compared, known, searched = tee(dropwhile(lambda name: name != end, rest), 3)
            since = end.first if doubted is None else min(end.first, doubted + 1)
            parted = None
            with nullcontext() if self._key else suppress(UnusableKey):  # encryption was turned off
                parted = self._compare(archive, chain(unread, compared), committed, since=since)
            self._known = set(takewhile(lambda name: name.folder == end.folder, known))
            return max(end.last, archive.begun - 1), parted, _last_gap(searched, needed)

        def looked(found: tuple[int, int | None, int | None]) -> None:
            last, parted, gap = found
            if parted is not None:
                self._part(archive, parted, view)
                return
            self._doubted = None
            self._given_up = None
            self._inspections += 1
            self._term = term
            self._name = archive.name
            self._sure = True
            self._sending = ()
            self.archived = last
            self.gap = gap
            logger.info("the archive %s holds the log up to index %d", archive.name.hex(), last)

        self._run(look, looked)

    def _newest(self, archive: Archive, names: Iterable[SegmentName]) -> SegmentName | None:
        """Return the first intact segment in ``names``. Delete half-written ones that the log can replace."""
        unreadable = 0
        for name in names:
            try:
                self._reader.entries(archive.name, name)
            except UnreadableSegment:
                if (unreadable := unreadable + 1) > MOST_UNREADABLE:
                    raise
                continue
            except BadSegment as error:
                logger.warning("the archive's segment %s cannot be used: %s", name, error)
                # The storage may only have given a wrong answer, so delete the segment only if this node's log can
                # replace it.
                if name.first > self._first:
                    self._opened().delete(name.path(archive.name))
                continue
            except UnusableKey as error:
                if not self._key:  # encryption was turned off
                    return name
                raise UnusableKey(
                    f"{error}. To go on without that key, move {folder_of(archive.name)} out of {self._opened()}, "
                    "and take a backup"
                ) from error
            return name
        return None

    def _compare(
        self, archive: Archive, names: Iterable[SegmentName], committed: int, *, since: int = 0
    ) -> int | None:
        """Compare the segments ``names`` with this node's log, to detect another database's entries. Worker thread.

        Return the last index before the first difference, if there is one. ``names`` begin with the newest. Entries
        that the log no longer has count as equal. An archive holds only committed entries, so one after the index
        ``committed`` differs. Segments that end before ``since`` are read only to trace a difference to its start.
        """
        parted = None
        for name in names:
            if parted is None and name.last < since:
                break
            with suppress(BadSegment):
                differing = self._differing(archive, name, committed, has_parted=parted is not None)
                if differing:
                    parted = min(differing) - 1 if parted is None else min(*differing, parted + 1) - 1
                elif parted is not None and name.last <= parted:
                    break
        return parted

    def _differing(self, archive: Archive, name: SegmentName, committed: int, *, has_parted: bool) -> list[int]:
        """Return the indexes at which a segment differs from this node's log. Raises BadSegment. Worker thread.

        A segment that cannot be read counts as another database's if its name reaches beyond the index ``committed``,
        or if a newer segment has already differed (``has_parted``).
        """
        try:
            theirs = self._reader.entries(archive.name, name)
        except UnreadableSegment:
            if not has_parted and name.last <= committed:
                return []
            checked = [entry[0] for entry in self._own(name.first, min(name.last, committed))]
            return [*checked, *range(max(name.first, committed + 1), name.last + 1)]
        ours = {entry[0]: entry for entry in self._own(name.first, name.last)}
        return [each[0] for each in theirs if each[0] > committed or _differ(each, ours.get(each[0]))]

    def _own(self, first: int, last: int) -> Sequence[LogEntry]:
        """Return the entries from ``first`` to ``last`` that this node's log still has. Worker thread."""
        answer: Latch[Sequence[LogEntry]] = Latch()

        def look() -> None:
            start = max(first, self._first + 1)
            answer.set(self._driver.entries(start, last, LARGEST) if start <= last else ())

        self._driver.call(look)
        entries = answer.wait(LOG_READ_TIMEOUT_SECONDS)
        if entries is None:
            raise InternalTimeoutError("this node's log could not be read in time")
        return entries

    def _part(self, archive: Archive, last: int, view: RaftView) -> None:
        """Switch to a new archive, because another database has written the entries after index ``last``.

        The unknown entries may instead come from this cluster's next leader, of which this node has not heard yet. So
        the first call only schedules a second inspection, and the second call decides to switch.
        """
        if self._doubted_after(archive) is None:
            self._doubted = archive.name, last
            self._term = None
            self._due = monotonic() + max(self._config.interval, 2 * view.election_timeout)
            return
        self._parted = (archive.name, last)
        self._due = 0.0
        self.problem = (
            f"a copy of this database, which runs elsewhere, writes to the archive {archive.name.hex()}: the entries "
            f"after log index {last} are not this database's, so a new archive starts there. Give the copy its own "
            "storage"
        )
        logger.error("%s", self.problem)

    def _doubted_after(self, archive: Archive) -> int | None:
        """Return the index after which an archive has seemed to hold another database's entries, if it has."""
        return self._doubted[1] if self._doubted is not None and self._doubted[0] == archive.name else None

    # Shipping ---------------------------------------------------------------------------------------------

    def _ship(self, archive: Archive, view: RaftView) -> None:
        assert self.archived is not None
        if self._sending and self._sending[0][0] == self.archived + 1:
            entries = self._sending  # a failed upload may have left a partial file: reuse the name
        else:
            found = self._next(self.archived, view)
            if found is None:
                return
            entries = self._sending = found
            known = self._applier.digests
            self._digests = {index: digest for index, _, _ in found if (digest := known.get(index)) is not None}
        if not entries:
            self._due = monotonic() + self._config.interval
            self.problem = None
            return
        more = entries[-1][0] < view.commit_index
        digests = self._digests

        def ship() -> SegmentName | int | None:
            self._require_mounted(self._opened())
            name, data = encode_segment(archive.name, entries, digests)
            if key := self._key.loaded():
                mark_key(self._opened(), archive.name, name.first, key.public_keys()[0])
            else:
                require_plain(self._opened(), remembered=(self._folder / NOTE).exists(), thorough=False)
            return self._keep(archive, name, data, key, view.commit_index)

        def shipped(name: SegmentName | int | None) -> None:
            if name is None:
                logger.error("the newest segment of the archive %s has gone from the storage", archive.name.hex())
                self._term = None
                return
            if isinstance(name, int):
                self._part(archive, name, view)
                return
            self.segments += 1
            self._written = name.path(archive.name)
            self.archived = max(self.archived or 0, name.last)
            if not more:
                self._due = monotonic() + self._config.interval

        self._run(ship, shipped)

    def _next(self, archived: int, view: RaftView) -> Sequence[LogEntry] | None:
        """Return the entries to upload next, or None while entries are being fetched from other members."""
        # The log's first entry may be only a placeholder without a payload.
        first = max(archived, view.first_index) + 1
        if first > archived + 1 and self._given_up != archived:
            found = self._entry_fetcher.get(archived + 1, first - 1, view)
            if found is not None:
                return found or None
            self._given_up = archived
            self.gap = first
            logger.error(
                "the archive lacks the log entries %d to %d, which were truncated from the log before they could be "
                "archived, and which no reachable member has: point-in-time recovery is not possible from there "
                "until the next backup. Take a backup now",
                archived + 1,
                view.first_index,
            )
        return self._decided(first, view)

    def _decided(self, first: int, view: RaftView) -> Sequence[LogEntry]:
        """Return the entries for the next segment, from index ``first`` on.

        Only entries that this node has applied are returned, because an unapplied request may still be aborted. An
        aborted request must share a segment with the later entry that records the abort. The result then extends to
        that entry, or is empty if that entry is not applied yet.
        """
        applied = min(self._applier.applied.index, view.commit_index)
        entries = self._driver.entries(first, applied, SEGMENT_BYTES)
        if not entries:
            return entries
        last = entries[-1][0]
        for abort_record in self._driver.abort_records:
            if abort_record.step is AbortPhase.CARRIED and abort_record.subject <= last < abort_record.index:
                last = abort_record.index
        if last > applied:
            return ()
        return entries if last == entries[-1][0] else self._driver.entries(first, last, ABORT_RECORD_BYTES)

    def _keep(
        self, archive: Archive, name: SegmentName, data: bytes, key: KeyFile, committed: int
    ) -> SegmentName | int | None:
        """Upload a segment, read the segment back to verify the upload, and return its name.

        A partial or unreadable file of the same name is replaced. If another database has written to the archive,
        nothing is uploaded, and the result is the last index at which the archive matches this node's log. If the
        segment before it has gone, the result is None, and the archive's end must be found again.
        """
        store = self._opened()
        path = name.path(archive.name)
        recent = sorted(self._known)[-RECENT:]
        names = store.names(path.rpartition("/")[0], str(recent[0]) if len(recent) == RECENT else "")
        there = {found for each in names if (found := parse_name(each)) is not None}
        if self._has_lost_newest(archive, name, there):
            return None
        new = there - self._known - {name}
        if new:
            ordered = sorted(new, key=lambda each: each.last, reverse=True)
            parted = self._compare(archive, ordered, committed)
            if parted is not None:
                return parted
        self._known = {*there, name} - {*self._reader.refused(archive.name, new)}  # compared once they can be read
        if name not in there or not self._reader.holds(path, data):
            if name in there:
                store.delete(path)
            store.write(path, io.BytesIO(key.encrypted(data)), lambda _: None)
            if self._reader.fetch(path) != data:
                raise BadSegment(f"{path} is not what was written")
        self._stored = name
        return name

    def _has_lost_newest(self, archive: Archive, name: SegmentName, there: set[SegmentName]) -> bool:
        """Return whether the last segment that was seen in the storage has gone.

        ``name`` is the segment that is about to be uploaded, and ``there`` lists the newest segments in its folder.
        """
        stored = self._stored
        if stored is None or stored.folder == name.folder:
            return stored is not None and stored not in there
        folder = stored.path(archive.name).rpartition("/")[0]
        return str(stored) not in self._opened().names(folder, f"{stored.first:020d}")

    # Helpers ----------------------------------------------------------------------------------------------

    def _run(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self._busy_since = monotonic()

        def finished(result: Any) -> None:
            self._busy_since = None
            if not isinstance(result, Exception):
                self._failures = 0
                self.problem = None
                done(result)
            elif not isinstance(result, Stopped):
                self._failures += 1
                wait = min(self._config.interval * 2 ** min(self._failures, 16), MAX_RETRY_SECONDS)
                self._due = monotonic() + wait
                self._report_problem(result)

        self._worker.run(job, finished)

    def _report_problem(self, cause: object) -> None:
        problem = f"the log cannot be archived: {cause}"
        if problem != self.problem:
            logger.error("%s", problem)
        self.problem = problem


def _last_gap(names: Iterable[SegmentName], needed: int) -> int | None:
    """Return the index at which the archive resumes after its last gap, or None if it has no gap from ``needed`` on.

    ``names`` begin with the newest. For the segments 31-40, 21-30 and 1-10, the result is 21 if ``needed`` is 5, and
    None if ``needed`` is 25.
    """
    first = inf
    for name in names:
        if first <= needed or name.last + 1 < first < inf:
            break
        first = min(first, name.first)
    return int(first) if first > needed else None


def _differ(theirs: LogEntry, ours: LogEntry | None) -> bool:
    """Return whether an archived entry differs from this log's. The log's first entry may lack its payload."""
    return ours is not None and (theirs[1] != ours[1] or (ours[2] != b"" and theirs[2] != ours[2]))
