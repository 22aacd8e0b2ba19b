"""Observers are told of events in order, and none of them can keep the node waiting."""

from __future__ import annotations

import threading
from collections import deque

from django_raftsqlite.core.node.events import Events
from tests.support.deadlines import scaled

DEADLINE = scaled(20.0)


def test_observers_are_told_in_order_off_the_callers_thread_and_one_that_fails_does_no_harm() -> None:
    told: deque[tuple[object, str]] = deque()
    done = threading.Event()

    def fails(_event: object) -> None:
        raise RuntimeError

    def observes(event: object) -> None:
        told.append((event, threading.current_thread().name))
        if event == 9:
            done.set()

    events = Events((fails, observes), name="x")
    for event in range(10):
        events.emit(event)
    assert done.wait(DEADLINE)
    events.close(DEADLINE)
    events.emit("too late")
    assert [event for event, _ in told] == list(range(10))
    assert {name for _, name in told} == {"raftsqlite-events x"}


def test_an_observer_that_hangs_keeps_nobody_waiting() -> None:
    going, go_on = threading.Event(), threading.Event()

    def hangs(_event: object) -> None:
        going.set()
        go_on.wait()

    events = Events((hangs,), name="x")
    events.emit(1)
    assert going.wait(DEADLINE)
    for event in range(5000):
        events.emit(event)  # does not wait
    events.close(0.0)
    go_on.set()
    events.close(DEADLINE)
