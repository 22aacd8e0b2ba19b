"""Finds the kept files whose key is missing, and those that are not encrypted."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import dropwhile, pairwise
from typing import NamedTuple

from ...core.common.encryption import MAGIC, NO_KEY, KeyFile, UnusableKey
from ...core.node.log.archive_keys import TURNED_OFF, holds_encrypted
from ...core.node.log.archive_segments import ROOT
from .catalogue import Catalogue, Problem, Segment, Stored
from .keeping import Fault
from .manifest import Manifest
from .ownership import Owner, OwnerDescription
from .places import Place, PlaceError

SAMPLES = 256
"""The most segments that are sampled among those without a mark of their key, as 0.9.0 wrote them."""


class Locked(NamedTuple):
    """A backup, or a series of segments, that the keys cannot open. ``name`` is that of its first file."""

    name: str
    text: str
    objects: Sequence[Stored]


def find_locked(
    catalogue: Catalogue, place: Place, key: KeyFile, owner: Owner, samples: int = SAMPLES
) -> list[Locked]:
    """Return the backups and segments in a place that ``key`` cannot open. Raises PlaceError.

    The files of the databases that the owner has replaced are included. The files of a neighbour are not: that is
    another database which has taken a backup here since the owner's first.
    """
    try:
        key = key.loaded()
    except UnusableKey:  # it opens nothing
        key = NO_KEY
    keys = (None, *key.public_keys())
    manifests = catalogue.manifests
    counted = owner.restorable(manifests)
    foreign = _of_neighbours(manifests, owner) - {*counted}
    closed = [each for each in manifests if each.key not in keys and each not in foreign]
    found = [Locked(each.file, f"{each.file} needs the key {each.key}", [each]) for each in closed]
    theirs = {each.archive for each in foreign} - {each.archive for each in counted}
    return [*found, *_locked_segments(catalogue, place, key, theirs, samples)]


def problems_of(locked: Iterable[Locked]) -> dict[Stored, Problem]:
    """Return what is locked, for a catalogue."""
    return {stored: Problem(Fault.LOCKED, each.text) for each in locked for stored in each.objects}


def plain_segments(catalogue: Catalogue, place: Place) -> Iterator[str]:
    """Describe each series of unencrypted segments that a sample shows."""
    for segments in catalogue.segments.values():
        unmarked = [each._replace(key=None) for each in segments]  # a plain segment may follow any mark
        found = _series(place, unmarked, lambda header: not MAGIC.startswith(header[: len(MAGIC)]), SAMPLES)
        yield from (f"{_described(series)} are not encrypted" for series in found)


def _of_neighbours(manifests: Sequence[Manifest], owner: Owner) -> set[Manifest]:
    """Return the backups of the other databases that have taken one since the owner's first."""
    later = dropwhile(lambda each: owner.whose(each) is not OwnerDescription.OWN, manifests)
    others = {each.origin for each in later if owner.whose(each) is OwnerDescription.OTHER}
    return {each for each in manifests if each.origin in others}


def _locked_segments(
    catalogue: Catalogue, place: Place, key: KeyFile, theirs: set[str | None], samples: int
) -> Iterator[Locked]:
    names = place.names()
    if TURNED_OFF not in names and not holds_encrypted(place, names):
        return
    for archive, segments in catalogue.segments.items():
        for series in () if archive in theirs else _series(place, segments, partial(_is_closed, key), samples):
            needed = "another key" if series[0].key is None else f"the key {series[0].key}"
            yield Locked(series[0].path, f"{_described(series)} need {needed}", series)


def _is_closed(key: KeyFile, header: bytes) -> bool:
    with suppress(UnusableKey):
        key.decrypted(header, "")
        return False
    return True


def _described(series: Sequence[Segment]) -> str:
    return f"the segments {series[0].name.first} to {series[-1].name.last} in {ROOT}/{series[0].archive}"


def _series(
    place: Place, segments: Sequence[Segment], is_wanted: Callable[[bytes], bool], most: int
) -> Iterator[Sequence[Segment]]:
    """Yield each series of consecutive segments whose headers satisfy ``is_wanted``.

    An archive may have 100,000 segments, so only some are read: the first and the last, those on both sides of each
    change of key, and about ``most`` of those before the first mark. Where two neighbouring samples differ, a binary
    search finds the boundary.
    """

    @cache
    def wanted(number: int) -> bool:
        with suppress(PlaceError, OSError), place.open(segments[number].path) as file:
            return is_wanted(file.read(4096))
        return False

    keys = pairwise([None, *(each.key for each in segments)])
    marked = [*(number for number, (before, key) in enumerate(keys) if key != before), len(segments)]
    tried = {*range(0, marked[0], marked[0] // most + 1), *marked, *(each - 1 for each in marked)}
    ordered = sorted(tried - {-1, len(segments)})
    starts = ordered[:1]
    for low, high in pairwise(ordered):
        if wanted(low) != wanted(high):
            starts.append(bisect_left(range(high), True, low, key=lambda each: wanted(each) != wanted(starts[-1])))
    yield from (segments[start:end] for start, end in pairwise(sorted({*starts, *marked})) if wanted(start))
