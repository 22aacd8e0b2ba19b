"""`last_insert_rowid()`, `changes()` and `total_changes()` tell of this connection's earlier statements.

Each statement may run on another connection of SQLite's, and a transaction may be run again.
"""

from __future__ import annotations

import gc
import sqlite3
from contextlib import closing
from typing import Any

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import TransactionConflict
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
    "after a definition that failed": (
        "INSERT INTO parent VALUES (7, 'a'), (8, 'b')",
        "CREATE UNIQUE INDEX one ON parent(length(name))",
        ASK,
    ),
    "in a write that fires a trigger": (
        "CREATE TRIGGER tally AFTER INSERT ON parent BEGIN UPDATE pair SET n = n + 1; END",
        "INSERT INTO parent VALUES (1, 'a')",
        "INSERT INTO parent VALUES (2, 'b'), (3, 'bb'), (4, 'c' || changes())",
        "INSERT INTO parent VALUES (5, 'd' || changes())",
    ),
    "in a write's common table expression": (
        "INSERT INTO parent VALUES (7, 'a'), (8, 'b')",
        f"WITH latest AS ({ASK}) INSERT INTO child SELECT * FROM latest",
    ),
    "in views": (
        f"CREATE VIEW latest AS {ASK}",
        "CREATE VIEW outer_one AS SELECT * FROM latest",
        "INSERT INTO parent VALUES (7, 'a'), (8, 'b')",
        "SELECT * FROM outer_one",
        "BEGIN",
        "SELECT * FROM latest",
        "INSERT INTO parent VALUES (9, 'c')",
        "SELECT * FROM latest",
        "COMMIT",
    ),
    "in a view, before any row has changed": (
        f"CREATE VIEW latest AS {ASK}",
        "BEGIN IMMEDIATE",
        "DELETE FROM parent",
        "SELECT * FROM latest",
        "COMMIT",
    ),
    "in a temporary view": (
        f"CREATE TEMP VIEW latest AS {ASK}",
        "INSERT INTO parent VALUES (7, 'a'), (8, 'b')",
        "SELECT * FROM latest",
    ),
    "with ALL or DISTINCT": (
        "INSERT INTO parent VALUES (7, 'a'), (8, 'b')",
        "SELECT last_insert_rowid(DISTINCT)",
        "SELECT changes(ALL)",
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
    "after a failed write to a table of the connection's own": (
        "CREATE TEMP TABLE mine(x UNIQUE)",
        "INSERT INTO parent VALUES (7, 'a'), (8, 'b'), (9, 'c')",
        "INSERT INTO mine VALUES (1), (1)",
        ASK,
        "INSERT OR FAIL INTO mine VALUES (1), (2), (1)",
        ASK,
    ),
    "in a temporary trigger": (
        "CREATE TEMP TABLE mine(x)",
        "CREATE TEMP TRIGGER g BEFORE INSERT ON mine BEGIN INSERT INTO mine VALUES (last_insert_rowid()); END",
        "INSERT INTO parent VALUES (7, 'a')",
        "INSERT INTO mine VALUES (1)",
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


@pytest.mark.parametrize("count", ["changes()", "(SELECT * FROM latest)"])
def test_a_temporary_trigger_that_writes_cannot_use_changes(connection: dbapi.Connection, count: str) -> None:
    connection.executescript(f"""
        CREATE VIEW latest AS SELECT changes();
        CREATE TEMP TABLE mine(x);
        CREATE TEMP TABLE changes(x);
        CREATE TRIGGER g AFTER INSERT ON mine BEGIN INSERT INTO changes(x) VALUES ({count}); END;
        CREATE TRIGGER h BEFORE UPDATE ON changes BEGIN INSERT INTO changes(x) VALUES (last_insert_rowid()); END""")
    with pytest.raises(dbapi.NotSupportedError, match="temporary trigger that writes cannot use changes"):
        connection.execute("INSERT INTO mine VALUES (1)")
    connection.execute(f"INSERT INTO changes VALUES ({count})")
    connection.execute("UPDATE changes SET x = changes()")
    assert connection.execute("SELECT x FROM changes").fetchall() == [(1,), (1,)]


def test_a_new_table_does_not_tie_a_transaction_to_its_rowids(connection, node: DirectNode) -> None:
    for sql in (*SCHEMA, f"CREATE TRIGGER g AFTER INSERT ON pair BEGIN {KEEP}; END", "BEGIN", "CREATE TABLE new(x)"):
        connection.execute(sql)
    connection.execute("INSERT INTO parent(name) VALUES ('mine')")
    connection.execute("SELECT 1")
    node.foreign("INSERT INTO parent(name) VALUES ('foreign')")
    connection.execute("COMMIT")
    assert connection.execute("SELECT name FROM parent ORDER BY id").fetchall() == [("foreign",), ("mine",)]


@pytest.mark.parametrize("before", [[], ["BEGIN"], ["BEGIN", "INSERT INTO parent VALUES (9, 'c')"]])
def test_they_answer_in_a_view_that_another_process_has_created(connection, node: DirectNode, before) -> None:
    for sql in (*SCHEMA, "INSERT INTO parent VALUES (7, 'a'), (8, 'b')", *before):
        connection.execute(sql)
    node.foreign(f"CREATE VIEW latest AS {ASK}")
    assert connection.execute("SELECT * FROM latest").fetchall() == [(9, 1, 3) if before[1:] else (8, 2, 2)]


def test_a_view_does_not_show_the_counters_of_a_closed_connection(connect) -> None:
    with closing(connect()) as earlier:
        for sql in (*SCHEMA, f"CREATE VIEW latest AS {ASK}", "INSERT INTO parent VALUES (7, 'a')"):
            earlier.execute(sql)
        assert earlier.execute("SELECT * FROM latest").fetchall() == [(7, 1, 1)]
    assert connect().execute("SELECT * FROM latest").fetchall() == [(0, 0, 0)]


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_they_answer_after_an_unclosed_connection_was_collected(connect, node: DirectNode) -> None:
    cycle: list[Any] = [dbapi.connect(node.config, node=node)]
    cycle[0].execute("SELECT 1").fetchall()
    cycle.append(cycle)
    del cycle
    gc.collect()
    assert connect().execute(ASK).fetchall() == [(0, 0, 0)]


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
