"""A cluster moves to a SQLite that computes another result for every write, except where a test says otherwise."""

from __future__ import annotations

from unittest import mock

import pytest

from django_raftsqlite.core.exceptions import Error
from django_raftsqlite.core.node.apply import attempts, sqlite_move
from django_raftsqlite.core.node.apply.confirmation import REPEATED_SECONDS, Confirmation
from django_raftsqlite.core.node.integrity import divergence
from django_raftsqlite.core.node.log.retention import Maintenance
from django_raftsqlite.ops.verdict import findings_of
from django_raftsqlite.status import Demands, obstacles

from .scenario import Fault, for_versions
from .scripted import scripted
from .simulation import run
from .versions import ODD, OLD, THIRD
from .world import Violation

WRITE = "UPDATE counter SET n = n + 1"


def write(cluster, machine):
    return cluster.do(machine, lambda connection: connection.execute(WRITE).rowcount).result


def rows(cluster, machine):
    """Return the number of writes, and for how many of them the odd version's result counts."""
    query = "SELECT counter.n, computed.n FROM counter, computed"
    return cluster.do(machine, lambda connection: connection.execute(query).fetchone()).result


def status(cluster, machine):
    return cluster.do(machine, lambda _: machine.host.status()).result


def move(cluster, machine, version=ODD):
    cluster.versions.install(machine, version)
    machine.boot()
    cluster.let_pass(2.0)
    settle(cluster)


def settle(cluster):
    cluster.wait(cluster.settled, 30.0, "all have applied the same")


def reference(machine):
    return machine.host._applier.committed_state.reference[:2]


def test_a_cluster_moves_and_goes_back_without_a_copy_or_a_slow_write():
    with scripted(differing=1) as cluster:
        for version, former in ((THIRD, OLD), (OLD, THIRD)):
            expected = [(former, True), (version, True), (version, False)]
            for machine, wanted in zip(cluster.machines, expected, strict=True):
                move(cluster, machine, version)
                assert {reference(each) for each in cluster.machines} == {wanted}
                for each in cluster.machines:
                    each.hand_over()
                    cluster.let_pass(1.0)
                    for author in cluster.machines:
                        visit = cluster.do(author, lambda connection: connection.execute(WRITE).rowcount)
                        assert (visit.result, visit.seconds < 0.1) == (1, True)
        assert (cluster.checks.snapshots, cluster.versions.unconfirmed) == (0, 0)


def test_a_cluster_with_one_version_exchanges_no_digests():
    with scripted(differing=1) as cluster:
        assert write(cluster, cluster.second) == 1
        for machine in cluster.machines:
            assert reference(machine) == (OLD, False)
            assert not machine.host._sqlite_move.asked and not machine.host._applier.confirmation.known


@pytest.mark.parametrize("leads", [False, True])
def test_another_result_is_never_committed_and_the_status_names_the_statement(leads):
    with scripted(differing=1) as cluster:
        odd = cluster.second
        move(cluster, odd)
        while leads and cluster.leader() is not odd:
            cluster.leader().host._driver.call(cluster.leader().host._driver.transfer, odd.address)
            cluster.let_pass(1.0)
        assert write(cluster, odd) == 1
        cluster.let_pass(1.0)
        settle(cluster)
        assert {rows(cluster, each) for each in cluster.machines} == {(1, 0)}
        assert obstacles(status(cluster, odd), Demands()) == []
        said = " ".join(each.text for each in findings_of(status(cluster, cluster.third), 0.0))
        assert "A move to another SQLite is unfinished" in said
        assert f"The SQLite of {odd.address} has differed: log entry" in said and WRITE in said


def test_without_the_check_the_simulation_finds_the_other_result():
    with mock.patch.object(Confirmation, "_confirm", lambda *_: None), scripted(differing=1) as cluster:
        move(cluster, cluster.second)
        with pytest.raises(Violation, match="others have"):
            write(cluster, cluster.second)


@pytest.mark.parametrize("cure", ["the switch", "going back", "time"])
def test_a_member_that_keeps_differing_is_unready_but_never_suspect(cure):
    with scripted(differing=1) as cluster:
        odd = cluster.second
        move(cluster, odd)
        for _ in range(5):
            assert write(cluster, cluster.first) == 1
            settle(cluster)
        assert cluster.checks.snapshots == 5
        assert obstacles(status(cluster, odd), Demands()) == ["other results"]
        if cure == "time":
            cluster.let_pass(REPEATED_SECONDS + 1)
        else:
            move(cluster, *((cluster.third, ODD) if cure == "the switch" else (odd, OLD)))
        assert obstacles(status(cluster, odd), Demands()) == []
        assert rows(cluster, odd) == (5, 0)


def test_a_member_copies_the_database_if_nobody_has_kept_the_digests_that_it_missed():
    with scripted(differing=1) as cluster:
        cluster.versions.install(cluster.third, THIRD)
        for _ in range(3):
            write(cluster, cluster.first)
        cluster.let_pass(1.0)
        for machine in (cluster.first, cluster.second):
            machine.kill()
        for machine in cluster.machines:
            machine.boot()
        settle(cluster)
        assert (rows(cluster, cluster.third), cluster.checks.snapshots) == ((3, 0), 1)


