"""What a node counts, and what it keeps of the last minutes."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, LeaseTimeout, Unavailable
from django_raftsqlite.core.node.api import LeaseLost
from django_raftsqlite.core.node.telemetry.metrics import (
    ENDS,
    NOTES,
    POINT_INTERVAL_SECONDS,
    POINTS,
    Histogram,
    Metrics,
    Recent,
    end_of,
    quantile,
)
from django_raftsqlite.core.sqlite.entry import Outcome, Status
from tests.support.clocks import Clock

DEADLINE = 20.0


# Metrics


def test_a_histogram_counts_each_value_once_at_the_least_bound_that_holds_it() -> None:
    histogram = Histogram((1.0, 2.0, 4.0))
    for value in (0.5, 1.0, 1.5, 4.0, 100.0):
        histogram.observe(value)
    assert histogram.to_builtins() == {"bounds": [1.0, 2.0, 4.0], "counts": [2, 1, 1, 1], "sum": 107.0}


def test_a_quantile_lies_within_the_bucket_that_holds_it() -> None:
    bounds = (1.0, 2.0, 4.0)
    assert quantile(bounds, [0, 0, 0, 0], 0.5) is None
    assert quantile(bounds, [2, 0, 0, 0], 0.5) == 0.5
    assert quantile(bounds, [1, 0, 1, 0], 0.99) == pytest.approx(2.0 + 2.0 * 0.98)
    assert quantile(bounds, [0, 0, 0, 5], 0.99) == 4.0, "above all bounds, the last one is all that is known"


def test_threads_that_count_at_the_same_time_lose_nothing() -> None:
    metrics = Metrics()

    def work() -> None:
        for _ in range(2000):
            metrics.ended("done", 0.001)
            metrics.note({"rebases": 1, "unheard of": 1})

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    plain = metrics.to_builtins()
    assert plain["writes"] == {**dict.fromkeys(ENDS, 0), "done": 8000}
    assert sum(plain["histograms"]["commit"]["counts"]) == 8000
    assert plain["counters"] == {
        "elections": 0,
        "leader_changes": 0,
        "aborted_writes": 0,
        **dict.fromkeys(NOTES, 0),
        "rebases": 8000,
    }


@pytest.mark.parametrize(
    ("result", "end"),
    [
        (Outcome(Status.DONE), "done"),
        (Outcome(Status.ERROR), "error"),
        (Outcome(Status.CONFLICT), "conflict"),
        (Outcome(Status.REPLAY_DIFFERS), "conflict"),
        (Outcome(Status.REFUSED), None),
        (CommitOutcomeUnknown(), "unknown"),
        (LeaseTimeout(), "locked"),
        (Unavailable("", "no leader"), "unavailable"),
        (LeaseLost(), None),
        (KeyboardInterrupt(), None),
    ],
)
def test_each_end_of_a_write_has_a_name(result: Any, end: str | None) -> None:
    assert end_of(result) == end


# The last minutes


def test_a_point_has_what_happened_since_the_one_before() -> None:
    clock, commit, version = Clock(Recent), Histogram((1.0, 2.0)), 100
    commit.observe(0.5)
    recent = Recent(commit)
    recent.tick(version)
    assert recent.to_builtins() == [], "what was before it began is not part of a point"
    version += 7
    commit.observe(1.5)
    clock.now += POINT_INTERVAL_SECONDS
    recent.tick(version)
    recent.tick(version)
    clock.now += 1.0
    assert recent.to_builtins() == [
        {"ago": 1.0, "seconds": POINT_INTERVAL_SECONDS, "writes": 7, "commits": 1, "p50": 1.5, "p99": 1.99}
    ]


def test_a_restored_database_with_a_lower_version_gives_no_negative_rate() -> None:
    clock, version = Clock(Recent), 100
    recent = Recent(Histogram((1.0,)))
    recent.tick(version)
    version = 3
    clock.now += POINT_INTERVAL_SECONDS
    recent.tick(version)
    assert [point["writes"] for point in recent.to_builtins()] == [0]


def test_no_more_than_the_latest_points_are_kept() -> None:
    clock = Clock(Recent)
    recent = Recent(Histogram((1.0,)))
    for version in range(POINTS + 10):
        recent.tick(version)
        clock.now += POINT_INTERVAL_SECONDS
    assert len(recent.to_builtins()) == POINTS
    assert recent.to_builtins()[-1]["ago"] == POINT_INTERVAL_SECONDS
