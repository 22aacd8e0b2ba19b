"""Members that are slow, far away or busy are not taken for dead, in virtual time."""

from __future__ import annotations

from itertools import permutations
from unittest import mock

import pytest

from django_raftsqlite.raft.replica import Replica

from .scripted import scripted

INSERT = "INSERT INTO created (name) VALUES (?)"
SHARED_UPLINK = 5_000_000 / 8 / 2
"""Bytes a second for each of two peers that share 5 Mbit/s."""


def insert(connection):
    connection.execute(INSERT, ("x",))
    return "done"


def write_four_megabytes(connection):
    connection.execute("BEGIN")
    for _ in range(80):
        connection.execute(INSERT, ("x" * 50_000,))
    connection.commit()
    return "done"


def slow_down(cluster):
    for source, target in permutations(cluster.machines, 2):
        cluster.network.rates[source.address, target.address] = SHARED_UPLINK


def terms(cluster):
    return {machine.replica.term for machine in cluster.machines}


@pytest.mark.parametrize("author", ["first", "second"])
@pytest.mark.parametrize("third_is_up", [True, False])
def test_a_large_transaction_on_slow_links_causes_no_election(author, third_is_up):
    with scripted() as cluster:
        before = terms(cluster)
        slow_down(cluster)
        if not third_is_up:
            cluster.silence(cluster.third)
        assert cluster.do(getattr(cluster, author), write_four_megabytes).result == "done"
        assert terms(cluster) == before and cluster.first.replica.is_leader


def test_it_does_if_only_whole_messages_count():
    with mock.patch.object(Replica, "_count_bytes"), scripted() as cluster:
        before = terms(cluster)
        slow_down(cluster)
        cluster.begin(cluster.first, write_four_megabytes)
        cluster.wait(lambda: terms(cluster) != before, 10.0, "an election")


@pytest.mark.parametrize("silent", ["first", "second and third"])
def test_silence_in_the_middle_of_a_message_ends_a_leadership(silent):
    with scripted() as cluster:
        slow_down(cluster)
        cluster.begin(cluster.first, write_four_megabytes)
        cluster.let_pass(1.0)
        for follower in (cluster.second, cluster.third):
            link = cluster.first.address, follower.address
            cluster.network.block(*(link if silent == "first" else reversed(link)))
        cluster.wait(lambda: not cluster.first.replica.is_leader, 2.2, "the leader steps down")
