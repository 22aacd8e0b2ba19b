"""No restart of a node sets its log time back, although nothing was written meanwhile."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from django_raftsqlite.node.start import clock_file
from django_raftsqlite.node.start.clock_file import AHEAD_MS, NAME, ClockFile, host_time
from django_raftsqlite.node.telemetry.clocks import LogTime
from tests.support.clocks import Clock


class Machine:
    """Hosts a node again and again, whose newest log entry has the time 0."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock, self.boot = Clock(LogTime), "first"
        self._config: Any = SimpleNamespace(folder=folder, name=folder, durable=False, mode=0o600, address="a")
        monkeypatch.setattr(clock_file, "boot", lambda: self.boot)
        monkeypatch.setattr(clock_file, "Worker", lambda *_: self)

    def run(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        done(job())

    def close(self) -> None:
        pass

    def host(self, seconds: int = 0) -> tuple[LogTime, ClockFile]:
        time = LogTime(lambda: 0)
        file = ClockFile(self._config, time, self._config)
        for _ in range(seconds):
            file.tick()
            self.clock.now += 1
        return time, file

    def reboot(self) -> None:
        self.boot, self.clock.now = "second", 5000.0


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return Machine(tmp_path, monkeypatch)


def test_the_next_host_continues_exactly_where_a_killed_one_would_be(machine: Machine) -> None:
    machine.host(33)
    machine.clock.now += 100
    assert machine.host()[0].now() == 133_000


@pytest.mark.parametrize("seconds", [1, 5, 6, 7, 33])
def test_after_a_power_failure_the_clock_is_a_little_ahead_and_never_behind(machine: Machine, seconds: int) -> None:
    shown = machine.host(seconds)[0].now()
    machine.reboot()
    assert shown <= machine.host()[0].now() <= shown + AHEAD_MS


def test_after_an_orderly_reboot_the_clock_does_not_leap(machine: Machine) -> None:
    machine.host(33)[1].close()
    machine.reboot()
    assert machine.host()[0].now() == 33_000


def test_attached_processes_follow_a_leap_of_their_host(machine: Machine, tmp_path: Path) -> None:
    time, file = machine.host(1)
    time.advance(3000)
    file.tick()
    assert host_time(tmp_path) == 3000


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"time": "1", "uptime": 1, "boot": "", "ceiling": 1}'])
def test_a_damaged_file_is_ignored(machine: Machine, tmp_path: Path, text: str) -> None:
    (tmp_path / NAME).write_text(text)
    assert machine.host()[0].now() == host_time(tmp_path) == 0
