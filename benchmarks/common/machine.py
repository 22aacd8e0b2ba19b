"""What the machine is on which the figures were measured."""

from __future__ import annotations

import os
import platform
import statistics
import time
from pathlib import Path

import apsw
import django


def describe(folder: Path) -> str:
    """The machine, the versions, and what one fsync costs here."""
    return (
        f"{platform.machine()}, {os.cpu_count()} processors; Python {platform.python_version()}, "
        f"Django {django.__version__}, SQLite {apsw.sqlite_lib_version()} (APSW {apsw.apsw_version()}); "
        f"fdatasync of 4 KiB here: {fdatasync_ms(folder / 'fdatasync'):.2f} ms"
    )


def fdatasync_ms(path: Path, times: int = 200) -> float:
    """Median milliseconds of an overwrite and its fdatasync(2), as in a WAL file that is used again."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
    taken = []
    try:
        os.pwrite(descriptor, b"x" * 4096 * times, 0)
        os.fsync(descriptor)
        for place in range(times):
            before = time.perf_counter()
            os.pwrite(descriptor, b"y" * 4096, place * 4096)
            os.fdatasync(descriptor)
            taken.append(time.perf_counter() - before)
    finally:
        os.close(descriptor)
        path.unlink()
    return statistics.median(taken) * 1000


def resident(name: str) -> float:
    """A figure of this process in MB; see proc(5)."""
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(name)) / 1024
