"""A plugin for coverage.py that saves each process's data every second, because most nodes in tests are killed."""

from __future__ import annotations

import atexit
import os
from _thread import allocate_lock, start_new_thread  # bound now, before gevent can replace them
from contextlib import suppress
from time import sleep

from coverage import Coverage, CoverageException

INTERVAL_SECONDS = 1.0

_saving = allocate_lock()
"""Held during a save. A child that was forked in the middle of one would inherit SQLite's locked mutexes."""
os.register_at_fork(before=_saving.acquire, after_in_parent=_saving.release, after_in_child=_saving.release)


def coverage_init(registry: object, options: object) -> None:
    """Start the saving thread. coverage.py calls this in each process, and again after a fork.

    The module ``threading`` does not list this thread, so tests do not take it for a leak.
    """
    start_new_thread(_keep_saving, ())


def _keep_saving() -> None:
    sleep(INTERVAL_SECONDS)
    # The handler that is registered last runs first, and coverage.py's own handler closes this thread's connection.
    atexit.unregister(_saving.acquire)
    atexit.register(_saving.acquire, timeout=10)
    while True:
        with _saving, suppress(CoverageException, OSError):  # some tests take away a process's files or disk space
            if (coverage := Coverage.current()) is not None:
                coverage.get_data()  # this writes the data, and leaves the final name of the file to save()
        sleep(INTERVAL_SECONDS)
