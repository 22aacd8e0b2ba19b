"""Removes a database's oldest backups, and the segments that no remaining backup needs.

A file is removed only if it is understood, can be read, and belongs to this database alone.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from math import inf

from ...core.common.encryption import NO_KEY, KeyFile
from .archived_log import SegmentReader
from .catalogue import Catalogue, Segment
from .keeping import BROKEN_MANIFEST, Fault, Found, index_in_name, is_begun_before, is_named_by
from .manifest import SUFFIX, Manifest
from .ownership import Owner, OwnerDescription
from .places import Place, PlaceError
from .planner import History, UnreachableTarget, needed

UNFINISHED_KEPT = timedelta(hours=24)
"""How long a data file without a manifest is kept, because its backup may still be running."""
FIRST_SEGMENTS = 8
"""How many of an archive's first segments are searched for its first time, or for the archive that it continues."""


@dataclass(slots=True)
class Pruning:
    """One pruning of the ``owner``'s files in a ``place``. Its methods raise PlaceError.

    ``spared`` collects a message for each file that was kept as a precaution, with the reason.
    """

    place: Place
    catalogue: Catalogue
    owner: Owner
    key: KeyFile = NO_KEY
    spared: list[str] = field(default_factory=list)

    def remove_backups(
        self, keep: int, now: datetime | None = None, *, schedule: str | None = None, taken: Manifest | None = None
    ) -> list[str]:
        """Remove the oldest backups beyond ``keep``, and old unfinished ones. Return their names.

        Only backups of that ``schedule`` are counted and removed, so the nightly ones and those that people take
        never displace each other. The one just ``taken`` stays, as the newest does.
        """
        own = [each for each in self.owner.removable(self.catalogue.manifests) if each.schedule == schedule]
        counted = [each for each in own if len(own) > keep and self._is_readable(each.file)]
        old = [each for each in counted[: max(len(counted) - keep, 0)] if each != taken]
        shared = self._shared_archives() if old else set()
        gone = [each.file for each in old if not self._may_serve_a_copy(each, shared)]
        gone += self._abandoned((now or datetime.now(UTC)) - UNFINISHED_KEPT)
        for name in gone:
            self.place.delete(name + SUFFIX)  # first, so that a half-removed backup does not count as one
            self.place.delete(name)
        return gone

    def remove_segments(self, gone: Collection[str] = ()) -> int:
        """Remove the segments that no backup needs, and return their number. ``gone`` names the removed backups.

        An archive that has no backup is left alone, since its first backup may be under way. The exception is a
        former archive whose last backup is in ``gone``: its segments are removed too.
        """
        backups = [each for each in self.catalogue.manifests if each.file not in gone]
        archives = self._own_archives(gone)
        kept = self._kept_segments([each for each in backups if each.archive in {*archives, *self.owner.left}])
        lowest = self._lowest_doubtful_index()
        old = [each for name in archives for each in self.catalogue.segments[name] if each.name.last < lowest]
        removed = 0
        for segment in old:
            if segment not in kept and self._is_readable(segment.path):
                self.place.delete(segment.path)
                removed += 1
        return removed

    def _own_archives(self, gone: Collection[str]) -> list[str]:
        """Return the archives of the owner's backups. The current one counts only while it has a backup."""
        own = [each for each in self.catalogue.manifests if self.owner.whose(each) is OwnerDescription.OWN]
        names = {each.archive for each in own if each.file not in gone or each.archive != self.owner.archive}
        return [each for each in self.catalogue.segments if each in names]

    def _kept_segments(self, backups: Sequence[Manifest]) -> set[Segment]:
        """Return the segments that the backups need, whether they are restored by this database or by a copy."""
        try:
            kept = needed(History(self.catalogue, backups, self.owner.left)) | needed(
                History(self.catalogue, backups)
            )
        except UnreachableTarget as error:
            raise PlaceError(str(error)) from error
        # The leader looks for its newest segment, to notice a storage that was emptied.
        kept.update(self.catalogue.segments.get(self.owner.archive or "", ())[-1:])
        if len({each.archive for each in self.catalogue.manifests} - {None}) > 1:
            for archive in {each.archive or "" for each in backups}:
                kept.update(self._until_first_time(archive))
        return kept

    def _until_first_time(self, archive: str) -> Iterator[Segment]:
        """Yield an archive's first segments, up to the first one that has an entry with a clock.

        The planner needs that clock to know until when an earlier archive had the database's state.
        """
        reader = SegmentReader(self.place, self.key)
        for segment in self.catalogue.segments.get(archive, ())[:FIRST_SEGMENTS]:
            yield segment
            if (summary := reader.summary(segment)) is None or any(summary.clocks):
                return

    def _lowest_doubtful_index(self) -> float:
        """Return the index from which the log may be needed by a backup whose manifest cannot be used."""
        lowest = inf
        for each in self._broken():
            if is_named_by(each.name, self.owner) or index_in_name(each.name) is None:
                self.spared.append(f"{each.name} was kept, with the log that it may need: {each.problem}")
                lowest = min(lowest, index_in_name(each.name) or 0)
        return lowest

    def _broken(self) -> list[Found]:
        return [each for each in self.catalogue.files if each.fault in BROKEN_MANIFEST and ".sqlite3" in each.name]

    def _shared_archives(self) -> set[str]:
        """Return the archives on which both the database and a copy of it have gone on."""
        segments = self.catalogue.segments
        left = self.owner.left
        shared = {name for name in left if any(each.name.last > left[name].last for each in segments.get(name, ()))}
        reader = SegmentReader(self.place, self.key)
        for archive in set(self.catalogue.unclaimed) - {self.owner.archive, *left}:
            summaries = map(reader.summary, segments[archive][:FIRST_SEGMENTS])
            shared.update(each.continues for each in summaries if each is not None and each.continues)
        return shared | {name for name in left if name in self.catalogue.unlisted}

    def _may_serve_a_copy(self, backup: Manifest, shared: Collection[str]) -> bool:
        """Return whether a copy of the database may have no other backup than this one, and note why."""
        if backup.archive in shared:
            self.spared.append(
                f"{backup.file} was kept, because the writes of a copy of this database, or those from before a "
                "reset to a disk image, build on it. Delete it once nobody needs those"
            )
            return True
        for each in self._broken():
            is_later = (index_in_name(each.name) or 0) > backup.index
            if is_later and not is_begun_before(each.name, backup.moment) and not is_named_by(each.name, self.owner):
                self.spared.append(f"{backup.file} was kept, because {each.name} may be a copy's, and {each.problem}")
                return True
        return False

    def _abandoned(self, before: datetime) -> list[str]:
        """Return the owner's backups that have lacked one of their two files since that time."""
        return [
            each.name
            for each in self.catalogue.files
            if is_named_by(each.name, self.owner) and is_begun_before(each.name, before)
            if each.fault is Fault.MISSING or (each.fault is Fault.UNFINISHED and self._is_readable(each.name))
        ]

    def _is_readable(self, name: str) -> bool:
        try:
            with self.place.open(name) as file:
                file.read(1)
        except (PlaceError, OSError) as error:
            self.spared.append(f"{name} was kept: {error}")
            return False
        return True
