"""Reads and prunes the archive of a database's Raft log, and finds the kept files whose key is missing."""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from functools import cache, partial
from itertools import dropwhile, pairwise
from math import inf
from typing import NamedTuple

from ...core.common.clock import monotonic
from ...core.common.encryption import MAGIC, NO_KEY, KeyFile, UnusableKey
from ...core.common.waiting import wait_until
from ...core.node.api import ArchiveConfig, NodeConfig
from ...core.node.log.archive_keys import TURNED_OFF, holds_encrypted, marks_of
from ...core.node.log.archive_segments import (
    BLOCK_BITS,
    BadSegment,
    LogEntry,
    SegmentName,
    archives_in,
    decode_digests,
    decode_segment,
    folder_of,
    newest_first,
    parse_name,
)
from ...core.sqlite.entry import ItemKind, decode_entry
from ...core.sqlite.replay.aborts import Abort, aborts_in
from .keeping import find_backups
from .manifest import Manifest
from .ownership import Left, Owner, OwnerDescription, owner_of
from .places import OpenStorage, Place

logger = logging.getLogger("django_raftsqlite.backups")

UPLOAD_SECONDS = 2.0
"""Seconds that an upload may take, on top of the archive's two intervals."""
POLL_SECONDS = 0.5

_BEGINNINGS = frozenset({ItemKind.BEGIN_ARCHIVE, ItemKind.LINEAGE})
_WRITES = frozenset({ItemKind.TRANSACTION, ItemKind.PARTED_TRANSACTION, ItemKind.SEEN, ItemKind.RESTORE})


class UnreachableTarget(Exception):
    """The state at the recovery target cannot be restored. The text says why."""


class End(NamedTuple):
    """The newest entry of an archive. ``clock`` is its last time in milliseconds, or 0 if that cannot be read."""

    last: int
    clock: int


