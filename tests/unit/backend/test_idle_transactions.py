"""Serializable transactions that idle while others want to write, through the ORM and a real node."""

from __future__ import annotations

import unittest
from dataclasses import replace
from unittest import mock

import pytest
from django.db import connection, connections, transaction
from django.db.models import F
from django.test import TestCase
from ledger.models import Account, Event

from django_raftsqlite import LeaseTimeout, TransactionConflict, retry

pytestmark = [pytest.mark.usefixtures("database"), pytest.mark.setups("sqlite")]


@pytest.fixture(autouse=True)
def short_lease(database):
    """Let an idle transaction yield after 50 ms."""
    database.ensure_connection()
    node = database.connection.node
    with mock.patch.object(node, "config", replace(node.config, lease_timeout=0.05)):
        yield


def events():
    return list(Event.objects.order_by("pk").values_list("pk", "text"))


def create_within(seconds):
    connection.ensure_connection()
    connection.connection.timeout, connection.connection.read_committed = seconds, False
    return Event.objects.create(text="other")


def test_two_transactions_that_create_rows_and_update_one_row_both_commit(elsewhere):
    account = Account.objects.create(name="a", balance=0)

    @transaction.atomic
    def order(text, meanwhile=list):
        created = [Event.objects.create(text=text), *Event.objects.bulk_create(Event(text=text) for _ in range(3))]
        Account.objects.filter(pk=account.pk).update(balance=F("balance") + 1)
        return [(event.pk, text) for event in created] + meanwhile()

    assert order("first", lambda: elsewhere(lambda: order("second"))) == events()
    assert Account.objects.get().balance == 2


def test_a_bulk_create_of_thousands_keeps_its_ids(elsewhere):
    with transaction.atomic():
        created = Event.objects.bulk_create(Event(text=str(number)) for number in range(3000))
        other = elsewhere(lambda: Event.objects.create(text="other"))
    assert events() == [(event.pk, event.text) for event in (*created, other)]


def test_retry_repeats_a_transaction_whose_reservation_was_committed(elsewhere):
    account = Account.objects.create(name="a", balance=0)
    for attempt in retry(attempts=2):
        with attempt, transaction.atomic():
            Event.objects.create(text="once")
            if Account.objects.get(pk=account.pk).balance == 0:
                elsewhere(lambda: Account.objects.update(balance=1))
    assert [text for _, text in events()] == ["once"]


def test_get_then_save_conflicts_with_a_write_that_passed(elsewhere):
    Account.objects.create(name="a", balance=0)
    with pytest.raises(TransactionConflict), transaction.atomic():
        account = Account.objects.get()
        account.balance = F("balance") + 1
        account.save()
        elsewhere(lambda: Account.objects.update(balance=10))
    assert Account.objects.get().balance == 10


def test_it_excludes_others_from_select_for_update_on(elsewhere):
    with transaction.atomic():
        Event.objects.create(text="first")
        elsewhere(lambda: Event.objects.create(text="passes"))
        list(Account.objects.select_for_update())
        with pytest.raises(LeaseTimeout):
            elsewhere(lambda: create_within(0.2))


@pytest.mark.setups("postgresql")
def test_the_read_committed_transaction_of_a_test_case_lets_nobody_pass(elsewhere):
    class Case(TestCase):
        def test(self):
            Event.objects.create(text="rolled back")
            with pytest.raises(LeaseTimeout):
                elsewhere(lambda: create_within(0.2))

    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromTestCase(Case).run(result)
    assert result.wasSuccessful() and result.testsRun == 1, result.errors + result.failures
    assert events() == []


def test_the_watchers_thread_ends_when_no_transaction_is_left():
    with transaction.atomic():
        Event.objects.create(text="first")
        watcher = connection.connection.node.watcher._thread
    connections.close_all()
    watcher.join(30)
    assert not watcher.is_alive()
