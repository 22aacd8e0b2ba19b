"""Members in short-lived processes leave leading to others, but a cluster of them alone gets a leader."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.raft.member.leadership_transfer import (
    CLOSE,
    HOLD_BACK_TIMEOUTS,
    RETRY_TIMEOUTS,
    Reluctance,
)
from django_raftsqlite.core.raft.members import ChangeRefused
from tests.support.nodes import InProcessNodes, eventually, read, write
from tests.support.simulation import Simulation

SEEDS = range(8)


def simulated(folder: Path, seed: int, *, reluctant: str, addresses: str = "abc") -> Simulation:
    """A cluster in virtual time, some of whose members are reluctant; each knows of the others who is not."""
    print(f"seed {seed}")
    simulation = Simulation(addresses, folder / str(seed), seed=seed)
    for address in reluctant:
        member = simulation.members[address]
        member.config = replace(member.config, reluctant=True)
    return simulation


def tell(simulation: Simulation, reluctant: str) -> None:
    """What the nodes tell each other of themselves."""
    for address, member in simulation.members.items():
        if member.replica is not None:
            member.replica.leadership_transfer.prefer(frozenset(simulation.addresses) - set(reluctant) - {address})


@pytest.mark.parametrize("seed", SEEDS)
def test_the_member_that_is_not_reluctant_leads(tmp_path: Path, seed: int) -> None:
    with simulated(tmp_path, seed, reluctant="ab") as simulation:
        assert simulation.elect() == "c"
        assert set(simulation.leaders.values()) == {"c"}, "nobody else stood for election"
        assert simulation.propose(b"x")


@pytest.mark.parametrize("seed", SEEDS)
def test_a_cluster_of_reluctant_members_alone_gets_a_leader(tmp_path: Path, seed: int) -> None:
    with simulated(tmp_path, seed, reluctant="abc") as simulation:
        began = simulation.now
        simulation.elect()
        timeout = simulation.members["a"].config.election_timeout
        assert simulation.now - began >= HOLD_BACK_TIMEOUTS * timeout, "they left it to others first"
        position = simulation.propose(b"x")
        assert position is not None
        simulation.run_until(lambda: len(simulation.members["a"].state) >= position[0])


@pytest.mark.parametrize("seed", SEEDS)
def test_when_the_leader_is_gone_for_good_the_reluctant_ones_go_on(tmp_path: Path, seed: int) -> None:
    with simulated(tmp_path, seed, reluctant="ab") as simulation:
        assert simulation.elect() == "c"
        position = simulation.propose(b"x")
        assert position is not None
        simulation.run_until(lambda: all(simulation[a].log.durable_index >= position[0] for a in "ab"))
        simulation.crash("c")
        simulation.run_until(lambda: simulation.leader() in ("a", "b"))
        assert simulation.elect() in ("a", "b")
        assert (position[1], b"x") == simulation.committed[position[0]]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_reluctant_leader_gives_way_to_a_member_that_has_caught_up_and_loses_nothing(
    tmp_path: Path, seed: int
) -> None:
    """The member comes back without what was written meanwhile: nobody votes for it before it has it."""
    with simulated(tmp_path, seed, reluctant="ab") as simulation:
        simulation.elect()
        simulation.crash("c")
        simulation.run_until(lambda: simulation.leader() in ("a", "b"))
        leader = simulation.elect()
        places = [simulation.propose(b"%d" % number, leader) for number in range(3 * CLOSE)]
        assert all(places)
        simulation.restart("c")
        tell(simulation, "ab")
        simulation.run_until(lambda: simulation.leader() == "c")
        assert simulation.elect() == "c"
        simulation.run_until(lambda: len(simulation.members["c"].state) > 3 * CLOSE)
        payloads = [payload for _, payload in simulation.members["c"].state if payload]
        assert payloads == [b"%d" % number for number in range(3 * CLOSE)]
        term = simulation["c"].term
        simulation.run(5)
        assert (simulation.leader(), simulation["c"].term) == ("c", term), "and it stays so"


@pytest.mark.parametrize("seed", SEEDS)
def test_a_reluctant_leader_that_takes_nothing_new_meanwhile_hands_over_under_load(tmp_path: Path, seed: int) -> None:
    """As the node's core does while the replica says that it gives way."""
    with simulated(tmp_path, seed, reluctant="a") as simulation:
        simulation.elect()
        for other in "bc":
            simulation.crash(other)
        simulation.run(1)
        for member in "bc":  # both come back as commands do
            config = simulation.members[member].config
            simulation.members[member].config = replace(config, reluctant=True)
            simulation.restart(member)
        leader = simulation.elect()
        successor = next(a for a in "abc" if a != leader)
        reluctant = "".join(set("abc") - {successor})
        tell(simulation, reluctant)
        for number in range(2000):
            if simulation.leader() == successor:
                break
            if not simulation[leader].leadership_transfer.yielding:
                simulation.propose(b"%d" % number, leader)
            simulation.run(0.001)
        assert simulation.leader() == successor
        assert set(simulation.leaders.values()) >= {leader, successor}


