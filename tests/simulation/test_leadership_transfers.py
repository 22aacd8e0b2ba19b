"""A leadership transfer that cannot succeed says why, and the writes go on."""

from __future__ import annotations

from unittest import mock

import pytest

from django_raftsqlite.core.raft.engine.consensus import Consensus

from .scripted import scripted

WRITE = "UPDATE counter SET n = n + 1"


def write(cluster):
    return cluster.do(cluster.first, lambda connection: connection.execute(WRITE).rowcount)


def transfer_during_writes(cluster, address):
    """Return the answer to a transfer."""
    host = cluster.first.host
    asking = cluster.begin(
        cluster.first, lambda _: host.change_members("transfer", address, learner=False, timeout=3)
    )
    while not asking.over:
        cluster.let_pass(0.3)
        visit = write(cluster)
        assert (visit.result, visit.seconds < 1.0) == (1, True)
    return str(asking.result)


@pytest.mark.parametrize("trouble", ["down", "stuck"])
def test_a_voter_that_cannot_lead_is_named(trouble):
    with scripted() as cluster:
        if trouble == "down":
            cluster.third.kill()
        else:
            cluster.third.hindered = True
            write(cluster)
        cluster.let_pass(1.0)
        assert f"{cluster.third.address} cannot take over" in transfer_during_writes(cluster, cluster.third.address)


def test_the_only_voter_keeps_leading():
    with scripted(nodes=1) as cluster:
        assert "is the only voter" in transfer_during_writes(cluster, "")


def test_writes_pass_between_two_attempts():
    with scripted() as cluster, mock.patch.object(Consensus, "transfer", return_value=False):
        assert "the leader did not change" in transfer_during_writes(cluster, cluster.third.address)
