"""Members that are stuck at one request, in the simulation of whole nodes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from django_raftsqlite.core.exceptions import WriteAborted
from django_raftsqlite.core.node.apply import attempts
from django_raftsqlite.core.node.cluster.aborts import Aborts
from django_raftsqlite.core.node.status import report

from . import poisons
from .scenario import Fault, Scenario
from .scripted import scripted
from .simulation import run

FOR_GOOD = Fault(0.0, "poison", 0, amount=0.7)


def insert(name):
    return lambda connection: connection.cursor().execute("INSERT INTO created (name) VALUES (?)", (name,)).rowcount


def names(connection):
    return [name for (name,) in connection.cursor().execute("SELECT name FROM created ORDER BY id").fetchall()]


def stuck_at(machine):
    stuck = None if machine.host is None else machine.host._applier.stuck
    return stuck and stuck.index


def leave_behind(cluster, machine, name):
    """Write a row that all members but one can apply."""
    machine.dreads = True
    assert cluster.do(cluster.first, insert(name)).result == 1
    cluster.wait(lambda: stuck_at(machine), 5.0, "it is stuck")


def catch_up(cluster):
    """Give all members room, and return the rows on which they then agree."""
    for machine in cluster.machines:
        machine.never.clear()
    cluster.wait(cluster.settled, 30.0, "all members have applied the same")
    first, *others = [cluster.do(machine, names).result for machine in cluster.machines]
    assert others == [first, first]
    return first


@pytest.fixture
def cluster():
    """A cluster with the real delays before a stuck member takes a copy, or tries a deadly request again."""
    real = [(report, "COPY_AFTER_SECONDS"), (attempts, "FIRST_PAUSE_SECONDS"), (attempts, "MAX_PAUSE_SECONDS")]
    values = [getattr(*each) for each in real]
    with scripted(timeout=5.0) as made, pytest.MonkeyPatch.context() as patched:
        for each, value in zip(real, values, strict=True):
            patched.setattr(*each, value)
        patched.setattr(made.poisons, "moved", lambda _abort_record: None)
        yield made


def test_members_that_get_stuck_together_do_not_pass_the_leadership_round():
    """A leader may hand over to a member that has not tried the entry yet, so each member leads once at most."""
    faults = (Fault(0.3, "hinder", -1, amount=0.9, lasts=1.0),)
    for seed in range(4):
        report = run(Scenario(seed, 3, 1.0, (0.0005, 0.003), faults, clients=1, guests=0, keys=1))
        assert report.violation is None and report.stuck
        assert report.elections <= 3, f"seed {seed}"


def test_a_write_that_finds_no_room_within_a_large_transaction_makes_nobody_suspect():
    faults = (Fault(0.5, "cramp", 1, amount=0.9, lasts=0.5),)
    scenario = Scenario(0, 3, 1.5, (0.0005, 0.003), faults, clients=1, guests=0, keys=1)
    scenario = replace(scenario, small_cache=True, checkpoint_pages=8, payload=2000, wal_limit=40_000)
    assert run(scenario).violation is None


@pytest.mark.parametrize("behind", [1, 2])
def test_members_that_are_stuck_at_earlier_entries_do_not_prevent_an_abort(cluster, behind):
    late = [cluster.second, cluster.third][:behind]
    for machine in late:
        leave_behind(cluster, machine, machine.address)
    entries = [stuck_at(machine) for machine in late]
    cluster.poisons.add(FOR_GOOD, "error")
    assert isinstance(cluster.do(cluster.first, insert("poison")).result, WriteAborted)
    assert cluster.do(cluster.first, insert("after")).result == 1
    assert [stuck_at(machine) for machine in late] == entries
    late[0].kill()
    late[0].boot()
    assert catch_up(cluster) == [*(machine.address for machine in late), "after"]


def test_a_stuck_leader_sends_its_copy_although_another_member_needs_a_newer_one(cluster, monkeypatch):
    """An election's entry does not reach the file, and a stuck leader can add no entry that does."""
    leave_behind(cluster, cluster.third, "before")
    cluster.first.hand_over()
    cluster.let_pass(1.0)
    assert cluster.leader() is cluster.second
    cluster.second.dreads = True
    cluster.faults.happen(Fault(0.0, "foreign", cluster.first.number))
    cluster.wait(lambda: stuck_at(cluster.second), 5.0, "the leader is stuck")
    monkeypatch.setattr(report, "COPY_AFTER_SECONDS", 1.0)
    cluster.wait(cluster.settled, 30.0, "all members have applied the same")
    assert [cluster.do(machine, names).result for machine in cluster.machines] == [["before"]] * 3


def test_members_that_wait_after_crashes_at_an_earlier_entry_live_to_promise(cluster):
    cluster.poisons.add(Fault(0.0, "poison", cluster.first.number, amount=0.95), "deadly")
    assert cluster.do(cluster.first, insert("deadly for the others")).result == 1
    cluster.wait(lambda: stuck_at(cluster.second) and stuck_at(cluster.third), 10.0, "they wait")
    cluster.let_pass(3.0)
    deaths = cluster.poisons.deaths
    cluster.poisons.add(FOR_GOOD, "error")
    assert isinstance(cluster.do(cluster.first, insert("poison")).result, WriteAborted)
    assert cluster.poisons.deaths == deaths


def test_an_older_member_that_is_stuck_earlier_is_named_and_an_operator_can_abort(cluster, monkeypatch):
    """An older release reports only on its own entry."""
    disputed, old = Aborts._latest_disputed, cluster.third
    monkeypatch.setattr(
        Aborts, "_latest_disputed", lambda self, view: 0 if self._address == old.address else disputed(self, view)
    )
    monkeypatch.setattr(cluster.poisons, "_operate", lambda _request: None)
    leave_behind(cluster, old, "before")
    cluster.poisons.add(FOR_GOOD, "error")
    cluster.do(cluster.first, insert("poison"))
    host = cluster.first.host
    assert not host._driver.abort_records

    def abort(_connection):
        undecided = host.status()["undecided"]
        assert f"{old.address} (stuck at an earlier entry" in undecided["text"]
        return host.abort(undecided["index"], undecided["position"], "an operator", timeout=30.0)

    assert "is aborted" in cluster.do(cluster.first, abort).result
    assert catch_up(cluster) == ["before"]


@pytest.mark.parametrize("at_commit", [False, True])
def test_all_deadly_requests_of_one_entry_are_aborted(cluster, monkeypatch, at_commit):
    def hold_the_lease(connection):
        connection.cursor().execute("BEGIN IMMEDIATE")
        insert("rolled back")(connection)
        cluster.world.sleep(0.5)
        connection.rollback()

    def write_twice(connection):
        insert("before")(connection)
        cluster.world.sleep(1.0)  # the second writes queue up for the lease, and then share an entry
        insert("deadly")(connection)

    for _ in range(3):
        cluster.begin(cluster.first, write_twice)
    cluster.let_pass(0.8)
    monkeypatch.setattr(poisons, "AT_COMMIT", float(at_commit))
    cluster.poisons.add(FOR_GOOD, "twins")
    cluster.begin(cluster.first, hold_the_lease)
    cluster.wait(lambda: len(cluster.checks.aborted) == 3, 25.0, "all three are aborted")
    assert catch_up(cluster) == ["before"] * 3
