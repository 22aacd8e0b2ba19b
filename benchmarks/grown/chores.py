"""How long the grown shop's visitors wait during a chore, on three nodes and on PostgreSQL.

Each side works on a copy of the data. The chore runs on the first node, and the visitors on the other two. They
change only categories, which no chore touches. A chore stalls the site if anything fails, if a read waits for more
than half a second plus a tenth of the chore, or if a report or a new column keeps a write waiting for more than a
second. The exit status is then 1.

A job is a long transaction of many statements. Its visitors also write to its tables, though not to its rows. A job
also stalls the site if it keeps a write waiting for more than half a second plus a third of its time on PostgreSQL,
or if it takes more than half a second plus four times that time.

The columns are the seconds of the chore, of the longest read, and of the median and the longest write; the number of
failures; and the peak resident memory in MiB of the chore's process and of the largest node.
"""

from __future__ import annotations

import secrets
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import psutil

from tests.support.ports import free_ports

from .databases import Site, Worker, data_folder, moved_in, new_parser, postgresql, psql

JOB = "job: "


class Result(NamedTuple):
    """The figures of one chore, which are seconds, or MiB of memory."""

    name: str
    chore: float
    read: float
    median_write: float
    write: float
    failures: Counter[str]
    chore_memory: int
    node_memory: int

    def stalls(self, on_postgresql: float) -> bool:
        """Return whether the chore stalls the site, given its seconds on PostgreSQL."""
        if self.name.startswith(JOB):
            blocks = self.write > 0.5 + on_postgresql / 3 or self.chore > 0.5 + 4 * on_postgresql
        else:
            blocks = self.write > 1 and ("report" in self.name or "column" in self.name)
        return bool(self.failures) or self.read > 0.5 + self.chore / 10 or blocks


class Plan(NamedTuple):
    """The chores to run: a job for each number of ``saves``, or else those that match ``only``.

    ``on_postgresql`` has the seconds of each chore there, once they are known.
    """

    only: str
    saves: Sequence[int]
    on_postgresql: dict[str, float]

    def is_stalled(self, result: Result) -> bool:
        return result.stalls(self.on_postgresql.get(result.name, result.chore))


def _with_visitors(name: str, worker: Worker, visitors: list[Worker], nodes: Sequence[int]) -> Result:
    for category, each in enumerate(visitors, 1):
        each.call("start_visitors", category, category == 1, name.startswith(JOB))
    processes = [psutil.Process(pid) for pid in (worker.pid, *nodes)]
    peaks = [0] * len(processes)

    def run() -> tuple[float, list[str]]:
        timed = worker.call("time_chore", name)
        time.sleep(0.5)  # the other nodes may still be applying the chore
        return timed

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        while wait([running], timeout=0.02).not_done:
            peaks = [max(peak, each.memory_info().rss >> 20) for peak, each in zip(peaks, processes, strict=True)]
    seconds, failures = running.result()
    reads, writes = zip(*(each.call("stop_visitors") for each in visitors), strict=True)
    failures += [each for _, failed in reads + writes for each in failed]
    read, write = ([each for waits, _ in kind for each in waits] for kind in (reads, writes))
    memory = peaks[0], max(peaks[1:], default=0)
    return Result(name, seconds, max(read), statistics.median(write), max(write), Counter(failures), *memory)


def measure(title: str, sites: list[Site], plan: Plan, nodes: Sequence[int] = ()) -> list[Result]:
    """Run the chores on the first site, and print and return their results. ``nodes`` are the nodes' process ids."""
    results = []
    headings = "chore", "read", "median", "write", "failed", "MiB", "node MiB"
    print(f"\n{f'seconds, {title}':50}" + "".join(f"{each:>9}" for each in headings))
    with ExitStack() as stack:
        worker, *visitors = (Worker(stack, each) for each in sites)
        for name in [f"{JOB}{count:,} saves" for count in plan.saves] or worker.call("names", "chores", plan.only):
            _with_visitors("nothing", worker, visitors, ())  # opens the connections, and lets the last chore end
            results.append(result := _with_visitors(name, worker, visitors, nodes))
            seconds = f"{result.chore:9.2f}{result.read:9.2f}{result.median_write:9.3f}{result.write:9.2f}"
            counts = f"{result.failures.total():9}{result.chore_memory:9}{result.node_memory or '':>9}"
            print(f"{name:50}{seconds}{counts}{' STALLS' * plan.is_stalled(result)}", flush=True)
            for failure, count in result.failures.items():
                print(f"    {count} of {failure}")
    if not results:
        sys.exit(f"no chore matches {plan.only!r}")
    return results


def measure_cluster(title: str, single: Site, plan: Plan, size: int = 3) -> list[Result]:
    """Load a standalone node's file into ``size`` new nodes, and measure there."""
    peers, secret = [f"127.0.0.1:{port}" for port in free_ports(size)], secrets.token_hex(20)
    with tempfile.TemporaryDirectory(prefix="chores-") as folder, ExitStack() as stack:
        attached, nodes = [], []
        for place, address in enumerate(peers):
            name = Path(folder, f"{place}.sqlite3")
            node = single.changed(name, node=address, peers=peers, secret=secret)
            nodes.append(node.start(stack, "django", "raft", "node").pid)
            attached.append(node.changed(name, host=False))
        attached[0].manage("raft", "status", "--wait=120")
        attached[0].manage("raft", "load", single.database["NAME"], "--yes")
        return measure(title, (attached * 3)[:3], plan, nodes)


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--wheel", type=Path, help="also measure this release, such as one in tests/fixtures")
    parser.add_argument(
        "--saves", type=int, nargs="+", default=[], help="run only jobs of that many saves, on one node and on three"
    )
    options = parser.parse_args()
    plan = Plan(options.only, options.saves, {})
    with data_folder(options.keep) as folder:
        with postgresql(folder, options.customers, locale=options.locale) as source:
            single = moved_in(folder, source)
            released = moved_in(folder, source, options.wheel) if options.wheel else None
            psql(source, "-c", "DROP DATABASE IF EXISTS chores")
            psql(source, "-d", "template1", "-c", "CREATE DATABASE chores TEMPLATE postgres STRATEGY file_copy")
            theirs = measure("PostgreSQL", [source.changed("chores")] * 3, plan)
        plan.on_postgresql.update((each.name, each.chore) for each in theirs)
        alone = measure_cluster("one node", single, plan, size=1) if plan.saves else []
        results = measure_cluster("three nodes", single, plan)
        if released:
            version = options.wheel.name.split("-")[1]
            before = measure_cluster(version, released, plan)
            print(f"\n{f'here, as a share of {version}':50}{'chore':>8}{'read':>8}{'write':>8}")
            for new, old in zip(results, before, strict=True):
                shares = new.chore / old.chore, new.read / old.read, new.write / old.write
                print(f"{new.name:50}" + "".join(f"{each:8.2f}" for each in shares))
    return int(any(map(plan.is_stalled, alone + results)))


if __name__ == "__main__":
    sys.exit(main())
