"""`last_insert_rowid()`, `changes()` and `total_changes()` tell of this connection's earlier statements.

Each statement may run on another connection of SQLite's, and a transaction may be run again.
"""

from __future__ import annotations

import sqlite3
from typing import Any

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.exceptions import TransactionConflict
from tests.support.direct_node import DirectNode

SCHEMA = (
    "CREATE TABLE parent(id INTEGER PRIMARY KEY, name TEXT UNIQUE)",
    "CREATE TABLE child(parent, changes, total)",
    "CREATE TABLE pair(name TEXT PRIMARY KEY, n) WITHOUT ROWID",
)
ASK = "SELECT last_insert_rowid(), changes(), total_changes()"
KEEP = "INSERT INTO child VALUES (last_insert_rowid(), changes(), total_changes())"
PROGRAMS = {
    "in autocommit": (
        "INSERT INTO parent VALUES (7, 'a')",
        ASK,
        KEEP,
        ASK,
        "UPDATE child SET changes = 5",
        ASK,
        KEEP,
    ),
    "an update or else an insert": (
        "INSERT INTO parent VALUES (7, 'a')",
        "UPDATE parent SET name = 'b' WHERE name = 'a'",
        "INSERT INTO parent(name) SELECT 'a' WHERE changes() = 0",
        "UPDATE parent SET name = 'c' WHERE name = 'a'",
        "INSERT INTO parent(name) SELECT 'a' WHERE changes() = 0",
    ),
    "across the borders of transactions": (
        "INSERT INTO parent VALUES (7, 'a')",
        "BEGIN",
        ASK,
        KEEP,
        KEEP,
        "COMMIT",
        ASK,
        "BEGIN",
        "INSERT INTO parent VALUES (9, 'b')",
        "ROLLBACK",
        ASK,
        KEEP,
    ),
    "after what was undone": (
        "BEGIN",
        "INSERT INTO parent VALUES (7, 'a')",
        "SAVEPOINT s",
        "INSERT INTO parent VALUES (9, 'b'), (10, 'c')",
        "ROLLBACK TO s",
        ASK,
        KEEP,
        "RELEASE s",
        KEEP,
        "COMMIT",
        ASK,
    ),
    "after what inserted no row": (
        "INSERT INTO parent VALUES (7, 'a')",
        "INSERT INTO pair VALUES ('a', 1)",
        ASK,
        "INSERT INTO parent VALUES (9, 'a') ON CONFLICT(name) DO UPDATE SET name = 'b'",
        KEEP,
        "INSERT OR IGNORE INTO parent VALUES (7, 'a')",
        KEEP,
        "INSERT INTO parent VALUES (0, 'zero')",
        ASK,
        "INSERT INTO parent VALUES (0, 'again')",
        ASK,
    ),
    "in a trigger and in a column's default": (
        "INSERT INTO parent VALUES (7, 'a'), (8, 'b')",
        "CREATE TABLE asks(x, rowid_before DEFAULT (last_insert_rowid()), changes_before DEFAULT (changes()))",
        "INSERT INTO asks(x) VALUES (1)",
        "INSERT INTO asks(x) VALUES (2), (3)",
        "CREATE TRIGGER t AFTER INSERT ON parent BEGIN"
        " INSERT INTO child VALUES (last_insert_rowid(), changes(), new.id); END",
        "CREATE TRIGGER u AFTER UPDATE ON parent BEGIN INSERT INTO child(parent) VALUES (last_insert_rowid()); END",
        "INSERT INTO parent VALUES (20, 'c')",
        "UPDATE parent SET name = 'd' WHERE id = 7",
        "SELECT last_insert_rowid(), changes()",
        "BEGIN",
        "UPDATE parent SET name = 'e' WHERE id = 7",
        "INSERT INTO asks(x) VALUES (4)",
        "COMMIT",
        "SELECT * FROM asks",
        "DROP TABLE asks",
    ),
    "on a table of the connection's own": (
        "INSERT INTO parent VALUES (7, 'a')",
        "CREATE TEMP TABLE mine(x)",
        "INSERT INTO mine VALUES (1), (2)",
        ASK,
        KEEP,
        "INSERT INTO mine VALUES (last_insert_rowid())",
        "SELECT * FROM mine",
    ),
}


