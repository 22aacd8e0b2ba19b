"""Writes outside of a transaction: plain ones go into the log at once, others after their author has tried them."""

from __future__ import annotations

import sqlite3
from dataclasses import replace
from typing import Any

import apsw
import pytest
from django.db.backends.sqlite3._functions import register as django_functions

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import (
    CommitOutcomeUnknown,
    DataError,
    IntegrityError,
    LeaseTimeout,
    NotSupportedError,
    OperationalError,
    TransactionConflict,
)
from django_raftsqlite.core.node.api import NodeConfig
from tests.support.direct_node import DirectNode

TABLES = """
CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE, b);
CREATE TABLE other(x);
INSERT INTO t(a) VALUES (1), (2);
"""


@pytest.fixture
def config(config: NodeConfig) -> NodeConfig:
    return replace(config, registrars=(django_functions,))


@pytest.fixture
def db(connection: dbapi.Connection) -> dbapi.Connection:
    connection.executescript(TABLES)
    return connection


def rows(connection: dbapi.Connection, sql: str) -> list[Any]:
    found: list[Any] = connection.execute(sql).fetchall()
    return found


def test_a_plain_write_is_not_tried(db: dbapi.Connection, node: DirectNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """It takes no lease, and names the schema for which it is plain."""
    monkeypatch.setattr(node, "begin", None)
    db.execute("INSERT INTO t(a) VALUES (3)")
    db.execute("UPDATE t SET b = upper(a)")
    db.execute("DELETE FROM t WHERE id = 1")
    assert [sent.base for sent in node.submitted[-3:]] == [None, None, None]
    assert {sent.definitions for sent in node.submitted[-3:]} == {2}


@pytest.mark.parametrize(
    ("sql", "error"),
    [
        ("INSERT INTO hooked VALUES (1)", OperationalError),
        ("UPDATE t SET b = REPEAT('ab', 1000000000000000)", DataError),
        ("UPDATE t SET b = 1 WHERE a REGEXP '('", OperationalError),
        ("INSERT INTO t(a) SELECT json('{')", OperationalError),
    ],
    ids=["a collation that nobody has", "a text beyond all limits", "half a pattern", "bad JSON"],
)
def test_what_fails_when_it_is_tried_fails_at_its_author_alone(
    db: dbapi.Connection, node: DirectNode, sql: str, error: type[Exception]
) -> None:
    """Nothing of it gets into the log, and the lease is free."""
    db.execute("CREATE TABLE hooked(a)")
    db.execute("CREATE TRIGGER r AFTER INSERT ON hooked BEGIN DELETE FROM t WHERE a = 'x' COLLATE german; END")
    before = len(node.submitted)
    with pytest.raises(error):
        db.execute(sql)
    assert len(node.submitted) == before
    assert not node.leased
    assert not db.in_transaction
    db.execute("INSERT INTO other VALUES (1)")


def test_one_that_was_tried_answers_as_any_other(db: dbapi.Connection, node: DirectNode) -> None:
    """Rows with their columns, rowcount, lastrowid; others see it at once."""
    cursor = db.execute("INSERT INTO t(a) SELECT a + 10 FROM t RETURNING id, a")
    assert node.submitted[-1].base is not None
    assert [column[0] for column in cursor.description] == ["id", "a"]
    assert cursor.fetchall() == [(3, 11), (4, 12)]
    assert db.execute("INSERT INTO t(a) SELECT 99").lastrowid == 5
    assert db.execute("DELETE FROM t WHERE id IN (SELECT id FROM t WHERE a > 10)").rowcount == 3
    assert rows(db, "SELECT a FROM t") == [(1,), (2,)]
    assert not node.leased


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT OR ABORT INTO t(a) SELECT x FROM source",
        "INSERT OR ROLLBACK INTO t(a) SELECT x FROM source",
        "INSERT OR IGNORE INTO t(a) SELECT x FROM source",
        "INSERT OR REPLACE INTO t(a) SELECT x FROM source",
        "INSERT INTO t(a) SELECT x FROM source",
        "INSERT INTO failing SELECT x FROM source",
        "INSERT INTO t(id) SELECT 'x'",
        "INSERT INTO child SELECT 99",
        "INSERT INTO late SELECT 99",
    ],
)
def test_an_error_keeps_what_it_keeps_on_sqlite3(db: dbapi.Connection, sql: str) -> None:
    script = """
        CREATE TABLE source(x); INSERT INTO source VALUES (8), (9), (1), (7);
        CREATE TABLE failing(x);
        CREATE TRIGGER r AFTER INSERT ON failing WHEN new.x = 1 BEGIN SELECT RAISE(ABORT, 'no'); END;
        CREATE TABLE child(t REFERENCES t(id));
        CREATE TABLE late(t REFERENCES t(id) DEFERRABLE INITIALLY DEFERRED);
    """
    db.executescript(script)
    plain = sqlite3.connect(":memory:", isolation_level=None)
    plain.executescript(f"PRAGMA foreign_keys = 1; {TABLES} {script}")
    outcomes = []
    for connection in (db, plain):
        try:
            outcomes.append(connection.execute(sql).rowcount)
        except (apsw.Error, dbapi.Error, sqlite3.Error) as error:
            outcomes.append((type(error).__name__, str(error)))
    assert outcomes[0] == outcomes[1]
    for table in ("t", "failing", "child", "late"):
        assert rows(db, f"SELECT * FROM {table}") == plain.execute(f"SELECT * FROM {table}").fetchall()
    plain.close()


