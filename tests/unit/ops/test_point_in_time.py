"""Which log entry a moment means, and what an archive gives that is not whole, or not one database's."""

from __future__ import annotations

import io
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from django_raftsqlite.core.node.log.archive_segments import LogEntry, encode_segment
from django_raftsqlite.core.sqlite.entry import Entry, encode_entry
from django_raftsqlite.ops.backups.archived_log import Tail
from django_raftsqlite.ops.backups.catalogue import read_catalogue
from django_raftsqlite.ops.backups.places import Folder
from django_raftsqlite.ops.backups.planner import History, UnreachableTarget, find_index
from tests.support.backups import ArchivedLog

NOON = datetime(2026, 11, 20, 12, tzinfo=UTC)
ARCHIVE = "ab" * 16


def clocks(*minutes: int, first: int = 10) -> Iterator[tuple[int, int]]:
    """Entries that were written so many minutes after noon, as their leaders' clocks had it."""
    for index, minute in enumerate(minutes, first):
        yield index, int((NOON + timedelta(minutes=minute)).timestamp() * 1000)


@pytest.mark.parametrize(
    ("written", "found"),
    [
        ([1, 2, 3, 4], (11, True)),
        ([1, 2, 2, 2], (13, False)),
        ([1, 2], (11, False)),
        ([3, 4], None),
        ([], (0, False)),
    ],
)
def test_a_moment_is_after_the_last_entry_that_was_written_until_then(
    written: list[int], found: tuple[int, bool] | None
) -> None:
    assert find_index(clocks(*written), NOON + timedelta(minutes=2)) == found


def test_entries_that_tell_no_time_belong_to_those_before_them() -> None:
    first, second = clocks(1, 3)
    assert find_index([first, (second[0] + 5, second[1])], NOON + timedelta(minutes=2)) == (15, True)


@pytest.mark.parametrize(
    ("written", "runs"),
    [
        # A clock that was ahead: what follows was written earlier.
        ([1, 90, 91, 4, 5, 60], ["--to-index 10: entries 10 to 10", "--to-index 14: entries 13 to 14"]),
        # One that was behind: the accident of 12:50 has 11:50.
        ([1, 40, -10, 5, 60], ["--to-index 10: entries 10 to 10", "--to-index 13: entries 12 to 13"]),
        ([90, 1, 2], ["--to-index 12: entries 11 to 12, 2026-11-20 12:01:00+00:00 to 2026-11-20 12:02:00+00:00"]),
    ],
)
def test_a_moment_that_wrong_clocks_make_ambiguous_is_refused_with_the_indexes(
    written: list[int], runs: list[str]
) -> None:
    with pytest.raises(UnreachableTarget, match="a clock was wrong") as caught:
        find_index(clocks(*written), NOON + timedelta(minutes=30))
    assert [
        line.strip()[: len(run)] for line, run in zip(str(caught.value).splitlines()[1:], runs, strict=True)
    ] == runs


def test_a_wrong_clock_is_no_matter_to_moments_outside_of_its_time() -> None:
    written = [1, 90, 91, 4, 5, 120]
    assert find_index(clocks(*written), NOON + timedelta(minutes=100)) == (14, True)
    assert find_index(clocks(*written), NOON + timedelta(minutes=2)) == (10, True)


def entry(index: int, whose: int = 0) -> LogEntry:
    return index, 1, encode_entry(Entry(1000, (), clock=1000 * index + whose))


def keep(place: Folder, *entries: LogEntry) -> None:
    name, data = encode_segment(bytes.fromhex(ARCHIVE), entries)
    place.write(name.path(bytes.fromhex(ARCHIVE)), io.BytesIO(data), lambda _: None)


def indexes(log: ArchivedLog, first: int = 1) -> Iterator[int]:
    return (index for index, _, _ in log.entries(first))


def test_what_two_leaders_archived_is_given_once(tmp_path: Path) -> None:
    place = Folder(tmp_path)
    keep(place, *map(entry, range(1, 5)))
    keep(place, *map(entry, range(3, 5)))
    keep(place, *map(entry, range(3, 9)))
    assert list(indexes(ArchivedLog(place, ARCHIVE))) == list(range(1, 9))


@pytest.mark.parametrize("theirs", [(3, 5), (3, 9), (4, 7), (5, 6)])
def test_nothing_is_given_of_what_two_databases_archived(tmp_path: Path, theirs: tuple[int, int]) -> None:
    """A copy of a node's folder wrote into the same storage; what was before that is whole."""
    place = Folder(tmp_path)
    keep(place, *map(entry, range(1, 3)))
    keep(place, *map(entry, range(3, 7)))
    keep(place, *(entry(index, index > 3) for index in range(*theirs)))
    found = indexes(ArchivedLog(place, ARCHIVE))
    parted = max(theirs[0], 4)
    assert [next(found) for _ in range(parted - 1)] == list(range(1, parted))
    with pytest.raises(UnreachableTarget, match=f"from log index {parted} on"):
        next(found)


def test_clocks_are_read_over_gaps(tmp_path: Path) -> None:
    """An old gap matters to no moment behind the next backup."""
    place = Folder(tmp_path)
    keep(place, *map(entry, range(1, 3)))
    keep(place, *map(entry, range(5, 7)))
    log = ArchivedLog(place, ARCHIVE)
    assert [index for index, _ in log.clocks(2)] == [2, 5, 6]
    with pytest.raises(UnreachableTarget, match="lacks the log entries 3 to 4"):
        list(indexes(log))


def test_a_segment_is_found_from_the_folder_that_it_reaches_into(tmp_path: Path) -> None:
    place, border = Folder(tmp_path), 3 << 16
    for first, last in [(1, 2), (border - 2, border + 2), (border + 3, border + 4), (2 * border, 2 * border)]:
        keep(place, *map(entry, range(first, last + 1)))
    log = History(read_catalogue(place, place), []).log(ARCHIVE)
    assert [piece.first for piece in log.between(border + 1, border + 3)] == [border - 2, border + 3]
    assert Tail(place, ARCHIVE).end() == (2 * border, 2000 * border)
