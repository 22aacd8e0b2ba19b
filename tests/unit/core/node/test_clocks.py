"""A node's clocks: how far those of others are off, the time in log entries, and deadlines that may be put off."""

from __future__ import annotations

import random

import pytest

from django_raftsqlite.core.node.telemetry.clocks import EXPIRY_SECONDS, Clocks, DeadlineClock, LogTime
from tests.support.clocks import Clock, set_time

# The other members


def test_the_offset_of_a_clock_is_measured_by_what_is_said_anyway() -> None:
    """Here, what is sent takes 30 ms there and 30 ms back, and waits for 0.4 s; the other clock is 5 s ahead."""
    mine, other = Clocks(), Clocks()

    def here(now: float) -> Clocks:
        set_time(Clocks, monotonic=lambda: now, time=lambda: now)
        return mine

    def there(now: float) -> Clocks:
        # Monotonic clocks of two machines have nothing in common.
        set_time(Clocks, monotonic=lambda: now + 77777.0, time=lambda: now + 5.0)
        return other

    for began in (1000.0, 1000.46, 1000.92):
        said = here(began).stamp("b")
        there(began + 0.03).receive("a", said)
        answer = there(began + 0.43).stamp("a")
        here(began + 0.46).receive("b", answer)
    assert mine.offsets["b"] == pytest.approx(5.0)
    assert other.offsets["a"] == pytest.approx(-5.0)


def test_what_was_heard_long_ago_or_in_another_session_is_not_answered() -> None:
    clock = Clock(Clocks)
    clocks = Clocks()
    clocks.receive("b", {"ping": 1.0, "time": 0.0})
    assert "pong" in clocks.stamp("b")
    clock.now += EXPIRY_SECONDS
    assert "pong" not in clocks.stamp("b")
    clocks.receive("b", {"ping": 1.0, "time": 0.0})
    clocks.forget("b")
    assert "pong" not in clocks.stamp("b")


def test_a_member_that_says_nothing_of_time_is_no_fault() -> None:
    clocks = Clocks()
    clocks.receive("b", {"applied": 7})
    assert clocks.offsets == {}


# Log time passes evenly, whoever leads and whatever the clocks on the walls say


class Log:
    """The time of the newest entry that is applied, and log time as a member keeps it."""

    def __init__(self) -> None:
        self.clock = Clock(LogTime)
        self.applied = 0

    def time(self) -> LogTime:
        return LogTime(lambda: self.applied)


def test_log_time_goes_on_from_the_newest_entry_as_fast_as_time_passes() -> None:
    log = Log()
    log.applied = 70_000
    of_the_leader = log.time()
    assert of_the_leader.now() == 70_000
    log.clock.now += 2.5
    assert of_the_leader.now() == 72_500


def test_the_log_time_of_a_new_cluster_begins_at_nothing_however_long_its_machine_is_up() -> None:
    assert Log().time().now() == 0


def test_log_time_is_never_behind_what_an_earlier_leader_wrote() -> None:
    log = Log()
    of_the_next_leader = log.time()
    log.clock.now += 1
    log.applied = 90_000
    assert of_the_next_leader.now() == 90_000
    log.clock.now += 1
    assert of_the_next_leader.now() == 91_000


# Deadlines while a long statement is being applied


def run(patience: DeadlineClock, clock: Clock, seconds: float, *, busy: bool, every: float = 0.05) -> None:
    for _ in range(round(seconds / every)):
        clock.now += every
        patience.tick(busy=busy)


def test_a_deadline_comes_when_it_should_while_nothing_takes_long() -> None:
    """The clock is the ordinary one."""
    clock = Clock(DeadlineClock)
    patience = DeadlineClock(60.0)
    began = patience.now()
    run(patience, clock, 5.0, busy=False)
    assert patience.now() - began == pytest.approx(5.0)


def test_a_deadline_does_not_come_nearer_while_a_long_statement_is_applied() -> None:
    """And goes on from where it was when that is done."""
    clock = Clock(DeadlineClock)
    patience = DeadlineClock(60.0)
    deadline = patience.now() + 5.0
    run(patience, clock, 2.0, busy=False)
    run(patience, clock, 30.0, busy=True)
    assert deadline - patience.now() == pytest.approx(3.0)
    run(patience, clock, 3.05, busy=False)
    assert patience.now() > deadline


def test_a_statement_that_never_ends_puts_a_deadline_off_by_the_limit_and_no_more() -> None:
    """Every wait has an end."""
    clock = Clock(DeadlineClock)
    patience = DeadlineClock(10.0)
    deadline = patience.now() + 5.0
    run(patience, clock, 14.9, busy=True)
    assert patience.now() < deadline
    run(patience, clock, 0.2, busy=True)
    assert patience.now() > deadline


def test_each_long_statement_has_the_limit_anew() -> None:
    """They are told apart by a moment in between in which none was."""
    clock = Clock(DeadlineClock)
    patience = DeadlineClock(10.0)
    began = patience.now()
    for _ in range(3):
        run(patience, clock, 10.0, busy=True)
        run(patience, clock, 0.05, busy=False)
    assert patience.now() - began == pytest.approx(0.15)


def test_a_deadline_does_not_pass_while_the_thread_that_tells_the_time_stands_still_itself() -> None:
    """As long as the limit allows: what was busy when it was last told is so until it is told again."""
    clock = Clock(DeadlineClock)
    patience = DeadlineClock(10.0)
    deadline = patience.now() + 1.0
    run(patience, clock, 2.0, busy=True)
    clock.now += 5.0
    assert deadline - patience.now() == pytest.approx(1.0)
    patience.tick(busy=True)
    assert deadline - patience.now() == pytest.approx(1.0)
    clock.now += 30.0
    assert patience.now() > deadline


@pytest.mark.parametrize("seed", range(10))
def test_patience_never_runs_faster_than_time_nor_stands_longer_than_the_limit(seed: int) -> None:
    """Whatever comes, however irregularly it is told."""
    print("seed", seed)
    draw, clock = random.Random(seed), Clock(DeadlineClock)
    patience = DeadlineClock(2.0)
    for _ in range(200):
        busy, ticks = draw.random() < 0.5, draw.randrange(1, 100)
        before, then = patience.now(), clock.now
        for _ in range(ticks):
            clock.now += draw.uniform(0.0, 0.2)
            patience.tick(busy=busy)
        passed, counted = clock.now - then, patience.now() - before
        assert -1e-6 <= counted <= passed + 1e-6
        assert passed - counted <= (2.0 + 1e-6 if busy else 1e-6)
