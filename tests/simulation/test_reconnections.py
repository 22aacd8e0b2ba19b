"""A member that loses its session or its leader for a moment goes on at once, and holds nobody up."""

from __future__ import annotations

import random

import pytest

from django_raftsqlite.core.exceptions import TransactionConflict

from .network import Session
from .scripted import scripted
from .transactions import FIRST, OTHER, alone, atomic


@pytest.mark.parametrize("kind", ["write", "transaction", "leader read"])
def test_a_call_survives_a_session_that_is_replaced_without_a_gap(kind):
    with scripted() as cluster:
        act, expected = {
            "write": (alone(FIRST), [101]),
            "transaction": (atomic(cluster, FIRST), [101]),
            "leader read": (lambda connection: connection.node.read_barrier(timeout=5), None),
        }[kind]
        network, link = cluster.network, (cluster.second.address, cluster.first.address)

        def reconnect():
            network.blocked.clear()
            Session(network, *map(network.listening.get, link)).open()

        def call(connection):
            alone(OTHER)(connection)  # registers the process
            network.block(*link)
            cluster.world.after(0.05, reconnect)
            return act(connection)

        visit = cluster.do(cluster.second, call)
        assert visit.result == expected and visit.seconds < 0.5


def miss_heartbeats(cluster, meanwhile=lambda: None):
    """The second member forgets the leader, and finds it again. Return whether the term and the session lasted."""
    member, leader = cluster.second, cluster.first.address
    term, sessions = member.replica.view.term, dict(cluster.network.sessions)
    cluster.network.block(leader, member.address)
    cluster.wait(lambda: member.replica.view.leader is None, 5.0, "it forgets the leader")
    meanwhile()
    cluster.network.heal()
    cluster.wait(lambda: member.replica.view.leader == leader, 5.0, "it finds the leader again")
    return (member.replica.view.term, cluster.network.sessions) == (term, sessions)


@pytest.mark.parametrize("writer", ["second", "third"])
@pytest.mark.parametrize("ends", ["just before", "meanwhile", "afterwards"])
@pytest.mark.parametrize("waits", [False, True])
def test_the_write_lease_passes_on_at_once_after_its_holder_missed_heartbeats(writer, ends, waits):
    with scripted() as cluster:
        ended = []

        def hold(connection):
            connection.execute("BEGIN IMMEDIATE")
            connection.execute(OTHER).fetchall()
            while not ended:
                cluster.world.sleep(0.01)
            connection.rollback()

        def end_if(moment):
            if ends == moment:
                ended.append(True)
                cluster.end(holder)

        holder = cluster.begin(cluster.second, hold)
        cluster.let_pass(0.3)
        visit = cluster.begin(getattr(cluster, writer), atomic(cluster, FIRST)) if waits else None
        cluster.let_pass(0.1)
        if ends == "just before":
            cluster.world.after(0.35, lambda: ended.append(True))
        assert miss_heartbeats(cluster, lambda: end_if("meanwhile"))
        end_if("afterwards")
        began = cluster.world.now
        visit = visit or cluster.begin(getattr(cluster, writer), atomic(cluster, FIRST))
        assert cluster.end(visit).result == [101]
        assert cluster.world.now - began < 0.3


@pytest.mark.parametrize("seed", range(3))
def test_a_busy_member_goes_on_writing_after_it_missed_heartbeats(seed):
    with scripted(seed) as cluster:
        end = cluster.world.now + 3.0

        def write(connection):
            while cluster.world.now < end:
                connection.execute("BEGIN IMMEDIATE")
                connection.execute(FIRST).fetchall()
                cluster.world.sleep(0.2)
                connection.commit()
            return "done"

        visits = [cluster.begin(cluster.second, write) for _ in range(6)]
        cluster.let_pass(1.5)
        assert miss_heartbeats(cluster)
        assert [cluster.end(visit).result for visit in visits] == ["done"] * 6


@pytest.mark.parametrize("seed", [10, 36, 39])
def test_missed_heartbeats_at_any_moment_cost_at_most_a_conflict(seed):
    """The leader may revoke the lease of a member that it takes for silent, as with seed 39."""
    chance, balances, conflicts, stopped = random.Random(seed), [], [], []
    with scripted(seed) as cluster:

        def write(connection):
            while not stopped:
                connection.execute("BEGIN IMMEDIATE")
                ((balance,),) = connection.execute(FIRST).fetchall()
                cluster.world.sleep(chance.choice([0.0, 0.01, 0.2]))
                try:
                    connection.commit()
                    balances.append(balance)
                except TransactionConflict as error:
                    connection.rollback()
                    conflicts.append(error)
                cluster.world.sleep(chance.choice([0.0, 0.3]))
            return "done"

        machines = [cluster.second] * chance.randint(1, 5) + chance.sample(cluster.there, chance.randint(0, 3))
        visits = [cluster.begin(machine, write) for machine in machines]
        for _ in range(3):
            cluster.let_pass(chance.uniform(0.5, 1.5))
            miss_heartbeats(cluster)
        stopped.append(True)
        assert {cluster.end(visit).result for visit in visits} == {"done"}
        assert len(conflicts) <= 3
        balances += cluster.do(cluster.third, alone(FIRST)).result
        assert sorted(balances) == list(range(101, 101 + len(balances)))
