"""The group goes on without its leader; a node that comes back catches up by itself."""

from __future__ import annotations

import signal
import threading
import time

import pytest

from tests.support.marks import soak

from .cluster import (
    Cluster,
    ClusterNode,
    check_files,
    wait_until,
    write_until_accepted,
)

"""Seconds; how long it took is printed."""
ROUNDS = 3


@pytest.mark.timeout(300)
def test_the_others_write_again_soon_after_kill_9_of_the_leader(cluster: Cluster) -> None:
    """An election takes place, and every survivor finds the new leader by itself."""
    for number in range(ROUNDS):
        leader = cluster.wait_leader()
        survivors = [node for node in cluster if node is not leader]
        leader.kill()
        took: dict[str, float] = {}

        def measure(node: ClusterNode, number: int = number, took: dict[str, float] = took) -> None:
            took[node.address] = write_until_accepted(node, f"round {number} on node {node.index}")

        threads = [threading.Thread(target=measure, args=(node,)) for node in survivors]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert set(took) == {node.address for node in survivors}, "a survivor took no write within the deadline"
        print(f"kill -9 of the leader: writes again after {max(took.values()):.2f} s")

        leader.start()
        state = cluster.converge()
        assert leader.call("count", text=f"round {number} on node {survivors[0].index}") == 1, state
    check_files(cluster.nodes)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("number", [signal.SIGTERM, soak(signal.SIGINT)], ids=["SIGTERM", "SIGINT"])
def test_a_stopped_leader_hands_over_and_exits_with_0(cluster: Cluster, number: int) -> None:
    """`manage.py raft node`: a clean stop moves leadership first, so that nobody waits for an election timeout."""
    chosen = cluster.wait_leader()
    chosen.kill()
    cluster.wait_leader()
    process = chosen.site(deadline=30).start("raft", "node")
    wait_until("`raft node` hosts its node", chosen.status, 30)
    cluster.converge()
    cluster.make_leader(chosen)
    process.signal(number)
    began = time.monotonic()
    survivor = next(node for node in cluster if node is not chosen)
    write_until_accepted(survivor, "after the handover")
    print(f"clean stop of the leader: writes again after {time.monotonic() - began:.2f} s")
    assert "Traceback" not in process.finish()
    assert chosen.status() is None
    chosen.start()
    cluster.converge()
    assert chosen.call("count", text="after the handover") == 1
    check_files(cluster.nodes)
