"""Carries out one step, while no other runs on this machine."""

from __future__ import annotations

import fcntl
import os
import signal
import sys

from .commands import ERRORS, STAGE, Failure
from .files import text_of
from .machine import Machine


def main(run_id: str, step: str, *words: str) -> int:
    """Carry out one step, and return the exit status."""
    os.umask(0o022)
    signal.signal(signal.SIGHUP, lambda _number, _frame: None)
    machine = Machine(run_id)
    try:
        with (STAGE / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Failure("a step of a deploy is still running here. Try again when it has ended.") from None
            if text_of(STAGE / "run").strip() != run_id:
                raise Failure("another deploy has begun here meanwhile")
            getattr(Machine(run_id), step)(*words)  # this one has read the state under the lock
    except ERRORS as error:
        machine.say(str(error))
        return int(step != "report")
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
