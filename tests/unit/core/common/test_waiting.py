"""The wait with a deadline."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from django_raftsqlite.core.common import waiting
from django_raftsqlite.core.common.waiting import pause_before, wait_until


@pytest.fixture
def pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Return the pauses so far. Only they advance the clock, which begins at 0."""
    slept: list[float] = []
    monkeypatch.setattr(waiting, "time", SimpleNamespace(sleep=slept.append))
    monkeypatch.setattr(waiting, "monotonic", lambda: sum(slept))
    return slept


def test_a_wait_ends_with_the_first_answer_that_is_accepted(pauses: list[float]) -> None:
    assert wait_until(iter([None, 0, "done", "later"]).__next__, 100, every=2) == "done"
    assert pauses == [2, 2]


def test_a_wait_looks_again_after_its_last_pause_and_returns_that_answer(pauses: list[float]) -> None:
    assert wait_until(lambda: sum(pauses), 5, every=2, accept=lambda _: False) == 6


def test_after_the_deadline_there_is_one_look_and_no_pause(pauses: list[float]) -> None:
    assert wait_until(iter([0, 1]).__next__, 0, every=2) == 0
    assert not pause_before(0, 2)
    assert pauses == []


def test_a_callers_time_limit_ends_the_wait(pauses: list[float]) -> None:
    def look() -> None:
        raise TimeoutError

    with pytest.raises(TimeoutError):
        wait_until(look, 100, every=2)
    assert pauses == []
