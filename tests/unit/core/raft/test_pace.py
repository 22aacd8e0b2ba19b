"""In a burst of writes, only what nobody waits for is sent late."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from django_raftsqlite.core.raft.member.replica import Replica
from tests.support.simulation import Simulation

LINGER = 0.008
TRIP = 0.0005


@pytest.fixture(params=["abc", "abcd", "abcde"])
def group(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Simulation]:
    """A settled group that has just had a heartbeat."""
    with Simulation(request.param, tmp_path, replica=partial(Replica, linger=LINGER)) as group:
        group.delay, group.drains = (0.0001, 0.0001), [0.0]
        leader = group[group.elect()]
        group.run(1.0)
        before = leader._raft.next_step
        group.run_until(lambda: leader._raft.next_step > before)
        yield group


def write(group: Simulation, count: int) -> Replica:
    leader = group[group.elect()]
    for _ in range(count):
        group.propose(b"entry")
        group.run(TRIP)
        leader.announce()
        group.run(TRIP)
    return leader


def lacking(group: Simulation, leader: Replica) -> list[str]:
    return [address for address in group.addresses if group[address].last_index < leader.last_index]


def informed(group: Simulation, leader: Replica) -> set[str]:
    return {address for address in group.addresses if group[address].commit_index == leader.last_index}


def test_a_single_write_and_its_commit_reach_all_members_at_once(group: Simulation) -> None:
    assert informed(group, write(group, 1)) == set(group.addresses)


def test_a_burst_is_committed_by_a_bare_majority_and_the_others_get_it_after_a_moment(group: Simulation) -> None:
    leader = write(group, 3)
    assert informed(group, leader) == {leader.config.address}
    assert len(lacking(group, leader)) == (len(group.addresses) - 1) // 2
    assert 0 < leader.announce() <= LINGER
    group.run(LINGER)
    assert leader.announce() == float("inf")
    group.run(TRIP)
    assert informed(group, leader) == set(group.addresses)


def test_a_member_on_which_somebody_waits_is_sent_everything_at_once(group: Simulation) -> None:
    leader = write(group, 3)
    waiting = lacking(group, leader)[0]
    leader.awaited_by(waiting)
    group.run(TRIP)
    assert waiting in informed(group, leader)


def test_a_silent_voter_delays_one_entry_and_is_then_replaced(group: Simulation) -> None:
    leader = write(group, 2)
    silent = min(set(group.addresses) - {leader.config.address, *lacking(group, leader)})
    group.intercept = lambda source, _target, _message: source != silent
    write(group, 1)
    assert leader.commit_index < leader.last_index
    group.run(LINGER)
    leader.announce()
    group.run(TRIP)
    assert leader.commit_index == leader.last_index
    write(group, 3)
    assert leader.commit_index == leader.last_index
