"""Batches take effect in the order in which they were handed over, and answer as SQLite does."""

from __future__ import annotations

import random
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from django.db.backends.sqlite3._functions import register as django_functions

from django_raftsqlite import dbapi
from django_raftsqlite.backend.gateway.batches import MOST_WAITING, Sender, sender
from django_raftsqlite.core.exceptions import (
    CommitOutcomeUnknown,
    OperationalError,
    ProgrammingError,
    Unavailable,
    WriteAborted,
)
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.sqlite.entry import Result
from tests.support.direct_node import DirectNode

TABLES = """
CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE, b CHECK (b IS NOT 'bad'));
CREATE TABLE strict(a UNIQUE ON CONFLICT ROLLBACK);
CREATE TABLE child(t REFERENCES t DEFERRABLE INITIALLY DEFERRED);
"""


@pytest.fixture
def config(config: NodeConfig) -> NodeConfig:
    return replace(config, registrars=(django_functions,))


@pytest.fixture
def db(connection: dbapi.Connection) -> dbapi.Connection:
    connection.executescript(TABLES)
    return connection


@pytest.fixture
def batches(node: DirectNode, db: dbapi.Connection) -> Iterator[Sender]:
    yield sender(node, 10.0)


def told(answers: list[Any]) -> list[Any]:
    """The answers as rows, row counts, or the class and text of an error."""
    return [
        (answer.rows, answer.rowcount) if isinstance(answer, Result) else (type(answer).__name__, str(answer))
        for answer in answers
    ]


def test_each_statement_of_a_batch_has_an_answer(batches: Sender, node: DirectNode) -> None:
    before = len(node.submitted)
    inserted, updated, returned = batches.execute(
        [
            ("INSERT INTO t(a) VALUES (?), (?)", (1, 2)),
            ("UPDATE t SET b = a", ()),
            ("INSERT INTO t(a) VALUES (:a) RETURNING id, a", {"a": 3}),
        ]
    )
    assert isinstance(inserted, Result)
    assert (inserted.rowcount, inserted.lastrowid, inserted.columns) == (2, 2, None)
    assert isinstance(updated, Result)
    assert (updated.rowcount, updated.lastrowid) == (2, None)
    assert isinstance(returned, Result)
    assert returned.rows == [(3, 3)]
    assert [column.name for column in returned.columns or ()] == ["id", "a"]
    assert len(node.submitted) == before + 1


@pytest.mark.parametrize("count", [1, 3])
def test_batches_of_an_aborted_request_are_never_sent_untried_again(batches, node, db, monkeypatch, count):
    """One that was alone gets the error. Of several, each is tried first, since any of them may be the cause."""
    monkeypatch.setattr(batches._ordered, "submit_groups", aborted := Mock(side_effect=WriteAborted("no room")))
    monkeypatch.setattr(batches._ordered, "submit", untried := Mock())
    with batches._changed:  # so that they go together
        futures = [batches.send([("INSERT INTO t(a) VALUES (?)", (number,))]) for number in range(count)]
    errors = [future.exception(10) for future in futures]
    assert (aborted.call_count, untried.call_count) == (1, 0)
    assert [type(error) for error in errors] == ([WriteAborted] if count == 1 else [type(None)] * 3)
    assert db.execute("SELECT a FROM t").fetchall() == ([] if count == 1 else [(0,), (1,), (2,)])


@pytest.mark.parametrize("function", ["", "sha1('x'),", "(SELECT 1),"], ids=["plain", "django's", "tried first"])
def test_an_atomic_batch_that_fails_leaves_nothing(batches: Sender, db: dbapi.Connection, function: str) -> None:
    first = f"INSERT INTO t(b, a) VALUES ({function or 'NULL,'} 1)"
    answers = batches.execute([(first, ()), ("INSERT INTO t(a) VALUES (1)", ()), ("INSERT INTO t(a) VALUES (2)", ())])
    assert told(answers) == [([], 1), ("IntegrityError", "UNIQUE constraint failed: t.a")]
    assert db.execute("SELECT * FROM t").fetchall() == []


def test_a_statement_that_fails_for_itself_does_not_concern_the_others(batches: Sender, db: dbapi.Connection) -> None:
    statements = [("INSERT INTO t(a) VALUES (1)", ())] * 2 + [("INSERT INTO t(a) VALUES (2)", ())]
    assert told(batches.execute(statements, atomic=False)) == [
        ([], 1),
        ("IntegrityError", "UNIQUE constraint failed: t.a"),
        ([], 1),
    ]
    assert db.execute("SELECT a FROM t").fetchall() == [(1,), (2,)]


