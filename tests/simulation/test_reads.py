"""A follower's question counts as its confirmation of the leader, and its reads stay linearizable."""

from __future__ import annotations

from unittest import mock

import pytest

from django_raftsqlite.core.node.cluster.leader_client import LeaderClient
from django_raftsqlite.core.raft.member.reads import ReadRounds
from django_raftsqlite.core.raft.member.replica import Replica
from tests.support.marks import soak

from .scenario import Fault, Scenario
from .scripted import scripted
from .simulation import run

SEEDS = range(3)


def test_a_followers_read_among_three_voters_needs_no_probe() -> None:
    with scripted() as simulation, mock.patch.object(ReadRounds, "_send_round") as probe:
        visit = simulation.do(simulation.second, lambda connection: connection.node.read_barrier(timeout=1))
        assert visit.result is None
        assert not probe.called


def ask_a_deposed_leader(seed: int, nodes: int) -> str | None:
    """Pause the leader until it is replaced, let every member send it their questions, and return any violation.

    Ordinary faults do not get that far: a member forgets its leader in the step in which it learns of a newer term.
    So here questions go to all members, and a leader loses the messages that would make it step down.
    """
    to_leader, on_answer, receive = LeaderClient._to_leader, LeaderClient._on_barrier_ok, Replica.receive

    def ask_all(client, message):
        if message["type"] == "node.barrier":
            for peer in sorted(client._view.connected - {client._view.leader}):
                client._raft.send(peer, message)
        return to_leader(client, message)

    def take_any_index(client, peer, message):
        if message["index"] is not None or peer == client._view.leader:
            on_answer(client, peer, message)

    def lose_newer_terms(replica, peer, message):
        if not (replica.is_leader and message.get("term", 0) > replica.term):
            receive(replica, peer, message)

    lags = (Fault(1.2, "slow_apply", node, amount=0.1 * node, lasts=1.0) for node in range(nodes))
    faults = (Fault(0.0, "stall", -1, lasts=0.6), *lags)
    with (
        mock.patch.multiple(LeaderClient, _to_leader=ask_all, _on_barrier_ok=take_any_index),
        mock.patch.object(Replica, "receive", lose_newer_terms),
    ):
        return run(Scenario(seed, nodes, 2.0, (0.0005, 0.003), faults, clients=3, guests=0, keys=2)).violation


@pytest.mark.parametrize("nodes", [3, soak(5)])
def test_a_deposed_leader_gives_no_old_index_to_a_member_in_a_newer_term(nodes: int) -> None:
    for seed in SEEDS:
        assert ask_a_deposed_leader(seed, nodes) is None


def test_without_the_check_of_the_term_a_leader_read_is_stale(monkeypatch: pytest.MonkeyPatch) -> None:
    confirmed = Replica.index_confirmed_by
    monkeypatch.setattr(Replica, "index_confirmed_by", lambda self, peer, _term: confirmed(self, peer, self.term))
    assert any("level='leader'" in str(ask_a_deposed_leader(seed, 3)) for seed in range(30))
