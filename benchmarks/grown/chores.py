"""How long the grown shop's visitors wait during a chore, on three nodes and on PostgreSQL: ``make bench-chores``.

Each side works on a copy of the data. The chore runs on the first node, and the visitors on the other two. They
change only categories, which no chore touches. A chore stalls the site if anything fails, if a read waits for more
than half a second plus a tenth of the chore, or if a report or a new column keeps a write waiting for more than a
second. The exit status is then 1.
"""

from __future__ import annotations

import secrets
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.support.ports import free_ports

from .databases import Site, Worker, data_folder, moved_in, new_parser, postgresql, psql


class Result(NamedTuple):
    """The seconds of a chore, of the longest read and of the longest write, and all failures."""

    name: str
    chore: float
    read: float
    write: float
    failures: Counter[str]

    @property
    def stalls(self) -> bool:
        blocks_needlessly = self.write > 1 and ("report" in self.name or "column" in self.name)
        return bool(self.failures) or self.read > 0.5 + self.chore / 10 or blocks_needlessly


def _with_visitors(name: str, worker: Worker, visitors: list[Worker]) -> Result:
    for category, each in enumerate(visitors, 1):
        each.call("start_visitors", category, category == 1)
    seconds, failures = worker.call("time_chore", name)
    time.sleep(0.5)  # the other nodes may still be applying the chore
    reads, writes = zip(*(each.call("stop_visitors") for each in visitors), strict=True)
    failures += [each for _, failed in reads + writes for each in failed]
    return Result(name, seconds, max(reads)[0], max(writes)[0], Counter(failures))


def measure(title: str, sites: list[Site], only: str) -> list[Result]:
    """Run the chores on the first site, and print and return their results."""
    results = []
    print(f"\n{f'seconds, {title}':50}{'chore':>8}{'read':>8}{'write':>8}")
    with ExitStack() as stack:
        worker, *visitors = (Worker(stack, each) for each in sites)
        for name in worker.call("names", "chores", only):
            _with_visitors("nothing", worker, visitors)  # opens the connections, and waits for the last chore's end
            results.append(result := _with_visitors(name, worker, visitors))
            figures = f"{result.chore:8.2f}{result.read:8.2f}{result.write:8.2f}"
            print(f"{name:50}{figures}{' STALLS' * result.stalls}", flush=True)
            for failure, count in result.failures.items():
                print(f"    {count} of {failure}")
    if not results:
        sys.exit(f"no chore matches {only!r}")
    return results


def measure_cluster(title: str, single: Site, only: str) -> list[Result]:
    """Load a standalone node's file into three new nodes, and measure there."""
    peers, secret = [f"127.0.0.1:{port}" for port in free_ports(3)], secrets.token_hex(20)
    with tempfile.TemporaryDirectory(prefix="chores-") as folder, ExitStack() as stack:
        attached = []
        for place, address in enumerate(peers):
            name = Path(folder, f"{place}.sqlite3")
            node = single.changed(name, node=address, peers=peers, secret=secret)
            node.start(stack, "django", "raft", "node")
            attached.append(node.changed(name, host=False))
        attached[0].manage("raft", "status", "--wait=120")
        attached[0].manage("raft", "load", single.database["NAME"], "--yes")
        return measure(title, attached, only)


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--wheel", type=Path, help="also measure this release, such as one in tests/fixtures")
    options = parser.parse_args()
    with data_folder(options.keep) as folder:
        with postgresql(folder, options.customers) as source:
            single = moved_in(folder, source)
            released = moved_in(folder, source, options.wheel) if options.wheel else None
            psql(source, "-c", "DROP DATABASE IF EXISTS chores")
            psql(source, "-d", "template1", "-c", "CREATE DATABASE chores TEMPLATE postgres STRATEGY file_copy")
            measure("PostgreSQL", [source.changed("chores")] * 3, options.only)
        results = measure_cluster("here", single, options.only)
        if released:
            version = options.wheel.name.split("-")[1]
            before = measure_cluster(version, released, options.only)
            print(f"\n{f'here, as a share of {version}':50}{'chore':>8}{'read':>8}{'write':>8}")
            for new, old in zip(results, before, strict=True):
                shares = new.chore / old.chore, new.read / old.read, new.write / old.write
                print(f"{new.name:50}" + "".join(f"{each:8.2f}" for each in shares))
    return int(any(each.stalls for each in results))


if __name__ == "__main__":
    sys.exit(main())