@pytest.mark.parametrize("atomic", [True, False])
def test_an_open_foreign_key_is_an_error(batches: Sender, db: dbapi.Connection, atomic: bool) -> None:
    answers = batches.execute(
        [("INSERT INTO child VALUES (7)", ()), ("INSERT INTO t(id) VALUES (8)", ())], atomic=atomic
    )
    assert ("IntegrityError", "FOREIGN KEY constraint failed") in told(answers)
    assert db.execute("SELECT * FROM child").fetchall() == []
    assert len(db.execute("SELECT * FROM t").fetchall()) == (0 if atomic else 1)


def test_a_statement_that_ends_the_whole_transaction_ends_its_batch_alone(
    batches: Sender, db: dbapi.Connection
) -> None:
    """What waits is sent in one request, and ON CONFLICT ROLLBACK undoes all of that."""
    db.execute("INSERT INTO strict VALUES (1)")
    with db.lock:
        first = batches.send([("INSERT INTO t(a) VALUES (0)", ())])
        mine = batches.send([("INSERT INTO t(a) VALUES (1)", ()), ("INSERT INTO strict VALUES (1)", ())])
        other = batches.send([("INSERT INTO t(a) VALUES (2)", ())])
    assert told(first.result(10) + other.result(10)) == [([], 1)] * 2
    assert told(mine.result(10))[-1] == ("IntegrityError", "UNIQUE constraint failed: strict.a")
    assert db.execute("SELECT a FROM t").fetchall() == [(0,), (2,)]


