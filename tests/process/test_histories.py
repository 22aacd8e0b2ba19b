"""Transactions of every kind, recorded under every fault, fit an order of them in real time."""

from __future__ import annotations

import random

import pytest

from tests.support.history import Append, Audit, Operation, Read, Transfer

from .chaos import Chaos
from .conftest import NewCluster
from .history_checks import ACCOUNTS, check_history
from .keys import keys_until
from .namespaces import Namespaces
from .proxy import Network

THREADS = 4


@pytest.mark.timeout(1800)
@pytest.mark.setups("sqlite")
def test_writes_are_strictly_serializable_and_applied_exactly_once_whatever_happens(
    new_cluster: NewCluster, partitions: Network | Namespaces, rng: random.Random, soak_seconds: float
) -> None:
    """Three nodes of two processes of four threads; hosts, attached processes and leaders are killed and stopped,
    links are cut. What each was told must fit one order of all transactions, and the end what each was told."""
    cluster = new_cluster(hosts=partitions.hosts)
    partitions.install(cluster)
    cluster.start()
    keys = keys_until(soak_seconds * 2 + 120)
    cluster[0].call("open_accounts", number=ACCOUNTS)
    cluster[0].call("open_lists", keys=keys)
    cluster.converge()

    chaos = Chaos(cluster, rng, {"recorded": (THREADS,) * 3}, guests=True)
    chaos.start()
    chaos.disturb_processes_at_random(partitions, soak_seconds)
    chaos.stop()
    state = cluster.converge()
    check_history(chaos, keys, state)
    check_that_much_was_seen(chaos.history())


def check_that_much_was_seen(history: list[Operation]) -> None:
    """A test whose operations all failed would find nothing."""
    done = [operation for operation in history if operation.outcome == "ok"]
    for kind, least in ((Append, 100), (Read, 100), (Transfer, 20), (Audit, 10)):
        number = sum(isinstance(step, kind) for operation in done for step in operation.steps)
        assert number >= least, f"only {number} {kind.__name__}s were acknowledged"
    nodes = {operation.node for operation in done}
    assert len(nodes) == 3, f"only {nodes} acknowledged anything"
