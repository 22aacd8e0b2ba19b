"""The most memory that this process can get, and the return of the C heap's free pages to the system.

glibc keeps an arena for each of several threads, and only shrinks an arena at its end (malloc_trim(3)). So the
resident memory of a busy node would keep growing, although what it uses does not.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Callable
from functools import cache
from pathlib import Path

from .clock import monotonic
from .interruptions import raise_if_interruption

MEMBERSHIP = Path("/proc/self/cgroup")
GROUPS = Path("/sys/fs/cgroup")
PAUSE_SECONDS = 5.0
"""The fewest seconds between two trims."""
TIME_SHARE = 0.001
"""The largest share of the time that trims may take, since they hold up allocations.

For example, after a trim that took 10 ms, the next one is due in 10 s.
"""


def memory_limit() -> int:
    """Return the bytes of the machine's memory, or less if a container, a systemd unit or ulimit allows less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    limits += [resource.getrlimit(each)[0] for each in (resource.RLIMIT_AS, resource.RLIMIT_DATA)]
    for line in _text(MEMBERSHIP).splitlines():
        _, controllers, name = line.split(":", 2)
        group = Path(name.lstrip("/"))
        # See cgroups(7): version 2 names no controller. The limits of all ancestors count too.
        files = {"": ["memory.max", "memory.high"], "memory": ["memory.limit_in_bytes"]}.get(controllers, [])
        texts = [_text(GROUPS / controllers / each / file) for each in (group, *group.parents) for file in files]
        limits += [int(text) for text in texts if text.isdecimal()]
    return min(each for each in limits if each > 0)


def _text(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes()).strip()
    except OSError as error:
        raise_if_interruption(error)
        return ""


@cache
def _malloc_trim() -> Callable[[int], int] | None:
    try:
        import ctypes  # noqa: PLC0415 - some builds of Python lack it

        function = ctypes.CDLL(None).malloc_trim
    except (ImportError, OSError, AttributeError):  # another C library
        return None
    function.argtypes = [ctypes.c_size_t]
    return function


def trim_heap() -> None:
    """Trim the heap now, if the C library can."""
    if (trim := _malloc_trim()) is not None:
        trim(0)


class HeapTrimmer:
    """Trims the heap now and then, while work is being done. Owned by one thread."""

    def __init__(self) -> None:
        self._due = monotonic() + PAUSE_SECONDS
        self._done = 0

    def after(self, done: int) -> None:
        """Trim the heap if that is due, and the count of work ``done`` has changed since the last time."""
        if done != self._done and monotonic() >= self._due:
            began = monotonic()
            trim_heap()
            self._due = began + max(PAUSE_SECONDS, (monotonic() - began) / TIME_SHARE)
            self._done = done
