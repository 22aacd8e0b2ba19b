"""Single ORM calls in a loop, on sqlite3, on PostgreSQL with two standbys, on one node and on three nodes.

``python -m benchmarks.orm [--quick] [--only get,page] [--no-postgresql] [--no-memory]``

All contenders take turns within each round, so that the machine's noise hits all alike; what is printed is the median
of the rounds. Clients are threads of one process, each with a connection of its own. PostgreSQL is installed when it
is missing and this is root's Debian; without it the others are measured all the same.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
from functools import partial
from pathlib import Path

from rich.console import Console

from tests.process.cluster import ROOT

from ..common.contenders import Contender, Field, others, worker_of
from ..common.machine import describe
from ..common.postgresql import PostgresqlMissing
from ..common.results import Results, judge, processor_table, table
from ..memory.benchmark import print_memory
from ..processor.benchmark import print_comparison

OPERATIONS = ("create", "update", "transfer", "get", "page", "busy-get", "busy-page")
CLIENTS = (1, 16)
POSTGRESQL = "PostgreSQL, 3 nodes"
LEGEND = """\
Three nodes: "at the leader" has all clients in that node's process, and "attached" in a process of their own beside
it. Where one process has 16 threads, they share its interpreter lock. While "busy-get" and "busy-page" are measured,
another process tries to create 200 rows a second; "writer/s" is what it reaches. Processor time is that of the
process with the clients, then that of the other nodes, or of PostgreSQL's primary and standbys."""


def main() -> int:
    """Run all of it; with --strict the exit status is 1 when a target was missed."""
    options = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that everything is ended
    console = Console(width=max(118, Console().width))
    folder = Path(tempfile.mkdtemp(prefix="bench-", dir=options.dir))
    field = Field(folder)
    try:
        console.print(describe(folder))
        met = not options.only or compete(console, field, options)
        if "transfer" in options.only:
            met = print_comparison(console, field, 50 if options.quick else 200) and met
        if not options.no_memory:
            field.close()
            field = Field(folder / "alone")
            field.folder.mkdir()
            met = print_memory(console, field, 2_000 if options.quick else 50_000) and met
    finally:
        field.close()
        shutil.rmtree(folder, ignore_errors=True)
    return int(options.strict and not met)


def compete(console: Console, field: Field, options: argparse.Namespace) -> bool:
    """Measure and print; whether the targets were met."""
    rivals = postgresql(console, field, options)
    contenders = [field.sqlite3(), *rivals, *line_up(field, POSTGRESQL if rivals else "")]
    results = race(console, contenders, options)
    for clients in CLIENTS:
        console.print(table(results, contenders, options.only, clients))
    console.print(processor_table(results, contenders, options.only, CLIENTS))
    console.print(LEGEND, highlight=False)
    return judge(console, results, contenders, options.only)


def arguments() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.orm", description=__doc__.partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="fewer and shorter rounds: a look, not a measurement")
    parser.add_argument("--strict", action="store_true", help="exit with 1 when a target was missed")
    parser.add_argument("--rounds", type=int, help="rounds of each measurement (7)")
    parser.add_argument("--seconds", type=float, help="seconds of each contender in each round (0.7)")
    parser.add_argument(
        "--only", default=",".join(OPERATIONS), help="operations, separated by commas; empty for memory alone"
    )
    parser.add_argument("--no-postgresql", action="store_true", help="leave PostgreSQL out")
    parser.add_argument("--no-memory", action="store_true", help="leave the memory measurement out")
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    options.rounds = options.rounds or (3 if options.quick else 7)
    options.seconds = options.seconds or (0.4 if options.quick else 0.7)
    options.only = [name for name in options.only.split(",") if name]
    for name in options.only:
        if name not in OPERATIONS:
            parser.error(f"{name!r} is not an operation; there are {', '.join(OPERATIONS)}")
    options.dir.mkdir(parents=True, exist_ok=True)
    return options


def postgresql(console: Console, field: Field, options: argparse.Namespace) -> list[Contender]:
    """Return PostgreSQL as a contender, or nothing."""
    if options.no_postgresql:
        return []
    try:
        with console.status("PostgreSQL is made ready"):
            group = field.postgresql()
    except PostgresqlMissing as error:
        console.print(f"PostgreSQL is left out: {error}", highlight=False)
        return []
    console.print(f"PostgreSQL {group.version}, files in {group.folder}", highlight=False)
    worker, writer = field.clients_of(group, 2)
    return [Contender(POSTGRESQL, [worker], group.processes, writer=writer)]


def line_up(field: Field, rival: str) -> list[Contender]:
    """Return our contenders, ready."""
    one = field.group(1)
    three = field.group(3)
    leader = three.wait_leader()
    group = partial(Contender, ours=True, replicated=True, rival=rival, writer=leader.attach())
    return [
        Contender("one node", [worker_of(one[0])], ours=True, writer=one[0].attach()),
        group("three: at the leader", [worker_of(leader)], others(three, leader)),
        group("three: attached", [leader.attach()], others(three)),
    ]


def race(console: Console, contenders: list[Contender], options: argparse.Namespace) -> Results:
    """Every contender in every round, in turn."""
    results: Results = {}
    for name in options.only:
        for clients in CLIENTS:
            with console.status(f"{name}, {clients} clients"):
                for contender in contenders:  # caches, connections, statement caches
                    contender.measure(name, clients, 0.2)
                for _ in range(options.rounds):
                    for contender in contenders:
                        sample = contender.measure(name, clients, options.seconds)
                        results.setdefault((contender.name, name, clients), []).append(sample)
    return results


if __name__ == "__main__":
    sys.exit(main())
