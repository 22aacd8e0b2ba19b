"""A lock under all faults: tokens grow, and nobody writes with a lower one than has written before."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from unittest import mock

import pytest

from django_raftsqlite.core.sqlite.replay.locks import Locks

from .scenario import make
from .simulation import run

SEEDS = (0, 5, 28)
"""These do not take long. `make simulate` has locks in every seventh seed."""


def looks_at_no_fence() -> Any:
    """A transaction is applied whoever has its lock."""
    return mock.patch.object(Locks, "broken", lambda _locks, _fence: None)


def begins_anew() -> Any:
    """Tokens are those of the lock alone, and are forgotten with it."""
    given = Locks._next
    return mock.patch.object(Locks, "_next", lambda locks: given(locks) if any(locks._known.lines.values()) else 1)


def simulated(seed: int, **options: Any) -> str | None:
    return run(replace(make(seed), locks=True), **options).violation


def test_locks_hold_under_all_faults() -> None:
    found = {seed: violation for seed in SEEDS if (violation := simulated(seed)) is not None}
    assert found == {}


@pytest.mark.parametrize("fault", [looks_at_no_fence, begins_anew])
@pytest.mark.soak
def test_a_fault_of_locks_is_found(fault: Callable[[], Any]) -> None:
    violations = (simulated(seed, switched_off=fault) for seed in range(12))
    violation = next(filter(None, violations), None)
    assert violation is not None and "token" in violation
    print(violation.splitlines()[0])
