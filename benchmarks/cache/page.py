"""A page that reads ten cache keys and a session, on three machines, beside an earlier release.

``python -m benchmarks.cache.page [--wheel FILE] [--rounds 300] [--requests 40] [--dir FOLDER]``

Each release has its own three machines. The page is asked of Django's WSGI handler in the process that hosts a
follower of the cache, and in one that is attached to it. The releases take turns within each round. What is printed
are the medians of the rounds, and of the ratios of each round. Processor time is that of the whole asking process.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.process.cluster import ROOT
from tests.support.archives import unpack
from tests.support.ports import free_ports

OURS = "this checkout"
PLACES = ("hosting", "attached")
TARGET = 1.1


class Worker:
    """A process of :mod:`.page_worker` that imports the package from the folder ``package``."""

    def __init__(self, stack: ExitStack, package: Path, databases: dict[str, Any]) -> None:
        command = [sys.executable, str(Path(__file__).with_name("page_worker.py")), json.dumps(databases)]
        environment = os.environ | {"PYTHONPATH": str(package)}
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, text=True)
        self._process = stack.enter_context(process)
        stack.callback(process.kill)

    def __call__(self, *words: object) -> Any:
        assert self._process.stdout is not None
        print(json.dumps(words), file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())


def start(stack: ExitStack, package: Path, folder: Path) -> dict[str, Worker]:
    """Start three machines, and return a worker for each of PLACES on one that does not lead the cache."""
    folder.mkdir()
    peers = {alias: [f"127.0.0.1:{port}" for port in free_ports(3)] for alias in ("default", "cache")}

    def worker(number: int, *, host: bool) -> Worker:
        databases = {
            alias: {
                "ENGINE": "django_raftsqlite",
                "NAME": str(folder / f"{alias}{number}.sqlite3"),
                "OPTIONS": {"node": each[number], "peers": each, "secret": "s" * 20, "host": host, "timeout": 60},
            }
            for alias, each in peers.items()
        }
        return Worker(stack, package, databases)

    hosts = [worker(number, host=True) for number in range(3)]
    follower = (peers["cache"].index(hosts[0]("leader")) + 1) % 3
    workers = dict(zip(PLACES, (hosts[follower], worker(follower, host=False)), strict=True))
    for each in workers.values():
        assert Path(each("prepare")).is_relative_to(package)
    return workers


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cache.page", description=str(__doc__).splitlines()[0])
    parser.add_argument("--wheel", type=Path, help="also measure this release, such as one in tests/fixtures")
    parser.add_argument("--rounds", type=int, default=300)
    parser.add_argument("--requests", type=int, default=40, help="of each measurement")
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    options.dir.mkdir(parents=True, exist_ok=True)
    times: dict[tuple[str, str], list[list[float]]] = {}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-page-", dir=options.dir)))
        packages = {OURS: ROOT}
        if options.wheel:
            unpack(options.wheel, folder / "released")
            packages[options.wheel.name.split("-")[1]] = folder.resolve() / "released"
        sites = {name: start(stack, package, folder / str(n)) for n, (name, package) in enumerate(packages.items())}
        for turn in range(options.rounds):
            for place in PLACES:
                for name in sorted(sites, reverse=turn % 2 == 1):
                    times.setdefault((place, name), []).append(sites[name][place]("measure", options.requests))
    report(times)
    return 0


def report(times: dict[tuple[str, str], list[list[float]]]) -> None:
    for (place, name), rounds in sorted(times.items()):
        wall, processor = (statistics.median(each) * 1e6 for each in zip(*rounds, strict=True))
        print(f"{place:9}{name:14}{wall:6.0f} µs a page, {processor:.0f} µs of processor time")
    for (place, name), rounds in sorted(times.items()):
        if name != OURS:
            pairs = list(zip(times[place, OURS], rounds, strict=True))
            wall, processor = (statistics.median(ours[n] / theirs[n] for ours, theirs in pairs) for n in (0, 1))
            met = "met   " if wall <= TARGET else "MISSED"
            print(f"{met} {place}: at most {TARGET} times {name}'s time: {wall:.3f} (processor: {processor:.3f})")


if __name__ == "__main__":
    sys.exit(main())