def test_what_comes_while_a_request_is_under_way_goes_together_in_the_next(
    batches: Sender, db: dbapi.Connection, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    under_way, go = threading.Event(), threading.Event()
    submit = node.submit_groups

    def held(*args: Any, **options: Any) -> Any:
        under_way.set()
        assert go.wait(10)
        return submit(*args, **options)

    monkeypatch.setattr(node, "submit_groups", held)
    before = len(node.submitted)
    first = batches.send([("INSERT INTO t(a) VALUES (0)", ())])
    assert under_way.wait(10)
    others = [batches.send([("INSERT INTO t(a) VALUES (?)", (number,))]) for number in range(1, 50)]
    go.set()
    assert {answers.result(10)[0].rowcount for answers in (first, *others)} == {1}  # type: ignore[union-attr]
    assert len(node.submitted) == before + 2
    assert db.execute("SELECT a FROM t ORDER BY id").fetchall() == [(number,) for number in range(50)]


@pytest.mark.parametrize("verb", ["BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT s", "RELEASE s", "ATTACH 'x' AS y"])
def test_a_batch_has_no_transactions_of_its_own(batches: Sender, verb: str) -> None:
    with pytest.raises(ProgrammingError, match=f"^{verb.split(maxsplit=1)[0]} is not allowed in a batch"):
        batches.execute([(verb, ())])


def test_a_batch_leaves_nothing_over_for_the_next_one(batches: Sender) -> None:
    batches.execute([("PRAGMA foreign_keys = OFF", ()), ("CREATE TEMP TABLE mine(x)", ())], atomic=False)
    foreign, temporary = batches.execute([("PRAGMA foreign_keys", ()), ("SELECT * FROM mine", ())], atomic=False)
    assert told([foreign, temporary]) == [([(1,)], -1), ("OperationalError", "no such table: mine")]


def test_the_time_of_the_log_is_known_where_an_entry_is_applied(batches: Sender, db: dbapi.Connection) -> None:
    """So what shall end after a while ends everywhere at once, whatever the clock of its author says."""
    (first,) = batches.execute([("INSERT INTO t(a) VALUES (raftsqlite_time() + 1000) RETURNING a", ())])
    db.execute("UPDATE t SET b = raftsqlite_time()")
    assert isinstance(first, Result)
    ((until, now),) = db.execute("SELECT a, b FROM t").fetchall()
    assert first.rows == [(until,)] and until - 1000 <= now
    with pytest.raises(OperationalError, match=r"raftsqlite_time\(\) is known only"):
        db.execute("UPDATE t SET b = raftsqlite_time() WHERE id IN (SELECT id FROM t)")


def test_the_error_of_the_group_reaches_whoever_waits(batches: Sender, node: DirectNode) -> None:
    node.fail_next = CommitOutcomeUnknown("no answer")
    with pytest.raises(CommitOutcomeUnknown):
        batches.execute([("INSERT INTO t(a) VALUES (1)", ())])


def test_too_much_is_refused_at_once_or_waits_for_room(
    batches: Sender, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    go = threading.Event()
    submit = node.submit_groups

    def held(*args: Any, **options: Any) -> Any:
        assert go.wait(10)
        return submit(*args, **options)

    monkeypatch.setattr(node, "submit_groups", held)
    sent = []
    with pytest.raises(Unavailable, match="batches are already waiting"):
        for _ in range(MOST_WAITING + 1100):
            sent.append(batches.send([("INSERT INTO t(b) VALUES (1)", ())], patient=False))
    go.set()
    batches.send([("INSERT INTO t(b) VALUES (1)", ())]).result(10)
    assert all(answers.done() for answers in sent)


def test_what_was_handed_over_is_written_before_the_node_closes(
    batches: Sender, db: dbapi.Connection, node: DirectNode
) -> None:
    sent = [batches.send([("INSERT INTO t(a) VALUES (?)", (number,))]) for number in range(100)]
    node.before_close.pop()()
    assert all(answers.done() for answers in sent)
    assert db.execute("SELECT count(*) FROM t").fetchall() == [(100,)]
    with pytest.raises(Unavailable):
        batches.send([("INSERT INTO t(a) VALUES (0)", ())])


STATEMENTS = [
    "INSERT INTO t(a, b) VALUES ({n}, {m})",
    "INSERT OR IGNORE INTO t(a) VALUES ({n})",
    "INSERT OR REPLACE INTO t(id, a) VALUES ({m}, {n})",
    "INSERT OR ABORT INTO t(a) VALUES ({n}), ({m})",
    "INSERT OR ROLLBACK INTO t(a) VALUES ({n})",
    "INSERT INTO t(a, b) VALUES ({n}, 'bad')",
    "INSERT INTO t(a) VALUES ({n}) RETURNING a, b",
    "UPDATE t SET a = a + {n}",
    "UPDATE t SET b = {n} WHERE a > {m}",
    "DELETE FROM t WHERE a = {n}",
    "INSERT INTO child VALUES ({n})",
    "DELETE FROM child",
    "SELECT count(*) FROM t",
    "INSERT INTO t(a) SELECT {n} + max(a) FROM t",
    "INSERT INTO missing VALUES ({n})",
    "CREATE TABLE IF NOT EXISTS more(x)",
]


def plainly(connection: sqlite3.Connection, statements: list[str], *, atomic: bool) -> list[Any]:
    """What plain SQLite answers to a batch."""
    answers: list[Any] = []
    if atomic:
        connection.execute("BEGIN")
    for sql in statements:
        try:
            cursor = connection.execute(sql)
            answers.append((cursor.fetchall(), cursor.rowcount))
        except sqlite3.Error as error:
            answers.append((type(error).__name__, str(error)))
            if atomic:
                break
    if atomic and connection.in_transaction:
        try:
            connection.execute(
                "COMMIT" if len(answers) == len(statements) and isinstance(answers[-1][1], int) else "ROLLBACK"
            )
        except sqlite3.Error as error:
            answers[-1] = (type(error).__name__, str(error))
            connection.execute("ROLLBACK")
    return answers


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_a_batch_answers_as_sqlite_does(batches: Sender, db: dbapi.Connection, seed: int) -> None:
    """Random statements, errors among them, for themselves or together."""
    chance = random.Random(seed)
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        plain.execute("PRAGMA foreign_keys = ON")
        plain.executescript(TABLES)
        for _ in range(12):
            chosen = chance.choices(STATEMENTS, k=chance.randint(1, 6))
            texts = [sql.format(n=chance.randint(1, 9), m=chance.randint(1, 9)) for sql in chosen]
            atomic = chance.random() < 0.5
            expected = plainly(plain, texts, atomic=atomic)
            assert told(batches.execute([(sql, ()) for sql in texts], atomic=atomic)) == expected, (seed, texts)
            for table in ("t", "child"):
                rows = f"SELECT * FROM {table} ORDER BY rowid"
                assert db.execute(rows).fetchall() == plain.execute(rows).fetchall(), (seed, texts)


def test_after_an_outage_the_rest_of_a_batch_is_not_tried(batches: Sender, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each would wait for the group again, and all later batches of the process behind them."""
    run = Mock(side_effect=[Result(), CommitOutcomeUnknown("no answer"), Result()])
    monkeypatch.setattr("django_raftsqlite.backend.gateway.batches.run", run)
    answers = batches.execute([("INSERT INTO t(a) SELECT 1", ())] * 3, atomic=False)
    assert [type(answer) for answer in answers] == [Result, CommitOutcomeUnknown, Unavailable]


def test_in_an_outage_no_batch_waits_for_the_deadline_of_a_later_one(
    batches: Sender, node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its author would give up first, and could not know that nothing was sent."""
    at_work, queued, timeouts = threading.Event(), threading.Event(), []

    def refuse(*_arguments: Any, timeout: float, **_options: Any) -> None:
        timeouts.append(timeout)
        at_work.set()
        assert queued.wait(30)
        raise Unavailable("the write was not sent", "no quorum")

    monkeypatch.setattr(node, "submit_groups", refuse)
    write = [("INSERT INTO t(a) VALUES (1)", ())]
    sent = [batches.send(write)]
    assert at_work.wait(30)
    sent += [batches.send(write, timeout=seconds) for seconds in (100.0, 200.0)]
    queued.set()
    assert [type(each.exception(30)) for each in sent] == [Unavailable] * 3
    assert timeouts[1] <= 100 < timeouts[2]
