"""A file that stores the log time, so that a restart never sets the clock back, even after hours without entries."""

from __future__ import annotations

import json
import logging
from pathlib import Path
from typing import NamedTuple

from ...common import files
from ...common.interruptions import raise_if_interruption
from ...raft.driver import RaftDriver
from ..api import NodeConfig
from ..integrity.note import boot
from ..interfaces import NodePart, Tick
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


class Reading(NamedTuple):
    """The content of the clock file: the log ``time`` at a given ``uptime`` of the machine, and the ``boot`` id.

    ``ceiling`` is a log time that the host has not passed, since the host raises it in advance. After a reboot, the
    next host continues from the ceiling, so that the log time never goes back.
    """

    time: int
    uptime: int
    boot: str
    ceiling: int

    def continued(self) -> int | None:
        """Return the current log time: the stored time plus the uptime that has passed since.

        Return None if the machine may have rebooted, because the two uptimes cannot be compared then.
        """
        passed = uptime() - self.uptime
        return self.time + passed if passed >= 0 and self.boot == boot() != "" else None


def read(folder: Path) -> Reading | None:
    """Return the content of the clock file in ``folder``, or None if the file is missing or invalid."""
    try:
        reading = Reading(**json.loads((folder / NAME).read_text()))
    except (OSError, ValueError, TypeError) as error:
        raise_if_interruption(error)
        return None
    return reading if all(map(is_log_time, (reading.time, reading.uptime, reading.ceiling))) else None


def host_time(folder: Path) -> int:
    """Return a log time that the hosting process has certainly reached, according to the clock file.

    Attached processes call this to catch up when the host's clock has jumped forward.
    """
    reading = read(folder)
    return 0 if reading is None else reading.continued() or reading.time


class ClockFile(NodePart):
    """The writer of the file that carries the log time over to the next hosting process.

    The new process starts its clock at the latest time that the previous process may have reached, so the log time
    never goes back.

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
        self._worker.start()

    def tick(self, _tick: Tick | None = None) -> None:
        """Rewrite the file if the log time is close to the stored upper bound, or has jumped forward."""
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
        """End the worker thread, and store the present log time as the upper bound.

        The next hosting process may start its clock at that bound, and then need not jump ahead.
        """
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
                logger.warning(
                    "node %s cannot save its expiry clock, so expired keys may reappear after a reboot: %s",
                    config.address,
                    error,
                )
            self._failing = True
        else:
            self._failing = False
