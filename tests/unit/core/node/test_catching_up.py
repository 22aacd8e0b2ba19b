"""How long a member still needs is told by its own speed, and only where there is one."""

from __future__ import annotations

from typing import Any

import pytest

from django_raftsqlite.core.node.telemetry.catching_up import CatchingUp
from tests.support.clocks import set_time


class Observer:
    """Tells of one member, second by second."""

    def __init__(self) -> None:
        self.now = 0.0
        set_time(CatchingUp, monotonic=lambda: self.now)
        self.catching_up = CatchingUp()

    def sees(self, applied: int, committed: int, receiving: dict[str, Any] | None = None) -> None:
        self.now += 1.0
        self.catching_up.tick({"a": {"applied": applied, "receiving": receiving}}, committed)

    @property
    def told(self) -> dict[str, Any] | None:
        return self.catching_up.of("a")

    @property
    def seconds(self) -> float | None:
        assert self.told is not None
        seconds: float | None = self.told["seconds"]
        return seconds


@pytest.fixture
def observer() -> Observer:
    return Observer()


def test_a_member_that_follows_does_not_catch_up(observer: Observer) -> None:
    observer.sees(990, 1000)
    assert observer.told is None


def test_the_time_left_counts_what_is_written_meanwhile(observer: Observer) -> None:
    """It applies 500 a second, and 100 more are committed."""
    for second in range(4):
        observer.sees(500 * second, 10_000 + 100 * second)
        assert (observer.seconds is None) == (second < 3), "nothing is foretold from a moment"
    assert observer.told is not None and observer.told["entries"] == 8800
    assert observer.seconds == 8800 / 400


def test_nothing_is_foretold_of_a_member_that_does_not_come_nearer(observer: Observer) -> None:
    for second in range(10):
        observer.sees(100 * second, 10_000 + 200 * second)
    assert observer.seconds is None


def test_a_copy_has_its_own_speed_and_the_log_behind_it_another(observer: Observer) -> None:
    for second in range(5):
        copy = {"index": 9000, "bytes": 1000 * second, "size": 10_000, "phase": "receiving"}
        observer.sees(0, 10_000, copy)
    assert observer.told == {
        "entries": 10_000,
        "bytes": 4000,
        "size": 10_000,
        "phase": "receiving",
        "seconds": 6.0,
    }
    observer.sees(0, 10_000, {**copy, "bytes": 10_000, "phase": "installing"})
    assert observer.seconds is None
    observer.sees(8000, 10_000)
    assert observer.told == {"entries": 2000, "bytes": None, "size": None, "phase": None, "seconds": None}
