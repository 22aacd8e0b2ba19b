"""Workers that take jobs from one table by SELECT ... FOR UPDATE SKIP LOCKED, on nodes with their real threads."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.node.calls import Calls
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE_SKIP_LOCKED
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write

NEXT = f"SELECT id FROM job WHERE worker IS NULL ORDER BY id LIMIT 1 {FOR_UPDATE_SKIP_LOCKED}"


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[InProcessNodes]:
    # Nobody waits or is idle for so long, however busy the machine is.
    with cluster(tmp_path, 3, timeout=60.0, lease_timeout=60.0, election_timeout=3.0, durable=False) as made:
        made.leader()
        write(made.nodes[0], "CREATE TABLE job (id INTEGER PRIMARY KEY, worker)")
        made.quiet()
        yield made


def take_all(node: ProcessNode, worker: str) -> int:
    """Take jobs until there is none left; how many."""
    connection = dbapi.connect(node.config, node=node)
    try:
        taken = 0
        while True:
            connection.execute("BEGIN EXCLUSIVE")
            job = connection.execute(NEXT).fetchone()
            if job is not None:
                connection.execute("UPDATE job SET worker = ? WHERE id = ?", (worker, *job))
            connection.execute("COMMIT")
            if job is None:
                return taken
            taken += 1
    finally:
        connection.close()


def test_polls_of_an_idle_queue_write_nothing_and_take_no_lease(
    trio: InProcessNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    def begin(*_arguments: object, **_options: object) -> None:
        raise AssertionError("a poll wanted the write lease")

    monkeypatch.setattr(Calls, "begin_turn", begin)
    for node in trio.nodes:  # a cluster's first current reads make it store the length of its read leases
        assert take_all(node, "nobody") == 0
    eventually(lambda: trio.host(trio.leader()).view.members.read_lease_ms, "read leases are in use")
    before = trio.settle()["commit_index"]
    for node in trio.nodes:
        for _ in range(50):
            assert take_all(node, "nobody") == 0
    assert trio.settle()["commit_index"] == before


def test_workers_of_all_nodes_take_each_job_once_and_none_is_in_conflict(trio: InProcessNodes) -> None:
    numbers = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 200)"
    write(trio.nodes[0], f"{numbers} INSERT INTO job(id) SELECT i FROM n")
    trio.settle()
    taken: dict[str, int | BaseException] = {}

    def work(node: ProcessNode, worker: str) -> None:
        try:
            taken[worker] = take_all(node, worker)
        except BaseException as error:
            taken[worker] = error

    workers = [
        threading.Thread(target=work, args=(node, f"{number}{which}"))
        for number, node in enumerate(trio.nodes)
        for which in "ab"
    ]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    trio.settle()
    counted = dict(read(trio.nodes[0], "SELECT worker, count(*) FROM job GROUP BY worker"))
    print(taken)
    assert counted == {worker: count for worker, count in taken.items() if count}
    assert sum(counted.values()) == 200
