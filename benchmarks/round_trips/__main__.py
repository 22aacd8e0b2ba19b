"""How many network round trips each kind of write takes, on the leader and on a follower.

``python -m benchmarks.round_trips [--setup sqlite] [--repeats 6] [--dir FOLDER]``

Three processes on this machine, with proxies that delay all traffic between them. The round trips of a call are the
slope of its shortest time between a short and a long delay, so the speed of processor and disk cancels out.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from tests.process.cluster import ROOT, Cluster, ClusterNode
from tests.process.proxy import Network
from tests.support import setups

from ..common.contenders import WORKER

SHORT_SECONDS, LONG_SECONDS = 0.01, 0.07
"""The two round trips. With longer ones, a follower would give its lease back between two calls in a row."""

PAUSE_SECONDS = 1.5
"""By then, a follower has given an unused write lease back."""


class Case(NamedTuple):
    """An ``operation`` of :mod:`.verbs`, and the ``previous`` one, on the same node or on another follower."""

    title: str
    operation: str
    previous: str = "create"
    elsewhere: bool = False
    pause: float = 0.0


CASES = [
    Case("create()", "create"),
    Case("create() just after atomic() on another follower", "create", "transfer", elsewhere=True),
    Case("create() 1.5 s after atomic() on another follower", "create", "transfer", True, PAUSE_SECONDS),
    Case("batches.execute()", "batch"),
    Case("Namespace.set()", "key"),
    Case("atomic() after create()", "transfer"),
    Case("atomic() just after atomic() on the same node", "transfer", "transfer"),
    Case("atomic() 1.5 s after atomic() on the same node", "transfer", "transfer", pause=PAUSE_SECONDS),
    Case("atomic() just after atomic() on another follower", "transfer", "transfer", elsewhere=True),
    Case("lock() with held.atomic()", "locked"),
    Case('a read at the level "leader"', "newest"),
]


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.round_trips", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--repeats", type=int, default=6, help="of each call at each delay; the shortest counts")
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    parser.add_argument("--setup", choices=setups.RECOMMENDED, default="postgresql", help="default: %(default)s")
    options = parser.parse_args()
    setup = setups.BACK_TO_BARE | setups.RECOMMENDED[options.setup]
    options.dir.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-trips-", dir=options.dir)))
        network = stack.enter_context(contextlib.closing(Network()))
        cluster = Cluster(folder, module=WORKER, timeout=30, election_timeout=2, **setup)
        stack.callback(cluster.destroy)
        network.install(cluster)
        cluster.start()
        leader = cluster.wait_leader()
        follower, other = cluster.followers()

        def shortest(case: Case, node: ClusterNode, round_trip: float) -> float:
            for source, target in itertools.permutations(cluster.peers, 2):
                network.delay(source, target, round_trip / 2)
            times = []
            for _ in range(options.repeats):
                (other if case.elsewhere else node).call("once", name=case.previous)
                time.sleep(round_trip + case.pause)  # until all nodes have heard of the previous write
                times.append(float(node.call("once", name=case.operation)))
            return min(times)

        print(f"{'Round trips':50} {'leader':>8} {'follower':>8}")
        for case in CASES:
            slopes = [
                (shortest(case, node, LONG_SECONDS) - shortest(case, node, SHORT_SECONDS))
                / (LONG_SECONDS - SHORT_SECONDS)
                for node in (leader, follower)
            ]
            if cluster.agreed_leader() is not leader:
                raise SystemExit("The leader has changed, so the figures would be wrong. Repeat the measurement.")
            print(f"{case.title:50} {slopes[0]:8.1f} {slopes[1]:8.1f}", flush=True)


if __name__ == "__main__":
    main()
