"""Priorities move the leadership to the best voter, lose nothing, and do not make it flap."""

from __future__ import annotations

from itertools import pairwise

import pytest

from django_raftsqlite.core.node.cluster import preference
from tests.support.marks import soak

from .priorities import LONGEST_WAIT, STEADY, ranked, run
from .scenario import Scenario

SEEDS = (soak(1), 2, 20)
"""Quick ones with leadership transfers; `make soak` runs more."""
CALM = Scenario(seed=1, nodes=3, seconds=0.0, delay=(0.0005, 0.003), faults=(), clients=0, guests=0, keys=1)


@pytest.mark.parametrize("seed", SEEDS)
def test_under_faults_nothing_is_lost_and_the_best_voter_leads_in_the_end(seed: int) -> None:
    run(seed)


def test_a_preferred_member_that_keeps_crashing_waits_longer_each_time() -> None:
    with ranked(CALM, [1, 1, 2]) as simulation:
        simulation.run()
        preferred, began = simulation.machines[2], []
        for _ in range(6):
            simulation.wait(lambda: simulation.leader() is preferred, 20.0, "the preferred member leads")
            began.append(simulation.world.now)
            simulation.world.run(simulation.world.now + 0.5)
            preferred.kill()
            simulation.wait(lambda: simulation.leader() is not None, 20.0, "another member leads")
            preferred.boot()
        waits = [min(STEADY * 2**crashes, LONGEST_WAIT) for crashes in range(1, 6)]
        gaps = [later - earlier for earlier, later in pairwise(began)]
        assert all(wait < gap < wait + 4 for wait, gap in zip(waits, gaps, strict=True)), gaps


@pytest.mark.parametrize("priority", [0, 1])
def test_the_only_voter_that_reaches_all_keeps_leading_until_the_link_is_back(
    priority: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(preference, "PAUSE_SECONDS", 4.0)
    with ranked(CALM, [2, priority, 1]) as simulation:
        simulation.run()
        preferred, middle, third = simulation.machines
        simulation.settle()

        def transfer(_connection: object) -> None:
            middle.host.change_members("transfer", middle.address, learner=False, timeout=5.0)

        simulation.task(middle, transfer, "the middle machine leads", 5.0)
        simulation.network.cut(preferred.address, third.address)
        elections = simulation.checks.elections
        simulation.world.run(simulation.world.now + preference.PAUSE_SECONDS + 2 * LONGEST_WAIT)
        assert simulation.leader() is middle and simulation.checks.elections == elections
        simulation.network.heal()
        simulation.wait(lambda: simulation.leader() is preferred, 20.0, "the preferred machine leads")
