"""COMMIT says what the transaction changed, on whichever node and in whichever process it runs."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from pathlib import Path

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.exceptions import OperationalError
from django_raftsqlite.node.process import ProcessNode
from django_raftsqlite.sqlite.determinism.functions import FunctionRegistry
from django_raftsqlite.sqlite.replay.parts import PART_BYTES
from tests.support.nodes import Cluster, cluster, read, write

numbers = count()


def impure(registry: FunctionRegistry) -> None:
    """A function that never gives the same twice, which the project's functions must not do."""
    registry.create_function("number", 0, lambda: next(numbers))


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder: Path = tmp_path_factory.mktemp("trio")
    with cluster(folder, 3, registrars=(impure,), lease_timeout=None) as made:
        write(made.nodes[made.leader()], "CREATE TABLE t (id INTEGER PRIMARY KEY, x, y)")
        made.quiet()
        yield made


@pytest.fixture(params=["the leader", "a follower", "a process that is attached"])
def connection(trio: Cluster, request: pytest.FixtureRequest) -> Iterator[dbapi.Connection]:
    number = trio.leader() if request.param == "the leader" else trio.follower()
    node = trio.nodes[number]
    if request.param == "a process that is attached":
        node = ProcessNode(trio.configs[number])
    connection = dbapi.connect(node.config, node=node)
    yield connection
    connection.close()
    if node not in trio.nodes:
        node.close()


@pytest.mark.parametrize("size", [10, PART_BYTES + 10], ids=["whole", "in parts"])
@pytest.mark.parametrize("undo", [False, True])
def test_another_value_than_the_transaction_saw_is_committed_nowhere(
    trio: Cluster, connection: dbapi.Connection, size: int, undo: bool
) -> None:
    def run(value: str) -> None:
        connection.execute("BEGIN")
        if undo:
            for sql in ("SAVEPOINT s", "INSERT INTO t(x) VALUES (1), (2)", "ROLLBACK TO s"):
                connection.execute(sql)
        connection.execute(f"INSERT INTO t(x, y) VALUES ({value}, ?)", (b"x" * size,))
        connection.execute("COMMIT")

    before = read(trio.nodes[0], "SELECT count(*) FROM t")[0][0]
    with pytest.raises(OperationalError, match="different results from its first run"):
        run("number()")
    run("5")
    trio.settle()
    for node in trio.nodes:
        assert read(node, "SELECT count(*), max(x) FROM t") == [(before + 1, 5)]
