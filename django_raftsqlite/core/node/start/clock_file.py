"""A file that carries the log time over restarts and reboots, so that it never goes back and never stands still."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from ...common import files, old_files
from ...common.clock import monotonic
from ...common.interruptions import raise_if_interruption
from ...common.waiting import pause_before
from ...exceptions import Unavailable
from ...raft.driver import RaftDriver
from ..api import NodeConfig
from ..integrity.note import boot
from ..interfaces import NodePart, Tick
from ..messages.members import MemberReport
from ..status_types import NodeStatus
from ..telemetry.clocks import LogTime, is_log_time, uptime
from ..threads import Worker

logger = logging.getLogger("django_raftsqlite.node")

NAME = "clock.json"
AHEAD_MS = 10_000
"""How far ahead of the current log time the stored upper bound (the ceiling) is set, in milliseconds.

The file is rewritten with a new ceiling when the clock has covered half of that distance.
"""
LEAP_MS = 100
"""The size of a forward jump of the log time, in milliseconds, above which the file is rewritten at once.

Attached processes learn of the jump by reading the file.
"""
ASK_INTERVAL_SECONDS = 0.02
SETTING_MS = 900_000
"""The milliseconds after a start in which the wall clock may still be corrected.

A machine without a battery for its clock boots with a time in the past.
"""
STEP_MS = 1000
"""The milliseconds by which the wall clock must jump ahead to count as corrected."""


def wall_clock() -> int:
    """Return the machine's time of day, in milliseconds since the Unix epoch."""
    return time.time_ns() // 1_000_000


class Downtime(NamedTuple):
    """A time without power whose length is still uncertain, because the wall clock may be wrong after the boot.

    ``time`` and ``wall`` are the log time and the wall clock in the last reading before the power went. From the
    uptime ``until`` on, a wall clock that is past ``wall`` counts as right. All three are in milliseconds.

    1. The machine is off from 12:00 to 13:00, and boots with a wall clock of 12:00. So the log time lacks an hour.
    2. A minute later, the wall clock is corrected to 13:01. The log time is then advanced to ``time`` plus 61
       minutes.
    """

    time: int
    wall: int
    until: int


class Reading(NamedTuple):
    """The content of the clock file: the log ``time`` at an ``uptime`` of one ``boot``, and at a ``wall`` clock.

    ``ceiling`` is a log time that the host has not passed, since the host raises it in advance. After a reboot, the
    next host continues from the ceiling at least, so that the log time never goes back. ``downtime`` is a time
    without power whose length is still uncertain. The next host within this boot goes on watching the wall clock for
    it.
    """

    time: int
    uptime: int
    boot: str
    ceiling: int
    wall: int
    downtime: Downtime | None = None

    def continued(self) -> int | None:
        """Return the current log time: the stored time plus the uptime that has passed since.

        Return None if the machine may have rebooted, because the two uptimes cannot be compared then.
        """
        passed = uptime() - self.uptime
        return self.time + passed if passed >= 0 and self.boot == boot() != "" else None

    def estimated(self) -> int:
        """Return the current log time by the wall clock, which is the only one that runs while the machine is off."""
        return max(self.ceiling, self.time + wall_clock() - self.wall)


def read(folder: Path) -> Reading | None:
    """Return the content of the clock file in ``folder``, or None if the file is missing or invalid."""
    path = folder / NAME
    try:
        reading = Reading(**old_files.upgrade_clock_file(json.loads(path.read_text()), path.stat().st_mtime_ns))
        if reading.downtime is not None:
            reading = reading._replace(downtime=Downtime(*reading.downtime))
    except (OSError, ValueError, TypeError) as error:
        raise_if_interruption(error)
        return None
    times = (reading.time, reading.uptime, reading.ceiling, reading.wall, *(reading.downtime or ()))
    return reading if all(map(is_log_time, times)) else None


def host_time(folder: Path) -> int:
    """Return a log time that the hosting process has certainly reached, according to the clock file.

    Attached processes call this to catch up when the host's clock has jumped forward.
    """
    reading = read(folder)
    return 0 if reading is None else reading.continued() or reading.time


def wait_for_log_time(config: NodeConfig, status: Callable[[], NodeStatus]) -> int:
    """Return the host's log time as soon as its ``status`` says that it is known. Raises Unavailable."""
    deadline = monotonic() + config.timeout
    while not (found := status()).get("log_time_known", True):
        if not pause_before(deadline, ASK_INTERVAL_SECONDS):
            raise Unavailable(
                f"the node {config.address} cannot tell what has expired, because it has not learned the cluster's "
                "time since its machine started: start a majority of the members",
                "no leader",
            )
    return found["log_time"]


