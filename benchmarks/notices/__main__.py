"""The time from notify() on one node to listen() on another, beside Redis' PUBLISH and SUBSCRIBE.

``python -m benchmarks.notices [--notices 1000] [--dir FOLDER]``

Three nodes, each a process whose log is fsynced, and one Redis server, which neither stores nor replicates a message,
all on this machine. A message carries the time at which it was sent, and a listener that is already waiting in
another process subtracts that from the same clock. The routes take turns, one message at a time.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import tempfile
import time
from pathlib import Path

from tests.process.cluster import ROOT, Cluster, Worker

from ..common.redis import REDIS, RedisMissing, redis

PAUSE = 0.02
"""Seconds before each message, in which its listener goes to sleep."""
WARM_UP = 10

Route = tuple[Worker, Worker, int | None]
"""Sender, listener, and the port of Redis if the message goes through that."""


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.notices", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--notices", type=int, default=1000, help="on each route, at least 100")
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    if options.notices < 100:
        parser.error("--notices must be at least 100 for a p99")
    options.dir.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-notices-", dir=options.dir)))
        cluster = Cluster(folder, module="benchmarks.notices.verbs", election_timeout=3)
        stack.callback(cluster.destroy)
        cluster.start(migrate=False)
        leader, (one, other) = cluster.wait_leader(), cluster.followers()
        assert leader.worker and one.worker and other.worker
        routes: dict[str, Route] = {
            "leader to follower": (leader.worker, other.worker, None),
            "follower to follower": (one.worker, other.worker, None),
            "the same, attached processes": (one.attach(), other.attach(), None),
        }
        try:
            routes[REDIS] = one.worker, other.worker, stack.enter_context(redis(folder))
        except RedisMissing as error:
            print(f"Redis is left out: {error}")
        report(measure(routes, options.notices))


def measure(routes: dict[str, Route], notices: int) -> dict[str, list[float]]:
    """The milliseconds that each message took, by route."""
    took: dict[str, list[float]] = {name: [] for name in routes}
    for name, (_, listener, port) in routes.items():
        listener.call("subscribe", channel=name, port=port)
    for _ in range(WARM_UP + notices):
        for name, (sender, listener, port) in routes.items():
            heard = listener.send("hear", channel=name)
            time.sleep(PAUSE)
            sender.call("send", channel=name, port=port)
            took[name].append(1000 * heard.result(30))
    return {name: times[WARM_UP:] for name, times in took.items()}


def report(took: dict[str, list[float]]) -> None:
    cuts = {name: statistics.quantiles(times, n=100, method="inclusive") for name, times in took.items()}
    for name, cut in cuts.items():
        line = f"{name:30} p50 {cut[49]:7.2f} ms   p99 {cut[98]:7.2f} ms"
        if REDIS in cuts and name != REDIS:
            line += f"   {cut[49] / cuts[REDIS][49]:.1f} and {cut[98] / cuts[REDIS][98]:.1f} times as long as Redis"
        print(line)


if __name__ == "__main__":
    main()
