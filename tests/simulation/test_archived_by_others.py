"""A leader that began with a copy archives what only others have; one that does not is found."""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Any
from unittest import mock

import pytest

from django_raftsqlite.core.node.log.archive_fetch import EntryFetcher

from .scenario import Fault, Scenario
from .simulation import run


def asks_nobody() -> Any:
    """What a leader's log lacks is taken for what all logs lack."""
    return mock.patch.object(EntryFetcher, "get", lambda _missing, _first, _last, _view: None)


def copies_and_dead_leaders(seed: int) -> Scenario:
    """A member is away until the log is cut. It gets its copy while the storage is down, and the leader dies."""
    chance, back = random.Random(f"copies {seed}"), 4.5
    faults = (
        Fault(0.5, "isolate", chance.randrange(3), lasts=back - 0.5),
        Fault(back - 0.4, "storage_down", -1, lasts=2.0),
        Fault(round(back + chance.uniform(0.5, 1.0), 3), "kill", -1, lasts=1.0),
    )
    plain = Scenario(seed, 3, back + 3, (0.0005, 0.005), faults, clients=2, guests=0, keys=2, timeout=3.0)
    return replace(plain, archive=True, log_entries=5)


@pytest.mark.soak
def test_what_only_others_have_is_archived_by_a_leader_that_began_with_a_copy() -> None:
    """A leader that asks nobody is found in one of these seeds; one that asks leaves no gap there."""
    for seed in range(15):
        violation = run(copies_and_dead_leaders(seed), switched_off=asks_nobody).violation
        if violation is not None:
            print(f"seed {seed}: {violation.splitlines()[0]}")
            assert "has the entry behind" in violation
            assert run(copies_and_dead_leaders(seed)).violation is None
            return
    pytest.fail("not found in 15 seeds")
