"""The deterministic simulation, a slice of it: ``make simulate`` runs as many seeds as one likes."""

from __future__ import annotations

import os
import re

import pytest

from tests.support.marks import soak

from .running import simulate

SEEDS = int(os.environ.get("RAFTSQLITE_SEEDS", "25"))


@pytest.mark.timeout(1600)
def test_no_seed_of_the_simulation_violates_an_invariant() -> None:
    found = simulate("--seeds", str(SEEDS), "--jobs", "2")
    print(found.stdout, found.stderr)
    assert found.returncode == 0
    summary = re.search(r"(\d+) seeds .* (\d+) done, .* (\d+) reads, .* (\d+) elections", found.stdout)
    assert summary is not None
    seeds, done, reads, elections = map(int, summary.groups())
    assert seeds == SEEDS
    assert done > 20 * SEEDS and reads > 20 * SEEDS and elections > 2 * SEEDS, "the seeds tested nothing"


@pytest.mark.timeout(600)
def test_no_move_to_another_sqlite_violates_an_invariant() -> None:
    found = simulate("--sqlite-versions", "--seeds", "4", "--jobs", "2")
    print(found.stdout, found.stderr)
    assert found.returncode == 0
    assert re.search(r" [1-9]\d* switches, [1-9]\d* differences", found.stdout), "the seeds tested nothing"


@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", [soak("7"), "38"], ids=["any", "with damage"])
def test_a_seed_gives_the_same_trace_each_time_and_in_each_process(seed: str) -> None:
    traces = [re.search(r"trace (\w+), twice", simulate("--seed", seed).stdout) for _ in range(2)]
    assert None not in traces
    assert len({trace.group(1) for trace in traces if trace is not None}) == 1
