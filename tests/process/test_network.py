"""Three machines with certificates, on the kernel's own network, keep their promises whatever the network does.

`make test-slow` runs each basic fault once. `make test-network` runs all faults for longer, with a new seed.
"""

from __future__ import annotations

import contextlib
import os
import random
import time
from collections import Counter
from collections.abc import Iterator

import pytest

from django_raftsqlite.management.init.certificates import init_authority, issue_certificate
from tests.support.deadlines import scaled
from tests.support.history import Append, Audit, Get, Put, Read, Transfer
from tests.support.seeds import SOAK

from .cluster import Cluster, wait_until
from .conftest import NewCluster
from .history_checks import ACCOUNTS, check_history, check_stores, find_in_stores
from .keys import STORES, keys_until, store_of
from .namespaces import Namespaces, NotAllowed
from .network_faults import ALL_FAULTS, BASIC_FAULTS, RECOVERY_SECONDS, NetworkChaos

TIMEOUT_SECONDS = 1200 + float(os.environ.get("RAFTSQLITE_SOAK_SECONDS", "0"))

pytestmark = pytest.mark.timeout(TIMEOUT_SECONDS)


@pytest.fixture
def namespaces() -> Iterator[Namespaces]:
    with contextlib.ExitStack() as stack:
        try:
            network = stack.enter_context(contextlib.closing(Namespaces(subnet="10.77.0")))
            network.drop()
            network.throttle(network.hosts[0], "5mbit")
            network.throttle(network.hosts[0], None)
        except NotAllowed as error:
            pytest.skip(f"this test needs root, iproute2 and nftables: {error}")
        yield network


@pytest.fixture
def chaos(namespaces: Namespaces, new_cluster: NewCluster, rng: random.Random) -> NetworkChaos:
    """A cluster under load. Its log is short, so that a machine that was away often needs a copy of the database."""
    cluster = new_cluster(hosts=namespaces.hosts, stores=True, log_entries=100)
    namespaces.install(cluster)
    use_certificates(cluster, namespaces.hosts)
    for node, priority in zip(cluster, rng.choice([(1, 1, 1), (2, 1, 0)]), strict=True):
        node.settings["OPTIONS"]["priority"] = priority
    cluster.start()
    cluster[0].call("open_accounts", number=ACCOUNTS)
    cluster[0].call("open_lists", keys=keys_until(scaled(TIMEOUT_SECONDS)))
    cluster.converge()
    chaos = NetworkChaos(cluster, rng, namespaces)
    chaos.start()
    chaos.wait_for_writes(cluster)
    return chaos


def use_certificates(cluster: Cluster, hosts: list[str]) -> None:
    """Give the machines what `raft init` gives them: a certificate each, and no secret."""
    folder = cluster.folder / "certificates"
    init_authority(folder, "site", 100)
    for node, host in zip(cluster, hosts, strict=True):
        issue_certificate(folder, [host], 100, folder)
        files = {"certificate": f"{host}.pem", "key": f"{host}.key", "authority": "authority.pem"}
        node.settings["OPTIONS"]["tls"] = {option: str(folder / name) for option, name in files.items()}
        del node.settings["OPTIONS"]["secret"]


def stop_and_check(chaos: NetworkChaos) -> None:
    chaos.stop()
    keys = keys_until((time.monotonic_ns() - chaos.began) / 1e9)
    check_history(chaos, keys, chaos.cluster.converge(RECOVERY_SECONDS))


@pytest.mark.soak
@pytest.mark.setups("sqlite")
def test_no_fault_of_the_network_loses_doubles_or_reorders_a_write_and_all_machines_recover(
    chaos: NetworkChaos, rng: random.Random, soak_seconds: float
) -> None:
    faults = ALL_FAULTS if SOAK else BASIC_FAULTS
    wait_until("a read lease answers", lambda: any(each.call("reads_by_lease") for each in chaos.processes()))
    end = time.monotonic() + (soak_seconds if SOAK else 0)
    while not chaos.disturbed or time.monotonic() < end:
        for fault in rng.sample(faults, len(faults)):
            chaos.inject(fault)
    stop_and_check(chaos)
    check_stores(chaos)
    done = {type(step) for operation in chaos.history() if operation.outcome == "ok" for step in operation.steps}
    assert done == {Append, Read, Transfer, Audit, Put, Get}


@pytest.mark.skipif(not SOAK, reason="it tests the test above; make test-network runs it")
@pytest.mark.parametrize("sabotage", ["sabotage_reads", "sabotage_leases"])
@pytest.mark.setups("sqlite")
@pytest.mark.own_target("test-network")
def test_a_machine_that_is_cut_off_and_answers_leader_reads_by_itself_is_caught(
    chaos: NetworkChaos, sabotage: str
) -> None:
    for worker in chaos.processes():
        worker.call(sabotage)
    for _ in range(3):
        chaos.inject("isolate")
    with pytest.raises(AssertionError, match=r"\d+ anomalies") as caught:
        stop_and_check(chaos)
    print("The sabotage was caught:", str(caught.value).partition("\n")[0])
    found = Counter(store_of(anomaly.operations[-1].steps[0].key) for anomaly in find_in_stores(chaos))
    print("Wrong reads in the stores:", dict(found))
    assert found.keys() == set(STORES)
