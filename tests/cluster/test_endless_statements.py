"""Statements that would never end: their author is told so, and the others write on."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.db.backends.sqlite3._functions import register

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import OperationalError, TransactionConflict
from django_raftsqlite.core.sqlite.determinism import functions
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write

FOR_EVER = "(WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n)"


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[InProcessNodes]:
    with cluster(
        tmp_path, 3, registrars=(register,), timeout=1.0, apply_timeout=1.0, election_timeout=1.0, durable=False
    ) as made:
        made.leader()
        write(made.nodes[0], "CREATE TABLE t (x)")
        write(made.nodes[0], "INSERT INTO t VALUES (1)")
        made.quiet()
        yield made


def connect(trio: InProcessNodes, number: int) -> dbapi.Connection:
    return dbapi.connect(trio.configs[number], node=trio.nodes[number])


def test_an_endless_write_in_autocommit_is_nobody_elses(trio: InProcessNodes) -> None:
    """Also where nobody waits: it is interrupted before it gets into the log, and the message names the setting."""
    with connect(trio, trio.follower()) as connection:
        connection.execute("UPDATE t SET x = 1")  # the cluster knows this process now
        before = trio.settle()["digest"]
        with pytest.raises(OperationalError, match=r'OPTIONS\["timeout"\]'):
            connection.execute(f"UPDATE t SET x = {FOR_EVER}")
        assert not connection.in_transaction
        assert trio.settle()["digest"] == before
        connection.execute("UPDATE t SET x = 2")
    for node in trio.nodes:
        eventually(lambda node=node: read(node, "SELECT x FROM t") == [(2,)], "every node has the next write")


def test_an_endless_statement_in_a_transaction_ends_when_others_want_to_write(trio: InProcessNodes) -> None:
    """Its transaction is lost as a whole: nothing that follows in the same block is committed by itself."""
    author, other = trio.follower(), trio.leader()
    raised: list[Exception] = []
    running = threading.Event()

    def run() -> None:
        with connect(trio, author) as connection:
            connection.execute("BEGIN")
            connection.execute("UPDATE t SET x = 3")
            running.set()
            for sql in (f"SELECT {FOR_EVER}", "UPDATE t SET x = 4"):
                try:
                    connection.execute(sql)
                except Exception as error:
                    raised.append(error)
            connection.rollback()

    thread = threading.Thread(target=run)
    thread.start()
    assert running.wait(20)
    eventually(lambda: write_in_time(trio, other), "others write")
    thread.join(20)
    assert [type(error) for error in raised] == [OperationalError, TransactionConflict]
    assert "while other writers were waiting" in str(raised[0])
    assert read(trio.nodes[other], "SELECT x FROM t") == [(1,), (9,)]


@pytest.mark.slow
def test_a_pattern_without_an_end_keeps_no_node_from_its_cluster(
    trio: InProcessNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a read, and in a write: a search by Python's `re` would hold the interpreter lock, and with it the node."""
    monkeypatch.setattr(functions, "TIMEOUT_SECONDS", 0.5)
    with connect(trio, trio.leader()) as connection:
        for sql in ("SELECT ? REGEXP '(a+)+$'", "INSERT INTO t VALUES (? REGEXP '(a+)+$')"):
            with pytest.raises(OperationalError, match="a regular expression took more than"):
                connection.execute(sql, ("a" * 60 + "b",)).fetchall()
    write(trio.nodes[trio.follower()], "INSERT INTO t VALUES (2)")


def test_an_uninterruptible_call_affects_only_its_own_node(tmp_path: Path) -> None:
    """SQLite stops between two steps, not within a function. The others have the write lease meanwhile."""
    called, goes_on = threading.Event(), threading.Event()
    raised: list[Exception] = []

    def hold() -> int:
        called.set()
        return int(goes_on.wait(60))

    def own(registry: functions.FunctionRegistry) -> None:
        registry.create_function("hold", 0, hold)

    with cluster(tmp_path, 3, registrars=(own,), election_timeout=1.0, durable=False) as trio:
        write(trio.nodes[0], "CREATE TABLE t (x)")
        trio.quiet()
        author, other = trio.leader(), trio.follower()

        def run() -> None:
            with dbapi.connect(trio.configs[author], node=trio.nodes[author], timeout=0.5) as connection:
                try:
                    connection.execute("INSERT INTO t VALUES (hold())")
                except Exception as error:
                    raised.append(error)

        thread = threading.Thread(target=run)
        thread.start()
        try:
            assert called.wait(20)
            write(trio.nodes[other], "INSERT INTO t VALUES (2)", timeout=20)
            with connect(trio, author) as connection, pytest.raises(OperationalError):
                connection.timeout = 0.2
                connection.execute("INSERT INTO t SELECT 3")
            assert not raised
        finally:
            goes_on.set()
            thread.join(20)
        assert [type(error) for error in raised] == [OperationalError]
        trio.settle()
        assert read(trio.nodes[author], "SELECT x FROM t") == [(2,)]


def write_in_time(trio: InProcessNodes, number: int) -> bool:
    try:
        write(trio.nodes[number], "INSERT INTO t VALUES (9)", timeout=0.5)
    except OperationalError:
        return False
    return True
