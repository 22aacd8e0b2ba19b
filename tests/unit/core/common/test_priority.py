"""Readers give way to a node's threads, and never for long."""

from concurrent.futures import ThreadPoolExecutor
from math import inf

import pytest

from django_raftsqlite.core.common import priority
from django_raftsqlite.core.common.priority import (
    CYCLE_SECONDS,
    LOAD_SECONDS,
    MAX_WAIT_SECONDS,
    NAP_INTERVAL_SECONDS,
    PAUSE_SECONDS,
    READERS_SECONDS,
    SERIES_SECONDS,
    WRITE_SECONDS,
    WRITES_LAST_SECONDS,
    Priority,
    ReadThrottle,
)
from tests.support.clocks import Clock, set_time
from tests.support.forks import in_child
from tests.support.nodes import eventually

FOREVER = 600.0


@pytest.fixture
def clock():
    return Clock(Priority, now=100.0)


@pytest.fixture
def waits(monkeypatch, clock):
    """The waits for a node that is never idle."""
    waited = []

    def hold_back(_now, seconds):
        waited.append(seconds)
        clock.now += seconds
        return True

    monkeypatch.setattr(priority.PRIORITY, "hold_back", hold_back)
    return waited


def test_readers_wait_until_the_last_thread_has_done_its_work():
    state = Priority()
    with ThreadPoolExecutor(1) as other, ThreadPoolExecutor(3) as readers:
        state.begin_work()
        other.submit(state.begin_work).result()
        held = [readers.submit(state.hold_back, 0.0, FOREVER) for _ in range(3)]
        eventually(lambda: len(state._waiting) == 3, "the readers wait")
        assert state.end_work()
        still_waiting = len(state._waiting)
        other.submit(state.end_work).result()
        assert still_waiting == 3
        assert [each.result(20) for each in held] == [True] * 3


def test_a_wait_ends_on_its_own_and_leaves_nothing_behind():
    state = Priority()
    state.begin_work()
    assert state.hold_back(0.0, 0.001)
    assert not state._waiting


def test_nobody_waits_while_the_nodes_are_idle():
    state = Priority()
    assert not state.end_work()
    assert not state.hold_back(0.0, FOREVER)


def test_a_read_after_a_pause_does_not_wait(clock, waits):
    courtesy = ReadThrottle()
    for _ in range(5):
        courtesy.give_way()
        clock.now += 2 * PAUSE_SECONDS
    assert waits == []


@pytest.mark.parametrize("each", [0.0002, 0.004, PAUSE_SECONDS / 2])
def test_a_series_of_reads_spends_at_most_half_of_its_time_waiting(clock, waits, each):
    courtesy = ReadThrottle()
    for _ in range(100):
        courtesy.give_way()
        clock.now += each
    assert len(waits) == 99
    assert sum(waits) <= 100 * each
    assert max(waits) <= MAX_WAIT_SECONDS


def test_readers_nap_now_and_then_and_only_while_writes_are_expected(clock):
    naps = []
    set_time(Priority, monotonic=lambda: clock.now, sleep=naps.append)
    state = Priority()
    assert not state.hold_back(clock.now, MAX_WAIT_SECONDS)
    state.expect_writes()
    assert not state.hold_back(clock.now, NAP_INTERVAL_SECONDS / 2), "it has not been reading for long enough"
    assert state.hold_back(clock.now, MAX_WAIT_SECONDS)
    assert not state.hold_back(clock.now + NAP_INTERVAL_SECONDS / 2, MAX_WAIT_SECONDS)
    assert state.hold_back(clock.now + NAP_INTERVAL_SECONDS * 2, MAX_WAIT_SECONDS)
    assert not state.hold_back(clock.now + WRITES_LAST_SECONDS * 2, MAX_WAIT_SECONDS)
    assert len(naps) == 2


class Crowd:
    """Two connections that read in turn on the test's clock, in a process that uses some share of a processor."""

    def __init__(self, monkeypatch, clock):
        self.clock = clock
        self.load = 1.0
        self.has_writes = False
        set_time(Priority, monotonic=lambda: clock.now, sleep=self._sleep, process_time=lambda: self.load * clock.now)
        self.state = Priority()
        monkeypatch.setattr(priority, "PRIORITY", self.state)
        monkeypatch.setattr(self.state, "hold_back", lambda *_: False)
        self.readers = [ReadThrottle(), ReadThrottle()]

    def _sleep(self, seconds):
        self.clock.now += seconds + 1e-6
        if self.has_writes:
            self.state.expect_writes()

    def read(self, seconds):
        """Read for some seconds, and return each read's wait."""
        waits, end = [], self.clock.now + seconds
        while self.clock.now < end:
            for reader in self.readers:
                self._sleep(0.0005)
                began = self.clock.now
                reader.give_way()
                waits.append(self.clock.now - began)
        return waits


@pytest.fixture
def crowd(monkeypatch, clock):
    crowd = Crowd(monkeypatch, clock)
    assert not any(crowd.read(3 * LOAD_SECONDS)), "there are no writes"
    return crowd


def test_a_crowd_sleeps_through_endless_writes_except_in_its_part_of_each_cycle(crowd):
    crowd.has_writes = True
    waits = crowd.read(50 * CYCLE_SECONDS)
    assert max(waits) <= CYCLE_SECONDS - READERS_SECONDS + 0.001
    assert sum(waits) == pytest.approx(50 * (CYCLE_SECONDS - READERS_SECONDS), rel=0.1)


def test_a_single_write_costs_a_crowd_only_its_own_time(crowd):
    crowd.state.expect_writes()
    assert sum(crowd.read(3 * CYCLE_SECONDS)) <= WRITE_SECONDS


def test_readers_are_no_crowd_in_a_process_that_has_time(crowd):
    crowd.load = 0.3
    crowd.read(3 * LOAD_SECONDS)
    crowd.has_writes = True
    assert not any(crowd.read(3 * CYCLE_SECONDS))


def test_a_lone_reader_is_no_crowd(crowd):
    del crowd.readers[0]
    crowd.has_writes = True
    assert not any(crowd.read(3 * CYCLE_SECONDS))


def test_the_reads_after_a_connections_own_write_do_not_sleep_through_writes(crowd):
    for reader in crowd.readers:
        reader.note_write()
    crowd.has_writes = True
    assert not any(crowd.read(SERIES_SECONDS * 0.9))


def test_a_forked_child_does_not_wait_for_its_parents_threads():
    def check():
        assert not priority.PRIORITY.hold_back(inf, 0.001)

    priority.PRIORITY.begin_work()
    try:
        in_child(check)
    finally:
        priority.PRIORITY.end_work()
