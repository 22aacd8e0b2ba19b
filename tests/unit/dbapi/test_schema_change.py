"""A statement that was prepared before the schema changed is checked and described as it is now."""

from __future__ import annotations

import datetime
from collections.abc import Callable

import pytest

from django_raftsqlite import dbapi


def test_columns_are_those_of_the_schema_that_the_rows_came_from(connect: Callable[..., dbapi.Connection]) -> None:
    """Names, number and declared types, also of the first execution after the change."""
    connection = connect()
    connection.execute("CREATE TABLE t (a date)")
    connection.execute("INSERT INTO t VALUES ('2020-01-02')")
    cursor = connection.execute("SELECT * FROM t")
    assert [column[0] for column in cursor.description] == ["a"]
    assert cursor.fetchall() == [(datetime.date(2020, 1, 2),)]
    connection.execute("DROP TABLE t")
    connection.execute("CREATE TABLE t (b text, c bool)")
    connection.execute("INSERT INTO t VALUES ('2020-01-02', 1)")
    cursor = connection.execute("SELECT * FROM t")
    assert [column[0] for column in cursor.description] == ["b", "c"]
    assert cursor.fetchall() == [("2020-01-02", True)]


@pytest.mark.parametrize("locked", [False, True])
@pytest.mark.parametrize("where", ["1", "0"])
@pytest.mark.parametrize(
    "sql", ["SELECT * FROM t WHERE {}", "SELECT a FROM t WHERE {}; -- why", "UPDATE t SET a = a WHERE {} RETURNING *"]
)
def test_so_are_those_of_writes_of_transactions_and_of_empty_results(
    connect: Callable[..., dbapi.Connection], sql: str, where: str, locked: bool
) -> None:
    connection = connect()
    for columns, value in ((["a date"], datetime.date(2020, 1, 2)), (["a text", "b"], "2020-01-02")):
        connection.execute(f"CREATE TABLE t ({', '.join(columns)})")
        connection.execute("INSERT INTO t(a) VALUES ('2020-01-02')")
        if locked:
            connection.execute("BEGIN IMMEDIATE")
        cursor = connection.execute(sql.format(where))
        assert len(cursor.description) == (len(columns) if "*" in sql else 1)
        assert [row[0] for row in cursor] == [value] * int(where)
        connection.commit()
        connection.execute("DROP TABLE t")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (["CREATE INDEX i ON t(a)"], "DROP INDEX i"),
        (["CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT 1; END"], "DROP TRIGGER g"),
        (["ALTER TABLE t ADD c"], "ALTER TABLE t DROP c"),
        (["ALTER TABLE t RENAME a TO c"], "ALTER TABLE t RENAME c TO a"),
        (["INSERT INTO t VALUES (1, 2)", "ALTER TABLE t DROP b"], "ALTER TABLE t ADD b"),
    ],
)
def test_a_write_that_another_connection_has_run_is_checked_against_the_new_schema(connect, before, after) -> None:
    mine, other = connect(), connect()
    for sql in ["CREATE TABLE t (a, b)", *before]:
        other.execute(sql)
    mine.execute("SELECT * FROM t").fetchall()
    other.execute(after)
    other.execute("DELETE FROM t")
    mine.execute(before[0])
    other.execute("DROP TABLE t")
    with pytest.raises(dbapi.OperationalError, match="no such table"):
        mine.execute(before[0])
