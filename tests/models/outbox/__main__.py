"""The command that runs the seeds."""

from __future__ import annotations

import argparse
import logging
import sys
import time
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory

from .history import FEATURES, Author, Step, lines, on_cluster, smaller
from .player import Player
from .site import Site, configure, one_machine, three_machines

MEMORY = Path("/dev/shm")
TRIES = 3
"""How often a shorter history is played before it counts as right, since races end in different ways."""


def failure(site: Site, steps: tuple[Step, ...], tries: int = 1) -> str | None:
    for _ in range(tries):
        try:
            Player(site).run(steps)
        except Exception as error:
            return f"{type(error).__name__}: {error}"
    return None


def shrink(site: Site, steps: tuple[Step, ...], told: str) -> tuple[tuple[Step, ...], str]:
    for shorter in smaller(steps):
        if found := failure(site, shorter, TRIES):
            return shrink(site, shorter, found)
    return steps, told


def kinds(steps: tuple[Step, ...]) -> Counter[str]:
    return sum((kinds(step.body) for step in steps), Counter(step.kind for step in steps))


def run(options: argparse.Namespace) -> int:
    """Run the seeds, and return the number of failures."""
    seeds = range(options.start, options.start + options.seeds) if options.seed is None else [options.seed]
    began = time.monotonic()
    played: Counter[str] = Counter()
    passed = failed = 0
    for seed in seeds:
        site = three_machines() if on_cluster(seed) else one_machine()
        steps = Author(seed, options.without).history()
        played += kinds(steps)
        if options.seed is not None:
            print(*lines(steps), sep="\n")
        if (told := failure(site, steps)) is None:
            passed += 1
            continue
        steps, told = shrink(site, steps, told)
        print(f"seed {seed} fails:", *lines(steps), told, "", sep="\n", flush=True)
        failed += 1
        if failed == options.failures:
            break
    print(f"{passed} seeds passed and {failed} failed in {time.monotonic() - began:.0f} s:", dict(played))
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.models.outbox")
    parser.add_argument("--seeds", type=int, default=200, help="how many seeds to run")
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--seed", type=int, help="print this seed's history, and run only that")
    parser.add_argument("--failures", type=int, default=1, help="stop after so many failures")
    parser.add_argument("--without", nargs="+", default=[], choices=FEATURES, help="leave these out of the histories")
    options = parser.parse_args()
    logging.disable()
    folder = TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None)  # removed at exit, after the nodes close
    configure(Path(folder.name))
    sys.exit(1 if run(options) else 0)


if __name__ == "__main__":
    main()
