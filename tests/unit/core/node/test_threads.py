"""What threads wait for: a value, by a latch, and a log index; with a deadline that may be put off."""

from __future__ import annotations

import threading

import pytest

from django_raftsqlite.core.node.threads import Applied, Latch


class Left:
    """Says in turn how many seconds are left; 0 at the end."""

    def __init__(self, *seconds: float) -> None:
        self.seconds = list(seconds)

    def __call__(self) -> float:
        return self.seconds.pop(0) if self.seconds else 0.0


def test_a_latch_is_waited_for_until_nothing_is_left() -> None:
    """It asks again each time that the seconds have passed."""
    latch: Latch[int] = Latch()
    left = Left(0.001, 0.001, 0.001)
    assert latch.wait(left) is None
    assert left.seconds == []
    assert not latch.set(1), "its waiter has gone"


@pytest.mark.parametrize("seconds", [5.0, 5])
def test_a_latch_that_is_set_meanwhile_gives_its_value(seconds: float) -> None:
    latch: Latch[int] = Latch()
    threading.Timer(0.02, latch.set, [7]).start()
    assert latch.wait(Left(0.001, seconds)) == 7
    again: Latch[int] = Latch()
    again.set(8)
    assert again.wait(seconds) == 8


def test_an_index_is_waited_for_until_nothing_is_left() -> None:
    applied = Applied(5)
    left = Left(0.001, 0.001)
    assert not applied.wait(6, left)
    assert left.seconds == []
    assert applied.wait(5, left)
    threading.Timer(0.02, applied.advance, [6]).start()
    assert applied.wait(6, Left(0.001, 0.001, 5.0))


def test_a_value_that_did_not_come_in_a_moment_may_still_be_waited_for() -> None:
    latch: Latch[int] = Latch()
    assert not latch.comes_within(0.001)
    assert latch.set(7), "nobody has given up"
    assert latch.comes_within(0)
    assert latch.wait(0) == 7


def test_the_moment_ends_with_the_value() -> None:
    latch: Latch[int] = Latch()
    setter = threading.Timer(0.01, latch.set, [7])
    setter.start()
    assert latch.comes_within(30)
    assert latch.wait(0) == 7
    setter.join()


def test_after_a_wait_in_vain_a_latch_cannot_be_set() -> None:
    latch: Latch[int] = Latch()
    assert latch.wait(0.001) is None
    assert not latch.set(7)
