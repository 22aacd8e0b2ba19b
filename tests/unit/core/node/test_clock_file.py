"""The log time goes on while a node is off and never goes back, although nothing was written meanwhile."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from django_raftsqlite.core.node.interfaces import Tick
from django_raftsqlite.core.node.start import clock_file
from django_raftsqlite.core.node.start.clock_file import AHEAD_MS, NAME, SETTING_MS, ClockFile, host_time
from django_raftsqlite.core.node.telemetry.clocks import LogTime
from tests.support.clocks import Clock

DAY = 86_400
TODAY = 20_000 * DAY


def tick(role: str = "leader", voters: int = 1, **reports: Any) -> Tick:
    view: Any = SimpleNamespace(role=role, members=SimpleNamespace(quorum=lambda heard: len(heard) > voters // 2))
    return Tick(view, reports)


class Machine:
    """Hosts a node again and again, whose newest log entry has the time 0."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock, self.boot, self.wall = Clock(LogTime), 0, TODAY
        self._config: Any = SimpleNamespace(folder=folder, name=folder, durable=False, mode=0o600, address="a")
        monkeypatch.setattr(clock_file, "boot", lambda: str(self.boot))
        monkeypatch.setattr(clock_file, "wall_clock", lambda: self.wall * 1000)
        monkeypatch.setattr(clock_file, "Worker", lambda *_: self)

    def run(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        done(job())

    def close(self) -> None:
        pass

    def host(self, seconds: int = 0, seen: Tick | None = None) -> tuple[LogTime, ClockFile]:
        time = LogTime(lambda: 0)
        file = ClockFile(self._config, time, self._config)
        file.tick(seen or tick())
        for _ in range(seconds):
            self.clock.now += 1
            self.wall += 1
            file.tick(seen or tick())
        return time, file

    def reboot(self, seconds: int = 0) -> None:
        """Start the machine again, with a wall clock that has moved by ``seconds``."""
        self.boot, self.clock.now, self.wall = self.boot + 1, 5000.0, self.wall + seconds


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(tmp_path, monkeypatch)


@pytest.mark.parametrize("jump", [-DAY, 100, DAY])
def test_the_next_host_continues_exactly_where_a_killed_one_would_be(machine: Machine, jump: int) -> None:
    machine.host(33)
    machine.clock.now += 100
    machine.wall += jump
    assert machine.host()[0].now() == 133_000


@pytest.mark.parametrize("jump", [-DAY, 0])
@pytest.mark.parametrize("seconds", [1, 5, 6, 7, 33])
def test_after_a_power_failure_the_clock_is_a_little_ahead_and_never_behind(
    machine: Machine, seconds: int, jump: int
) -> None:
    shown = machine.host(seconds)[0].now()
    machine.reboot(jump)
    assert shown <= machine.host()[0].now() <= shown + AHEAD_MS


def test_after_an_orderly_reboot_the_clock_does_not_leap(machine: Machine) -> None:
    machine.host(33)[1].close()
    machine.reboot()
    assert machine.host()[0].now() == 33_000


@pytest.mark.parametrize("stops", [True, False])
def test_time_passes_while_the_machine_is_off(machine: Machine, stops: bool) -> None:
    _, file = machine.host(33)
    if stops:
        file.close()
    machine.reboot(DAY)
    assert machine.host()[0].now() == (33 + DAY) * 1000


def test_a_wall_clock_that_was_far_ahead_once_neither_revives_anything_nor_stops_the_time(machine: Machine) -> None:
    machine.host()[1].close()
    machine.reboot(9000 * DAY)
    time, file = machine.host()
    leapt, machine.wall = time.now(), TODAY
    file.close()
    machine.reboot(60)
    assert machine.host()[0].now() == leapt + 60_000


def test_a_machine_that_boots_in_the_past_counts_its_downtime_when_its_clock_is_set(machine: Machine) -> None:
    machine.host(33)[1].close()
    machine.reboot(-TODAY)
    time, file = machine.host(2)
    assert time.now() == 35_000
    for wall in (TODAY + DAY, TODAY + 2 * DAY):  # a later jump counts for nothing
        machine.wall = wall
        file.tick(tick())
        assert time.now() == DAY * 1000


@pytest.mark.parametrize("boots", [-TODAY, 0], ids=["in the past", "at the time of its shutdown"])
@pytest.mark.parametrize("restarts", [True, False])
def test_the_downtime_counts_whichever_host_sees_the_clock_set(machine: Machine, boots: int, restarts: bool) -> None:
    machine.host(33)[1].close()
    machine.reboot(boots)
    time, file = machine.host(2)
    if restarts:
        file.close()
    machine.wall = TODAY + DAY
    if restarts:
        time, file = machine.host()
    file.tick(tick())
    assert time.now() == DAY * 1000


def test_a_jump_long_after_a_reboot_counts_for_nothing(machine: Machine) -> None:
    machine.host()[1].close()
    machine.reboot()
    time, file = machine.host(SETTING_MS // 1000)
    machine.wall += DAY
    file.tick(tick())
    file.close()
    assert time.now() == machine.host()[0].now() == SETTING_MS


@pytest.mark.parametrize(
    ("seen", "learned"),
    [
        (tick("follower", 3), None),
        (tick("leader", 3), None),
        (tick("follower", 3, b={"log_time": 1, "log_time_estimate": 2}), None),
        (tick("follower", 3, b={"log_time": 7000}), 7000),
        (tick("leader", 3, b={"log_time": 7000}, c={"log_time": 1, "log_time_estimate": 10**12}), 7000),
        (tick("leader", 3, b={"log_time": 1, "log_time_estimate": 2}), DAY * 1000),
        (tick("leader", 3, b={"log_time": 1, "log_time_estimate": 10**12}), 10**12),
    ],
)
def test_wall_clocks_count_only_if_no_member_of_a_majority_knows_the_time(
    machine: Machine, seen: Tick, learned: int | None
) -> None:
    machine.host()[1].close()
    machine.reboot(DAY)
    time, file = machine.host(seen=seen)
    assert (time.known, time.now()) == (learned is not None, learned or 0)
    assert file.progress().get("log_time_estimate") == (None if learned else DAY * 1000)


def test_a_host_that_never_learned_the_time_leaves_the_downtime_to_the_next(machine: Machine) -> None:
    machine.host()[1].close()
    machine.reboot(DAY)
    machine.host(3, tick("follower", 3))[1].close()
    assert machine.host()[0].now() == (DAY + 3) * 1000


def test_a_file_without_a_wall_clock_is_dated_by_the_file_system(machine: Machine, tmp_path: Path) -> None:
    (tmp_path / NAME).write_text(json.dumps({"time": 5000, "uptime": 1, "boot": "earlier", "ceiling": 5000}))
    os.utime(tmp_path / NAME, (TODAY - 60, TODAY - 60))
    assert machine.host()[0].now() == 65_000


def test_attached_processes_follow_a_leap_of_their_host(machine: Machine, tmp_path: Path) -> None:
    time, file = machine.host(1)
    time.advance(3000)
    file.tick(tick())
    assert host_time(tmp_path) == 3000


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"time": "1", "uptime": 1, "boot": "", "ceiling": 1}'])
def test_a_damaged_file_is_ignored(machine: Machine, tmp_path: Path, text: str) -> None:
    (tmp_path / NAME).write_text(text)
    assert host_time(tmp_path) == machine.host()[0].now() == 0
