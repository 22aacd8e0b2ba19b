"""Three machines under `raft serve` with real requests for an hour: their memory, files, threads and disk.

``python -m benchmarks.endurance [--minutes 60] [--every 10] [--busy 0.2]``

The site is that of :mod:`benchmarks.real`, in the PostgreSQL setup with an archive. gunicorn replaces its workers,
and a backup is taken between any two samples. The exit status is 1 if a request fails or the members differ.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import psutil

from .. import real
from ..common.network import Loopback
from ..site.deployments import HOSTS, POSTGRESQL_SETUP, Databases, Deployment

BURST_SECONDS = 3.0
RECYCLING = ("--max-requests=500", "--max-requests-jitter=100")
COLUMNS = ("node MiB", "files", "threads", "web MiB", "files", "threads", "data MiB", "WAL MiB", "Raft MiB")
MIB = 2**20


class ServedSite(Deployment):
    """A deployment in which `raft serve` runs each machine."""

    def __init__(self, parent: Path) -> None:
        super().__init__(POSTGRESQL_SETUP, parent, Loopback(), is_real=True)
        self._options = {**self._options, "archive": {"storage": "backups", "interval": 10}}
        self._databases: list[Databases] = []

    def _start_node(self, host: int, databases: Databases) -> None:
        self._databases.append(databases)
        self._spawn(host, databases, "django", "raft", "serve", "--", *self._gunicorn(host), *RECYCLING)

    def _start_web_server(self, host: int, databases: Databases) -> None:
        """`raft serve` has started it."""

    def raft(self, host: int, *words: str) -> None:
        """Run a verb of `manage.py raft`, and raise RuntimeError if it fails."""
        self._run(self._databases[host], "raft", *words)

    def sample(self, host: int) -> list[float]:
        """Return a machine's figures, as in COLUMNS."""
        node, name = psutil.Process(self._processes[host]), self._databases[host]["default"]["NAME"]
        web = map(sum, zip(*map(_resources, node.children(recursive=True)), strict=True))
        return [*_resources(node), *web, *(_mebibytes(Path(name + ending)) for ending in ("", "-wal", ".raft"))]


def _resources(process: psutil.Process) -> tuple[float, int, int]:
    try:
        return process.memory_info().rss / MIB, process.num_fds(), process.num_threads()
    except psutil.NoSuchProcess:
        return 0, 0, 0


def _mebibytes(path: Path) -> float:
    size = 0
    for each in (path, *path.rglob("*")):
        with suppress(FileNotFoundError):
            size += each.stat().st_blocks * 512
    return size / MIB


def endure(site: ServedSite, options: argparse.Namespace) -> Counter[str]:
    """Send bursts of visitors, and print the samples. Return the failed requests."""
    began, requests, failures = time.monotonic(), 0, Counter[str]()
    print(*(f"{each:>9}" for each in ("minute", "requests", "machine", *COLUMNS)), flush=True)
    with ThreadPoolExecutor(1) as pool:
        for number, minute in enumerate(range(options.every, options.minutes + 1, options.every)):
            backup = pool.submit(site.raft, number % len(HOSTS), "backup", "--keep", "2")
            while time.monotonic() < began + 60 * minute:
                burst = site.measure("mixed-12", BURST_SECONDS)
                requests += burst.requests
                failures += burst.failures
                time.sleep(BURST_SECONDS * (1 / options.busy - 1))
            backup.result()
            for host in HOSTS:
                print(*(f"{each:9.0f}" for each in (minute, requests, host + 1, *site.sample(host))), flush=True)
    return failures


def main() -> None:
    """Run the site, and then compare its members and try a restore."""
    parser = argparse.ArgumentParser("python -m benchmarks.endurance", description=__doc__.partition("\n")[0])
    parser.add_argument("--minutes", type=int, default=60, help="in all (60)")
    parser.add_argument("--every", type=int, default=10, help="minutes between samples (10)")
    parser.add_argument("--busy", type=float, default=0.2, help="the share of the time with twelve visitors (0.2)")
    parser.add_argument("--keep", type=Path, help="an existing folder in which to leave the log and databases")
    options = parser.parse_args()
    if not (0 < options.busy <= 1 and 0 < options.every <= options.minutes):
        parser.error("--busy must be above 0 and at most 1, and --every from 1 to --minutes")
    if advice := real.missing():
        parser.error(advice)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that everything is ended
    with tempfile.TemporaryDirectory() as folder, closing(ServedSite(Path(options.keep or folder).resolve())) as site:
        site.start()
        failures = endure(site, options)
        workers = (site.folder / "log").read_text().count("Booting worker")
        print(
            f"{workers} web workers started; backups and archive take {_mebibytes(site.folder / 'backups'):.0f} MiB"
        )
        print(f"failed requests: {dict(failures) or 'none'}")
        for verb in ("verify", "drill"):
            site.raft(0, verb)
            print(f"raft {verb} has passed")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
