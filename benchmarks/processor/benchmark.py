"""What a write costs: processor time of all nodes together, for each of their transactions.

It also shows which share of a transfer goes into recording its changes when it runs, and comparing them at apply.

``python -m benchmarks.processor [--seconds 3] [--rounds 5] [--clients 1 16] [--only transfer]``

Unlike the time that a client waits, it hardly depends on the disk or on what else the machine does, so that two
versions of the program can be compared: run it in both checkouts in turn.
"""

from __future__ import annotations

import argparse
import shutil
import statistics
import tempfile
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.process.cluster import Cluster

from ..common.contenders import Contender, Field, others, worker_of

OPERATIONS = ("create", "update", "transfer")
SHARE_LIMIT = 5.0
COUNT = 20


def main() -> None:
    """Print a row for each group, operation and number of clients."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 16])
    parser.add_argument("--only", nargs="+", choices=OPERATIONS, default=OPERATIONS)
    options = parser.parse_args()
    table = Table(title="Processor time of all nodes, µs for each transaction", title_justify="left")
    for header in ("", "clients", "operation", "least", "median"):
        table.add_column(header, justify="right" if header in {"clients", "least", "median"} else "left")
    folder = Path(tempfile.mkdtemp(prefix="processor-"))
    field = Field(folder)
    try:
        for size in (1, 3):
            group = field.group(size)
            for clients in options.clients:
                for operation in options.only:
                    found = [measure(group, operation, clients, options.seconds) for _ in range(options.rounds)]
                    figures = [f"{figure:,.0f}" for figure in (min(found), statistics.median(found))]
                    table.add_row(f"{size} node{'s' * (size > 1)}", str(clients), operation, *figures)
            group.destroy()
        console = Console(width=100)
        console.print(table)
        print_comparison(console, field, options.rounds * 30)
    finally:
        field.close()
        shutil.rmtree(folder, ignore_errors=True)


def print_comparison(console: Console, field: Field, turns: int) -> bool:
    """What a transfer takes on one node with and without the comparison of its changes, in turns; whether the target
    was met.
    """
    group = field.group(1)
    with console.status("transfers with and without the comparison of their changes"):
        found = worker_of(group[0]).call("compare", wait=3600, turns=turns, count=COUNT)
    group.destroy()
    compared, plain = found["with"], found["without"]
    more = statistics.median(one - other for one, other in zip(compared, plain, strict=True))
    share = 100 * more / statistics.median(plain)
    met = share <= SHARE_LIMIT
    console.print(
        f"{'met   ' if met else 'MISSED'} comparing what a transfer changed takes at most {SHARE_LIMIT:g} % more "
        f"processor time: {share:.1f} % ({statistics.median(plain):,.0f} µs without it, {more:,.0f} more with "
        f"it; medians of {turns} turns of {COUNT} transfers each)",
        highlight=False,
    )
    return met


def measure(group: Cluster, operation: str, clients: int, seconds: float) -> float:
    """Microseconds of processor time for each operation."""
    leader = group.wait_leader()
    return sum(Contender("", [worker_of(leader)], others(group, leader)).measure(operation, clients, seconds).costs)