def answers(connection: Any, program: tuple[str, ...]) -> list[Any]:
    found: list[Any] = []
    for sql in (*SCHEMA, *program, *(f"SELECT * FROM {table}" for table in ("parent", "child", "pair"))):
        try:
            found.append((sql, connection.execute(sql).fetchall()))
        except Exception as error:
            found.append((sql, type(error).__name__))
    return found


@pytest.mark.parametrize("name", PROGRAMS)
def test_they_answer_as_on_sqlite3(connection: dbapi.Connection, name: str) -> None:
    theirs = sqlite3.connect(":memory:", isolation_level=None)
    try:
        assert answers(connection, PROGRAMS[name]) == answers(theirs, PROGRAMS[name])
    finally:
        theirs.close()


@pytest.mark.parametrize("call", ["last_insert_rowid()", "Changes ( )", "total_changes()"])
@pytest.mark.parametrize("create", ["CREATE VIEW", "create temp view", "CREATE TEMPORARY VIEW IF NOT EXISTS"])
def test_a_view_may_not_hide_them(connection: dbapi.Connection, create: str, call: str) -> None:
    with pytest.raises(dbapi.NotSupportedError, match="Call it in the query"):
        connection.execute(f"{create} latest AS SELECT {call}")


def test_what_only_resembles_such_a_view_is_accepted(connection: dbapi.Connection) -> None:
    connection.execute("CREATE TABLE view(name varchar(9), earlier DEFAULT (changes()))")
    connection.execute("CREATE TRIGGER view AFTER DELETE ON view BEGIN SELECT changes(); END")
    connection.execute("CREATE VIEW changes(name) AS SELECT 'changes()' FROM view")
    connection.execute("INSERT INTO view(name) VALUES ('a')")
    assert connection.execute("SELECT * FROM changes").fetchall() == [("changes()",)]


class TestATransactionThatIsRunAgain:
    """Another one has inserted a parent meanwhile, so that ours gets another rowid."""

    @pytest.fixture
    def connection(self, connection: dbapi.Connection) -> dbapi.Connection:
        for sql in (*SCHEMA, "BEGIN"):
            connection.execute(sql)
        return connection

    def parents(self, connection: dbapi.Connection) -> list[Any]:
        return connection.execute("SELECT name FROM child JOIN parent ON id = parent").fetchall()

    def test_does_not_go_on_with_a_rowid_that_is_anothers(
        self, connection: dbapi.Connection, node: DirectNode
    ) -> None:
        rowid = connection.execute("INSERT INTO parent(name) VALUES ('mine')").lastrowid
        node.foreign("INSERT INTO parent(name) VALUES ('foreign')")
        with pytest.raises(TransactionConflict, match="INSERT INTO parent"):
            connection.execute("INSERT INTO child VALUES (?, 0, 0)", (rowid,))

    def test_does_not_go_on_where_a_statement_asked_for_it(
        self, connection: dbapi.Connection, node: DirectNode
    ) -> None:
        connection.execute("INSERT INTO parent(name) VALUES ('mine')")
        connection.execute(KEEP)
        node.foreign("INSERT INTO parent(name) VALUES ('foreign')")
        with pytest.raises(TransactionConflict, match="INSERT INTO parent"):
            connection.execute("SELECT 1")

    def test_goes_on_where_nobody_has_looked(self, connection: dbapi.Connection, node: DirectNode) -> None:
        """Who looks afterwards is told the rowid that the row has now."""
        cursor = connection.execute("INSERT INTO parent(name) VALUES ('mine')")
        node.foreign("INSERT INTO parent(name) VALUES ('foreign')")
        connection.execute("SELECT 1")
        connection.execute(KEEP)
        connection.execute("INSERT INTO child VALUES (?, 0, 0)", (cursor.lastrowid,))
        connection.execute("COMMIT")
        assert self.parents(connection) == [("mine",), ("mine",)]
