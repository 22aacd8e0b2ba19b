"""The simulation finds faults in queued writes, in keys and in the log's clock."""

from __future__ import annotations

from unittest import mock

import pytest

from django_raftsqlite import keys
from django_raftsqlite.backend.gateway.batches import Sender
from django_raftsqlite.core.node import host

from .scenario import Fault, Scenario
from .simulation import run

RESTART = Fault(0.5, "kill", 1)


def newest_batch_first():
    take = Sender._next
    return mock.patch.object(Sender, "_next", lambda sender: take(sender)[::-1])


def any_version_is_replaced():
    return mock.patch.object(keys, "_CHANGE", keys._CHANGE.replace("version = %(seen)s", "%(seen)s"))


def log_time_is_not_shared():
    return mock.patch.object(host, "is_log_time", lambda _reported: False)


@pytest.mark.parametrize(
    ("fault", "found"),
    [
        (newest_batch_first, "was queued before"),
        (any_version_is_replaced, "was replaced before"),
        (log_time_is_not_shared, "log time"),
    ],
)
@pytest.mark.soak
def test_a_fault_of_a_service_is_found(fault, found):
    scenarios = (Scenario(seed, 3, 1.0, (0.002, 0.02), (RESTART,), 2, 0, 1, services=True) for seed in range(8))
    assert any(found in str(run(scenario, switched_off=fault).violation) for scenario in scenarios)
