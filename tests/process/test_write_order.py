"""What a process writes without waiting takes effect in its order, whoever dies or is in the way meanwhile."""

from __future__ import annotations

import random
import time
from functools import partial
from itertools import pairwise

import pytest

from .cluster import check_files, wait_until
from .conftest import NewCluster

LONGER = 1.5
"""Seconds of a transaction that has the write lease: more than what is sent may wait."""


@pytest.mark.timeout(1200)
def test_numbers_that_are_counted_up_never_go_back_and_the_last_one_wins(
    new_cluster: NewCluster, rng: random.Random, soak_seconds: float
) -> None:
    cluster = new_cluster()
    cluster.start()
    writers = {f"counted by {node.index}": node.attach(host=False) for node in cluster.nodes[:2]}
    for name, writer in writers.items():
        writer.call("count_up", name=name)
        wait_until("numbers are written", partial(writer.call, "events_of", name=name))
    holder = next(iter(writers.values()))
    deaths = 0
    end = time.monotonic() + soak_seconds / 4
    while time.monotonic() < end:
        held = holder.send("hold_lease", "holder", seconds=LONGER)
        time.sleep(rng.uniform(0.0, LONGER))
        leader = cluster.wait_leader()
        leader.kill()
        deaths += 1
        time.sleep(rng.uniform(0.0, 0.5))
        leader.start()
        held.exception(60)
    told = {name: writer.call("stop_counting", wait=60) for name, writer in writers.items()}
    cluster.converge()
    for name, result in told.items():
        assert result["went_back"] == []
        assert result["seen"] > 0
        for node in cluster:
            numbers = node.call("events_of", name=name)
            assert [pair for pair in pairwise(numbers) if pair[0] >= pair[1]] == []
            assert node.call("balances")[name] == result["last"]
        print(f"{name}: {len(numbers)} of {result['last']} numbers, {result['seen']} seen; {deaths} leaders died")
    check_files(cluster.nodes)
