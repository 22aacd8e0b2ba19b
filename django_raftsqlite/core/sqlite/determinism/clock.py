"""The clock and random numbers of the running statement: the log entry's during replay, otherwise the real ones."""

from __future__ import annotations

import random
import threading
import time


class _Moment(threading.local):
    """The clock and random seed that SQL's `'now'` and `random()` use on this thread. None selects the real source.

    The values are thread-local, because SQLite calls back on the thread that runs the statement, and readers, the
    speculative connection and the apply connection run concurrently.
    """

    clock: int | None = None
    seed: int | None = None
    generator: random.Random | None = None


_moment = _Moment()
_system_random = random.SystemRandom()


def enter(clock_ms: int, seed: int, generator: random.Random | None = None) -> None:
    """Make this thread's statements see ``clock_ms`` (wall clock, ms since the epoch) and ``seed``.

    A half-read statement continues with the ``generator`` that :func:`leave` returned.
    """
    _moment.clock = clock_ms
    _moment.seed = seed
    _moment.generator = generator


def leave() -> random.Random | None:
    """Return this thread to real time and real randomness. Return the statement's generator, if it has used one."""
    _moment.clock = None
    _moment.seed = None
    used, _moment.generator = _moment.generator, None
    return used


def now_ms() -> int:
    """Return the statement's wall clock if one is set, otherwise the real clock, in milliseconds since the epoch."""
    clock = _moment.clock
    return time.time_ns() // 1_000_000 if clock is None else clock


def generator() -> random.Random:
    """Return the statement's seeded random generator, or the system's generator if no seed is set.

    The generator is created on first use, because seeding a Mersenne Twister costs more than most statements.
    """
    if _moment.seed is None:
        return _system_random
    if _moment.generator is None:
        _moment.generator = random.Random(_moment.seed)
    return _moment.generator