def test_leadership_is_handed_over_to_a_willing_member_if_possible(tmp_path: Path) -> None:
    for seed in SEEDS:
        with simulated(tmp_path, seed, reluctant="", addresses="abcde") as simulation:
            old = simulation.elect()
            simulation.run(0.3)
            successor = simulation.random.choice([a for a in "abcde" if a != old])
            simulation[old].leadership_transfer.prefer(frozenset({successor}))
            assert simulation[old].leadership_transfer.to_whoever_is_ready()
            simulation.run_until(lambda s=simulation, old=old: s.leader() not in (None, old))
            assert simulation.leader() == successor, f"seed {seed}"


def test_the_members_do_not_change_during_a_leadership_transfer(tmp_path: Path) -> None:
    """The successor would lack the new entry, and so lose the election."""
    for seed in SEEDS:
        with simulated(tmp_path, seed, reluctant="") as simulation:
            old = simulation.elect()
            simulation.run(0.5)
            successor, term = next(a for a in "abc" if a != old), simulation[old].term
            simulation.act(old, lambda leader, successor=successor: leader.leadership_transfer.begin(successor))
            with pytest.raises(ChangeRefused, match="handing over") as refused:
                simulation[old].membership.change(lambda members: members.add("d:1", learner=True))
            assert refused.value.passing
            simulation.run_until(lambda s=simulation, old=old: s.leader() not in (None, old))
            assert (simulation.leader(), simulation[successor].term) == (successor, term + 1)


def test_the_members_can_change_again_after_a_leadership_transfer_that_failed(tmp_path: Path) -> None:
    with simulated(tmp_path, 0, reluctant="") as simulation:
        leader = simulation.elect()
        simulation.run(0.5)
        dead = next(a for a in "abc" if a != leader)
        simulation.crash(dead)
        simulation.act(leader, lambda replica: replica.leadership_transfer.begin(dead))
        simulation.change(lambda members: members.remove(dead))
        simulation.run_until(lambda: dead not in simulation.voters())
        assert simulation.leader() == leader


def test_a_member_that_is_not_reluctant_neither_holds_back_nor_gives_way() -> None:
    rule = Reluctance(0.4, reluctant=False)
    rule.willing = frozenset("b")
    assert not rule.holds_back(0.0, 0.4)
    assert rule.successor(0.0, 5, [("b", 5)]) is None and not rule.yielding(0.0)


def test_a_reluctant_member_waits_anew_after_it_heard_of_a_leader() -> None:
    rule = Reluctance(0.4, reluctant=True)
    assert rule.holds_back(0.0, 0.4)
    assert not rule.holds_back(0.4 * (HOLD_BACK_TIMEOUTS - 1), 0.8)
    rule.led()
    assert rule.holds_back(100.0, 0.4)


def test_a_leader_stops_for_a_successor_only_briefly_and_only_when_that_one_is_close() -> None:
    rule = Reluctance(0.4, reluctant=True)
    rule.willing = frozenset("bc")
    assert rule.successor(0.0, 10_000, [("b", 5)]) is None
    assert not rule.yielding(0.0), "it has far too little"
    assert rule.successor(0.0, 10_000, [("b", 9_999), ("d", 10_000)]) is None
    assert rule.yielding(0.0)
    assert rule.successor(0.1, 10_000, [("b", 10_000), ("d", 10_000)]) == "b"
    assert not rule.yielding(0.4), "it did not take over: the group goes on"
    assert rule.successor(0.5, 10_000, [("b", 10_000)]) is None
    assert rule.successor(0.4 * RETRY_TIMEOUTS, 10_000, [("c", 10_000)]) == "c", "and later again"
    rule.deposed()
    assert not rule.yielding(0.4 * RETRY_TIMEOUTS)


def test_a_node_of_a_command_gives_leadership_to_a_node_of_a_server(tmp_path: Path) -> None:
    """Real nodes: two commands keep a cluster at work; a server comes back, leads, and has all that was written."""
    cluster = InProcessNodes(tmp_path, 3, election_timeout=0.2)
    for number, config in enumerate(cluster.configs[:2]):
        cluster.nodes[number].close()
        cluster.nodes[number] = ProcessNode(replace(config, reluctant=True))
    try:
        cluster.start()
        cluster.leader()
        cluster.nodes[2].close()
        leader = cluster.leader()
        write(cluster.nodes[leader], "CREATE TABLE t (x)")
        write(cluster.nodes[leader], "INSERT INTO t VALUES (1)")
        assert cluster.nodes[leader].status()["host"]["reluctant"]
        cluster.restart(2)
        eventually(lambda: cluster.nodes[2].status()["role"] == "leader", "the server's node leads")
        write(cluster.nodes[0], "INSERT INTO t VALUES (2)")
        assert read(cluster.nodes[0], "SELECT x FROM t ORDER BY x") == [(1,), (2,)]
        cluster.settle()
        expected = {cluster.peers[0]: True, cluster.peers[1]: True, cluster.peers[2]: False}

        def shown() -> dict[str, bool | None]:
            return {member["address"]: member["reluctant"] for member in cluster.nodes[2].status()["members"]}

        eventually(lambda: shown() == expected, "each member says whether it is reluctant")
    finally:
        cluster.close()
