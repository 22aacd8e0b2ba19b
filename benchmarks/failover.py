"""The pause of writes after the leader is killed, and after it goes silent.

``python -m benchmarks.failover [--rounds 15]``

Three processes run on loopback, with the default timeouts. The pause lasts from the fault until a follower's next
write is acknowledged. SIGSTOP stands in for a machine without power: its connections stay open, and nothing answers.
"""

from __future__ import annotations

import argparse
import contextlib
import signal
import statistics
import tempfile
import time
from pathlib import Path

from tests.process.cluster import Cluster

FAULTS = {"kill -9": signal.SIGKILL, "silent": signal.SIGSTOP}


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.failover", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=15, help="default: %(default)s")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        cluster = Cluster(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-failover-"))))
        stack.callback(cluster.destroy)
        cluster.start()
        rounds = [
            {name: pause_after(fault, cluster) for name, fault in FAULTS.items()} for _ in range(options.rounds)
        ]
    print("Seconds    shortest   median  longest")
    for name in FAULTS:
        pauses = [each[name] for each in rounds]
        print(f"{name:10} {min(pauses):8.2f} {statistics.median(pauses):8.2f} {max(pauses):8.2f}")


def pause_after(fault: signal.Signals, cluster: Cluster) -> float:
    """Send a signal to the leader, and return the seconds until a follower has written. Then restart that leader."""
    leader, follower = cluster.wait_leader(), cluster.followers()[0]
    assert leader.worker is not None
    follower.call("create", text=f"before {time.time()}")
    began = time.perf_counter()
    leader.worker.signal(fault)
    follower.call("create", text=f"after {time.time()}")
    pause = time.perf_counter() - began
    leader.kill()
    leader.start()
    cluster.converge()
    return pause


if __name__ == "__main__":
    main()
