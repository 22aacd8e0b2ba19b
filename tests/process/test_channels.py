"""The channel layer on three nodes."""

from __future__ import annotations

import pytest

from .cluster import ProcessEnded
from .conftest import NewCluster

NUMBER = 150


def test_no_message_comes_twice_or_out_of_order_while_the_leader_is_killed(new_cluster: NewCluster) -> None:
    """Two processes send all the while. One of them is attached to the leader, and takes its node over."""
    cluster = new_cluster(module="tests.process.channel_verbs", timeout=60)
    cluster.start(migrate=False)
    leader, (one, other) = cluster.wait_leader(), cluster.followers()
    guest = leader.attach()
    assert one.worker and other.worker
    listeners, senders = [one.worker, other.worker, guest], {"a": one.worker, "b": guest}
    for listener in listeners:
        listener.call("listen", group="room", listeners=3)
    for group in ("begun", *senders):
        other.call("listen", group=group, listeners=1)
    sending = [
        sender.send("send", "sender", group="room", values=[[name, n] for n in range(NUMBER)], pause=0.01)
        for name, sender in senders.items()
    ]
    guest.call("send", group="begun", values=[*range(20), "end"], pause=0.01)
    other.call("heard", group="begun")
    leader.kill()
    for each in sending:
        each.result(60)
    one.worker.call("send", group="a", values=["end"])
    guest.call("send", group="b", values=["end"])
    for name in senders:
        other.call("heard", group=name)
    other.call("send", group="room", values=["end"])
    first, *rest = [values for listener in listeners for values in listener.call("heard", group="room")["values"]]
    assert rest == [first] * 8
    for name in senders:
        assert [number for sender, number in first if sender == name] == list(range(NUMBER))


def test_the_messages_of_a_job_that_ends_at_once_arrive(new_cluster: NewCluster) -> None:
    """The job is attached, outside and inside of a transaction. At last it hosts its node, which ends with it."""
    cluster = new_cluster(module="tests.process.channel_verbs", timeout=60)
    cluster.start(migrate=False)
    leader, (follower, _) = cluster.wait_leader(), cluster.followers()
    values = [*range(40)]
    jobs = [(follower.attach(), True), (follower.attach(), False), (follower.worker, False)]
    for number, (job, atomic) in enumerate(jobs):
        leader.call("listen", group=f"job{number}", listeners=1)
        with pytest.raises(ProcessEnded):
            job.call("job", group=f"job{number}", values=[*values, "end"], atomic=atomic)
        assert leader.call("heard", group=f"job{number}")["values"] == [values]
