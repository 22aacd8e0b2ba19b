"""The resident memory of a node: what hosting adds to a Django process, and whether it stops growing.

``python -m benchmarks.memory [--operations 200000] [--nodes 3] [--trace] [--dir FOLDER]``

Every node serves requests of ten operations: an insert, a transaction, a lock, a notice, a key, a cache write and
read, a queued write, a local read and a leader read. The exit status is 1 if a node still grows in the second half.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path
from statistics import fmean

from rich.console import Console
from rich.table import Table

from tests.process.cluster import ROOT, Cluster

from ..common.contenders import Field, worker_of

ADDED_LIMIT = 60.0
GROWTH_LIMIT = 10.0
CLIENTS = 8
MB = 1024 * 1024

STEPS = 10
SAMPLES = 10
"""Samples in each step. A node's memory rises and falls by about 4 MB between two trims of its heap."""
OPERATIONS_PER_REQUEST = 10
THREADS = 4
FLAT = 2.0
"""MB by which a node may grow in the second half."""


def print_memory(console: Console, field: Field, writes: int) -> bool:
    """Processes of each kind, fresh, after ``writes`` and after twice as many; whether the targets were met."""
    plain = field.sqlite3().workers[0]
    one, three = field.group(1), field.group(3)
    leader, follower = three.wait_leader(), three.followers()[0]
    measured = {
        "sqlite3": plain,
        "one node": worker_of(one[0]),
        "three: leader": worker_of(leader),
        "three: follower": worker_of(follower),
    }
    stages = [{name: worker.call("memory") for name, worker in measured.items()}]
    for _ in range(2):
        with console.status(f"{writes:,} writes each"):
            for worker in (plain, worker_of(one[0]), worker_of(leader)):
                worker.call("write", wait=1200, count=writes, clients=CLIENTS)
            one.converge(60)
            three.converge(60)
        stages.append({name: worker.call("memory") for name, worker in measured.items()})

    table = Table(title="Memory of the process, MB: resident (not shared)", title_justify="left")
    for header in ("", "fresh", f"after {writes:,} writes", f"after {2 * writes:,}", "added by hosting", "growth"):
        table.add_column(header, justify="right" if header else "left")
    verdicts = []
    for name in measured:
        mine, theirs = ([stage[who]["rss"] / MB for stage in stages] for who in (name, "sqlite3"))
        added = max(ours - reference for ours, reference in zip(mine, theirs, strict=True))
        growth = mine[2] - mine[1]
        cells = [f"{stage[name]['rss'] / MB:.1f} ({stage[name]['uss'] / MB:.1f})" for stage in stages]
        table.add_row(name, *cells, f"{added:.1f}", f"{growth:.1f}")
        verdicts.append((f"memory, {name}: hosting adds at most {ADDED_LIMIT:g} MB", added, added <= ADDED_LIMIT))
        verdicts.append(
            (f"memory, {name}: then grows by at most {GROWTH_LIMIT:g} MB", growth, growth <= GROWTH_LIMIT)
        )
    console.print(table)
    for text, found, met in verdicts[2:]:
        console.print(f"{'met   ' if met else 'MISSED'} {text}: {found:.1f}", highlight=False)
    return all(met for _, _, met in verdicts[2:])


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.memory", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--operations", type=int, default=200_000, help="of all nodes together")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument(
        "--trace", action="store_true", help="name what grows in the second half; costs memory itself"
    )
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    options.dir.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="bench-memory-", dir=options.dir) as folder:
        cluster = Cluster(Path(folder), options.nodes, module="benchmarks.memory.worker", timeout=60)
        try:
            cluster.start()
            cluster[0].call("ballast", mebibytes=16)  # fills SQLite's page cache, which is no leak
            sizes = soak(cluster, options.operations, trace=options.trace)
        finally:
            cluster.destroy()
    growth = max(last - middle for middle, last in zip(sizes[STEPS // 2], sizes[-1], strict=True))
    print(f"The second half is {'flat' if growth <= FLAT else 'NOT flat'}: a node grew by up to {growth:.1f} MB.")
    return int(growth > FLAT and not options.trace)


def soak(cluster: Cluster, operations: int, *, trace: bool) -> list[list[float]]:
    """Print and return the anonymous resident MB of each node: at the start, and the mean of each step."""
    workers = [worker_of(node) for node in cluster]
    requests = max(operations // (STEPS * SAMPLES * OPERATIONS_PER_REQUEST * len(workers)), 1)
    print("operations  log entries  anonymous MB of each node")
    sizes = []
    for step in range(STEPS + 1):
        samples = []
        for _ in range(SAMPLES):
            if step:
                for served in [worker.send("serve", requests=requests, threads=THREADS) for worker in workers]:
                    served.result(3600)
            samples.append([worker.call("memory")["anonymous"] / MB for worker in workers])
        index = cluster.converge(60)["applied_index"]
        sizes.append([fmean(each) for each in zip(*samples, strict=True)])
        done = step * SAMPLES * requests * OPERATIONS_PER_REQUEST * len(workers)
        print(f"{done:10,}  {index:11,}", *(f"{size:7.1f}" for size in sizes[-1]), flush=True)
        if trace and step in (0, STEPS // 2, STEPS):
            grown = workers[0].call("growth", wait=120)
            if step == STEPS:
                print("What grew on the first node in the second half:", *grown, sep="\n  ")
    return sizes