class Log:
    """The archive of one cluster's log in a place, and the digests that the cluster's backups record.

    ``left`` is as for :class:`~.ownership.Owner`: from where an archive was left, the next one continues. Raises
    UnreachableTarget if it is not complete, UnusableKey, and PlaceError.
    """

    def __init__(
        self,
        place: Place,
        archive: str,
        backups: Collection[Manifest] = (),
        left: Mapping[str, Left] | None = None,
        key: KeyFile = NO_KEY,
    ) -> None:
        self._place = place
        self._key = key
        self._first_encrypted: float = inf
        self._archive = bytes.fromhex(archive)
        self._digests = {each.index: each.digest for each in backups if each.archive == archive}
        self._last = inf
        self._next = None
        self._aborts: dict[SegmentName, dict[int, Abort]] = {}  # of the segments that were read
        if left is not None and archive in left:
            self._last, following = left[archive]
            self._next = Log(place, following, backups, left, key)

    def segments(self, first: int = 0, last: float = inf) -> list[SegmentName]:
        """Return the segments that hold entries from ``first`` to ``last``, in the order of their entries."""
        last = min(last, self._last)
        folders = self._folders()
        # A segment lies in the folder of its first entry, so it may reach into the following folders.
        lowest = max((start for start in folders if start <= first - (1 << BLOCK_BITS)), default=0)
        names = [name for start in folders if lowest <= start <= last for name in self._place.names(folders[start])]
        return sorted(name for name in map(parse_name, names) if name and name.last >= first and name.first <= last)

    def _folders(self) -> dict[int, str]:
        """Return the archive's folders by the lowest index that a segment in them can begin with."""
        root = folder_of(self._archive)
        found = {}
        for folder in self._place.folders(root):
            with suppress(ValueError):
                found[int(folder, 16) << BLOCK_BITS] = f"{root}/{folder}"
        return found

    def end(self, *, intact: bool = False) -> End:
        """Return where the archive, or only its ``intact`` part, ends. That is at 0 if it has no segment."""
        if self._next is not None and (end := self._next.end(intact=intact)).last:
            return end
        last = 0
        for name in (name for name in newest_first(self._place, self._archive) if name.first <= self._last):
            last = last or int(min(name.last, self._last))
            try:
                if clock := max(_clock(payload) for index, _, payload in self._read(name) if index <= last):
                    return End(last, clock)
            except BadSegment:
                if not intact:
                    break
                last = 0
        return End(last, 0)

    def wait(self, enough: Callable[[End], bool], timeout: float, *, intact: bool = False) -> End:
        """Return the :meth:`end`, as soon as that is ``enough`` or ``timeout`` seconds have passed."""
        return wait_until(lambda: self.end(intact=intact), monotonic() + timeout, every=POLL_SECONDS, accept=enough)

    def is_unwritten(self, limit: int) -> bool | None:
        """Return whether nothing was written from the archive's beginning until the clock ``limit``, if it shows."""
        names = self.segments(0, min(self._folders(), default=0) + (1 << BLOCK_BITS))
        begun = False
        with suppress(UnreachableTarget):
            for _, _, payload in self.entries(names[0].first) if names else ():
                kinds = {item.kind for item in decode_entry(payload).items} if payload else set()
                if not (begun := begun or bool(kinds & _BEGINNINGS)):
                    return None
                if _clock(payload) > limit:
                    break
                if kinds & _WRITES:
                    return False
            return True
        return None

    def entries(self, first: int) -> Iterator[LogEntry]:
        """Yield the entries from ``first`` on, without a gap and each once, up to the end of what is archived.

        The archive may end in an incomplete segment. Two leaders may have archived the same entries. If their
        segments differ, two databases have shared the archive, and UnreachableTarget is raised at the first
        difference.
        """
        return (entry for entry, _ in self.with_digests(first))

    def with_digests(self, first: int) -> Iterator[tuple[LogEntry, str]]:
        """Yield the :meth:`entries`, each with the beginning of the cluster's digest after it, or with "".

        The digest is that of a backup at this index, or else the one that the leader wrote into the segment.
        """
        wanted = first
        for entry, digest in self._entries(first):
            yield entry, self._digests.get(entry[0], digest)
            wanted = entry[0] + 1
        if self._next is not None and wanted > self._last:
            yield from self._next.with_digests(wanted)

    def _entries(self, first: int) -> Iterator[tuple[LogEntry, str]]:
        wanted = first
        broken = ""
        names = self.segments(first)
        overlaps = _overlaps(names)
        for name in names:
            if name.last < wanted:
                continue
            if name.first > wanted:
                raise UnreachableTarget(
                    f"the archive lacks the log entries {wanted} to {name.first - 1}{broken}. The last state before "
                    f"that gap is --to-index {wanted - 1}"
                )
            try:
                data = self._fetch(name)
                entries = self._decode(name, data)
                digests = decode_digests(name, data)
            except BadSegment as error:
                # Another one may hold the same entries: this one was begun by a leader that died.
                broken = f"; segment {name} cannot be used: {error}"
                continue
            parted = self._first_difference(entries, overlaps.get(name, ()))
            for entry in entries:
                if entry[0] > self._last:
                    return
                if entry[0] == parted:
                    raise UnreachableTarget(
                        "this database and a copy of it wrote to the same archive, and their entries cannot be told "
                        f"apart from log index {parted} on: restore an earlier state with --to-index"
                    )
                if entry[0] >= wanted:
                    yield entry, digests.get(entry[0], "")
            wanted = name.last + 1
            broken = ""

    def _first_difference(self, entries: list[LogEntry], overlapping: Iterable[SegmentName]) -> int | None:
        """Return the index of the first entry that differs in an overlapping segment."""
        found = []
        for other in overlapping:
            with suppress(BadSegment):
                theirs = {entry[0]: entry for entry in self._read(other)}
                found += [entry[0] for entry in entries if theirs.get(entry[0], entry) != entry]
        return min(found, default=None)

    def clocks(self, first: int) -> Iterator[tuple[int, int]]:
        """Yield the index and the clock, in milliseconds, of the entries from ``first`` on. Gaps are passed over."""
        wanted = first
        for name in self.segments(first):
            if name.last < wanted:
                continue
            with suppress(BadSegment):
                for index, _, payload in self._read(name):
                    if wanted <= index <= self._last and (clock := _clock(payload)):
                        yield index, clock
                wanted = name.last + 1
        if self._next is not None:
            yield from self._next.clocks(max(first, int(self._last) + 1))

    def aborts(self, first: int, last: float = inf, without: range = range(0)) -> dict[int, dict[int, Abort]]:
        """Return the aborts from ``first`` to ``last``, keyed by the aborted entry and then by their own index.

        An abort comes after its entry, and may come after the point in time that is restored. The log indexes
        ``without`` are known to hold none, so their segments are not read.
        """
        found = {} if self._next is None else self._next.aborts(max(first, int(self._last) + 1), last, without)
        for name in self.segments(first, last):
            if name not in self._aborts and not (max(name.first, first) in without and name.last in without):
                with suppress(BadSegment):
                    self._read(name)
            for index, abort in self._aborts.get(name, {}).items():
                if first <= index <= self._last:
                    found.setdefault(abort.entry, {})[index] = abort
        return found

    def _read(self, name: SegmentName) -> list[LogEntry]:
        return self._decode(name, self._fetch(name))

    def _fetch(self, name: SegmentName) -> bytes:
        path = name.path(self._archive)
        with closing(self._place.open(path)) as file:
            data = file.read()
        if data.startswith(MAGIC):
            self._first_encrypted = min(self._first_encrypted, name.first)
        elif name.first > self._first_encrypted and not MAGIC.startswith(data):
            self._first_encrypted = inf
            logger.warning(
                "%s in %s is not encrypted, unlike earlier files: find out who wrote it", path, self._place
            )
        return self._key.decrypted(data, f"{path} in {self._place}")

    def _decode(self, name: SegmentName, data: bytes) -> list[LogEntry]:
        entries = decode_segment(name, self._archive, data)
        if name not in self._aborts:
            self._aborts[name] = aborts_in((index, payload) for index, _, payload in entries)
        return entries


