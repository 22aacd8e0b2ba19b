"""``manage.py raft once`` runs a command on one machine of the cluster in each period.

The machines' clocks may differ by up to a period. A machine that has waited for a whole period exits with status 1. A
failed command is started again only if ``raft once`` itself was told to stop. ``raft -v 2 once`` reports each step,
and the table ``raftsqlite_run`` records each name's last run.
"""

from __future__ import annotations

import re
import secrets
import socket
import sys
import time
from argparse import ArgumentTypeError
from typing import NamedTuple

from django.core.management.base import CommandError
from django.db import connections

from ...backend.gateway import ENTRY_TIME, OwnTable
from ...backend.gateway.connections import serializable
from ...backend.own_sql import own_cursor
from ...core.common.clock import monotonic
from ...core.common.waiting import pause_before
from ...core.common.wording import seconds
from ...errors import CommitOutcomeUnknown, LeaseTimeout, LockLost, TransactionConflict, Unavailable
from ...jobs.only import PAUSE_SECONDS
from ...locks import Held
from ..arguments import Verbs, add_database
from ..context import Context
from .only import add_arguments, make_runner

TABLE = "raftsqlite_run"
_TABLE = OwnTable(
    TABLE,
    f"""
CREATE TABLE {TABLE}(
    name TEXT PRIMARY KEY,
    run TEXT NOT NULL,
    attempt INTEGER NOT NULL,
    machine TEXT NOT NULL,
    log_time INTEGER NOT NULL,
    started REAL NOT NULL,
    ended REAL,
    status INTEGER
) STRICT
""",
)
_UNITS = {"minute": 60.0, "hour": 3600.0, "day": 86400.0, "week": 604800.0}
ATTEMPTS = 3
RECORD_TIMEOUT_SECONDS = 60.0
"""Seconds to keep trying to record a run."""


class Run(NamedTuple):
    """The latest run. ``log_time`` (ms) is when it began, ``started`` and ``ended`` are Unix time by its machine."""

    run: str
    attempt: int
    machine: str
    log_time: int
    started: float
    ended: float | None
    status: int | None

    def elapsed(self, log_time: int, now: float) -> float:
        """Return the seconds since the run began, by the log's time or the clock, whichever gives more.

        ``log_time`` is in milliseconds, and ``now`` is Unix time. A restore may change the log's time. A clock may be
        wrong, but seldom by half a period.
        """
        return max((log_time - self.log_time) / 1000, now - self.started)


def add(verbs: Verbs) -> None:
    once = verbs.add_parser(
        "once",
        help="run a command on one machine of the cluster in each period: start this from the cron of all of them, "
        "at the same time. The others wait for it to finish, and exit with status 0",
        usage="manage.py raft once NAME --every PERIOD [--attempts N] [--lease SECONDS] [--database ALIAS] "
        "-- COMMAND ...",
    )
    add_arguments(once)
    once.add_argument(
        "--every",
        type=_period,
        required=True,
        metavar="PERIOD",
        help="minute, hour, day, week, or a multiple such as 15minutes; runs are at least half a period apart",
    )
    once.add_argument(
        "--attempts",
        type=int,
        default=ATTEMPTS,
        metavar="N",
        help="how many times to start the command in one period if its machine is lost or shut down; a failed "
        f"command is not retried; default: {ATTEMPTS}",
    )
    add_database(once)


def _period(text: str) -> float:
    found = re.fullmatch(r"(\d{0,6})\s*(minute|hour|day|week)s?", text)
    if found is None or found[1].strip("0") == "" != found[1]:
        raise ArgumentTypeError(f"{text!r} is not minute, hour, day, week, or a multiple such as 15minutes")
    return int(found[1] or 1) * _UNITS[found[2]]


def run(context: Context) -> None:
    sys.exit(_run_if_due(context))


def _run_if_due(context: Context) -> int:
    """Run the command if it is due, and return its exit status. Raises CommandError."""
    options = context.options
    alias = context.alias
    tell = context.command.stderr.write
    name = options["name"]
    if options["attempts"] < 1:
        raise CommandError("--attempts must be at least 1")
    verbose = options["verbosity"] >= 2  # cron mails all output
    runner = make_runner(context, verbose=verbose)
    began = monotonic()
    lock = runner.wait(options["every"])
    if lock is None:
        return runner.stop_status
    try:
        held = Held(lock, alias)
        waited = monotonic() - began
        before, log_time = _latest_run(alias, name)
        attempt = 1
        if before is not None:
            started = time.time() - waited
            elapsed = before.elapsed(log_time - int(waited * 1000), started)
            # Each cron follows its own clock, so a machine whose clock is behind comes late for the same run.
            is_same_run = min(elapsed, abs(started - before.started)) < options["every"] / 2
            died = before.ended is None and before.attempt < options["attempts"]
            if is_same_run and not died:
                if verbose or before.ended is None:
                    tell(f"{name}: nothing to do: {_describe(before)}")
                return 0
            attempt = before.attempt + 1 if is_same_run else 1
            if elapsed > 1.75 * options["every"]:
                tell(f"{name}: a run was missed: {_describe(before)}")
        this = Run(secrets.token_hex(8), attempt, socket.gethostname(), log_time, time.time(), None, None)
        _record(held, alias, name, this)
        status = runner.run(lock, options["command"])
        if status is None:
            raise CommandError(f"{name}: the lock was lost, so another machine may run the command again")
        if not (runner.stopped and status):  # a run that a shutdown cut short is unfinished, as after a crash
            _record(held, alias, name, this._replace(ended=time.time(), status=status))
        return status
    except LockLost as error:
        raise CommandError(str(error)) from error
    finally:
        lock.release()


def _describe(run: Run) -> str:
    how = "did not finish" if run.ended is None else f"ended with exit status {run.status}"
    return f"the last run started {seconds(max(time.time() - run.started, 0.0))} ago on {run.machine} and {how}"


def _latest_run(alias: str, name: str) -> tuple[Run | None, int]:
    """Return the latest run, and the time of the newest log entry, which gave this process the lock."""
    with own_cursor(connections[alias]) as cursor:
        ((log_time,),) = cursor.execute(f"SELECT {ENTRY_TIME}").fetchall()
        if not _TABLE.exists(cursor):
            return None, log_time
        rows = cursor.execute(
            f"SELECT run, attempt, machine, log_time, started, ended, status FROM {TABLE} WHERE name = %s", [name]
        ).fetchall()
    return (Run(*rows[0]) if rows else None), log_time


def _record(held: Held, alias: str, name: str, run: Run) -> None:
    """Record a run. The write is idempotent, so it is repeated until it succeeds or the lock is lost."""
    give_up = monotonic() + RECORD_TIMEOUT_SECONDS
    while True:
        try:
            with serializable(connections[alias]), held.atomic(), own_cursor(connections[alias]) as cursor:
                if not _TABLE.exists(cursor):
                    _TABLE.create(cursor)
                cursor.execute(
                    f"INSERT OR REPLACE INTO {TABLE} VALUES (%s, %s, %s, %s, %s, %s, %s, %s)", [name, *run]
                )
            return
        except (CommitOutcomeUnknown, LeaseTimeout, TransactionConflict, Unavailable) as error:
            if not pause_before(give_up, PAUSE_SECONDS):
                raise CommandError(f"{name}: the run could not be recorded: {error}") from error
