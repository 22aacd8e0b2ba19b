"""SELECT ... FOR UPDATE SKIP LOCKED, by which workers take jobs: a poll costs nothing, and nobody is in conflict."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.driver.freshness import Freshness
from django_raftsqlite.core.exceptions import LeaseTimeout, OperationalError, TransactionConflict, Unavailable
from django_raftsqlite.core.sqlite.entry import Statement
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE_SKIP_LOCKED
from tests.support.direct_node import DirectNode, DirectSession

Connect = Callable[..., dbapi.Connection]

NEXT = f"SELECT id FROM job WHERE state = 'new' ORDER BY id LIMIT 1 {FOR_UPDATE_SKIP_LOCKED}"
TAKE = "UPDATE job SET state = 'taken' WHERE id = ?"


@pytest.fixture
def db(connection: dbapi.Connection) -> dbapi.Connection:
    connection.executescript(
        """
        CREATE TABLE job(id integer PRIMARY KEY, state text DEFAULT 'new');
        CREATE TABLE note(text);
        """
    )
    return connection


def rows(connection: dbapi.Connection, sql: str, parameters: Any = ()) -> list[Any]:
    found: list[Any] = connection.execute(sql, parameters).fetchall()
    return found


def meanwhile(monkeypatch: pytest.MonkeyPatch, node: DirectNode, *statements: str) -> None:
    """Have others commit these while the next transaction waits for the write lock."""
    begin = node.begin

    def wait(*arguments: Any, **options: Any) -> DirectSession:
        monkeypatch.setattr(node, "begin", begin)
        for sql in statements:
            node.foreign(sql)
        return begin(*arguments, **options)

    monkeypatch.setattr(node, "begin", wait)


@pytest.mark.parametrize("mode", ["", "IMMEDIATE", "EXCLUSIVE"])
def test_a_poll_that_finds_nothing_takes_no_lease_and_writes_nothing(
    db: dbapi.Connection, node: DirectNode, mode: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Also where the worker asked for an exclusive transaction, as django-tasks-db does."""
    monkeypatch.setattr(node, "await_current", lambda **_: None)  # as under a read lease
    before = len(node.submitted)
    node.fail_next = AssertionError("the node was asked")
    for _ in range(3):
        db.execute(f"BEGIN {mode}")
        db.execute("SAVEPOINT a")
        cursor = db.execute(NEXT)
        assert [column[0] for column in cursor.description or ()] == ["id"]
        assert cursor.fetchall() == []
        db.execute("RELEASE a")
        db.execute("COMMIT")
    node.fail_next = None
    assert len(node.submitted) == before


def test_rows_that_are_found_are_locked(db: dbapi.Connection, node: DirectNode, connect: Connect) -> None:
    db.execute("INSERT INTO job(id) VALUES (1), (2)")
    db.execute("BEGIN")
    assert rows(db, NEXT) == [(1,)]
    assert node.leased
    db.execute(TAKE, (1,))
    db.execute("COMMIT")
    assert rows(connect(), "SELECT id FROM job WHERE state = 'new'") == [(2,)]


def test_who_does_not_get_the_lease_in_time_is_given_no_rows(db: dbapi.Connection, connect: Connect) -> None:
    """They are locked, so they are skipped. The transaction goes on, and may look again."""
    db.execute("INSERT INTO job(id) VALUES (1)")
    other = connect()
    other.execute("BEGIN")
    other.execute(TAKE, (1,))
    db.timeout = 0.1
    db.execute("BEGIN")
    cursor = db.execute(NEXT)
    assert [column[0] for column in cursor.description or ()] == ["id"]
    assert cursor.fetchall() == []
    with pytest.raises(LeaseTimeout):
        db.execute("INSERT INTO note VALUES (1)")
    other.rollback()
    assert rows(db, NEXT) == [(1,)]
    db.execute("COMMIT")


