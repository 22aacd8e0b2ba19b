"""The archive of a log, read: its entries in their order, as far as they are this database's."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from math import inf

from ..node.log.archive_segments import BadSegment, LogEntry, SegmentName, decode_segment, folder_of, parse_name
from ..sqlite.aborts import Abort, aborts_in
from ..sqlite.entry import decode_entry
from ..sqlite.machine import StateMachine
from .manifest import Manifest
from .ownership import Left, Owner, OwnerDescription
from .places import Place


class NoMoment(Exception):
    """The state of that moment cannot be restored. The text says why."""


class Log:
    """The archive of one group's log in a place, and the digests that backups of it had at their log index.

    ``left`` is as for :class:`~.ownership.Owner`: from where an archive was left, the next one continues. Raises
    NoMoment if it is not complete, and PlaceError.
    """

    def __init__(
        self, place: Place, archive: str, backups: Collection[Manifest] = (), left: Mapping[str, Left] | None = None
    ) -> None:
        self._place = place
        self._archive = bytes.fromhex(archive)
        self._digests = {each.index: each.digest for each in backups if each.archive == archive}
        self._last, self._next = inf, None
        if left is not None and archive in left:
            self._last, following = left[archive]
            self._next = Log(place, following, backups, left)

    def segments(self) -> list[SegmentName]:
        """Return the segments, in the order of their entries."""
        root = folder_of(self._archive)
        names = [
            parse_name(name) for folder in self._place.folders(root) for name in self._place.names(f"{root}/{folder}")
        ]
        return sorted(name for name in names if name is not None and name.first <= self._last)

    def entries(self, first: int) -> Iterator[LogEntry]:
        """Yield the entries from ``first`` on, without a gap and each once, up to the end of what is archived.

        That may be a segment that was not written to its end. Two leaders may have archived the same entries; where
        they are not the same, two databases did, and none of it is given.
        """
        wanted = first
        for entry in self._entries(first):
            yield entry
            wanted = entry[0] + 1
        if self._next is not None and wanted > self._last:
            yield from self._next.entries(wanted)

    def _entries(self, first: int) -> Iterator[LogEntry]:
        wanted = first
        broken = ""
        names = self.segments()
        for name in names:
            if name.last < wanted:
                continue
            if name.first > wanted:
                raise NoMoment(f"the archive lacks the log entries {wanted} to {name.first - 1}{broken}")
            try:
                entries = self._read(name)
            except BadSegment as error:
                # Another one may hold the same entries: this one was begun by a leader that died.
                broken = f"; of {name}: {error}"
                continue
            parted = self._parted(name, entries, names)
            for entry in entries:
                if entry[0] > self._last:
                    return
                if entry[0] == parted:
                    raise NoMoment(
                        "this database and a copy of it wrote to the same archive, and their entries cannot be told "
                        f"apart from log index {parted} on: restore an earlier state with --to-index"
                    )
                if entry[0] >= wanted:
                    yield entry
            wanted, broken = name.last + 1, ""

    def _parted(self, name: SegmentName, entries: list[LogEntry], names: list[SegmentName]) -> int | None:
        """Return the first entry of which another segment has something else."""
        found = []
        for other in names:
            if other != name and other.first <= name.last and other.last >= name.first:
                with suppress(BadSegment):
                    theirs = {entry[0]: entry for entry in self._read(other)}
                    found += [entry[0] for entry in entries if theirs.get(entry[0], entry) != entry]
        return min(found, default=None)

    def clocks(self, first: int) -> Iterator[tuple[int, int]]:
        """The entries from ``first`` on that can be read, whatever lies between: index, and clock in milliseconds."""
        for index, payload in self._payloads(first):
            if clock := decode_entry(payload).clock:
                yield index, clock

    def aborts(self, first: int) -> dict[int, dict[int, Abort]]:
        """Return the decisions from ``first`` on, by the entries that they are about and then by their own indexes.

        A decision lies behind its entry, and may lie behind the moment that is restored.
        """
        found: dict[int, dict[int, Abort]] = {}
        for index, abort in aborts_in(self._payloads(first)).items():
            found.setdefault(abort.entry, {})[index] = abort
        return found

    def _payloads(self, first: int) -> Iterator[tuple[int, bytes]]:
        wanted = first
        for name in self.segments():
            if name.last < wanted:
                continue
            with suppress(BadSegment):
                for index, _, payload in self._read(name):
                    if wanted <= index <= self._last and payload:
                        yield index, payload
                wanted = name.last + 1
        if self._next is not None:
            yield from self._next._payloads(max(first, int(self._last) + 1))

    def compare(self, machine: StateMachine) -> None:
        """Compare what the entries lead to with what was backed up."""
        if self._next is not None and machine.applied_index > self._last:
            self._next.compare(machine)
            return
        digest = self._digests.get(machine.applied_index)
        if digest is not None and digest != machine.digest.hex():
            raise NoMoment(
                f"at log index {machine.applied_index} the digest of a backup differs from that of the replayed log "
                "entries"
            )

    def _read(self, name: SegmentName) -> list[LogEntry]:
        with closing(self._place.open(name.path(self._archive))) as file:
            return decode_segment(name, self._archive, file.read())


def prune_archive(backups: Iterable[Manifest], archive: Place, owner: Owner) -> int:
    """Remove the segments of the owner's archives that no backup needs any more, and return their number.

    An archive without a backup is left alone: its first one may be under way. Raises PlaceError.
    """
    backups = list(backups)
    removed = 0
    known = {each.archive for each in backups}
    following = {left.next for name, left in owner.left.items() if name in known}  # needed from their beginning on
    for name in {each.archive for each in backups if owner.whose(each) is OwnerDescription.OWN} - {None, *following}:
        assert name is not None
        oldest = min(each.index for each in backups if each.archive == name)
        for segment in Log(archive, name).segments():
            # The backup's own entry gives its time.
            if segment.last < oldest:
                archive.delete(segment.path(bytes.fromhex(name)))
                removed += 1
    return removed