class ClockFile(NodePart):
    """The keeper of the file that carries the log time over to the next hosting process.

    Within one boot, the new process continues exactly. After a reboot, or without a file, the log time is not
    ``known`` until :meth:`learn` finds one of these:

    - A member that knows the time. So one machine that boots with a wrong wall clock expires nothing early.
    - A majority in which nobody knows it, and which this node leads. The latest of their estimates then counts.

    Until then the file stays as it is, so that another restart finds the same state. ``on_known`` is called when the
    time has been learned. The methods belong to the loop thread, and a worker thread does the writing.
    """

    def __init__(self, config: NodeConfig, clock: LogTime, driver: RaftDriver) -> None:
        self._config = config
        self._log_time = clock
        self._worker = Worker(f"raftsqlite-clock {config.name.name}", driver)
        self._written: Reading | None = None
        self._writing = self._failing = False
        self._before = before = read(config.folder)
        self._downtime: Downtime | None = None
        self.on_known: Callable[[], object] = lambda: None
        continued = None if before is None else before.continued()
        if before is not None:
            clock.advance(before.ceiling if continued is None else continued)
        if before is not None and continued is not None:
            self._downtime = before.downtime
            self._count_downtime_late()
        clock.known = continued is not None

    def start(self) -> None:
        self._worker.start()

    def progress(self) -> MemberReport:
        """Return the log time for this node's report, with an estimate as long as the time is not known."""
        report: MemberReport = {"log_time": self._log_time.now()}
        if not self._log_time.known:
            report["log_time_estimate"] = self._estimate()
        return report

    def learn(self, tick: Tick) -> None:
        """Take the log time from the members' reports, if it is not known yet and they suffice."""
        clock = self._log_time
        view, reports = tick
        if clock.known:
            return
        times = [each.get("log_time") for each in reports.values() if "log_time_estimate" not in each]
        if not any(map(is_log_time, times)):
            if view.role != "leader" or not view.members.quorum({self._config.address, *reports}):
                return
            times = [self._estimate(), *(each.get("log_time_estimate") for each in reports.values())]
            if self._before is not None:
                self._downtime = Downtime(self._before.time, self._before.wall, uptime() + SETTING_MS)
        clock.advance(max(filter(is_log_time, times), default=0))
        clock.known = True
        self.on_known()

    def _estimate(self) -> int:
        return 0 if self._before is None else self._before.estimated()

    def _count_downtime_late(self) -> None:
        """Add the time without power to the log time, when the wall clock is first corrected. Ignore later jumps."""
        downtime = self._downtime
        if downtime is None or (passed := wall_clock() - downtime.wall) < 0:
            return
        is_set = downtime.time + passed - self._log_time.now() >= STEP_MS
        if is_set:
            self._log_time.advance(downtime.time + passed)
        if is_set or uptime() >= downtime.until:
            self._downtime = None

    def tick(self, tick: Tick) -> None:
        """Rewrite the file if the log time is close to the stored upper bound, or has jumped forward."""
        self.learn(tick)
        self._count_downtime_late()
        now = self._log_time.now()
        moment = uptime()
        written = self._written
        if self._writing or not self._log_time.known:
            return
        if (
            written is None
            or now > written.ceiling - AHEAD_MS // 2
            or now - written.time > moment - written.uptime + LEAP_MS
        ):
            self._writing = True
            self._written = reading = Reading(now, moment, boot(), now + AHEAD_MS, wall_clock(), self._downtime)
            self._worker.run(lambda: self._put(reading), self._done)

    def close(self) -> None:
        """End the worker thread, and store the present log time as the upper bound.

        The next hosting process may start its clock at that bound, and then need not jump ahead.
        """
        self._worker.close()
        if self._log_time.known:
            now = self._log_time.now()
            self._put(Reading(now, uptime(), boot(), now, wall_clock(), self._downtime))

    def _done(self, _result: object) -> None:
        self._writing = False

    def _put(self, reading: Reading) -> None:
        config = self._config
        try:
            files.put(config.folder / NAME, json.dumps(reading._asdict()), durable=config.durable, mode=config.mode)
            if config.durable:
                files.sync(config.folder)
        except OSError as error:
            if not self._failing and not isinstance(error, FileNotFoundError):  # the folder was removed
                logger.warning(
                    "node %s cannot save its expiry clock, which a reboot then takes from the time of day alone: %s",
                    config.address,
                    error,
                )
            self._failing = True
        else:
            self._failing = False
