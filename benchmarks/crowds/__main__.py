"""Hundreds of visitors at once, on three nodes.

``python -m benchmarks.crowds [crowds | overload] [--only "one row|sqlite, hot"] [--sizes 30 120 360]``

In a *crowd*, all visitors arrive together, and each sells one thing (``crowd_scenes.py``). A bystander keeps changing
a row of its own. A crowd *stalls* if a visitor fails, if the total is wrong, or if it or the bystander takes too
long. The nodes have the README's PostgreSQL setup, and stand beside one PostgreSQL server. That has advisory locks
in place of our locks, and LISTEN in place of our listeners.

An *overload* finds the best rate of orders, and then offers twice as many. It runs in both setups.

The exit status is 1 if a limit is missed.
"""

from __future__ import annotations

import argparse
import itertools
import re
import statistics
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from time import monotonic
from typing import Any, NamedTuple

from tests.process.cluster import Cluster, Worker, node_environment, wait_until
from tests.support import setups

from ..common.contenders import processor_seconds
from ..common.network import ENDS_WITH_PARENT
from ..common.postgresql import SETTINGS, PostgresqlGroup, PostgresqlMissing

WORKER = "benchmarks.crowds.worker"
VISITOR_SECONDS, BYSTANDER_SECONDS = 0.08, 0.03
"""For each visitor, beyond one second: what a crowd may add to PostgreSQL's time, and what the bystander may wait."""
IN_FLIGHT = 384
"""The requests that three machines admit with the settings that we ship."""
RATE_KEPT, PAGE_SECONDS, RECOVERY_SECONDS = 2 / 3, 2.0, 10.0
NORMAL = 0.8
"""The share of its best rate at which a site is back to normal."""
TIMEOUT_SECONDS = 120.0
LOST_LOCK = re.compile("LockLost|locks expired|now locked by")


@dataclass
class Site:
    """A running database: the process ids of its servers, and the settings and environment of its clients."""

    folder: Path
    servers: Sequence[int]
    settings: Sequence[Mapping[str, Any]]
    environment: Mapping[str, str]

    @contextmanager
    def clients(self, count: int) -> Iterator[list[Worker]]:
        """Start client processes, each on the next machine."""
        with ExitStack() as stack:
            workers = []
            for settings in itertools.islice(itertools.cycle(self.settings), count):
                workers.append(Worker(settings, self.folder / "clients.log", self.environment, WORKER))
                stack.callback(workers[-1].kill)
            for worker in workers:
                worker.wait_ready()
            yield workers

    def used(self, workers: Sequence[Worker]) -> float:
        """Return the processor seconds so far of the servers and of these clients."""
        return sum(map(processor_seconds, [*self.servers, *(worker.pid for worker in workers)]))


@contextmanager
def three_nodes(parent: Path, setup: str) -> Iterator[tuple[Site, Cluster]]:
    """Run `raft node` three times, in one of the README's setups."""
    options = setups.BACK_TO_BARE | setups.RECOMMENDED[setup]
    cluster = Cluster(Path(tempfile.mkdtemp(dir=parent)), host=False, **options)
    command, servers = [*ENDS_WITH_PARENT, sys.executable, "-m", "django", "raft", "node"], []
    with ExitStack() as stack:
        for node in cluster:
            log = stack.enter_context(node.log.open("w"))
            environment = node_environment(node.settings, {"DJANGO_SETTINGS_MODULE": WORKER})
            host = stack.enter_context(subprocess.Popen(command, env=environment, stdout=log, stderr=log))
            stack.callback(host.kill)
            servers.append(host.pid)
        wait_until("all nodes run", lambda: all(node.status() for node in cluster) and cluster.agreed_leader())
        yield Site(cluster.folder, servers, [node.settings for node in cluster], {}), cluster


@contextmanager
def one_postgresql(folder: Path, connections: int) -> Iterator[Site]:
    """Run a PostgreSQL server without standbys. Raises PostgresqlMissing."""
    SETTINGS["max_connections"] = str(connections)
    with closing(PostgresqlGroup(folder, standbys=0)) as server:
        server.start()
        environment = {**server.environment, "TESTPROJECT_ENGINE": "postgresql"}
        yield Site(folder, server.processes, [{"NAME": str(folder / "unused")}], environment)