def test_a_view_may_be_written_where_triggers_say_what_that_means(db: dbapi.Connection) -> None:
    """Outside of a transaction and within one; without such a trigger it is the error that SQLite has for it."""
    db.executescript(
        """
        CREATE VIEW v AS SELECT id, a FROM t;
        CREATE TRIGGER i INSTEAD OF INSERT ON v BEGIN INSERT INTO t(a) VALUES (new.a * 10); END;
        CREATE TRIGGER u INSTEAD OF UPDATE ON v BEGIN UPDATE t SET a = new.a WHERE id = old.id; END;
        """
    )
    assert db.execute("INSERT INTO v(a) VALUES (:a) RETURNING a", {"a": 3}).fetchall() == [(3,)]
    db.execute("UPDATE v SET a = a + 1 WHERE a > 1")
    db.execute("BEGIN")
    db.execute("INSERT INTO v(a) VALUES (?)", (4,))
    db.execute("COMMIT")
    assert rows(db, "SELECT a FROM t") == [(1,), (3,), (31,), (40,)]
    with pytest.raises(OperationalError, match="cannot modify v because it is a view"):
        db.execute("DELETE FROM v")
    with pytest.raises(NotSupportedError, match="dbstat"):
        db.execute("INSERT INTO v(a) SELECT pageno FROM dbstat")


def test_a_trigger_is_dropped_like_any_table(db: dbapi.Connection) -> None:
    db.execute("CREATE TRIGGER r AFTER INSERT ON t BEGIN SELECT RAISE(ABORT, 'no'); END")
    db.execute("DROP TRIGGER IF EXISTS q")
    db.execute("DROP TRIGGER r")
    db.execute("INSERT INTO t(a) VALUES (3)")
    with pytest.raises(OperationalError, match="no such trigger: r"):
        db.execute("DROP TRIGGER r")


def test_a_write_is_looked_at_again_when_the_schema_has_changed(db: dbapi.Connection, node: DirectNode) -> None:
    """It was plain when it was sent, and is not any more when it is applied: its author tries it then."""
    db.execute("INSERT INTO t(a) VALUES (3)")
    node.foreign("CREATE TRIGGER r AFTER INSERT ON t BEGIN DELETE FROM other WHERE x = 'x' COLLATE german; END")
    with pytest.raises(OperationalError, match="no such collation sequence: german"):
        db.execute("INSERT INTO t(a) VALUES (4)")
    node.foreign("DROP TRIGGER r")
    db.execute("INSERT INTO t(a) VALUES (5)")
    assert rows(db, "SELECT a FROM t") == [(1,), (2,), (3,), (5,)]


def test_autocommit_never_raises_a_conflict(db: dbapi.Connection, node: DirectNode) -> None:
    """The outcome is known, nothing was told to anybody: it is run again, at the end with "database is locked"."""
    node.fail_next = TransactionConflict("lost its place")
    db.execute("INSERT INTO t(a) SELECT 3")
    assert rows(db, "SELECT count(*) FROM t") == [(3,)]
    db.timeout = 0.0
    node.fail_next = TransactionConflict("lost its place")
    with pytest.raises(LeaseTimeout, match="lost its place"):
        db.execute("INSERT INTO t(a) SELECT 4")


def test_an_unknown_outcome_is_not_tried_again(db: dbapi.Connection, node: DirectNode) -> None:
    """It may have been committed."""
    node.fail_next = CommitOutcomeUnknown("no answer")
    with pytest.raises(CommitOutcomeUnknown):
        db.execute("INSERT INTO t(a) SELECT 3")
    assert not db.in_transaction
    assert rows(db, "SELECT count(*) FROM t") == [(2,)]


def test_state_pragmas_hold_for_what_is_tried(db: dbapi.Connection) -> None:
    """Those of the connection, and defer_foreign_keys for the one statement."""
    db.execute("CREATE TABLE child(t REFERENCES t(id))")
    db.execute("PRAGMA foreign_keys = 0")
    db.execute("INSERT INTO child SELECT 99")
    db.execute("PRAGMA foreign_keys = 1")
    db.execute("PRAGMA defer_foreign_keys = 1")
    with pytest.raises(IntegrityError, match="FOREIGN KEY"):
        db.execute("INSERT INTO child SELECT 98")
    assert rows(db, "PRAGMA defer_foreign_keys") == [(0,)]
    assert rows(db, "SELECT t FROM child") == [(99,)]
