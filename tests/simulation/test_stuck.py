"""Members that are stuck at one request, in the simulation of whole nodes."""

from __future__ import annotations

from dataclasses import replace

from django_raftsqlite.sqlite.database_file import DatabaseFile

from .scenario import Fault, Scenario
from .simulation import run


def test_members_that_get_stuck_together_do_not_pass_the_leadership_round():
    """A leader may hand over to a member that has not tried the entry yet, so each member leads once at most."""
    faults = (Fault(0.3, "hinder", -1, amount=0.9, lasts=1.0),)
    for seed in range(4):
        report = run(Scenario(seed, 3, 1.0, (0.0005, 0.003), faults, clients=1, guests=0, keys=1))
        assert report.violation is None and report.stuck
        assert report.elections <= 3, f"seed {seed}"


def test_a_write_that_finds_no_room_within_a_large_transaction_makes_nobody_suspect(monkeypatch):
    """The second run shows that the simulated disk fails a write at the moment that matters."""
    faults = (Fault(0.5, "cramp", 1, amount=0.9, lasts=0.5),)
    scenario = Scenario(0, 3, 1.5, (0.0005, 0.003), faults, clients=1, guests=0, keys=1)
    scenario = replace(scenario, small_cache=True, checkpoint_pages=8, payload=2000, wal_limit=40_000)
    assert run(scenario).violation is None
    monkeypatch.setattr(DatabaseFile, "after_failed_write", lambda _file: None)
    assert "nobody touched its file" in str(run(scenario).violation)
