"""Statements that a signal handler or a SQL function runs while their connection is in the middle of another."""

from __future__ import annotations

from operator import methodcaller

import pytest

from django_raftsqlite.core.driver.read_committed.transaction import ReadCommittedTransaction
from django_raftsqlite.core.driver.serializable import SerializableTransaction
from django_raftsqlite.core.exceptions import ProgrammingError
from django_raftsqlite.core.node.threads import Latch

from .shop import FIRST, SECOND

KINDS = pytest.mark.parametrize("kind", [ReadCommittedTransaction, SerializableTransaction])


def interrupt(monkeypatch, kind, method, handler):
    """Call ``handler`` at the start of a method's next call, as Python may call a signal handler."""
    original = getattr(kind, method)

    def interrupted(*arguments, **options):
        monkeypatch.setattr(kind, method, original)
        handler()
        return original(*arguments, **options)

    monkeypatch.setattr(kind, method, interrupted)


@KINDS
@pytest.mark.parametrize("method", ["execute", "_commit", "_leave"])
@pytest.mark.parametrize("end", [methodcaller("execute", "COMMIT"), methodcaller("commit")], ids=["SQL", "method"])
def test_a_handler_cannot_enter_the_transaction_of_the_running_statement(site, monkeypatch, kind, method, end):
    db = site.connect()
    db.read_committed = kind is ReadCommittedTransaction

    def handler():
        for action in (lambda: db.execute(SECOND), db.commit):
            with pytest.raises(ProgrammingError, match="signal handler"):
                action()

    db.execute("BEGIN")
    interrupt(monkeypatch, kind, method, handler)
    db.execute(FIRST)
    end(db)
    assert db.execute("SELECT n FROM item ORDER BY id").fetchall() == [(1,), (0,), (0,)]


def test_a_handler_cannot_join_the_transaction_in_which_a_single_write_is_tried(site, monkeypatch):
    db = site.connect()

    def handler():
        with pytest.raises(ProgrammingError, match="signal handler"):
            db.execute(FIRST)

    interrupt(monkeypatch, SerializableTransaction, "commit", handler)
    db.execute("INSERT INTO page (body) VALUES ('a')")
    assert site.rows("SELECT body FROM page") == [("a",)]


def test_a_handler_may_write_while_a_direct_write_waits(site, monkeypatch):
    db = site.connect()
    latch = Latch()

    def handler():
        db.executescript(f"BEGIN; {SECOND}; COMMIT")
        latch.set(True)
        return 0

    interrupt(monkeypatch, type(site.node), "submit", lambda: latch.wait(handler))
    db.execute(FIRST)
    assert site.rows("SELECT n FROM item ORDER BY id") == [(1,), (1,), (0,)]


def test_a_handler_cannot_write_while_a_direct_write_may_hold_a_mutex(site, monkeypatch):
    db = site.connect()

    def handler():
        for _ in range(2):
            with pytest.raises(ProgrammingError, match="signal handler"):
                db.execute(SECOND)

    interrupt(monkeypatch, type(site.node), "submit", handler)
    db.execute(FIRST)
    assert site.rows("SELECT n FROM item ORDER BY id") == [(1,), (0,), (0,)]


@KINDS
def test_a_function_of_a_read_may_read_in_its_transaction(site, kind):
    db = site.connect()
    db.read_committed = kind is ReadCommittedTransaction
    db.create_function("name_of", 1, lambda n: db.execute("SELECT name FROM item WHERE id = ?", [n]).fetchone()[0])
    db.execute("BEGIN")
    assert db.execute("SELECT name_of(id) FROM item ORDER BY id").fetchall() == [("a",), ("b",), ("c",)]
