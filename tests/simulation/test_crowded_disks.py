"""Disks that ordinary writes fill, in the simulation of whole nodes."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.node.disk_space import DiskSpace

from .machine import Machine
from .scenario import Fault
from .scripted import Scripted, scripted


def fill(cluster: Scripted, machine: Machine) -> Exception:
    """Leave up to 3 MB on every disk, insert rows until one fails, and return its error."""

    def insert(connection) -> None:
        for _ in range(1000):
            connection.execute("INSERT INTO bulk (data) VALUES (?)", (bytes(20_000),))

    cluster.faults.happen(Fault(0.0, "crowd", 0, amount=1.0))
    if cluster.scenario.unequal_disks:
        cluster.machines[-1].disk.capacity -= 350_000  # so that it is full well before the others are low
    cluster.let_pass(3.0)  # a disk with ample room is measured every two seconds
    return cluster.do(machine, insert).result


@pytest.mark.parametrize("author", ["first", "second"])
def test_the_cluster_refuses_before_a_disk_fails_a_write_and_continues_after_a_deletion(author: str) -> None:
    with scripted(bulky=True) as cluster:
        machine = getattr(cluster, author)
        error = fill(cluster, machine)
        assert isinstance(error, Unavailable) and "database or disk is full" in str(error)
        assert cluster.do(machine, lambda c: c.execute("SELECT count(*) FROM bulk").fetchone()[0]).result > 30
        assert cluster.do(machine, lambda c: c.execute("DELETE FROM bulk WHERE id <= 30").rowcount).result == 30
        cluster.let_pass(3.0)
        assert cluster.do(machine, lambda c: c.execute("INSERT INTO bulk (data) VALUES (1)").rowcount).result == 1
        assert [each.disk.failures for each in cluster.machines] == [0, 0, 0]


def test_without_the_refusal_the_same_inserts_meet_full_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DiskSpace, "refusal", lambda *_: None)
    with scripted(bulky=True) as cluster:
        fill(cluster, cluster.first)
        assert any(each.disk.failures for each in cluster.machines)


@pytest.mark.parametrize("down", [False, True])
def test_of_unequal_disks_only_a_minority_fills_and_rows_can_still_be_deleted(down: bool) -> None:
    with scripted(bulky=True, unequal_disks=True) as cluster:
        largest, _, smallest = cluster.machines
        if down:
            smallest.kill()
        assert "too few voters have room" in str(fill(cluster, largest))
        assert [bool(each.disk.failures) for each in cluster.machines] == [False, False, not down]
        assert cluster.do(largest, lambda c: c.execute("DELETE FROM bulk WHERE id <= 3").rowcount).result == 3
