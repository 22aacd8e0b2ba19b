"""Whoever listens hears every notice once, in order, on all nodes."""

from __future__ import annotations

from functools import partial

import pytest

from .cluster import Cluster, until_accepted

NUMBER = 40


@pytest.mark.timeout(120)
def test_listeners_hear_everything_in_order_while_the_leader_is_killed(cluster: Cluster) -> None:
    """Also those in a process that is attached."""
    leader = cluster.wait_leader()
    one, other = cluster.followers()
    one.call("send_notice", payload="first")
    cluster.converge()
    workers = [one.worker, other.worker, one.attach()]
    for worker in workers:
        assert worker is not None
        worker.call("listen_to_notices", session="listener")
    heard = [worker.send("hear_notices", "listener", number=NUMBER) for worker in workers if worker is not None]
    for number in range(NUMBER):
        if number == NUMBER // 2:
            leader.kill()
        send = partial((one, other)[number % 2].call, "send_notice", payload=number)
        until_accepted("a notice is sent", send, "Unavailable")
    assert [each.result(30) for each in heard] == [list(range(NUMBER))] * len(workers)