def upload_seconds(config: ArchiveConfig | None) -> float:
    """Return the time within which a working archive receives a committed entry."""
    return UPLOAD_SECONDS + (0 if config is None else 2 * config.interval)


def _clock(payload: bytes) -> int:
    return decode_entry(payload).clock if payload else 0


def _overlaps(names: Iterable[SegmentName]) -> dict[SegmentName, list[SegmentName]]:
    """Return the other segments with which a segment shares entries. ``names`` are in order."""
    found: dict[SegmentName, list[SegmentName]] = {}
    reaching: list[SegmentName] = []
    for name in names:
        reaching = [other for other in reaching if other.last >= name.first]
        for other in reaching:
            found.setdefault(name, []).append(other)
            found.setdefault(other, []).append(name)
        reaching.append(name)
    return found


def unopened_in_archive(config: NodeConfig) -> list[str]:
    """Describe the files in the archive's storage that the node's keys cannot open. Raises PlaceError, apsw.Error."""
    assert config.archive is not None and isinstance(config.archive.open, OpenStorage)
    alias = config.archive.open.alias
    search = partial(unopened, config.archive.open(), config.backup_key)
    # The owner only rules files out, so the database is seldom read.
    return [*search(owner_of(config, alias)).values()] if search(Owner(alias)) else []


def unopened(place: Place, key: KeyFile, owner: Owner, samples: int = 256) -> dict[str, str]:
    """Describe each backup, and each series of segments, that ``key`` cannot open, by its name. Raises PlaceError.

    The files of the owner's predecessors count, but not those that surely belong to a site that has taken backups
    beside it. Of the segments that 0.9.0 wrote, without marks of their keys, only ``samples`` are tried.
    """
    try:
        keys = (key := key.loaded()).public_keys()
        names = place.names()
    except UnusableKey:  # it opens nothing
        return unopened(place, NO_KEY, owner, samples)
    manifests = [each.manifest for each in find_backups(place) if each.manifest is not None]
    later = dropwhile(lambda each: owner.whose(each) is not OwnerDescription.OWN, manifests)
    others = {each.origin for each in later if owner.whose(each) is OwnerDescription.OTHER}
    foreign = {each for each in manifests if each.origin in others} - {*owner.restorable(manifests)}
    closed = [each for each in manifests if each.key not in (None, *keys) and each not in foreign]
    found = {each.file: f"{each.file} needs the key {each.key}" for each in closed}
    theirs = {each.archive for each in foreign} - {each.archive for each in owner.restorable(manifests)}
    for archive in archives_in(place) if TURNED_OFF in names or holds_encrypted(place, names) else ():
        if archive.hex() not in theirs:
            found.update(_unopened_segments(place, archive, marks_of(names, archive), key, samples))
    return found


