"""A member loses its disk at the worst moment, in the simulation of whole nodes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from django_raftsqlite.core.raft.member.bootstrapping import Bootstrapping

from . import switches
from .scenario import Fault, Scenario
from .simulation import run

SEEDS = range(8)


def scenario(seed: int) -> Scenario:
    """Of three members one hears nothing while the others commit; then one of these loses its disk, and the other
    one is cut off."""
    faults = (Fault(1.0, "wipe", -1, amount=0.9),)
    return Scenario(
        seed=seed, nodes=3, seconds=7.0, delay=(0.0005, 0.003), faults=faults, clients=1, guests=0, keys=2
    )


def test_nothing_that_was_committed_is_lost_with_a_disk() -> None:
    """Who has lost its disk votes for nobody; it is back among the voters in the end."""
    for seed in SEEDS:
        report = run(scenario(seed))
        assert report.violation is None, f"seed {seed}: {report.violation}"
        assert report.done > 20


@pytest.mark.soak
def test_without_disk_ids_and_the_rule_for_empty_initial_members_it_is_lost(monkeypatch) -> None:
    """So the test above can fail. In its scenarios, the rule protects the data even without the ids."""
    for patch in switches.disks_unknown():
        monkeypatch.setattr(*patch)
    monkeypatch.setattr(Bootstrapping, "may_vote", lambda _bootstrapping, _request: True)
    assert any("without committed entry" in str(run(scenario(seed)).violation) for seed in SEEDS)


@pytest.mark.parametrize(("amount", "counted"), [(0.1, "lost_in_elections"), (0.3, "lost_in_changes")])
def test_a_disk_is_lost_during_an_election_and_during_a_change_of_members(amount, counted):
    report = run(replace(scenario(0), seconds=2.0, spares=1, faults=(Fault(0.3, "wipe", 1, amount=amount),)))
    assert report.violation is None
    assert getattr(report, counted) == 1
