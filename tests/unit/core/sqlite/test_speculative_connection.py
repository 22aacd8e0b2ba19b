"""The speculative connection: sees its own writes, leaves nothing behind, and never commits."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing

import apsw
import pytest

from django_raftsqlite.core.common.protocols import NEWEST
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.core.sqlite.errors import NodeFault, StatementError
from django_raftsqlite.core.sqlite.sql import judgement
from tests.support.deadlines import scaled

from .replay import REGISTRARS, Replica, statement, use_protocol

Make = Callable[..., Replica]


@pytest.fixture
def replica(make_replica: Make) -> Replica:
    return make_replica("CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE, b)", "INSERT INTO t(a) VALUES (1)")


@pytest.fixture
def speculative(replica: Replica) -> Iterator[SpeculativeConnection]:
    speculative = SpeculativeConnection(replica.path, REGISTRARS, durable=False)
    yield speculative
    speculative.close()


def test_it_sees_its_own_writes_and_nobody_else_does(replica: Replica, speculative: SpeculativeConnection) -> None:
    """Reads of an open transaction run where its writes are."""
    assert speculative.begin({}) == replica.machine.base
    result = speculative.execute(statement("INSERT INTO t(a) VALUES (2) RETURNING id"))
    assert (result.rows, result.rowcount, result.lastrowid) == ([(2,)], 1, 2)
    assert speculative.execute(statement("SELECT a FROM t ORDER BY a")).rows == [(1,), (2,)]
    assert replica.rows("SELECT a FROM t") == [(1,)]
    speculative.rollback()
    assert replica.rows("SELECT a FROM t") == [(1,)]


@pytest.mark.parametrize("checkpointed", [False, True])
def test_a_rollback_frees_the_disk_space_of_a_large_transaction(
    replica: Replica, speculative: SpeculativeConnection, checkpointed: bool
) -> None:
    """The Raft log needs that space next, if the transaction is committed. Earlier commits stay in the WAL."""
    wal = replica.machine.file.wal
    if checkpointed:
        wal.write_back()
    before = wal.size
    speculative.begin({})
    speculative.execute(statement("INSERT INTO t(b) VALUES (zeroblob(20000000))"))
    assert wal.size > before + 2_000_000
    speculative.rollback()
    assert wal.size <= before
    replica.done("INSERT INTO t(a) VALUES (2)")
    assert replica.rows("SELECT a FROM t ORDER BY a") == [(1,), (2,)]


def test_columns_are_told_for_no_rows_too(speculative: SpeculativeConnection) -> None:
    """cursor.description of an empty SELECT; none for a statement that returns nothing by nature."""
    speculative.begin({})
    result = speculative.execute(statement("SELECT id, a AS x FROM t WHERE 0"))
    assert result.rows == []
    assert [tuple(column) for column in result.columns or ()] == [("id", "INTEGER"), ("x", None)]
    assert speculative.execute(statement("SAVEPOINT s")).columns is None
    speculative.rollback()


@pytest.mark.parametrize("sql", ["COMMIT", "END", "BEGIN", "VACUUM", "ATTACH ':memory:' AS x"])
def test_it_never_commits(replica: Replica, speculative: SpeculativeConnection, sql: str) -> None:
    """Neither by a statement nor by SQLite's own commit."""
    speculative.begin({})
    speculative.execute(statement("INSERT INTO t(a) VALUES (2)"))
    with pytest.raises(StatementError):
        speculative.execute(statement(sql))
    with pytest.raises(apsw.ConstraintError):
        speculative._connection.execute("COMMIT")
    speculative.rollback()
    with pytest.raises(apsw.ConstraintError):
        speculative._connection.execute("INSERT INTO t(a) VALUES (3)")
    with pytest.raises(StatementError, match="no transaction is active"):
        speculative.execute(statement("INSERT INTO t(a) VALUES (3)"))
    assert replica.rows("SELECT a FROM t") == [(1,)]


def test_savepoints_are_sqlites(speculative: SpeculativeConnection) -> None:
    """ROLLBACK TO undoes what came after."""
    speculative.begin({})
    for sql in ("SAVEPOINT s", "INSERT INTO t(a) VALUES (2)", "ROLLBACK TO s", "RELEASE s"):
        speculative.execute(statement(sql))
    assert speculative.in_transaction
    assert speculative.execute(statement("SELECT count(*) FROM t")).rows == [(1,)]
    speculative.rollback()


