"""The pause of writes after the leader is killed, and after it goes silent.

``python -m benchmarks.failover [--rounds 15] [--setup sqlite]``

Three processes run on loopback, with the default timeouts. The pause lasts from the fault until a follower's next
write is acknowledged. SIGSTOP stands in for a machine without power: its connections stay open, and nothing answers.
Both setups use read leases, so a follower that holds one is killed too.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import signal
import statistics
import tempfile
import time
from pathlib import Path

from tests.process.cluster import Cluster, ClusterNode, wait_until
from tests.support import setups

HOLDER = "holder"
FAULTS = {"kill -9": signal.SIGKILL, "silent": signal.SIGSTOP, HOLDER: signal.SIGKILL}


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.failover", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=15, help="default: %(default)s")
    parser.add_argument("--setup", choices=setups.RECOMMENDED, default="postgresql", help="default: %(default)s")
    options = parser.parse_args()
    setup = setups.BACK_TO_BARE | setups.RECOMMENDED[options.setup]
    with contextlib.ExitStack() as stack:
        cluster = Cluster(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-failover-"))), **setup)
        stack.callback(cluster.destroy)
        cluster.start()
        rounds = [
            {name: pause_after(fault, cluster, name == HOLDER) for name, fault in FAULTS.items()}
            for _ in range(options.rounds)
        ]
    print("Seconds    shortest   median  9 of 10  longest")
    for name in FAULTS:
        pauses = sorted(each[name] for each in rounds)
        figures = pauses[0], statistics.median(pauses), pauses[math.ceil(0.9 * len(pauses)) - 1], pauses[-1]
        print(f"{name:10}", *(f"{each:8.2f}" for each in figures))


def pause_after(fault: signal.Signals, cluster: Cluster, of_follower: bool) -> float:
    """Send a signal to the leader or a follower, and return the seconds until another node has written.

    Then restart the victim.
    """
    leader, (follower, other) = cluster.wait_leader(), cluster.followers()
    victim = other if of_follower else leader
    assert victim.worker is not None
    follower.call("create", text=f"before {time.time()}")
    wait_until("the victim has a lease", lambda: reads_under_lease(victim))
    began = time.perf_counter()
    victim.worker.signal(fault)
    follower.call("create", text=f"after {time.time()}")
    pause = time.perf_counter() - began
    victim.kill()
    victim.start()
    cluster.converge()
    return pause


def reads_under_lease(node: ClusterNode) -> bool:
    """Read twice at the level "current", and return whether a read lease answered."""
    before = node.call("reads_by_lease")
    for _ in range(2):
        node.call("count", text="", level="current")
    return bool(node.call("reads_by_lease") > before)


if __name__ == "__main__":
    main()
