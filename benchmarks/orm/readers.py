"""Writes beside threads that read without a pause, in the process that hosts one of three nodes.

``python -m benchmarks.orm.readers [--readers 1 4 16] [--rounds 3] [--seconds 2]``

One thread tries to create 200 rows a second, one after the other. What is printed is the median of the rounds.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from tests.support.sites import ROOT

from ..common.contenders import WRITES_PER_SECOND, Contender, Field, Sample, worker_of
from ..common.results import median, p99, rate


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser("python -m benchmarks.orm.readers", description=__doc__.partition("\n")[0])
    parser.add_argument("--readers", type=int, nargs="+", default=[1, 4, 16], help="numbers of threads (1 4 16)")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of each measurement (3)")
    parser.add_argument("--seconds", type=float, default=2.0, help="seconds of each layout in each round (2)")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that everything is ended
    (ROOT / ".cache").mkdir(exist_ok=True)
    temporary = tempfile.TemporaryDirectory(prefix="bench-", dir=ROOT / ".cache")
    with temporary as folder, closing(Field(Path(folder))) as field:
        layouts = line_up(field)
        print(f"{'':44}readers  writes/s of {WRITES_PER_SECOND}  reads/s  p99 of reads, ms")
        for readers in options.readers:
            race(layouts, readers, options.rounds, options.seconds)


def line_up(field: Field) -> list[Contender]:
    """Return the places of the readers and of the writer, ready."""
    group = field.group(3)
    leading = group.wait_leader()
    leader = worker_of(leading)
    follower = worker_of(next(node for node in group if node is not leading))
    for worker in (leader, follower):
        worker.call("once", name="create")
    return [
        Contender("at the leader, writer in that process", [leader], writer=leader),
        Contender("at the leader, writer on another node", [leader], writer=follower),
        Contender("at a follower, writer in that process", [follower], writer=follower),
        Contender("at a follower, writer on another node", [follower], writer=leader),
    ]


def race(layouts: list[Contender], readers: int, rounds: int, seconds: float) -> None:
    """Measure every layout in every round, in turn, and print a line for each."""
    results: dict[str, list[Sample]] = {layout.name: [] for layout in layouts}
    for _ in range(rounds):
        for layout in layouts:
            results[layout.name].append(layout.measure("busy-get", readers, seconds))
    for name, samples in results.items():
        writes = median(samples, lambda sample: sample.writes)
        print(f"{name:44}{readers:7}{writes:17.0f}{median(samples, rate):9,.0f}{median(samples, p99):18.0f}")


if __name__ == "__main__":
    main()
