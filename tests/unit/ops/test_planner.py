"""What the planner makes of a catalogue: which backup and segments restore a moment, and what must stay."""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import replace

import pytest

from django_raftsqlite.core.node.log.archive_segments import SegmentName
from django_raftsqlite.ops.backups.catalogue import Catalogue, Problem, Segment, Stored
from django_raftsqlite.ops.backups.keeping import Fault, Found
from django_raftsqlite.ops.backups.manifest import Manifest
from django_raftsqlite.ops.backups.ownership import Left, Owner
from django_raftsqlite.ops.backups.planner import (
    NEWEST,
    History,
    Target,
    UnreachableTarget,
    may_supersede,
    needed,
    plan,
    restorable,
)
from tests.support.backups import MANIFEST
from tests.support.seeds import choose_seed

FIRST, SECOND = "a" * 32, "b" * 32


def backup(index: int, archive: str | None = FIRST, **changes: object) -> Manifest:
    return replace(MANIFEST, file=f"at-{index}.sqlite3", index=index, archive=archive, **changes)


def segment(first: int, last: int, archive: str = FIRST, site: str | None = "site") -> Segment:
    return Segment(archive, SegmentName(first, last, "0" * 32), site)


def history(*stored: Stored, bad: Iterable[Stored] = (), fault: Fault = Fault.UNREADABLE, **records) -> History:
    segments = sorted(each for each in stored if isinstance(each, Segment))
    archives = {name: [each for each in segments if each.archive == name] for name in (FIRST, SECOND)}
    catalogue = Catalogue(segments=archives, problems=dict.fromkeys(bad, Problem(fault, "it is bad")))
    return History(catalogue, [each for each in stored if isinstance(each, Manifest)], **records)


def has_plan(past: History, index: int) -> bool:
    try:
        chosen = plan(past, Target(index))
    except UnreachableTarget:
        return False
    applied = [each for step in chosen.steps for each in range(step.first, step.last + 1)]
    assert applied == list(range(chosen.base.index + 1, index + 1))
    assert not {chosen.base, *(step.segment for step in chosen.steps)} & past.catalogue.problems.keys()
    return True


def test_the_status_promises_exactly_the_indexes_that_have_a_plan_and_pruning_keeps_them() -> None:
    chance = random.Random(choose_seed())
    for _ in range(300):
        indexes = sorted(chance.sample(range(1, 30), 3))
        backups = [backup(each, edits=chance.choice([(), (), (each - 2,)])) for each in indexes]
        segments = [segment(first, first + chance.randrange(4)) for first in chance.sample(range(1, 30), 18)]
        bad = chance.sample([*backups, *segments], 2)
        past = history(*backups, *segments, bad=bad)
        promised = [index for first, last in restorable(past) for index in range(first, last + 1)]
        assert promised == [index for index in range(35) if has_plan(past, index)]
        assert restorable(history(*backups, *needed(past), bad=bad)) == restorable(past)


def test_an_unusable_backup_is_replaced_by_the_one_before_and_the_log() -> None:
    past = history(backup(2), backup(5), segment(1, 4), segment(5, 8), bad=[backup(5)])
    assert plan(past, Target(6)).base == backup(2)


@pytest.mark.parametrize("fault", [Fault.UNREADABLE, Fault.LOCKED])
def test_only_a_half_written_last_segment_counts_as_the_end_of_the_archive(fault: Fault) -> None:
    stored = backup(2), segment(1, 4), segment(5, 8)
    assert plan(history(*stored, bad=stored[-1:], fault=Fault.DAMAGED), NEWEST).last == 4
    with pytest.raises(UnreachableTarget, match=r"it is bad.*--to-index 4"):
        plan(history(*stored, bad=stored[-1:], fault=fault), NEWEST)


def test_no_plan_leads_past_an_edit_that_the_log_lacks() -> None:
    past = history(backup(2), backup(9, edits=(6, 8)), segment(1, 12))
    assert restorable(past) == [(2, 5), (9, 12)]
    with pytest.raises(UnreachableTarget, match=r"another program may have changed.*name the backup at-2"):
        plan(past, Target(7))


def test_the_entries_that_a_copy_wrote_into_a_left_archive_are_not_used() -> None:
    past = history(backup(2), segment(1, 6), segment(7, 9), segment(5, 8, SECOND), left={FIRST: Left(4, SECOND)})
    assert [(step.first, step.last, step.segment.archive) for step in plan(past, NEWEST).steps] == [
        (3, 4, FIRST),
        (5, 8, SECOND),
    ]


def test_an_earlier_archive_does_not_stand_in_for_one_whose_only_manifest_is_broken() -> None:
    broken = Found("default-20261121T000000Z-6-bbbbbbbb.sqlite3", None, "it is not JSON", Fault.NOT_UNDERSTOOD)
    past = history(backup(2), segment(1, 9), segment(5, 8, SECOND, site=None), doubtful=[broken])
    for target in (NEWEST, Target(7)):
        with pytest.raises(UnreachableTarget, match="it is not JSON"):
            plan(past, target)


@pytest.mark.parametrize(
    ("name", "archive", "supersedes"),
    [
        ("29990101T000000Z-4-cccccccc", FIRST, False),
        ("20000101T000000Z-6-cccccccc", FIRST, True),
        ("29990101T000000Z-4-cccccccc", SECOND, True),
        ("29990101T000000Z-4-cccccccc", None, True),
        ("20000101T000000Z-4-cccccccc", SECOND, False),
        ("29990101T000000Z-4-eeeeeeee", FIRST, True),
    ],
)
def test_a_broken_backups_date_counts_unless_it_is_an_own_one_and_the_chosen_one_is_of_the_current_log(
    name: str, archive: str | None, supersedes: bool
) -> None:
    owner = Owner("default", backups=frozenset({"c" * 32, "d" * 32}), archive=archive and FIRST)
    broken = Found(f"default-{name}.sqlite3", None, "it is not JSON", Fault.NOT_UNDERSTOOD)
    assert may_supersede(broken, backup(5, archive, id="d" * 32), owner) is supersedes