def fill(site: Site) -> dict[str, bool]:
    """Fill a new site. Return the names of the scenes, and whether PostgreSQL can play each."""
    with site.clients(1) as (client,):
        client.call("fill", wait=TIMEOUT_SECONDS)
        return dict(client.call("scenes"))


# ---- crowds


class Crowd(NamedTuple):
    """The seconds in all, the bystander's longest wait, and the processor milliseconds for each served visitor."""

    seconds: float
    bystander: float
    processor: float
    errors: Counter[str]


def crowd(site: Site, scene: str, size: int, options: argparse.Namespace) -> Crowd:
    """Play a scene once, in new processes."""
    with site.clients(options.processes + 1) as workers:
        *visitors, other = workers
        other.call("reset", wait=TIMEOUT_SECONDS)
        for place, worker in enumerate(visitors):
            worker.call("prepare", scene=scene, role="visit", numbers=list(range(place, size, len(visitors))))
        other.call("prepare", scene=scene, role="beside", numbers=[size])
        used, began = site.used(workers), monotonic()
        bystander = other.send("stand_by", "bystander", name="write")
        started = [worker.send("start", seconds=options.timeout) for worker in workers]
        *visits, beside = (each for future in started for each in future.result(options.timeout + TIMEOUT_SECONDS))
        seconds, used = monotonic() - began, site.used(workers) - used
        for worker in visitors:
            worker.kill()
        other.call("end")
        writes, sold = bystander.result(TIMEOUT_SECONDS), other.call("sold")
    errors = Counter(error for *_, error in (*visits, beside, *writes) if error)
    if not errors and sold != size:
        errors["not sold exactly once"] = abs(size - sold)
    served = sum(not error for *_, error in visits)
    return Crowd(seconds, max(end - start for start, end, _ in writes), used / max(served, 1) * 1000, errors)


def crowds(folder: Path, options: argparse.Namespace) -> Iterator[bool]:
    """Run the chosen crowds, and yield whether each has met its limits."""
    with one_postgresql(folder, 2 * max(options.sizes) + 20) as postgresql, ExitStack() as nodes:
        scenes, site = fill(postgresql), None
        print(f"{'Here (on PostgreSQL)':30}visitors{'seconds':>15}{'bystander':>15}{'processor ms':>15}")
        for scene, size in itertools.product(filter(re.compile(options.only).search, scenes), options.sizes):
            if site is None:
                site, _ = nodes.enter_context(three_nodes(folder, "postgresql"))
                fill(site)
            here = crowd(site, scene, size, options)
            there = crowd(postgresql, scene, size, options) if scenes[scene] else None
            in_time = here.seconds <= (there.seconds if there else 0) + 1 + size * VISITOR_SECONDS
            met = in_time and here.bystander <= 1 + size * BYSTANDER_SECONDS and not here.errors
            cells = [f"{here[n]:.1f}" + (f" ({there[n]:.1f})" if there else "") for n in range(3)]
            print(f"{scene:30}{size:8}", *(f"{cell:>14}" for cell in cells), "" if met else "STALLS", flush=True)
            for where, errors in {"here": here.errors, "on PostgreSQL": there.errors if there else {}}.items():
                for error, count in errors.items():
                    print(f"  {where}, {count} times {error}")
            if here.errors:  # the locks of its killed visitors would delay the next crowd
                nodes.close()
                site = None
            yield met


# ---- overload


def everywhere(workers: Sequence[Worker], verb: str, seconds: float, **arguments: Any) -> tuple[float, list[Any]]:
    """Place orders in all processes for some seconds. Return the rate of those served in that time, and all."""
    end = monotonic() + seconds
    futures = [worker.send(verb, end=end, **arguments) for worker in workers]
    outcomes = [outcome for future in futures for outcome in future.result(seconds + TIMEOUT_SECONDS)]
    return sum(not error and ended <= end for _, ended, error in outcomes) / seconds, outcomes


def term(cluster: Cluster) -> int:
    """Return the highest term, which each election raises."""
    return int(max(wait_until("the node answers", node.status)["term"] for node in cluster))


