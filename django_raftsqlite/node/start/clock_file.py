"""A file that stores the log time, so that a restart never sets the clock back, even after hours without entries."""

from __future__ import annotations

import json
import logging
from pathlib import Path
from typing import NamedTuple

from ...common import files
from ...raft.driver import RaftDriver
from ..api import NodeConfig
from ..integrity.note import boot
from ..telemetry.clocks import LogTime, is_log_time, uptime
from ..threads import Worker

logger = logging.getLogger("django_raftsqlite.node")

NAME = "clock.json"
AHEAD_MS = 10_000
"""The distance from the log time to a new ceiling. The ceiling is renewed when half the distance is left."""
LEAP_MS = 100
"""The clock leap above which the file is rewritten at once, so that attached processes can follow."""


class Reading(NamedTuple):
    """The log time at one moment of a machine's :func:`uptime`, and a ``ceiling`` that the host stays below."""

    time: int
    uptime: int
    boot: str
    ceiling: int

    def continued(self) -> int | None:
        """Return the log time as of now, or None if the machine may have been restarted since."""
        passed = uptime() - self.uptime
        return self.time + passed if passed >= 0 and self.boot == boot() != "" else None


def read(folder: Path) -> Reading | None:
    """Return the reading that a host wrote last, or None if the file is missing or invalid."""
    try:
        reading = Reading(**json.loads((folder / NAME).read_text()))
    except (OSError, ValueError, TypeError):
        return None
    return reading if all(map(is_log_time, (reading.time, reading.uptime, reading.ceiling))) else None


def host_time(folder: Path) -> int:
    """Return a log time that the host has certainly reached. Attached processes use this to follow clock leaps."""
    reading = read(folder)
    return 0 if reading is None else reading.continued() or reading.time


class ClockFile:
    """The writer of the clock file. A new host's clock starts at the latest time that the last host may have reached.

    :meth:`tick` keeps the file up to date, and belongs to the loop thread. A worker thread does the writing.
    """

    def __init__(self, config: NodeConfig, clock: LogTime, driver: RaftDriver) -> None:
        self._config = config
        self._log_time = clock
        self._worker = Worker(f"raftsqlite-clock {config.name.name}", driver)
        self._written: Reading | None = None
        self._writing = self._failing = False
        before = read(config.folder)
        if before is not None:
            clock.advance(before.continued() or before.ceiling)

    def start(self) -> None:
        """Start the worker thread."""
        self._worker.start()

    def tick(self) -> None:
        """Renew the file if the clock is about to reach the ceiling, or has leapt."""
        now, moment, written = self._log_time.now(), uptime(), self._written
        if self._writing:
            return
        if (
            written is None
            or now > written.ceiling - AHEAD_MS // 2
            or now - written.time > moment - written.uptime + LEAP_MS
        ):
            self._writing = True
            self._written = reading = Reading(now, moment, boot(), now + AHEAD_MS)
            self._worker.run(lambda: self._put(reading), self._done)

    def close(self) -> None:
        """End the thread, and lower the ceiling to the present time, so that the next host need not leap."""
        self._worker.close()
        if self._written is not None:
            now = self._log_time.now()
            self._put(Reading(now, uptime(), boot(), now))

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
                logger.warning("a reboot may set the clock of node %s back: %s", config.address, error)
            self._failing = True
        else:
            self._failing = False
