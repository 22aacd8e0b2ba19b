"""The latency of writes in a group with one far member, with and without a priority for the near ones.

``python -m benchmarks.distance [--round-trip 80] [--seconds 5] [--dir FOLDER]``

Three processes on this machine, with proxies that delay the traffic of the far one. Without a priority, the far
member leads whenever it happens to win an election; here it is made the leader. Then the near members get priority 2,
and the group moves the leadership by itself.
"""

from __future__ import annotations

import argparse
import contextlib
import tempfile
from pathlib import Path

from tests.process.cluster import ROOT, Cluster, ClusterNode, wait_until
from tests.process.proxy import Network

from ..common.contenders import WORKER, Contender, worker_of


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.distance", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--round-trip", type=float, default=80, help="milliseconds to the far member and back")
    parser.add_argument("--seconds", type=float, default=5, help="of each measurement")
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    options.dir.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-distance-", dir=options.dir)))
        network = stack.enter_context(contextlib.closing(Network()))
        cluster = Cluster(folder, module=WORKER, timeout=30)
        stack.callback(cluster.destroy)
        network.install(cluster)
        cluster.start()
        *near, far = cluster
        for node in near:
            network.delay(node.address, far.address, options.round_trip / 2000)
            network.delay(far.address, node.address, options.round_trip / 2000)
        cluster.make_leader(far)
        without = measure(near[0], far, options.seconds)
        for node in cluster:  # all at once, so that the transfer no longer overrides priorities
            node.stop()
        for node in near:
            node.settings["OPTIONS"]["priority"] = 2
        cluster.start(migrate=False)
        wait_until("a near member leads", lambda: cluster.agreed_leader() in near, 120, every=0.5)
        preferred = measure(cluster.followers()[0], far, options.seconds)
    print(f"Median ms, {options.round_trip:g} ms to the far member   far one leads   with a priority   ratio")
    for name, slow in without.items():
        print(f"{name:36} {slow:13.1f} {preferred[name]:17.1f} {slow / preferred[name]:7.1f}")


def measure(near: ClusterNode, far: ClusterNode, seconds: float) -> dict[str, float]:
    """Return the median milliseconds of one client's writes on each of the two nodes."""
    return {
        f"{label} on {where}": Contender(where, [worker_of(node)]).measure(operation, 1, seconds).quantile(0.5)
        for where, node in (("a near follower", near), ("the far member", far))
        for label, operation in (("create()", "create"), ("atomic()", "transfer"))
    }


if __name__ == "__main__":
    main()