def test_an_error_is_the_statements_and_the_transaction_goes_on(speculative: SpeculativeConnection) -> None:
    """StatementError, with SQLite's code and message."""
    speculative.begin({})
    speculative.execute(statement("INSERT INTO t(a) VALUES (2)"))
    with pytest.raises(StatementError) as caught:
        speculative.execute(statement("INSERT INTO t(a) VALUES (1)"))
    assert caught.value.code == apsw.SQLITE_CONSTRAINT_UNIQUE
    assert caught.value.message == "UNIQUE constraint failed: t.a"
    assert speculative.in_transaction
    assert speculative.execute(statement("SELECT count(*) FROM t")).rows == [(2,)]
    speculative.rollback()


def test_a_transaction_that_sqlite_ended_is_over(speculative: SpeculativeConnection) -> None:
    """OR ROLLBACK: the next statement must not run by itself."""
    speculative.begin({})
    with pytest.raises(StatementError):
        speculative.execute(statement("INSERT OR ROLLBACK INTO t(a) VALUES (1)"))
    assert not speculative.in_transaction
    with pytest.raises(StatementError, match="no transaction is active"):
        speculative.execute(statement("SELECT 1"))
    speculative.rollback()


def test_rows_that_a_failed_statement_kept_are_on_the_speculative_connection_and_in_total_changes(
    speculative: SpeculativeConnection,
) -> None:
    """The statement belongs to the net writes although it failed."""
    seen = statement("SELECT count(*) FROM t WHERE a = 5")
    counters = speculative._connection.counters
    speculative.begin({})
    with pytest.raises(StatementError):
        speculative.execute(statement("INSERT INTO t(a) VALUES (5) RETURNING CAST(x'ff' AS TEXT)"))
    assert (counters.total_changes(), speculative.execute(seen).rows) == (1, [(1,)])
    speculative.rollback()
    speculative.begin({})
    assert (counters.total_changes(), speculative.execute(seen).rows) == (0, [(0,)])
    speculative.rollback()


def test_open_deferred_keys_are_counted(make_replica: Make) -> None:
    """Zero exactly when COMMIT would pass; it follows ROLLBACK TO."""
    replica = make_replica(
        "CREATE TABLE p(id INTEGER PRIMARY KEY)", "CREATE TABLE c(p REFERENCES p DEFERRABLE INITIALLY DEFERRED)"
    )
    speculative = SpeculativeConnection(replica.path, REGISTRARS)
    speculative.begin({})
    speculative.execute(statement("SAVEPOINT s"))
    speculative.execute(statement("INSERT INTO c VALUES (1)"))
    assert speculative.deferred_violations() > 0
    speculative.execute(statement("ROLLBACK TO s"))
    assert speculative.deferred_violations() == 0
    speculative.close()


@pytest.mark.parametrize(
    "name", ["foreign_keys", "ignore_check_constraints", "recursive_triggers", "legacy_alter_table"]
)
def test_every_state_pragma_is_set_at_begin(speculative: SpeculativeConnection, name: str) -> None:
    """Also back to its default, and defer_foreign_keys within the transaction, where it is remembered."""
    default = {"foreign_keys": 1}.get(name, 0)
    for state, expected in (({name: 1 - default}, 1 - default), ({}, default)):
        speculative.begin(state)
        assert speculative.execute(statement(f"PRAGMA {name}")).rows == [(expected,)]
        speculative.rollback()
    for deferred in (1, 0):
        speculative.begin({"defer_foreign_keys": deferred})
        assert speculative.execute(statement("PRAGMA defer_foreign_keys")).rows == [(deferred,)]
        speculative.rollback()


def test_counters_start_anew(speculative: SpeculativeConnection) -> None:
    """What a statement can see of earlier transactions would differ between author and apply."""
    counters = speculative._connection.counters
    for _ in range(2):
        speculative.begin({})
        assert (counters.changes(), counters.total_changes(), counters.inserted()) == (0, 0, None)
        speculative.execute(statement("INSERT INTO t(id, a) VALUES (70, 8), (71, 9)"))
        assert (counters.changes(), counters.total_changes(), counters.inserted()) == (2, 2, 71)
        speculative.rollback()


@pytest.mark.parametrize("name", ["changes", "total_changes", "last_insert_rowid"])
def test_a_statement_reads_no_counter_that_was_not_sent_with_it(
    speculative: SpeculativeConnection, name: str
) -> None:
    speculative.begin({})
    with pytest.raises(StatementError, match="Run the statement again"):
        speculative.execute(statement(f"SELECT {name}()"))


