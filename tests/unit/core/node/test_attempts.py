"""What the note of an entry that is being applied tells the next process."""

from __future__ import annotations

from pathlib import Path

import pytest

from django_raftsqlite.core.node.apply import attempts
from django_raftsqlite.core.node.apply.attempts import (
    FIRST_PAUSE_SECONDS,
    MAX_PAUSE_SECONDS,
    ApplyAttempt,
    Attempts,
    last_attempt,
)
from django_raftsqlite.core.node.integrity import note

APPLIED = 7


@pytest.fixture(autouse=True)
def boot(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The machine's present start."""
    names = ["c0ffee00-0000-4000-8000-000000000001"]
    monkeypatch.setattr(note, "boot", lambda: names[-1])
    return names


def dies_at(folder: Path, index: int, position: int = 0) -> None:
    """A process opens the node and is killed while it applies an entry."""
    process = Attempts(folder, APPLIED)
    process.begin(index)
    process.begin(index, position)
    process.close()


def test_who_finds_that_two_processes_died_at_an_entry_waits_once_before_it(tmp_path: Path) -> None:
    dies_at(tmp_path, 8)
    assert Attempts(tmp_path, APPLIED).pause(8) == 0, "one death proves nothing"
    dies_at(tmp_path, 8)
    third = Attempts(tmp_path, APPLIED)
    assert third.pause(9) == 0
    assert (third.deaths, third.pause(8), third.pause(8)) == (2, FIRST_PAUSE_SECONDS, 0)


def test_each_further_death_makes_the_pause_longer_up_to_a_bound(tmp_path: Path) -> None:
    pauses = []
    for _ in range(12):
        pauses.append(Attempts(tmp_path, APPLIED).pause(8))
        dies_at(tmp_path, 8)
    assert pauses[:5] == [0, 0, FIRST_PAUSE_SECONDS, 2 * FIRST_PAUSE_SECONDS, 4 * FIRST_PAUSE_SECONDS]
    assert pauses[-1] == MAX_PAUSE_SECONDS


def test_deaths_at_different_entries_are_not_counted_together(tmp_path: Path) -> None:
    for index in (8, 9, 8, 9):
        dies_at(tmp_path, index)
    assert Attempts(tmp_path, APPLIED).deaths == 1


def test_an_entry_that_is_applied_is_forgotten(tmp_path: Path) -> None:
    """The note is not written again when it is done: the database file tells."""
    dies_at(tmp_path, 8)
    dies_at(tmp_path, 8)
    assert Attempts(tmp_path, 8).deaths == 0


def test_a_process_that_was_asked_to_stop_does_not_count(tmp_path: Path) -> None:
    """Whoever stops it may kill it when a long statement takes too long for him."""
    dies_at(tmp_path, 8)
    process = Attempts(tmp_path, APPLIED)
    process.stop()
    process.begin(8)
    process.close()
    assert Attempts(tmp_path, APPLIED).deaths == 1


def test_what_was_under_way_when_the_power_failed_does_not_count(tmp_path: Path, boot: list[str]) -> None:
    dies_at(tmp_path, 8)
    boot.append("c0ffee00-0000-4000-8000-000000000002")
    assert Attempts(tmp_path, APPLIED).deaths == 0


def test_a_process_that_lives_on_after_it_failed_does_not_count(tmp_path: Path) -> None:
    for _ in range(3):
        process = Attempts(tmp_path, APPLIED)
        process.begin(8)
        process.failed()
        process.close()
    assert Attempts(tmp_path, APPLIED).deaths == 0


def test_the_request_that_was_tried_last_is_known_afterwards(tmp_path: Path) -> None:
    assert last_attempt(tmp_path) is None
    dies_at(tmp_path, 8, position=3)
    assert last_attempt(tmp_path) == ApplyAttempt(8, 3)
    process = Attempts(tmp_path, APPLIED)
    process.begin(8, 2)
    process.failed()
    process.close()
    assert last_attempt(tmp_path) == ApplyAttempt(8, 2)


def test_without_room_for_the_note_nothing_else_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> int:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(attempts.files, "create", full)
    process = Attempts(tmp_path, APPLIED)
    process.begin(8)
    process.failed()
    process.stop()
    process.close()
    assert (Attempts(tmp_path, APPLIED).deaths, last_attempt(tmp_path)) == (0, None)
