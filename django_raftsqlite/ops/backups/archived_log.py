"""Reads the segments of an archive, and finds its end."""

from __future__ import annotations

import logging
from array import array
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from ...core.common.clock import monotonic
from ...core.common.encryption import MAGIC, NO_KEY, KeyFile, UnusableKey
from ...core.common.waiting import wait_until
from ...core.node.api import ArchiveConfig
from ...core.node.log.archive_reader import MOST_UNREADABLE
from ...core.node.log.archive_segments import BadSegment, LogEntry, decode_digests, decode_segment, newest_first
from ...core.sqlite.entry import ItemKind, decode_entry
from ...core.sqlite.replay.aborts import Abort, decode_abort
from .catalogue import Problem, Segment, Stored
from .keeping import Fault
from .ownership import Left
from .places import Place, PlaceError

logger = logging.getLogger("django_raftsqlite.backups")

UPLOAD_SECONDS = 2.0
"""The seconds allowed for an upload. :func:`upload_seconds` adds two of the archive's intervals."""
POLL_SECONDS = 0.5

_BEGINNINGS = frozenset({ItemKind.BEGIN_ARCHIVE, ItemKind.LINEAGE})
_WRITES = frozenset({ItemKind.TRANSACTION, ItemKind.PARTED_TRANSACTION, ItemKind.SEEN, ItemKind.RESTORE})


class UnusableObject(Exception):
    """A backup or a segment cannot be used. The reader's ``problems`` say which, and why."""


class Content(NamedTuple):
    """A segment's entries. ``digests`` maps a log index to a prefix of the leader's digest after it, if recorded."""

    entries: list[LogEntry]
    digests: dict[int, str]


@dataclass(slots=True)
class Summary:
    """What the planner and the replay need to know of a segment.

    - ``clocks`` has each entry's time in milliseconds, or 0 if the entry has none.
    - ``aborts`` has the records that abort a request, by the log index of the record.
    - ``first_write`` is the log index of the first entry with a write, if any.
    - ``begins`` means that the segment's first entry begins the archive.
    - ``continues`` names the archive that the database has left for this one, if the segment records that.
    """

    clocks: array[int] = field(default_factory=lambda: array("q"))
    aborts: dict[int, Abort] = field(default_factory=dict)
    first_write: int | None = None
    begins: bool = False
    continues: str | None = None


class SegmentReader:
    """Reads segments for one thread. ``problems`` gathers the objects that cannot be used."""

    def __init__(self, place: Place, key: KeyFile = NO_KEY) -> None:
        self._place = place
        self._key = key
        self._first_encrypted: dict[str, float] = {}
        self._summaries: dict[Segment, Summary] = {}
        self._unreadable = 0
        self.problems: dict[Stored, Problem] = {}

    def read(self, segment: Segment) -> Content:
        """Return a segment's content. Raises UnusableObject, and PlaceError if the storage is down."""
        try:
            data = self._fetch(segment)
            entries = decode_segment(segment.name, bytes.fromhex(segment.archive), data)
            return Content(entries, decode_digests(segment.name, data))
        except BadSegment as error:
            problem = Problem(Fault.DAMAGED, f"segment {segment.name} cannot be used: {error}")
        except UnusableKey as error:
            problem = Problem(Fault.LOCKED, str(error))
        except (PlaceError, OSError) as error:
            self._unreadable += 1
            if self._unreadable > MOST_UNREADABLE:
                raise PlaceError(str(error)) from error
            problem = Problem(Fault.UNREADABLE, str(error))
        self.problems[segment] = problem
        raise UnusableObject(problem.text)

    def summary(self, segment: Segment) -> Summary | None:
        """Return a segment's summary, or None if it cannot be used. Raises PlaceError if the storage is down."""
        if segment not in self._summaries and segment not in self.problems:
            with suppress(UnusableObject):
                self._summaries[segment] = _summarize(self.read(segment).entries)
        return self._summaries.get(segment)

    def _fetch(self, segment: Segment) -> bytes:
        with closing(self._place.open(segment.path)) as file:
            data = file.read()
        self._unreadable = 0
        if data.startswith(MAGIC):
            self._first_encrypted.setdefault(segment.archive, segment.name.first)
        elif segment.name.first > self._first_encrypted.get(segment.archive, inf) and not MAGIC.startswith(data):
            self._first_encrypted[segment.archive] = inf  # one warning is enough
            logger.warning(
                "%s in %s is not encrypted, unlike earlier files: find out who wrote it", segment.path, self._place
            )
        return self._key.decrypted(data, f"{segment.path} in {self._place}")


def _summarize(entries: Sequence[LogEntry]) -> Summary:
    summary = Summary()
    for index, _, payload in entries:
        entry = decode_entry(payload) if payload else None
        summary.clocks.append(0 if entry is None else entry.clock)
        for item in () if entry is None else entry.items:
            if item.kind in _WRITES:
                summary.first_write = summary.first_write or index
            elif item.kind in _BEGINNINGS and index == entries[0][0]:
                summary.begins = True
            elif item.kind is ItemKind.LEAVE_ARCHIVE:
                summary.continues = item.payload[:16].hex()
            elif item.kind is ItemKind.ABORT and (abort := decode_abort(payload)) is not None:
                summary.aborts[index] = abort
    return summary


class End(NamedTuple):
    """The newest entry of an archive. ``clock`` is its last time in milliseconds, or 0 if that cannot be read."""

    last: int
    clock: int


@dataclass(frozen=True, slots=True)
class Tail:
    """Finds the end of the log that begins in ``archive``, from its newest segments and without a whole catalogue.

    ``left`` is as for :class:`~.ownership.Owner`. The methods raise UnusableKey and PlaceError.
    """

    place: Place
    archive: str
    left: Mapping[str, Left] = field(default_factory=dict)
    key: KeyFile = NO_KEY

    def end(self, *, intact: bool = False) -> End:
        """Return where the log ends, or index 0 if it has no segment. ``intact`` skips unusable last segments."""
        left = self.left.get(self.archive)
        if left is not None and (end := Tail(self.place, left.next, self.left, self.key).end(intact=intact)).last:
            return end
        return self._end_until(inf if left is None else left.last, intact=intact)

    def wait(self, enough: Callable[[End], bool], timeout: float, *, intact: bool = False) -> End:
        """Return the :meth:`end`, as soon as that is ``enough`` or ``timeout`` seconds have passed."""
        return wait_until(lambda: self.end(intact=intact), monotonic() + timeout, every=POLL_SECONDS, accept=enough)

    def _end_until(self, own: float, *, intact: bool) -> End:
        reader = SegmentReader(self.place, self.key)
        last = 0
        for name in (name for name in newest_first(self.place, bytes.fromhex(self.archive)) if name.first <= own):
            last = last or int(min(name.last, own))
            summary = reader.summary(segment := Segment(self.archive, name))
            if summary is not None:
                if clock := max(summary.clocks[: last - name.first + 1], default=0):
                    return End(last, clock)
            elif reader.problems[segment].fault is Fault.LOCKED:
                raise UnusableKey(reader.problems[segment].text)
            elif not intact:
                break
            elif name.last >= last:
                last = 0
        return End(last, 0)


def upload_seconds(config: ArchiveConfig | None) -> float:
    """Return the time within which a working archive receives a committed entry."""
    return UPLOAD_SECONDS + (0 if config is None else 2 * config.interval)