def test_one_copy_is_enough_however_many_writes_arrive_while_it_is_made(monkeypatch):
    for module, name, few in ((divergence, "KEPT", 4), (sqlite_move, "KEPT", 4), (sqlite_move, "DIGESTS_AT_ONCE", 2)):
        monkeypatch.setattr(module, name, few)
    install, copies = Maintenance.install, []
    monkeypatch.setattr(Maintenance, "install", lambda *arguments: copies.append(arguments))
    with scripted(differing=1) as cluster:
        cluster.versions.install(cluster.third, THIRD)
        for _ in range(8):
            write(cluster, cluster.first)
        cluster.third.boot()
        cluster.wait(lambda: copies, 30.0, "a copy has arrived")
        for _ in range(20):
            write(cluster, cluster.first)
        cluster.third.host._driver.call(install, *copies[0])
        settle(cluster)
        assert rows(cluster, cluster.third) == (28, 0)


@pytest.mark.parametrize("has_moved", [False, True])
def test_a_new_disk_gets_the_results_of_the_writes_from_before_the_first_reference(has_moved):
    with scripted(differing=1, upgrade=True) as cluster:
        assert write(cluster, cluster.first) == 1
        for machine in cluster.machines:
            machine.restart_upgraded()
            cluster.let_pass(2.0)
        for machine in cluster.machines if has_moved else ():
            move(cluster, machine)
        cluster.versions.forks = True
        cluster.third.wipe()
        move(cluster, cluster.third)
        assert rows(cluster, cluster.third) == (1, 0)


def test_a_minority_with_another_version_waits_for_the_reference():
    with scripted(differing=1) as cluster:
        move(cluster, cluster.second)
        cluster.first.hindered = cluster.third.hindered = True
        assert isinstance(write(cluster, cluster.second), Error)
        cluster.let_pass(10.0)
        assert "no member tells its result" in status(cluster, cluster.second)["stuck"]
        assert rows(cluster, cluster.second) == (0, 0)
        cluster.first.hindered = cluster.third.hindered = False
        settle(cluster)
        assert cluster.versions.unconfirmed == 0


def strand_a_write(cluster):
    """Let only the leader apply a write, and stop all three."""
    cluster.second.hindered = cluster.third.hindered = True
    assert write(cluster, cluster.first) == 1
    for machine in cluster.machines:
        machine.kill()
        machine.hindered = False
    cluster.versions.forks = True


def test_if_all_are_upgraded_together_the_member_that_has_applied_a_write_is_right():
    with scripted(differing=1) as cluster:
        strand_a_write(cluster)
        for machine in cluster.machines:
            cluster.versions.install(machine, ODD)
            machine.boot()
        cluster.wait(lambda: cluster.settled() and reference(cluster.third) == (ODD, False), 30.0, "the switch")
        assert {rows(cluster, each) for each in cluster.machines} == {(1, 0)}
        assert cluster.versions.unconfirmed == 0


def test_a_majority_without_a_reference_member_goes_on_and_that_member_follows_when_it_is_back():
    """This is the one case in which a caller has seen a result that no longer holds."""
    with scripted(differing=1) as cluster:
        strand_a_write(cluster)
        cluster.checks.states.clear()
        for machine in (cluster.second, cluster.third):
            cluster.versions.install(machine, ODD)
            machine.boot()
        cluster.let_pass(5.0)
        assert (reference(cluster.third)[0], cluster.versions.unconfirmed) == (ODD, 1)
        cluster.first.touched = "touched"
        with mock.patch.object(cluster.checks, "applied"):  # until it learns that it differs
            cluster.first.boot()
            cluster.wait(lambda: cluster.checks.snapshots > 0, 30.0, "it has a copy")
        settle(cluster)
        assert {rows(cluster, each) for each in cluster.machines} == {(1, 1)}


def test_a_write_that_ends_processes_is_aborted_although_no_member_has_the_reference():
    real = {name: getattr(attempts, name) for name in ("FIRST_PAUSE_SECONDS", "MAX_PAUSE_SECONDS")}
    with scripted(differing=1) as cluster, mock.patch.multiple(attempts, **real):
        cluster.poisons.moved = cluster.poisons._abort_records.add  # without further faults, or `raft retry`
        cluster.poisons.add(Fault(0.0, "poison", -1, amount=0.6), "deadly")
        cluster.begin(cluster.first, lambda connection: connection.execute(WRITE))
        cluster.wait(lambda: cluster.poisons.deaths, 5.0, "the write has ended a process")
        for machine in cluster.machines:
            cluster.versions.install(machine, THIRD)
            machine.boot()
        settle(cluster)
        assert cluster.poisons.aborts == 1
        assert cluster.poisons.deaths <= 3 * len(cluster.machines)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(302, id="a deadly request, while the members await the digest"),
        pytest.param(502, id="all have left the reference, and only the leader cannot apply the next entry"),
        pytest.param(640, id="a second request of an entry must be aborted, while a member awaits the digest"),
        pytest.param(953, id="only the stuck member has the reference, until an operator repairs it"),
    ],
)
def test_a_move_gets_past_an_entry_that_some_cannot_apply(seed):
    assert run(for_versions(seed)).violation is None
