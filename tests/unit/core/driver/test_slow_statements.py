"""The log of slow statements."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.driver import slow
from django_raftsqlite.core.driver.literals import MAX_PARAMETERS
from tests.support.direct_node import DirectNode

SECRET = "nobody may read this in a log"


class Watch:
    """A clock that stands still but for what a test does, and the lines of the log."""

    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        self.now = 100.0
        self._caplog = caplog

    def monotonic(self) -> float:
        return self.now

    def passes(self, seconds: float) -> None:
        self.now += seconds

    def lines(self) -> list[str]:
        """What was said since the last call."""
        said = [record.getMessage() for record in self._caplog.records if record.name == slow.logger.name]
        self._caplog.clear()
        return said


@pytest.fixture
def watch(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> Watch:
    clock = Watch(caplog)
    monkeypatch.setattr(slow, "monotonic", clock.monotonic)
    return clock


@pytest.fixture
def connection(connect: Callable[..., dbapi.Connection], watch: Watch) -> dbapi.Connection:
    made = connect(slow_statement=1.0)
    made.create_function("nap", 1, watch.passes)
    made.execute("CREATE TABLE t (a)")
    return made


def delay(monkeypatch: pytest.MonkeyPatch, target: object, method: str, watch: Watch, seconds: float) -> None:
    """Have a method take so long."""
    original = getattr(target, method)

    def delayed(*arguments: Any, **options: Any) -> Any:
        watch.passes(seconds)
        return original(*arguments, **options)

    monkeypatch.setattr(target, method, delayed)


def test_only_what_takes_longer_is_logged_and_without_its_parameters(
    connection: dbapi.Connection, watch: Watch, caplog: pytest.LogCaptureFixture
) -> None:
    connection.execute("SELECT nap(?), ?", (0.9, SECRET)).fetchall()
    assert watch.lines() == []
    connection.execute("SELECT nap(?),\n  ?", (1.5, SECRET)).fetchall()
    assert watch.lines() == ["1.50 s: SELECT nap(?), ?"]
    caplog.set_level(logging.DEBUG, slow.logger.name)
    connection.execute("SELECT nap(?), ?", (1.5, SECRET)).fetchall()
    assert watch.lines()[1] == f"with the parameters (1.5, {SECRET!r})"


def test_values_that_become_part_of_a_long_statement_are_not_logged(
    connection: dbapi.Connection, watch: Watch
) -> None:
    many = [SECRET] * (MAX_PARAMETERS + 1)
    connection.execute(f"SELECT nap(2) WHERE 'a' NOT IN ({', '.join('?' * len(many))})", many).fetchall()
    (line,) = watch.lines()
    assert line.startswith("2.00 s: SELECT nap(2) WHERE 'a' NOT IN (?, ?")
    assert len(line) < 1100


def test_it_says_what_a_statement_waited_for(
    connection: dbapi.Connection, node: DirectNode, watch: Watch, monkeypatch: pytest.MonkeyPatch
) -> None:
    delay(monkeypatch, node, "submit", watch, 1.5)
    connection.execute("INSERT INTO t VALUES (1)")
    assert watch.lines() == ["1.50 s (1.50 s replicating): INSERT INTO t VALUES (1)"]
    delay(monkeypatch, node, "begin", watch, 3.0)
    connection.execute("BEGIN")
    connection.execute("INSERT INTO t VALUES (2)")
    assert watch.lines() == ["3.00 s (3.00 s waiting for the write lock): INSERT INTO t VALUES (2)"]
    transaction = connection._executor.transaction
    assert transaction is not None
    delay(monkeypatch, transaction.session._target, "commit", watch, 2.0)  # type: ignore[union-attr]
    connection.commit()
    assert watch.lines() == ["2.00 s (2.00 s replicating): COMMIT"]


def test_it_says_what_a_read_committed_transaction_waited_for(connection, node, watch, monkeypatch) -> None:
    connection.execute("CREATE TABLE u (id INTEGER PRIMARY KEY)")
    delay(monkeypatch, node, "lock_rows", watch, 3.0)
    delay(monkeypatch, node, "commit_write_set", watch, 2.0)
    connection.read_committed = True
    connection.execute("BEGIN")
    connection.execute("INSERT INTO u VALUES (1)")
    connection.commit()
    assert watch.lines() == [
        "3.00 s (3.00 s waiting for a row lock): INSERT INTO u VALUES (1)",
        "2.00 s (2.00 s replicating): COMMIT",
    ]


def test_rows_that_are_fetched_later_count_and_what_the_application_does_meanwhile_does_not(
    connection: dbapi.Connection, watch: Watch
) -> None:
    sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) SELECT nap(0.01) FROM n"
    for _row in connection.execute(sql):
        watch.passes(1)
    assert watch.lines() == [f"10.00 s: {sql}"]
    cursor = connection.execute(sql)
    watch.passes(100)
    assert watch.lines() == []
    cursor.close()
    assert watch.lines() == [f"2.56 s: {sql}"]
