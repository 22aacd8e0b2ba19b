"""COMMIT says what the transaction changed, on whichever node and in whichever process it runs."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry
from django_raftsqlite.core.sqlite.replay.parts import PART_BYTES
from tests.support.nodes import InProcessNodes, cluster, read, write

numbers = count()


def impure(registry: FunctionRegistry) -> None:
    """A function that never gives the same twice, which the project's functions must not do."""
    registry.create_function("number", 0, lambda: next(numbers))
    registry.create_function("five", 0, lambda: 5)  # harmless, but not marked as deterministic


@pytest.fixture(scope="module")
def trio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessNodes]:
    folder: Path = tmp_path_factory.mktemp("trio")
    with cluster(folder, 3, registrars=(impure,), lease_timeout=None) as made:
        write(made.nodes[made.leader()], "CREATE TABLE t (id INTEGER PRIMARY KEY, x, y)")
        made.quiet()
        yield made


@pytest.fixture(params=["the leader", "a follower", "a process that is attached"])
def connection(trio: InProcessNodes, request: pytest.FixtureRequest) -> Iterator[dbapi.Connection]:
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
    trio: InProcessNodes, connection: dbapi.Connection, size: int, undo: bool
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


UNRECORDED = {
    "a new column": ("", "ALTER TABLE a ADD y | UPDATE a SET y = F()"),
    "DDL afterwards": ("", "UPDATE a SET x = F() | CREATE INDEX i ON a(x)"),
    "a table from a query": ("", "CREATE TABLE c AS SELECT F() AS x"),
    "a default and a new name": (
        "",
        'CREATE TABLE n(x, y DEFAULT (F())) | INSERT INTO n(x) SELECT x FROM a | ALTER TABLE n RENAME TO "C"',
    ),
    "a trigger that is dropped": (
        "CREATE TRIGGER r AFTER UPDATE ON a BEGIN INSERT INTO b VALUES (F()); END",
        "UPDATE a SET x = 2 | DROP TRIGGER r",
    ),
    "a view": ("CREATE VIEW v AS SELECT F() AS x", "CREATE TABLE c AS SELECT x FROM v"),
    "a foreign key action": (
        "CREATE TABLE c(x REFERENCES a ON DELETE CASCADE) | INSERT INTO c VALUES (1)"
        " | CREATE TRIGGER r AFTER DELETE ON c BEGIN INSERT INTO b VALUES (F()); END",
        "DELETE FROM a | CREATE INDEX i ON a(x)",
    ),
    "large changes": ("UPDATE a SET x = zeroblob(9000000)", "UPDATE a SET x = F()"),
    "a savepoint and a megabyte": (
        "",
        "SAVEPOINT s | DELETE FROM a | ROLLBACK TO s | INSERT INTO b VALUES (zeroblob(1100000)), (F())",
    ),
}


@pytest.mark.parametrize("function", ["number()", "five()"])
@pytest.mark.parametrize("case", UNRECORDED)
def test_changes_that_cannot_be_recorded_are_committed_only_if_their_functions_repeat(
    trio: InProcessNodes, case: str, function: str
) -> None:
    node = trio.nodes[trio.follower()]

    def run(script: str) -> None:
        with closing(dbapi.connect(node.config, node=node)) as connection:
            connection.execute("PRAGMA foreign_keys = ON")
            for sql in ("BEGIN", *script.replace("F()", function).split("|"), "COMMIT"):
                connection.execute(sql)

    before, change = UNRECORDED[case]
    run("DROP VIEW IF EXISTS v | DROP TABLE IF EXISTS c | DROP TABLE IF EXISTS a | DROP TABLE IF EXISTS b")
    run("CREATE TABLE a(id INTEGER PRIMARY KEY, x) | CREATE TABLE b(x)")
    run(f"INSERT INTO a VALUES (1, CAST(x'ff' AS TEXT)) | {before}")
    version = trio.settle()["version"]
    if function == "five()":
        run(change)
    else:
        with pytest.raises(OperationalError, match="must give the same result each time"):
            run(change)
    assert trio.settle()["version"] == version + (function == "five()")
