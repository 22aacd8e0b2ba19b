"""Running transactions of all nodes: they are listed, and any of them can be ended from everywhere."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.node.api import Ended
from django_raftsqlite.core.node.process import ProcessNode
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write

ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) INSERT INTO t SELECT i FROM n WHERE i < 0"


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessNodes]:
    with cluster(tmp_path_factory.mktemp("trio"), 3, durable=False, timeout=30.0, lease_timeout=30.0) as made:
        write(made.nodes[0], "CREATE TABLE t (x)")
        yield made


@pytest.fixture
def connect(trio: InProcessNodes) -> Iterator[Callable[..., dbapi.Connection]]:
    """Connections to a node by its number, of the process that hosts it or of one that is attached."""
    opened: list[Any] = []

    def make(number: int, *, attached: bool = False) -> dbapi.Connection:
        node = trio.nodes[number]
        if attached:
            node = ProcessNode(trio.configs[number])
            opened.append(node)
        connection = dbapi.connect(node.config, node=node)
        assert node.hosting != attached
        opened.append(connection)
        connection.execute("DELETE FROM t WHERE false")  # else the cluster has yet to know the process
        return connection

    yield make
    for each in reversed(opened):
        each.close()


class Other(threading.Thread):
    """Runs a statement in a thread; ``error`` is what it raised."""

    def __init__(self, connection: dbapi.Connection, sql: str) -> None:
        super().__init__(name="other")
        self.connection = connection
        self.sql = sql
        self.error: BaseException | None = None
        self.start()

    def run(self) -> None:
        try:
            self.connection.execute(self.sql)
        except dbapi.Error as error:
            self.error = error

    def result(self) -> BaseException | None:
        self.join(10)
        assert not self.is_alive()
        return self.error


def listed(node: ProcessNode, /, **wanted: object) -> dict[str, Any]:
    """The one transaction that a node tells of, once it is as wanted."""

    def found() -> dict[str, Any] | None:
        told = node.status()["transactions"]
        return next((each for each in told if wanted.items() <= each.items()), None)

    transaction: dict[str, Any] = eventually(found, f"{wanted} in {node.status()['transactions']}")
    return transaction


def nothing_is_listed(trio: InProcessNodes) -> None:
    """What was told of earlier transactions is forgotten."""
    eventually(lambda: not any(node.status()["transactions"] for node in trio.nodes), "none is listed")


def rows(trio: InProcessNodes) -> int:
    trio.settle()
    return len(read(trio.nodes[0], "SELECT x FROM t"))


def test_every_node_lists_the_transactions_of_all(
    trio: InProcessNodes, connect: Callable[..., dbapi.Connection]
) -> None:
    first, second = connect(0), connect(1, attached=True)
    first.execute("BEGIN")
    first.execute("INSERT INTO t VALUES (?)", ("a secret",))
    first.execute("SELECT count(*)\n FROM t")
    second.execute("BEGIN")
    waiting = Other(second, "DELETE FROM t")
    for node in trio.nodes:
        held = listed(node, node=trio.peers[0], state="idle, with the write lock", statement="SELECT count(*) FROM t")
        assert held["thread"] == threading.current_thread().name
        assert len(held["id"]) == 8
        assert listed(node, node=trio.peers[1], state="waiting for the write lock")["thread"] == "other"
    first.rollback()
    assert waiting.result() is None
    second.rollback()
    nothing_is_listed(trio)


@pytest.mark.parametrize("attached", [False, True])
@pytest.mark.parametrize("state", ["idle", "running", "waiting"])
def test_an_ended_transaction_says_who_did_it_and_commits_nothing(
    trio: InProcessNodes, connect: Callable[..., dbapi.Connection], state: str, attached: bool
) -> None:
    before = rows(trio)
    nothing_is_listed(trio)
    victim, holder = connect(0, attached=attached), connect(1)
    victim.execute("BEGIN")
    if state == "waiting":
        holder.execute("BEGIN")
        holder.execute("INSERT INTO t VALUES (1)")
    else:
        victim.execute("INSERT INTO t VALUES (2)")
    other = None if state == "idle" else Other(victim, ENDLESS)
    found = listed(trio.nodes[2], node=trio.peers[0])
    if other is not None:
        listed(trio.nodes[2], node=trio.peers[0], statement=" ".join(ENDLESS.split()))
    told = trio.nodes[2].backend().end_transaction(found["id"], "somebody", timeout=5)
    assert found["id"] in told and trio.peers[0] in told
    if other is not None:
        assert isinstance(other.result(), Ended)
    for sql in ("INSERT INTO t VALUES (3)", "COMMIT"):
        with pytest.raises(dbapi.OperationalError, match="ended by somebody; nothing of it was committed"):
            victim.execute(sql)
    victim.rollback()
    holder.rollback()
    assert rows(trio) == before
    victim.execute("INSERT INTO t VALUES (4)")
    assert rows(trio) == before + 1


def test_an_ended_transaction_that_had_lost_its_place_is_not_run_again(
    trio: InProcessNodes, connect: Callable[..., dbapi.Connection]
) -> None:
    before = rows(trio)
    nothing_is_listed(trio)
    victim = connect(0)
    victim.execute("BEGIN")
    victim.execute("INSERT INTO t VALUES (5)")
    name = listed(trio.nodes[0])["id"]
    host = trio.host(0)
    write_lock = host._lease_queue.holder
    assert write_lock is not None
    host._lease_queue.revoke(write_lock, "a test says so")
    host.end_transaction(name, "somebody", timeout=5)
    with pytest.raises(Ended):
        victim.commit()
    assert rows(trio) == before


def test_what_is_over_or_unknown_cannot_be_ended_and_says_so(
    trio: InProcessNodes, connect: Callable[..., dbapi.Connection]
) -> None:
    connection, backend = connect(0), trio.nodes[1].backend()
    for end, says in (("COMMIT", "is committed"), ("ROLLBACK", "has already been rolled back")):
        nothing_is_listed(trio)
        connection.execute("BEGIN")
        connection.execute("INSERT INTO t VALUES (6)")
        name = listed(trio.nodes[1])["id"]
        connection.execute(end)
        with pytest.raises(dbapi.OperationalError, match=f"the transaction {name} {says}"):
            backend.end_transaction(name, "somebody", timeout=5)
    with pytest.raises(dbapi.OperationalError, match=r"^there is no transaction 12345678$"):
        backend.end_transaction("12345678", "somebody", timeout=5)
