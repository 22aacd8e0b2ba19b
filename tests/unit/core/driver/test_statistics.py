"""After ANALYZE, every connection plans with the new statistics: which rows a statement takes may depend on them."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from django_raftsqlite import dbapi
from tests.support.direct_node import DirectNode

JOBS = (
    "CREATE TABLE other(x)",
    "CREATE TABLE job(id INTEGER PRIMARY KEY, a INTEGER, b INTEGER, owner TEXT)",
    "CREATE INDEX job_a ON job(a)",
    "CREATE INDEX job_b ON job(b)",
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)"
    " INSERT INTO job SELECT i, i, i + 10000, NULL FROM n",
    "ANALYZE",
)
OTHER_DATA = "UPDATE job SET a = 10000 + id, b = 2000 - id"


@pytest.fixture
def connection(connect: Callable[..., dbapi.Connection]) -> dbapi.Connection:
    made = connect()
    for sql in JOBS:
        made.execute(sql)
    return made


def test_a_transaction_takes_the_row_that_it_is_told(connection: dbapi.Connection) -> None:
    def mine() -> list[tuple[int]]:
        return connection.execute("SELECT id FROM job WHERE owner = 'me'").fetchall()

    for sql in ("BEGIN", "UPDATE job SET owner = NULL WHERE id = 1", "COMMIT", OTHER_DATA, "ANALYZE", "BEGIN"):
        connection.execute(sql)
    connection.execute(
        "UPDATE job SET owner = 'me' WHERE id ="
        " (SELECT id FROM job WHERE a >= 1900 AND b >= 1900 AND owner IS NULL LIMIT 1)"
    )
    told = mine()
    connection.execute("COMMIT")
    assert mine() == told


def test_rows_without_an_order_come_as_before_when_a_transaction_is_run_again(
    connect: Callable[..., dbapi.Connection], connection: dbapi.Connection, node: DirectNode
) -> None:
    """In a dry run, and on a reader that was opened before the second ANALYZE and one opened since."""
    connection.execute("SELECT 1 FROM job").fetchone()
    for sql in (OTHER_DATA, "ANALYZE"):
        connection.execute(sql)
    for reader in (connection, connect()):
        reader.execute("BEGIN")
        reader.execute("SELECT id FROM job WHERE a >= 1990 AND b >= 1990").fetchall()
        node.foreign("INSERT INTO other VALUES (1)")
        reader.execute("UPDATE job SET owner = 'me' WHERE id = 1")
        reader.execute("COMMIT")
    assert node.notes["rebases"] == 2


def test_an_analyze_that_is_rolled_back_is_known_to_nobody(connection: dbapi.Connection) -> None:
    def plan() -> list[tuple[int]]:
        connection.execute("SELECT 1 FROM job LIMIT 1").fetchall()  # EXPLAIN does not look for a newer schema
        return connection.execute("EXPLAIN QUERY PLAN SELECT id FROM job WHERE a >= 1900 AND b >= 1900").fetchall()

    before = plan()
    for sql in ("BEGIN", OTHER_DATA, "ANALYZE"):
        connection.execute(sql)
    assert plan() != before
    connection.execute("ROLLBACK")
    assert plan() == before
