"""A member that has nothing to do lets no time pass in vain, and is late for nothing."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from django_raftsqlite.core.raft.member.replica import Replica
from tests.support.simulation import Simulation


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Simulation]:
    with Simulation("abc", tmp_path / "group", seed=1) as simulation:
        simulation.elect()
        simulation.run(60)
        yield simulation


def test_time_passes_with_the_heartbeats_of_a_leader_and_now_and_then_elsewhere(
    group: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    ticks: Counter[Replica] = Counter()
    tick = Replica.tick

    def counted(replica: Replica, *, stalled: float = 0.0) -> None:
        ticks[replica] += 1
        tick(replica, stalled=stalled)

    monkeypatch.setattr(Replica, "tick", counted)
    group.trace = []
    group.run(10)
    leader = group.leader()
    heartbeats = Counter(peer for _, peer, message in group.trace if message["type"] == "append_entries")
    answers = sum(message["type"] == "next_node_idx" for _, _, message in group.trace)
    assert len(heartbeats) == 2 and all(95 <= count <= 101 for count in heartbeats.values()), heartbeats
    assert 95 <= answers <= 102
    for address in "abc":
        assert ticks[group[address]] <= (110 if address == leader else 60)


@pytest.mark.parametrize("seed", range(5))
def test_a_lost_leader_is_replaced_as_soon_after_an_idle_minute_as_ever(tmp_path: Path, seed: int) -> None:
    with Simulation("abc", tmp_path / "group", seed=seed) as group:
        lost = group.elect()
        group.run(60)
        group.isolate(lost)
        began = group.now
        group.run_until(lambda: any(group[address].is_leader for address in "abc" if address != lost))
        assert group.now - began < 0.5, "a session that ended says that the leader is gone"


def test_a_member_that_stood_still_while_the_cluster_was_idle_holds_no_election(group: Simulation) -> None:
    leader = group.leader()
    assert leader is not None
    term, follower = group[leader].term, next(address for address in "abc" if address != leader)
    for seconds in (0.3, 0.5, 1.0, 3.0):
        group.members[follower].stalled_until = group.now + seconds
        group.run(seconds + 2)
        assert (group.leader(), group[follower].term) == (leader, term)
