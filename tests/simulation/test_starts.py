"""What a member serves when it comes back, in virtual time."""

from __future__ import annotations

from dataclasses import replace
from unittest import mock

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.node.integrity.start_gate import StartGate

from .disk import Disk
from .scenario import Fault, Scenario
from .scripted import scripted
from .simulation import run


def count(connection):
    return connection.execute("SELECT count(*) FROM created").fetchone()[0]


def miss_writes(cluster, rows=3, size=1):
    cluster.second.kill()
    for _ in range(rows):
        cluster.do(cluster.first, lambda on: on.execute("INSERT INTO created (name) VALUES (?)", ("x" * size,)))


def first_read(cluster):
    cluster.second.boot()
    return cluster.do(cluster.second, count)


def test_the_first_read_after_a_start_has_what_the_leader_has_committed():
    with scripted() as cluster:
        miss_writes(cluster)
        assert first_read(cluster).result == 3


@pytest.mark.parametrize(("timeout", "longest"), [(5.0, 2.5), (1.0, 1.1)])
def test_without_a_leader_a_member_serves_its_file_after_a_while_and_then_at_once(timeout, longest):
    with scripted(timeout=timeout) as cluster:
        miss_writes(cluster)
        cluster.silence(cluster.second)
        read = first_read(cluster)
        assert read.result == 0 and 0.9 < read.seconds < longest
        cluster.let_pass(2.5 - read.seconds)
        assert cluster.do(cluster.second, count).seconds < 0.01


def test_once_a_leader_has_answered_a_long_catch_up_raises_instead_of_serving_old_rows():
    with scripted() as cluster:
        miss_writes(cluster, rows=8, size=20_000)
        cluster.network.rates[cluster.first.address, cluster.second.address] = 20_000
        error = first_read(cluster).result
        assert isinstance(error, Unavailable) and "catching up" in str(error)
        assert cluster.do(cluster.second, count).result == 8


def refuses(visit):
    return isinstance(visit.result, Unavailable) and "never caught up" in str(visit.result)


def test_a_member_that_lost_its_disk_serves_nothing_until_it_has_caught_up():
    with scripted() as cluster:
        miss_writes(cluster)
        cluster.second.wipe()
        cluster.silence(cluster.second)
        assert refuses(first_read(cluster))
        cluster.let_pass(3.0)
        read = cluster.end(cluster.begin(cluster.second, count, cluster.guest(cluster.second)))
        assert refuses(read) and read.seconds < 0.01
        cluster.network.heal()
        cluster.wait(lambda: cluster.second.host.view.leader is not None, 30.0, "it is admitted")
        assert cluster.do(cluster.second, count).result == 3


def test_a_restart_does_not_make_half_of_the_database_the_truth():
    with scripted() as cluster:
        miss_writes(cluster, rows=8, size=200_000)
        cluster.second.wipe()
        cluster.network.rates[cluster.first.address, cluster.second.address] = 500_000
        cluster.second.boot()
        cluster.wait(lambda: cluster.second.host and cluster.second.host._applier.state.base.version, 60.0, "a part")
        assert cluster.second.host._applied.index < cluster.first.host._applied.index
        cluster.second.kill()
        cluster.silence(cluster.second)
        assert refuses(first_read(cluster))


def test_a_member_that_has_caught_up_once_serves_its_file_without_a_leader():
    with scripted() as cluster:
        miss_writes(cluster)
        cluster.second.wipe()
        assert first_read(cluster).result == 3
        cluster.second.kill()
        cluster.silence(cluster.second)
        assert first_read(cluster).result == 3


def test_the_cache_waits_no_longer_for_a_new_member_than_for_an_old_one():
    with scripted() as cluster:
        cluster.second.wipe()
        cluster.silence(cluster.second)
        cluster.second.boot()
        first, second = (cluster.do(cluster.second, lambda on: on.node.require_content()) for _ in range(2))
        assert refuses(first) and first.seconds < 2.5
        assert refuses(second) and second.seconds < 0.01


def lose_the_wal(_disk, path, _chance):
    if path.name in {"db.sqlite3-wal", "db.sqlite3-shm"}:
        path.unlink()


def test_the_wait_after_a_power_failure_does_not_end_for_want_of_a_leader():
    with scripted() as cluster:
        cluster.do(cluster.second, lambda on: on.execute("INSERT INTO created (name) VALUES ('shown')"))
        with mock.patch.object(Disk, "_settle", lose_the_wal):
            cluster.second.kill(power=True)
        cluster.silence(cluster.second)
        error = first_read(cluster).result
        assert isinstance(error, Unavailable) and "lost power" in str(error)


@pytest.mark.soak
def test_a_member_that_answers_from_its_old_file_is_found_among_random_clients():
    faults = (Fault(0.3, "kill", 1, amount=0.9, lasts=0.5), Fault(1.2, "kill", 2, amount=0.9, lasts=0.5))
    scenario = Scenario(0, 3, 2.0, (0.01, 0.03), faults, clients=4, guests=0, keys=1)
    scenarios = [replace(scenario, seed=seed) for seed in range(12)]
    with mock.patch.object(StartGate, "open", True):
        finding = next((each for each in scenarios if "has just started" in str(run(each).violation)), None)
    assert finding is not None, "no seed finds the planted fault"
    for each in scenarios[: max(3, finding.seed + 1)]:
        assert run(each).violation is None, f"seed {each.seed} fails without the planted fault"