def test_without_a_leader_it_says_so_instead_of_giving_no_rows(db: dbapi.Connection, node: DirectNode) -> None:
    db.execute("INSERT INTO job(id) VALUES (1)")
    db.execute("BEGIN")
    node.fail_next = Unavailable("no leader is known", "no leader")
    with pytest.raises(Unavailable):
        db.execute(NEXT)


def test_who_finds_the_rows_gone_when_the_write_lock_comes_gives_the_lease_back(
    db: dbapi.Connection, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With many workers and one job that is the rule; they hold up nobody, and are in conflict with nobody."""
    db.execute("INSERT INTO job(id) VALUES (1)")
    db.execute("BEGIN EXCLUSIVE")
    meanwhile(monkeypatch, node, "UPDATE job SET state = 'taken'")
    assert rows(db, NEXT) == []
    assert not node.leased
    assert rows(db, "SELECT state FROM job") == [("taken",)]
    db.execute("COMMIT")


def test_who_finds_the_first_row_gone_when_the_write_lock_comes_has_the_next_one(
    db: dbapi.Connection, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    db.execute("INSERT INTO job(id) VALUES (1), (2)")
    db.execute("BEGIN")
    meanwhile(monkeypatch, node, "UPDATE job SET state = 'taken' WHERE id = 1")
    assert rows(db, NEXT) == [(2,)]
    db.execute(TAKE, (2,))
    db.execute("COMMIT")
    assert node.notes["conflicts"] == 0


def test_the_look_is_no_part_of_what_the_transaction_has_read(
    db: dbapi.Connection, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither one that found nothing, before a write, nor one that lost the race for a row."""
    db.execute("BEGIN")
    assert rows(db, NEXT) == []
    node.foreign("INSERT INTO job(id) VALUES (1)")
    meanwhile(monkeypatch, node, "UPDATE job SET state = 'taken'")
    assert rows(db, NEXT) == []
    node.foreign("INSERT INTO job(id) VALUES (2)")
    db.execute("INSERT INTO note VALUES ('written')")
    assert rows(db, "SELECT count(*) FROM job") == [(2,)]
    db.execute("COMMIT")
    assert node.notes["conflicts"] == 0


def test_a_look_sees_the_newest_state_and_leaves_the_snapshot_as_it_is(
    db: dbapi.Connection, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A transaction that has read goes on reading one state, also after it lost the race for a row."""
    db.execute("BEGIN")
    assert rows(db, "SELECT count(*) FROM job") == [(0,)]
    node.foreign("INSERT INTO job(id) VALUES (1)")
    meanwhile(monkeypatch, node, "UPDATE job SET state = 'taken'")
    assert rows(db, NEXT) == []
    assert rows(db, "SELECT count(*) FROM job") == [(0,)]
    node.foreign("UPDATE job SET state = 'new'")
    with pytest.raises(TransactionConflict, match="count"):
        rows(db, NEXT)
    db.rollback()


def test_after_a_write_the_transaction_sees_what_it_has_written(db: dbapi.Connection, node: DirectNode) -> None:
    """Nobody else can have locked anything; what it does not find is still not compared."""
    db.execute("BEGIN")
    db.execute("INSERT INTO job(id) VALUES (1)")
    assert rows(db, NEXT) == [(1,)]
    db.execute(TAKE, (1,))
    assert rows(db, NEXT) == []
    node.foreign("INSERT INTO job(id) VALUES (2)")
    db.execute("INSERT INTO note VALUES (1)")
    db.execute("COMMIT")
    assert rows(db, "SELECT id, state FROM job ORDER BY id") == [(1, "taken"), (2, "new")]


def test_a_row_that_was_locked_and_is_another_ones_now_is_a_conflict(db: dbapi.Connection, node: DirectNode) -> None:
    """The lease was lost meanwhile: the job must not run twice."""
    db.execute("INSERT INTO job(id) VALUES (1), (2)")
    db.execute("BEGIN")
    assert rows(db, NEXT) == [(1,)]
    node.foreign("UPDATE job SET state = 'taken' WHERE id = 1")
    with pytest.raises(TransactionConflict):
        db.execute(TAKE, (1,))
    db.rollback()
    assert rows(db, "SELECT count(*) FROM job WHERE state = 'new'") == [(1,)]


def test_a_write_lock_that_is_lost_during_the_look_is_taken_again(
    db: dbapi.Connection, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether the lease is gone, or only what lay below was applied."""
    db.execute("INSERT INTO job(id) VALUES (1), (2), (3)")
    repeat = DirectSession.repeat
    left = [False, True]

    def lose(session: DirectSession, statements: list[Statement]) -> Any:
        if left:
            node.foreign(f"UPDATE job SET state = 'taken' WHERE id = {3 - len(left)}", moved=left.pop())
        return repeat(session, statements)

    monkeypatch.setattr(DirectSession, "repeat", lose)
    db.execute("BEGIN")
    assert rows(db, NEXT) == [(3,)]
    db.execute("COMMIT")
    assert left == []
    assert not node.leased


def test_a_look_that_loses_its_place_for_ever_ends_with_the_timeout(
    db: dbapi.Connection, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    db.execute("INSERT INTO job(id) VALUES (1)")
    repeat = DirectSession.repeat

    def lose(session: DirectSession, statements: list[Statement]) -> Any:
        node.foreign("INSERT INTO note VALUES (1)", moved=True)
        return repeat(session, statements)

    monkeypatch.setattr(DirectSession, "repeat", lose)
    db.timeout = 0.1
    db.execute("BEGIN")
    assert rows(db, NEXT) == []
    db.execute("COMMIT")
    assert not node.leased


def test_an_error_of_the_select_is_told(db: dbapi.Connection, node: DirectNode) -> None:
    db.execute("BEGIN")
    with pytest.raises(OperationalError, match="nowhere"):
        db.execute(f"SELECT 1 FROM nowhere {FOR_UPDATE_SKIP_LOCKED}")
    db.execute("COMMIT")
    assert not node.leased


def test_more_rows_than_are_read_at_once_are_locked_and_given(db: dbapi.Connection) -> None:
    db.execute(
        "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 1000) "
        "INSERT INTO job(id) SELECT i FROM n"
    )
    db.execute("BEGIN")
    assert len(rows(db, f"SELECT id FROM job {FOR_UPDATE_SKIP_LOCKED}")) == 1000
    db.execute("COMMIT")


def test_the_look_is_as_new_as_the_connections_reads_are(connect: Connect, node: DirectNode) -> None:
    connect().execute("CREATE TABLE job(id integer PRIMARY KEY, state text DEFAULT 'new')")
    db = connect(reads=lambda: Freshness("leader"))
    db.execute("BEGIN")
    assert rows(db, NEXT) == []
    db.execute("COMMIT")
    assert node.barriers == 1


@pytest.mark.parametrize("mode", ["", "EXCLUSIVE"])
def test_many_workers_take_each_job_once_and_none_is_in_conflict(
    db: dbapi.Connection, node: DirectNode, connect: Connect, mode: str
) -> None:
    db.executemany("INSERT INTO job(id) VALUES (?)", [(number,) for number in range(100)])
    taken: list[int] = []
    failures: list[BaseException] = []

    def work() -> None:
        connection = connect()
        try:
            while True:
                connection.execute(f"BEGIN {mode}")
                found = rows(connection, NEXT)
                for job in found:
                    connection.execute(TAKE, job)
                connection.execute("COMMIT")
                if not found:
                    return
                taken.append(found[0][0])
        except BaseException as error:
            failures.append(error)

    workers = [threading.Thread(target=work) for _ in range(6)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
    assert failures == []
    assert sorted(taken) == list(range(100))
    assert node.notes["conflicts"] == 0
