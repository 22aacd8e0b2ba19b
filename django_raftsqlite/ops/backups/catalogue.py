"""The catalogue of a storage: one record for each backup and each segment of the log that it holds.

The records come from the manifests and the files' names, which are written once. So every format has a catalogue, and
there is no index that could disagree with the files.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import NamedTuple

from ...core.node.log.archive_keys import marks_of
from ...core.node.log.archive_segments import SegmentName, archives_in, newest_first
from .keeping import Fault, Found, find_backups
from .manifest import Manifest
from .places import Place, PlaceError


class Segment(NamedTuple):
    """A file of an archive, with consecutive log entries. ``name`` has their range of log indexes.

    ``archive`` is the archive's name, in hexadecimal. ``site`` is the origin of the backups that name this archive,
    or None if no backup does. ``key`` is the public key of the archive's last mark at or before the segment, if any.
    """

    archive: str
    name: SegmentName
    site: str | None = None
    key: str | None = None

    @property
    def path(self) -> str:
        """The segment's path in the storage."""
        return self.name.path(bytes.fromhex(self.archive))


Stored = Manifest | Segment
"""An object that a restore may need."""


class Problem(NamedTuple):
    """Why an object cannot be used. ``text`` names the object."""

    fault: Fault
    text: str


@dataclass(frozen=True, slots=True)
class Catalogue:
    """The ``files`` of the backups, and the ``segments`` of each archive, in the order of the log.

    ``unlisted`` has the error of each archive that could not be listed. ``problems`` has the objects that have turned
    out to be unusable: the catalogue itself opens only manifests.
    """

    files: Sequence[Found] = ()
    segments: Mapping[str, Sequence[Segment]] = field(default_factory=dict)
    unlisted: Mapping[str, str] = field(default_factory=dict)
    problems: Mapping[Stored, Problem] = field(default_factory=dict)

    @property
    def manifests(self) -> list[Manifest]:
        """The backups of all databases, oldest first."""
        return [each.manifest for each in self.files if each.manifest is not None]

    @property
    def unclaimed(self) -> list[str]:
        """The archives that no backup names."""
        return [archive for archive, segments in self.segments.items() if segments and segments[0].site is None]

    def knowing(self, problems: Mapping[Stored, Problem]) -> Catalogue:
        """Return the catalogue with further unusable objects."""
        return replace(self, problems={**self.problems, **problems})


def read_catalogue(place: Place, archive: Place | None, files: Sequence[Found] | None = None) -> Catalogue:
    """List the backups in ``place`` and the segments in ``archive``. Raises PlaceError.

    A caller that has listed the backups already passes them as ``files``.
    """
    files = find_backups(place) if files is None else files
    if archive is None:
        return Catalogue(files)
    sites = {each.manifest.archive: each.manifest.origin for each in files if each.manifest is not None}
    names = archive.names()
    segments: dict[str, Sequence[Segment]] = {}
    unlisted = {}
    for name in archives_in(archive):
        try:
            listed = sorted(newest_first(archive, name))
        except PlaceError as error:
            unlisted[name.hex()] = str(error)
        else:
            segments[name.hex()] = _recorded(name.hex(), listed, sites.get(name.hex()), marks_of(names, name))
    return Catalogue(files, segments, unlisted)


def _recorded(
    archive: str, names: Sequence[SegmentName], site: str | None, marks: Mapping[int, str]
) -> list[Segment]:
    """Return the records of an archive's segments, which are in order. ``marks`` has the changes of its key."""
    changes = [inf, *sorted(marks, reverse=True)]
    key = None
    segments = []
    for name in names:
        while changes[-1] <= name.first:
            key = marks[int(changes.pop())]
        segments.append(Segment(archive, name, site, key))
    return segments
