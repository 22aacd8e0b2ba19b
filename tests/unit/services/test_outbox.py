"""What a transaction has queued is sent once after its COMMIT, with the values of the call, or never."""

from __future__ import annotations

import sqlite3
from array import array
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest
from django.db import IntegrityError, OperationalError, connection, transaction
from django.db.transaction import TransactionManagementError
from ledger.models import Event

from django_raftsqlite import batches, later
from django_raftsqlite.core.exceptions import TransactionConflict
from tests.support.forks import in_child

pytestmark = pytest.mark.usefixtures("database")


def texts() -> list[str]:
    assert later.flush()
    return [*Event.objects.order_by("pk").values_list("text", flat=True)]


@pytest.fixture
def by_hand() -> Iterator[None]:
    transaction.set_autocommit(False)
    yield
    transaction.rollback()
    transaction.set_autocommit(True)


class Parcel(list[int]):
    def __conform__(self, protocol: Any) -> bytes | None:
        return bytes(self) if protocol is sqlite3.PrepareProtocol else None


@pytest.mark.parametrize("make", [lambda data: array("B", data), Parcel])
def test_any_value_may_be_changed_once_it_is_queued(make: Callable[[bytes], Any]) -> None:
    value = make(b"old")
    with transaction.atomic():
        batches.send([("INSERT INTO ledger_event (text, created) VALUES (CAST(%s AS TEXT), '2026-01-01')", [value])])
        value[0] = ord("?")
    assert texts() == ["old"]


def test_a_rollback_to_a_savepoint_that_was_made_by_hand_discards_the_later_writes() -> None:
    with transaction.atomic():
        later.insert(Event(text="before"))
        savepoint = getattr(transaction, "savepoint_create", transaction.savepoint)()  # renamed in Django 6.1
        for _ in range(2):
            with transaction.atomic():
                later.insert(Event(text="undone"))
            transaction.savepoint_rollback(savepoint)
        later.insert(Event(text="after"))
    assert texts() == ["before", "after"]


@pytest.mark.usefixtures("by_hand")
def test_a_commit_by_hand_sends_the_writes_although_the_next_transaction_rolls_back() -> None:
    for text, end in [("kept", transaction.commit), ("undone", transaction.rollback)]:
        Event.objects.create(text=text)
        with transaction.atomic():
            later.insert(Event(text=f"queued and {text}"))
        end()
    transaction.set_autocommit(True)
    assert texts() == ["kept", "queued and kept"]


@pytest.mark.usefixtures("by_hand")
def test_without_autocommit_a_write_is_queued_only_within_atomic() -> None:
    with pytest.raises(TransactionManagementError, match=r"put the call into atomic\(\)"):
        later.insert(Event(text="refused"))


def run(*statements: str) -> None:
    for sql in statements:
        connection.cursor().execute(sql)


def write(text: str) -> None:
    Event.objects.create(text=text)
    later.insert(Event(text=f"queued and {text}"))


@pytest.mark.setups("postgresql", "sqlite")
@pytest.mark.parametrize("keeps_turn", [False, True])
def test_a_raw_rollback_to_a_savepoint_discards_the_later_writes(keeps_turn: bool) -> None:
    with transaction.atomic():
        later.insert(Event(text="before"))
        run("SAVEPOINT a")
        later.insert(Event(text="undone"))
        run("SAVEPOINT a", "RELEASE A")
        if keeps_turn:  # which replaces the driver's transaction
            connection.connection.keep_turn()
        write("undone")
        run('ROLLBACK TO "A"')
        later.insert(Event(text="after"))
    assert texts() == ["before", "after"]


@pytest.mark.setups("postgresql", "sqlite")
def test_a_raw_rollback_discards_the_writes() -> None:
    with transaction.atomic():
        write("undone")
        run("ROLLBACK")
    assert texts() == []


@pytest.mark.setups("sqlite")
def test_a_conflict_that_rolls_the_transaction_back_discards_the_writes() -> None:
    with transaction.atomic():
        write("undone")
        with pytest.raises(IntegrityError):
            run("INSERT OR ROLLBACK INTO ledger_event SELECT * FROM ledger_event")
    assert texts() == []


@pytest.mark.setups("postgresql", "sqlite")
@pytest.mark.parametrize("closes", [False, True])
def test_the_writes_before_a_raw_commit_are_sent_however_the_block_ends(closes: bool) -> None:
    with transaction.atomic():
        write("kept")
        run("COMMIT", "BEGIN")
        write("undone")
        transaction.set_rollback(True)
        if closes:
            connection.close()
    assert texts() == ["kept", "queued and kept"]


@pytest.mark.setups("sqlite")
@pytest.mark.usefixtures("by_hand")
def test_the_writes_are_sent_if_the_release_of_a_savepoint_has_committed_their_rows() -> None:
    with transaction.atomic():
        write("kept")
    transaction.rollback()
    transaction.set_autocommit(True)
    assert texts() == ["kept", "queued and kept"]


@pytest.mark.setups("sqlite")
@pytest.mark.usefixtures("by_hand")
def test_the_writes_are_discarded_if_the_commit_of_set_autocommit_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    Event.objects.create(text="undone")
    with transaction.atomic():
        write("undone")
    monkeypatch.setattr(connection.connection.transaction, "_commit", Mock(side_effect=TransactionConflict("moved")))
    with pytest.raises(OperationalError, match="moved"):
        transaction.set_autocommit(True)
    transaction.set_autocommit(True)
    assert texts() == []


def test_a_closed_connection_discards_the_writes() -> None:
    with transaction.atomic():
        later.insert(Event(text="undone"))
        connection.close()
    with transaction.atomic():
        later.insert(Event(text="next"))
    assert texts() == ["next"]


def test_a_forked_child_cannot_queue_a_write_in_its_parents_transaction() -> None:
    def queue() -> None:
        with pytest.raises(OperationalError, match="forked"):
            later.insert(Event(text="child"))

    with transaction.atomic():
        later.insert(Event(text="parent"))
        in_child(queue)
    assert texts() == ["parent"]


@pytest.mark.usefixtures("by_hand")
def test_a_forked_childs_commit_does_not_send_its_parents_writes() -> None:
    def commit() -> None:
        transaction.commit()
        assert later.flush()

    Event.objects.create(text="undone")
    with transaction.atomic():
        later.insert(Event(text="queued and undone"))
    in_child(commit)
    transaction.rollback()
    transaction.set_autocommit(True)
    assert texts() == []
