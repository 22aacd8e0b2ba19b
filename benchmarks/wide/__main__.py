"""Times everyday Django calls at a small and a large size, beside PostgreSQL with two standbys.

Ours is three `raft node` in one of the README's setups, and the calls come from a follower's machine. All clusters
are on loopback and sync to disk. They take turns, and each time is the best of its rounds. All must give the same
answer. "time" and "cpu" are relative to PostgreSQL's; "cpu" counts the client and all servers. "wait" is the longest
time that another process needed meanwhile to update a row of its own.
"""

from __future__ import annotations

import argparse
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import geometric_mean
from typing import NamedTuple

from tests.support.archives import unpack
from tests.support.ports import free_ports
from tests.support.setups import RECOMMENDED

from ..common.contenders import processor_seconds
from ..common.postgresql import PostgresqlGroup
from ..grown.databases import ROOT, Site, Worker, data_folder

BENCHMARK = "benchmarks.wide"
MEASURABLE_SECONDS = 0.05
"""The least processor time that the kernel's ticks count well enough for a ratio."""
SKIPPED = {"sqlite": {"JSON contains, 10 times"}}
"""The calls that a setup cannot make."""


class Timing(NamedTuple):
    seconds: float
    processor_seconds: float
    longest_wait: float
    answer: str


class Side:
    """One database, with a process that makes the calls, and another that writes beside it."""

    def __init__(self, stack: ExitStack, site: Site, servers: list[int]) -> None:
        site.manage("migrate", "--run-syncdb")
        self.caller = Worker(stack, site)
        self._writer = Worker(stack, site)
        self._processes = [*servers, self.caller.pid]

    def measure(self, name: str, size: int) -> Timing:
        self.caller.call("prepare", name, size)
        self._writer.call("start_writing")
        before = sum(map(processor_seconds, self._processes))
        seconds, answer = self.caller.call("run")
        used = sum(map(processor_seconds, self._processes)) - before
        return Timing(seconds, used, self._writer.call("stop_writing"), answer)


def start_postgresql(stack: ExitStack, folder: Path) -> Side:
    group = PostgresqlGroup(folder, has_locale=True)
    stack.callback(group.close)
    group.start()
    database = {name: group.environment[f"PG{name}"] for name in ("HOST", "PORT", "USER", "PASSWORD")}
    database |= {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
    return Side(stack, Site(database, benchmark=BENCHMARK), group.processes)


def start_ours(stack: ExitStack, folder: Path, package: Path, setup: str) -> Side:
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
    options = {**RECOMMENDED[setup], "peers": peers, "secret": "an invented secret, " * 3, "host": False}
    shared = Site({"ENGINE": "django_raftsqlite", "OPTIONS": options}, package, benchmark=BENCHMARK)
    folder.mkdir()
    sites = [shared.changed(folder / f"{number}.sqlite3", node=peer) for number, peer in enumerate(peers)]
    nodes = [site.start(stack, "django", "raft", "node") for site in sites]
    sites[0].manage("raft", "status", "--wait", "60")
    sites[0].manage("raft", "transfer", peers[0])
    return Side(stack, sites[1], [node.pid for node in nodes])


def compared(ours: Timing, theirs: Timing) -> str:
    is_measurable = theirs.processor_seconds >= MEASURABLE_SECONDS
    processor = f"{ours.processor_seconds / theirs.processor_seconds:.1f}" if is_measurable else ""
    return f" |{ours.seconds:8.3f}{ours.seconds / theirs.seconds:6.1f}{processor:>6}{ours.longest_wait:8.2f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", default="", help="only the calls whose names have this text")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--setup", choices=RECOMMENDED, default="postgresql")
    parser.add_argument("--wheel", type=Path, help="a release to measure as well, in the last columns")
    options = parser.parse_args()
    with data_folder(None) as folder, ExitStack() as stack:
        sides = [start_postgresql(stack, folder), start_ours(stack, folder / "checkout", ROOT, options.setup)]
        if options.wheel:
            unpack(options.wheel, folder / "package")
            sides.append(start_ours(stack, folder / "wheel", folder / "package", options.setup))
        print(f"{'call':40}{'size':>7}{'theirs s':>10}" + f" |{'ours s':>8}  time   cpu  wait s" * (len(sides) - 1))
        ratios = []
        for name, sizes in sides[0].caller.call("sizes").items():
            if options.only not in name:
                continue
            if name in SKIPPED.get(options.setup, ()):
                print(f"{name:40}skipped in this setup")
                continue
            for size in sizes:
                rounds = [[side.measure(name, size) for side in sides] for _ in range(options.rounds)]
                if len(answers := {timing.answer for each in rounds for timing in each}) > 1:
                    sys.exit(f"{name} of {size} has different answers: {answers}")
                theirs, *ours = map(min, zip(*rounds, strict=True))
                columns = "".join(compared(each, theirs) for each in ours)
                print(f"{name:40}{size:7}{theirs.seconds:10.3f}{columns}", flush=True)
                ratios.append([each.seconds / theirs.seconds for each in ours])
        print("geometric mean:", *(f"{geometric_mean(each):.2f}" for each in zip(*ratios, strict=True)))


if __name__ == "__main__":
    main()
