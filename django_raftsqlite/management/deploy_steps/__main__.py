"""Carries out one step, while no other runs on this machine."""

from __future__ import annotations

import fcntl
import os
import signal
import sys
from typing import IO

from .commands import COMMAND_TIMEOUT_SECONDS, ERRORS, STAGE, Failure, say, wait
from .files import text_of
from .machine import Machine


def _why_not_locked(lock: IO[str]) -> str | None:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return "a step of a deploy is still running here. Try again when it has ended."
    return None


def main(host: str, run_id: str, step: str, *words: str) -> int:
    """Carry out one step, and return the exit status."""
    os.umask(0o022)
    signal.signal(signal.SIGHUP, lambda _number, _frame: None)
    try:
        with (STAGE / "lock").open("w") as lock:
            if (problem := wait(COMMAND_TIMEOUT_SECONDS, lambda: _why_not_locked(lock))) is not None:
                raise Failure(problem)
            if text_of(STAGE / "owner").strip() != run_id:
                raise Failure("another deploy has begun here meanwhile")
            getattr(Machine(host, run_id), step)(*words)
    except ERRORS as error:
        say(host, str(error))
        return int(step != "report")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
