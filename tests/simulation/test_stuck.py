"""Members that are stuck at one request, in the simulation of whole nodes."""

from __future__ import annotations

from .scenario import Fault, Scenario
from .simulation import run


def test_members_that_get_stuck_together_do_not_pass_the_leadership_round():
    """A leader may hand over to a member that has not tried the entry yet, so each member leads once at most."""
    faults = (Fault(0.3, "hinder", -1, amount=0.9, lasts=1.0),)
    for seed in range(4):
        report = run(Scenario(seed, 3, 1.0, (0.0005, 0.003), faults, clients=1, guests=0, keys=1))
        assert report.violation is None and report.stuck
        assert report.elections <= 3, f"seed {seed}"