def overload(folder: Path, setup: str, hot: bool, options: argparse.Namespace) -> bool:
    """Offer twice the orders that a new cluster can serve. Print the figures, and return whether all are met."""
    with three_nodes(folder, setup) as (site, cluster), site.clients(options.processes) as workers:
        first = workers[0]
        first.call("fill", wait=TIMEOUT_SECONDS)

        def rate_with(threads: int, seconds: float) -> float:
            return everywhere(workers, "keep_ordering", seconds, hot=hot, threads=threads)[0]

        rate_with(1, 1.0)  # warms up
        best, threads = max((rate_with(each, min(options.seconds / 8, 5.0)), each) for each in (1, 2, 4, 8))
        elections, sold, used = term(cluster), first.call("sold"), site.used(workers)
        holders = ["hold a lock", "hold a row"] if setup == "postgresql" else ["hold a lock"]
        bystanders = [first.send("stand_by", name, name=name) for name in ("page", *holders)]
        share = {"threads": IN_FLIGHT // len(workers), "rate": 2 * best / len(workers)}
        rate, orders = everywhere(workers, "offer", options.seconds, hot=hot, **share)
        last = max(ended for _, ended, _ in orders)
        first.call("end")
        pages, *holds = (each.result(TIMEOUT_SECONDS) for each in bystanders)
        sold, used = first.call("sold") - sold, site.used(workers) - used
        while rate_with(threads, 1.0) < NORMAL * best and monotonic() < last + 3 * RECOVERY_SECONDS:
            pass
        recovery, elections = monotonic() - last, term(cluster) - elections

    errors = Counter(error for *_, error in itertools.chain(orders, pages, *holds) if error)
    served = sum(not error for *_, error in orders)
    unknown = sum("CommitOutcomeUnknown" in error for *_, error in orders)
    lost = sum(count for error, count in errors.items() if LOST_LOCK.search(error))
    reading = all(not error and ended - began <= PAGE_SECONDS for began, ended, error in pages)
    figures = {
        f"best rate: {best:.0f} orders a second, with {threads * len(workers)} visitors": True,
        f"rate kept: {rate:.0f} a second, or {rate / best:.2f} of the best": rate >= RATE_KEPT * best,
        f"orders: {len(orders)} admitted, {served} served, {sold} stored": served <= sold <= served + unknown,
        f"an order: {latency(orders)}; {used / max(served, 1) * 1000:.0f} ms of processor time": True,
        f"a page that reads: {latency(pages)}": reading,
        f"elections: {elections}": not elections,
        f"lost locks: {lost}": not lost,
        f"back to normal: {recovery:.1f} s after the last order": recovery <= RECOVERY_SECONDS,
        **{f"{count} times {error}": True for error, count in errors.most_common()},
    }
    for text, met in figures.items():
        print(f"  {text}{'' if met else '  MISSED'}", flush=True)
    return all(figures.values())


def latency(outcomes: Sequence[Any]) -> str:
    """Describe how long some requests took."""
    times = [(ended - began) * 1000 for began, ended, _ in outcomes]
    return f"median {statistics.median(times):.0f} ms, longest {max(times):.0f} ms"


def overloads(folder: Path, options: argparse.Namespace) -> Iterator[bool]:
    """Run the chosen overloads, and yield whether each has met its limits."""
    for setup, hot in itertools.product(setups.RECOMMENDED, (False, True)):
        if re.search(options.only, name := f"{setup}, {'hot product' if hot else 'scattered rows'}"):
            print(f"Overload for {options.seconds:g} s: {name}", flush=True)
            yield overload(folder, setup, hot, options)


def main() -> None:
    parts = {"crowds": crowds, "overload": overloads}
    parser = argparse.ArgumentParser("python -m benchmarks.crowds", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("part", nargs="?", choices=parts, help="default: all")
    parser.add_argument("--only", default="", help="a regular expression for the names of the cases")
    parser.add_argument("--sizes", type=int, nargs="+", default=[30, 120, 360], help="default: %(default)s")
    parser.add_argument("--timeout", type=float, default=60.0, help="seconds for a crowd; default: %(default)s")
    parser.add_argument("--seconds", type=float, default=120.0, help="of each overload; default: %(default)s")
    parser.add_argument("--processes", type=int, default=3, help="that share the visitors; default: %(default)s")
    parser.add_argument("--keep", type=Path, help="an existing folder in which to leave the logs and databases")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-crowds-") as temporary:
        folder = Path(options.keep or temporary).resolve()
        met = [each for name, part in parts.items() if options.part in (None, name) for each in part(folder, options)]
    if not met:
        parser.error(f"--only: no case matches {options.only!r}")
    sys.exit(not all(met))


if __name__ == "__main__":
    try:
        main()
    except PostgresqlMissing as missing:
        sys.exit(f"The crowds need PostgreSQL: {missing}")