def _unopened_segments(
    place: Place, archive: bytes, marks: dict[int, str], key: KeyFile, most: int
) -> Iterator[tuple[str, str]]:
    def is_closed(header: bytes) -> bool:
        with suppress(UnusableKey):
            return key.decrypted(header, "") is None
        return True

    for first, text in _series(place, archive, marks, is_closed, most):
        needed = ["another key", *(f"the key {each}" for index, each in marks.items() if index <= first.first)][-1]
        yield first.path(archive), f"{text} need {needed}"


def plain_segments(place: Place, samples: int = 256) -> Iterator[str]:
    """Describe each series of unencrypted segments that ``samples`` of them show. Raises PlaceError."""
    for archive in archives_in(place):
        found = _series(place, archive, {}, lambda header: not MAGIC.startswith(header[: len(MAGIC)]), samples)
        yield from (f"{text} are not encrypted" for _, text in found)


def _series(
    place: Place, archive: bytes, marks: dict[int, str], is_wanted: Callable[[bytes], bool], most: int
) -> Iterator[tuple[SegmentName, str]]:
    """Yield the first segment and a description of each series whose headers are wanted.

    There may be 100,000. So try those at the ends and around each mark, and search between two that differ.
    """
    names = Log(place, archive.hex()).segments()

    @cache
    def wanted(number: int) -> bool:
        with place.open(names[number].path(archive)) as file:
            return is_wanted(file.read(4096))

    marked = [*(bisect_left(names, index, key=lambda name: name.first) for index in marks), len(names)]
    tried = {*range(0, marked[0], marked[0] // most + 1), *marked, *(each - 1 for each in marked)} - {-1, len(names)}
    starts = sorted(tried)[:1]
    for low, high in pairwise(sorted(tried)):
        if wanted(low) != wanted(high):
            starts.append(bisect_left(range(high), True, low, key=lambda each: wanted(each) != wanted(starts[-1])))
    for start, end in pairwise(sorted({*starts, *marked})):
        if wanted(start):
            yield names[start], f"the segments {names[start].first} to {names[end - 1].last} in {folder_of(archive)}"


def prune_archive(
    backups: Collection[Manifest], archive: Place, owner: Owner, key: KeyFile = NO_KEY, gone: Iterable[Manifest] = ()
) -> int:
    """Remove the segments of the owner's archives that no backup needs any more, and return their number.

    An archive without a backup is left alone, since its first one may be under way. But a former archive goes when
    its last backup is among those just ``gone``. Raises PlaceError.
    """
    removed = 0
    known = {each.archive for each in backups}
    following = {left.next for name, left in owner.left.items() if name in known}  # needed from their beginning on
    own = {each.archive for each in backups if owner.whose(each) is OwnerDescription.OWN}
    for name in (own | ({each.archive for each in gone} - {owner.archive})) - {None, *following}:
        assert name is not None
        oldest = min((each.index for each in backups if each.archive == name), default=inf)
        log = Log(archive, name, key=key)
        # An archive's first time tells until when the end of an earlier archive was the database's state.
        try:
            first_time = next(log.clocks(0), (0, 0))[0] if name in known and len(known - {None}) > 1 else 0
        except UnusableKey:  # the first segment outlives the backups of its key
            first_time = log.segments()[0].last
        for segment in log.segments(last=oldest):
            # The backup's own entry gives its time.
            if first_time < segment.first and segment.last < oldest:
                archive.delete(segment.path(bytes.fromhex(name)))
                removed += 1
    return removed
