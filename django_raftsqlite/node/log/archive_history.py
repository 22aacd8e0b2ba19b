"""The comparison of an archive's entries with this node's log.

A copy of a node's folder includes the name of the archive. A node that runs from such a copy writes different entries
under the same name, perhaps into the same storage, and a restore would mix the two histories.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress

from .archive_segments import BadSegment, LogEntry, SegmentName


def parting(
    names: Iterable[SegmentName],
    read: Callable[[SegmentName], Sequence[LogEntry]],
    own: Callable[[int, int], Sequence[LogEntry]],
    *,
    committed: int,
    since: int = 0,
) -> int | None:
    """Return the index after which an archive diverges from this node's log, or None if no entry differs.

    ``names`` lists the segments, the newest first, and ``read`` returns a segment's entries. ``own`` returns the
    log's entries between two indexes; entries that the log no longer has count as equal. An archive holds only
    committed entries, so an entry after the commit index ``committed`` counts as different.

    Segments that end before ``since`` are compared only to trace a difference back to its beginning.
    """
    parted = None
    for name in names:
        if parted is None and name.last < since:
            break
        with suppress(BadSegment):
            theirs = read(name)
            ours = {entry[0]: entry for entry in own(name.first, name.last)}
            differing = [entry[0] for entry in theirs if entry[0] > committed or _differ(entry, ours.get(entry[0]))]
            if differing:
                parted = min(differing) - 1 if parted is None else min(*differing, parted + 1) - 1
            elif parted is not None and name.last <= parted:
                break
    return parted


def _differ(theirs: LogEntry, ours: LogEntry | None) -> bool:
    """Return whether an archived entry (``theirs``) differs from the entry in this node's log (``ours``).

    If ``ours`` has an empty payload, only the terms are compared: the log's first entry may lack the real payload.
    """
    return ours is not None and (theirs[1] != ours[1] or (ours[2] != b"" and theirs[2] != ours[2]))
