"""Locks in a cluster of three outlive long writes and the leader; a holder that was stopped too long cannot write.

`make soak` uses real times: a lock of 3 s, and transactions and rebuilds of 20 s. Otherwise all are scaled down.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.backend.gateway import locks
from django_raftsqlite.backend.gateway.locks import Held, take
from django_raftsqlite.core.exceptions import LockLost, OperationalError
from django_raftsqlite.core.node.fences import environment
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.sqlite.replay import locks as applied
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write

SOAK = "RAFTSQLITE_SOAK_SECONDS" in os.environ
LEASE, LONG = (3.0, 20.0) if SOAK else (0.3, 0.9)


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessNodes]:
    with pytest.MonkeyPatch.context() as patches:
        if not SOAK:
            patches.setattr(applied, "MAX_STEP_MS", 50)
            patches.setattr(locks, "REQUEST_INTERVAL_SECONDS", 0.1)
            patches.setattr(locks, "RETRY_SECONDS", 0.01)
        folder = tmp_path_factory.mktemp("locks")
        with cluster(folder, 3, durable=False, lease_timeout=600.0, election_timeout=3.0) as nodes:
            nodes.quiet()
            yield nodes


@pytest.fixture
def three(started: InProcessNodes) -> Iterator[InProcessNodes]:
    """With an empty table, and all of them afterwards."""
    write(started.nodes[0], "CREATE TABLE t(a)")
    yield started
    for number, node in enumerate(started.nodes):
        if node.closed:
            started.restart(number)
    started.leader()
    write(started.nodes[0], "DROP TABLE t")
    started.settle()


def in_thread(work: Callable[[], Any]) -> Callable[[], Any]:
    """Start it, and return what waits for its result."""
    found: list[Any] = []

    def run() -> None:
        try:
            found.append(work())
        except Exception as error:
            found.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()

    def result() -> Any:
        thread.join(30)
        (value,) = found
        return value

    return result


def connect(nodes: InProcessNodes, number: int) -> dbapi.Connection:
    return dbapi.connect(nodes.configs[number], node=nodes.nodes[number], isolation_level=None)


def test_a_lock_outlives_a_long_transaction_which_keeps_its_place(three: InProcessNodes) -> None:
    """Whoever holds the write lease keeps renewals out of the log, and others from taking the lock."""
    leader, follower = three.leader(), three.follower()
    held = take(three.nodes[follower], "a", lease=LEASE, wait=0)
    with connect(three, leader) as connection:
        connection.execute("BEGIN")
        connection.execute("INSERT INTO t VALUES (1)")
        waits = in_thread(lambda: take(three.nodes[leader], "a", lease=LEASE, wait=LONG + 30))
        time.sleep(LONG)  # what is tested is that this time does no harm
        connection.execute("INSERT INTO t VALUES (2)")
        connection.execute("COMMIT")
    assert three.nodes[leader].figures()["counters"].get("rebases", 0) == 0
    held.check()
    token = held.fence.token
    held.release()
    other = waits()
    assert other.fence.token > token
    other.release()


def test_a_lock_outlives_a_table_rebuild_that_all_nodes_apply_for_long(three: InProcessNodes) -> None:
    """Another node waits for it all the time. The rebuild is made more expensive until it takes long enough."""
    one, other = three.nodes[:2]
    write(one, "INSERT INTO t VALUES (1)")
    held = take(one, "a", lease=LEASE, wait=0)
    waits = in_thread(lambda: take(other, "a", lease=LEASE, wait=1000))
    slow = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < ?) SELECT sum(n) FROM c"
    steps, took = 200_000, 0.0
    with connect(three, 2) as connection:
        while took < LONG:
            connection.execute("BEGIN")
            connection.execute("CREATE TABLE rebuilt(a)")
            connection.execute(f"INSERT INTO rebuilt SELECT ({slow}) FROM t", (steps,))
            connection.execute("DROP TABLE t")
            connection.execute("ALTER TABLE rebuilt RENAME TO t")
            began = time.monotonic()
            connection.execute("COMMIT")
            took = time.monotonic() - began
            steps = int(steps * 1.3 * LONG / took)
    print(f"a lock of {LEASE:g} s, and a rebuild that was applied for {took:.1f} s")
    held.check()
    held.release()
    waits().release()


@pytest.mark.quick
def test_a_holder_that_was_paused_beyond_its_lease_cannot_commit(three: InProcessNodes) -> None:
    """Nobody renews his lock meanwhile, and the log lives on."""
    one, other = three.nodes[:2]
    stopped = take(one, "a", lease=LEASE, wait=0)
    stop(stopped)
    with connect(three, 0) as connection:
        connection.fences = [stopped.fence]
        connection.execute("BEGIN")
        assert connection.execute("SELECT count(*) FROM t").fetchall() == [(0,)]
        next_one = take(other, "a", lease=LEASE, wait=20)
        with pytest.raises(LockLost, match="rolled back: the lock 'a' was lost"):
            connection.execute("INSERT INTO t VALUES (1)")
            connection.commit()
    assert next_one.fence.token > stopped.fence.token
    next_one.release()


def stop(held: Held) -> None:
    """As SIGSTOP does: it renews nothing, and gives nothing back."""
    held._over.set()
    held._thread.join()


def test_a_lock_outlives_the_leader(three: InProcessNodes) -> None:
    leader, follower = three.leader(), three.follower()
    held = take(three.nodes[follower], "a", lease=LEASE * 10, wait=0)
    three.nodes[leader].close()
    three.leader()
    eventually(lambda: not isinstance(error_of(held.check), Exception), "it is renewed at the next leader")
    held.release()
    with_next = take(three.nodes[follower], "a", lease=LEASE, wait=0)
    assert with_next.fence.token > held.fence.token
    with_next.release()


def error_of(call: Callable[[], object]) -> Exception | None:
    try:
        call()
    except Exception as error:
        return error
    return None


def test_locks_wait_for_no_write_lease_that_is_kept_for_nothing(three: InProcessNodes) -> None:
    """The request would time out long before ``lease_timeout``."""
    leader, follower = three.leader(), three.follower()
    write(three.nodes[follower], "INSERT INTO t VALUES (0)")  # the cluster knows that process from now on
    with connect(three, leader) as connection:
        connection.execute("BEGIN")
        connection.execute("INSERT INTO t VALUES (1)")
        connection.execute("COMMIT")
    take(three.nodes[follower], "a", lease=LEASE, wait=0).release()


def test_a_command_under_a_lock_writes_nothing_when_another_one_has_it(
    three: InProcessNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As `raft only` names the lock to the command and all that this starts. Other databases are not concerned."""
    one, other = three.nodes[:2]
    held = take(one, "a", lease=LEASE, wait=0)
    for name, text in environment(one.config.name, held.fence).items():
        monkeypatch.setenv(name, text)
    command, elsewhere = ProcessNode(one.config, one._backends), ProcessNode(other.config, other._backends)
    write(command, "INSERT INTO t VALUES (1)")
    stop(held)
    take(other, "a", lease=LEASE, wait=20).release()
    with pytest.raises(LockLost):
        write(command, "INSERT INTO t VALUES (2)")
    write(elsewhere, "INSERT INTO t VALUES (3)")
    assert read(other, "SELECT a FROM t") == [(1,), (3,)]
    monkeypatch.setenv("RAFT_FENCE", "beat:17")
    with pytest.raises(OperationalError, match=r"RAFT_FENCE was not set by `manage.py raft only`"):
        ProcessNode(one.config, one._backends)