def test_rolled_back_speculation_teaches_nobody_anything(
    replica: Replica, speculative: SpeculativeConnection
) -> None:
    """ANALYZE stays in the memory of the connection that ran it: not apply's, and not the next dry run's."""
    replica.done("CREATE TABLE s(a, b, c)", "CREATE INDEX ia ON s(a)", "CREATE INDEX ib ON s(b)")
    replica.done(
        "INSERT INTO s WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 2000)"
        " SELECT x % 2, x % 1000, x FROM n",
        "ANALYZE",
    )
    plan = "EXPLAIN QUERY PLAN SELECT * FROM s WHERE a = 1 AND b = 1"
    before = replica.rows(plan)
    speculative.begin({})
    for sql in ("UPDATE s SET a = c, b = 1", "ANALYZE"):
        speculative.execute(statement(sql))
    assert speculative.execute(statement(plan)).rows != before
    speculative.rollback()
    assert replica.rows(plan) == before
    speculative.begin({})
    assert speculative.execute(statement(plan)).rows == before
    speculative.rollback()


def test_a_table_can_be_dropped_after_speculation_read_it(
    replica: Replica, speculative: SpeculativeConnection
) -> None:
    """A half-read cursor of a rolled-back transaction must not lock the apply connection's tables."""
    speculative.begin({})
    cursor = speculative._connection.execute("SELECT a FROM t")
    cursor.fetchone()
    speculative.rollback()
    replica.done("DROP TABLE t")
    cursor.close(True)


def test_the_write_lock_in_other_hands_is_a_fault_to_be_retried(
    replica: Replica, speculative: SpeculativeConnection
) -> None:
    """The speculative connection waits for apply, not the other way round."""
    replica.machine._connection.execute("BEGIN IMMEDIATE")
    speculative._connection.set_busy_timeout(1)
    with pytest.raises(NodeFault) as caught:
        speculative.begin({})
    assert caught.value.retry
    assert not speculative.in_transaction
    replica.machine._connection.execute("ROLLBACK")
    speculative.begin({})
    speculative.rollback()


def test_an_interrupt_ends_a_long_statement(speculative: SpeculativeConnection) -> None:
    """A recalled lease must not hold apply."""
    speculative.begin({})
    endless = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) SELECT count(*) FROM c"
    failures: list[StatementError] = []
    started = threading.Event()

    def work() -> None:
        started.set()
        try:
            speculative.execute(statement(endless))
        except StatementError as error:
            failures.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    started.wait(10)
    deadline = time.monotonic() + scaled(30)
    while thread.is_alive() and time.monotonic() < deadline:
        # Again and again: an interrupt before the statement began is forgotten.
        speculative.interrupt()
        thread.join(0.01)
    assert failures[0].code == apsw.SQLITE_INTERRUPT
    speculative.rollback()
    speculative.begin({})
    assert speculative.execute(statement("SELECT 1")).rows == [(1,)]


def test_closing_twice_is_harmless(replica: Replica) -> None:
    """Also within a transaction, and interrupt() afterwards."""
    speculative = SpeculativeConnection(replica.path, REGISTRARS)
    speculative.begin({})
    speculative.close()
    speculative.close()
    speculative.interrupt()
    replica.done("INSERT INTO t(a) VALUES (2)")


@pytest.mark.parametrize(("between", "judged"), [("PRAGMA foreign_key_check", 1), ("CREATE INDEX i ON t(b)", 3)])
def test_only_a_change_of_the_schema_makes_it_judge_a_statement_again(
    replica: Replica, monkeypatch: pytest.MonkeyPatch, between: str, judged: int
) -> None:
    texts = []
    judge = judgement.judgement_of
    monkeypatch.setattr(
        judgement, "judgement_of", lambda on, sql, **more: texts.append(sql) or judge(on, sql, **more)
    )
    replica.apply(use_protocol(NEWEST))
    replica.done("CREATE TABLE counted(n)")  # from then on, the file says when its schema has changed
    write = "UPDATE t SET b = 1"
    with closing(SpeculativeConnection(replica.path, REGISTRARS, durable=False)) as speculative:
        for statements in ([write, between, write, "SAVEPOINT s", write], [write]):
            speculative.begin({})
            for sql in statements:
                speculative.execute(statement(sql))
            assert speculative.does_upkeep == (between in statements)
            speculative.rollback()
    assert texts.count(write) == judged
