"""Messages a second to 300 listeners through the channel layer, beside channels_redis.

``python -m benchmarks.channels [--messages 500] [--listeners 300] [--rounds 3] [--dir FOLDER]``

Three nodes, each a process whose log is fsynced, and one Redis server, all on this machine. The listeners are spread
over the three processes, and are in one group. A follower sends to it as fast as it can, and the time ends when the
last listener has the last message. The capacity is high enough that neither layer drops any. The layers take turns.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import tempfile
import time
from pathlib import Path

from tests.process.cluster import ROOT, Cluster, ClusterNode

from ..common.redis import RedisMissing, redis

OURS, THEIRS = "GroupLayer", "channels_redis"


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.channels", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--messages", type=int, default=500)
    parser.add_argument("--listeners", type=int, default=300, help="a multiple of three")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    if min(options.messages, options.listeners, options.rounds) < 1 or options.listeners % 3:
        parser.error("all numbers must be positive, and --listeners a multiple of three")
    options.dir.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-channels-", dir=options.dir)))
        ports: dict[str, int | None] = {OURS: None}
        try:
            ports[THEIRS] = stack.enter_context(redis(folder))
        except RedisMissing as error:
            print(f"Redis is left out: {error}")
        cluster = Cluster(folder, module="tests.process.channel_verbs", election_timeout=3, timeout=60)
        stack.callback(cluster.destroy)
        cluster.start(migrate=False)
        nodes = [cluster.wait_leader(), *cluster.followers()]
        rates: dict[str, list[float]] = {name: [] for name in ports}
        for _ in range(options.rounds):
            for name, port in ports.items():
                rates[name].append(measure(nodes, port, options.listeners, options.messages))
    medians = {name: statistics.median(each) for name, each in rates.items()}
    for name, rate in medians.items():
        print(f"{name:15} {rate:7.0f} messages a second to {options.listeners} listeners")
    if THEIRS in medians:
        print(f"{OURS} reaches {medians[OURS] / medians[THEIRS]:.2f} times the rate of {THEIRS}")


def measure(nodes: list[ClusterNode], port: int | None, listeners: int, messages: int) -> float:
    """Messages a second that reach all listeners."""
    layer, values = {"group": "room", "port": port, "capacity": messages + 1}, list(range(messages))
    workers = [node.worker for node in nodes if node.worker]
    for worker in workers:
        worker.call("listen", listeners=listeners // len(workers), **layer)
    waiting = [worker.send("heard", "listener", group="room") for worker in workers]
    began = time.monotonic()
    workers[-1].send("send", values=[*values, "end"], **layer).result(600)
    heard = [each.result(600) for each in waiting]
    assert [got for each in heard for got in each["values"]] == [values] * listeners, "messages were lost"
    return messages / (max(each["at"] for each in heard) - began)


if __name__ == "__main__":
    main()
