"""Both isolation levels on shared rows, in random runs. ``make simulate SHOP=1`` has them under all faults."""

from __future__ import annotations

from contextlib import contextmanager
from dataclasses import replace
from unittest import mock

import pytest

from django_raftsqlite.core.node.rows import lock_manager

from .protections import PROTECTIONS
from .scenario import Fault, Scenario
from .shop import Shopper
from .simulation import run

FAULTS = (Fault(0.5, "exit", 1), Fault(1.0, "transfer", -1), Fault(1.5, "exit", -1))
CALM = Scenario(0, 3, 2.0, (0.0005, 0.003), FAULTS, 2, 1, 1, lease_timeout=0.3, services=True, shop=True)
TROUBLED = replace(CALM, links_break=True)
OFF = {protection.name: protection.off for protection in PROTECTIONS}


def locks_expire_early():
    return mock.patch.object(lock_manager, "ROW_LOCK_EXPIRY_SECONDS", 0.03)


@contextmanager
def without_locks_or_checks():
    with OFF["row locks"](), OFF["lost row locks"]():
        yield


def test_exiting_hosts_and_new_leaders_cost_neither_an_id_nor_a_row_lock():
    scenario = replace(CALM, seconds=4.0)  # a deadlock alone takes a second
    report = run(scenario)
    assert report.violation is None and report.read_committed > 20
    assert run(scenario).digest == report.digest


def test_safety_does_not_rest_on_row_locks():
    """Elections and expired locks end most transactions, so the number that commit varies threefold between runs."""
    scenarios = [replace(TROUBLED, seed=seed, seconds=4.0) for seed in range(3)]
    reports = [run(scenario, switched_off=locks_expire_early) for scenario in scenarios]
    assert [report.violation for report in reports] == [None] * len(reports)
    assert sum(report.read_committed for report in reports) > 20 * len(reports)


@pytest.mark.parametrize(
    ("scenario", "switched_off", "signs"),
    [
        (CALM, OFF["row locks"], ["fails at read committed", "both held"]),
        (TROUBLED, without_locks_or_checks, ["money was lost", "has shown", "an update was lost", "both held"]),
    ],
    ids=["row locks", "lost row locks"],
)
@pytest.mark.soak
def test_the_shop_misses_a_protection(scenario, switched_off, signs):
    violations = (str(run(replace(scenario, seed=seed), switched_off=switched_off).violation) for seed in range(10))
    assert any(sign in violation for violation in violations for sign in signs)


@pytest.mark.soak
def test_buyers_who_pause_beyond_the_lease_keep_their_ids_only_because_those_are_reserved(monkeypatch):
    monkeypatch.setattr(Shopper, "act", lambda shopper, _: shopper._client.unless_unavailable("buy", shopper._buy))
    scenarios = [replace(CALM, seed=seed) for seed in range(10)]
    assert [run(scenario).violation for scenario in scenarios] == [None] * len(scenarios)
    violations = (str(run(scenario, switched_off=OFF["reserved ids"]).violation) for scenario in scenarios)
    assert any("gets the id" in each or "was reserved" in each for each in violations)
