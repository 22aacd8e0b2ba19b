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


@pytest.mark.parametrize("is_new", [False, True])
@pytest.mark.parametrize(
    "sql",
    [
        "PRAGMA foreign_key_check",
        "/* why */ pragma foreign_key_check(t)",
        "PRAGMA foreign_key_list(t)",
        "SELECT * FROM pragma_foreign_key_list('t')",
    ],
)
def test_a_pragma_describes_the_current_schema(connect, sql, is_new) -> None:
    mine, other = connect(), connect()
    other.execute("PRAGMA foreign_keys = OFF")
    other.execute("CREATE TABLE t (a PRIMARY KEY)")
    mine.execute("SELECT * FROM t").fetchall()
    other.execute("ALTER TABLE t ADD b REFERENCES t")
    other.execute("INSERT INTO t VALUES (1, 77)")
    if is_new:
        mine.close()
        mine = connect()
    assert len(mine.execute(sql).fetchall()) == 1


def test_a_new_connection_does_not_inherit_an_old_schema(connect) -> None:
    former, other = connect(), connect()
    other.execute("CREATE TABLE t (a)")
    former.execute("SELECT * FROM t").fetchall()
    former.close()
    other.execute("ALTER TABLE t ADD b")
    other.execute("INSERT INTO t VALUES (1, 2)")
    assert connect().execute("SELECT * FROM t ORDER BY 2").fetchall() == [(1, 2)]


@pytest.mark.parametrize("sql", ["INSERT INTO new VALUES (1)", "INSERT INTO new VALUES (2)"])
def test_a_write_beside_a_half_read_select_finds_a_newer_table(connect, sql) -> None:
    mine, other = connect(), connect()
    other.execute("CREATE TABLE t (a)")
    other.execute("INSERT INTO t SELECT value FROM json_each(?)", [str([*range(1000)])])
    rows = mine.execute("SELECT * FROM t")
    other.execute("CREATE TABLE new (a)")
    other.execute("INSERT INTO new VALUES (1)")
    mine.execute(sql)
    assert other.execute("SELECT count(*) FROM new").fetchall() == [(2,)]
    assert len(rows.fetchall()) == 1000
