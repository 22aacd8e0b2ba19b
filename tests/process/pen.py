"""A stand-in for a machine's web server in the runbook's test, which writes rows continuously and records each write.

Usage: ``python -m tests.process.pen NAME RECORD``. The line ``? SECONDS TEXT`` is appended to the record before a
write, and ``+ SECONDS TEXT`` after the acknowledgement. SECONDS is read from the monotonic clock, which all processes
share. After SIGTERM, the process finishes the current write and exits; a write that takes more than ``GRACE`` further
seconds is interrupted.
"""

from __future__ import annotations

import signal
import sys
import time
from pathlib import Path
from types import FrameType

import django

PACE = 0.1
GRACE = 2


class Ended(BaseException):
    """The grace period after SIGTERM has expired."""


def main(name: str, record: str) -> None:
    """Write rows until SIGTERM arrives."""
    stopping = False

    def stop(_number: int, _frame: FrameType | None) -> None:
        nonlocal stopping
        stopping = True
        signal.alarm(GRACE)

    def end(_number: int, _frame: FrameType | None) -> None:
        raise Ended

    signal.signal(signal.SIGALRM, end)
    signal.signal(signal.SIGTERM, stop)
    django.setup()
    from django.db import Error
    from ledger.models import Event

    number = 0
    with Path(record).open("a", buffering=1) as file:
        try:
            while not stopping:
                number += 1
                text = f"{name} {number}"
                file.write(f"? {time.monotonic()} {text}\n")
                try:
                    Event.objects.create(text=text)
                except Error as error:
                    print(f"{text}: {type(error).__name__}: {error}", file=sys.stderr)
                else:
                    file.write(f"+ {time.monotonic()} {text}\n")
                time.sleep(PACE)
        except Ended:
            print(f"ended while {name} {number} was under way", file=sys.stderr)
        finally:
            signal.alarm(0)  # it would kill a process whose exit is slow


if __name__ == "__main__":
    main(*sys.argv[1:])
