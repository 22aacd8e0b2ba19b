"""OPTIONS["isolation_level"], and the package's services within a transaction at READ COMMITTED."""

from __future__ import annotations

from enum import IntEnum
from unittest import mock

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, transaction
from ledger.models import Account

from django_raftsqlite import TransactionConflict, notices, reads
from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.backend.gateway.connections import serializable
from django_raftsqlite.core import exceptions
from django_raftsqlite.core.node.api import LeaseLost
from django_raftsqlite.keys import Namespace
from tests.support.nodes import eventually
from tests.support.row_locks import ask_manager, prefer_the_lease

IsolationLevel = IntEnum("IsolationLevel", "READ_UNCOMMITTED READ_COMMITTED REPEATABLE_READ SERIALIZABLE")


def configured(**options):
    found = configure("default", {**connection.settings_dict, "OPTIONS": options})
    return found.read_committed, found.transaction_mode, found.reads.level


@pytest.fixture
def read_committed(database):
    database.ensure_connection()
    database.connection.read_committed = True


@pytest.mark.parametrize("level", ["read committed", "READ Committed", IsolationLevel.READ_COMMITTED])
def test_read_committed_changes_neither_the_mode_nor_the_read_level(level):
    assert configured(isolation_level=level) == (True, None, "current")
    chosen = configured(isolation_level=level, reads="leader", transaction_mode="IMMEDIATE")
    assert chosen == (True, "IMMEDIATE", "leader")


@pytest.mark.parametrize("level", ["Serializable", IsolationLevel.SERIALIZABLE, None])
def test_serializable_is_the_default(level):
    assert configured(isolation_level=level) == configured() == (False, None, "current")


@pytest.mark.parametrize("level", ["repeatable read", IsolationLevel.REPEATABLE_READ, "IMMEDIATE", 2])
def test_any_other_level_gets_an_error_that_names_the_two(level):
    with pytest.raises(ImproperlyConfigured, match=r'(?s)isolation_level.*"serializable".*"read committed"'):
        configured(isolation_level=level)


def test_a_transaction_asks_the_leader_even_with_local_reads(read_committed, monkeypatch):
    barriers = []
    monkeypatch.setattr(connection.connection.node, "read_barrier", lambda **_: barriers.append(1))
    with reads("local"):
        Account.objects.count()
        assert not barriers
        with transaction.atomic():
            Account.objects.count()
    assert len(barriers) == 1


def test_notices_arrive_in_the_order_of_their_commits(read_committed, elsewhere):
    notices.notify("levels", "creates the table")
    with transaction.atomic():
        notices.notify("levels", "committed last")
        elsewhere(lambda: notices.notify("levels", "committed first"))
    with connection.cursor() as cursor:
        newest = cursor.execute("SELECT payload FROM raftsqlite_notices ORDER BY id DESC LIMIT 2").fetchall()
    assert newest == [('"committed last"',), ('"committed first"',)]


def test_a_new_key_blocks_no_other_key(read_committed, elsewhere):
    keys = Namespace("levels")
    keys.set("old", 1)
    with transaction.atomic():
        assert (keys.incr("new"), keys.incr("new"), keys.incr("old")) == (1, 2, 2)
        elsewhere(lambda: keys.set("other", 5, ttl=600))
    assert [keys.get(each) for each in ("new", "old", "other")] == [2, 2, 5]
    for each in ("new", "old", "other"):
        keys.delete(each)


def expire_the_locks(open_transaction, _patch):
    ask_manager(connection.connection.node.backend(), lambda manager: manager.revoke(open_transaction._locks.name))


def time_out_at_the_lock_manager(open_transaction, patch):
    patch.setattr(open_transaction._locks, "_answers", mock.Mock(side_effect=exceptions.LeaseTimeout("locked")))


def lose_the_lease_for_good(open_transaction, patch):
    patch.setattr(open_transaction.session, "execute", mock.Mock(side_effect=LeaseLost("another leader")))
    patch.setattr(type(open_transaction.deadline), "for_statement", lambda _: 0.0)


@pytest.mark.parametrize("fault", [expire_the_locks, time_out_at_the_lock_manager, lose_the_lease_for_good])
@pytest.mark.parametrize("then", ["end", "write"])
def test_a_failed_rollback_of_an_inner_block_fails_the_outer_one(read_committed, monkeypatch, fault, then):
    """atomic() hides the error of ROLLBACK TO, and would roll the outer block back without an exception."""
    if fault is lose_the_lease_for_good:
        prefer_the_lease(monkeypatch)
    with pytest.raises(TransactionConflict), transaction.atomic():
        Account.objects.create(name="outer")
        with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError), transaction.atomic():
            Account.objects.create(name="inner")
            fault(connection.connection.transaction, patch)
            raise ZeroDivisionError
        if then == "write":
            Account.objects.create(name="later")
    assert not Account.objects.exists()


def test_a_services_own_transaction_is_serializable(read_committed, elsewhere):
    with pytest.raises(TransactionConflict), serializable(connection), transaction.atomic():
        Account.objects.count()
        elsewhere(lambda: Account.objects.create(name="other"))
        Account.objects.create(name="mine")
    assert connection.connection.read_committed


def test_the_compatibility_with_postgresql_reads_at_the_level_current_unless_another_is_named() -> None:
    assert configured(compatibility="postgresql") == (True, None, "current")
    assert configured(compatibility="postgresql", reads="leader")[2] == "leader"


def test_current_reads_in_a_transaction_are_answered_by_the_lease_and_see_each_commit(read_committed, elsewhere):
    node = connection.connection.node

    def is_answered_by_lease():
        before = node.figures()["counters"]["current_by_lease"]
        Account.objects.count()
        return node.figures()["counters"]["current_by_lease"] > before

    with reads("current"), transaction.atomic():
        eventually(is_answered_by_lease, "the lease answers")
        before = Account.objects.count()
        elsewhere(lambda: Account.objects.create(name="new"))
        assert Account.objects.count() == before + 1
