"""With autocommit off, the PostgreSQL setup keeps nothing until commit(), as PostgreSQL does."""

import pytest
from django.db import IntegrityError, ProgrammingError, connection, transaction
from ledger.models import Account
from shop.models import OrderLine


@pytest.fixture(autouse=True)
def _manual(database):
    transaction.set_autocommit(False)


def names():
    connection.close()
    return list(Account.objects.values_list("name", flat=True))


@pytest.mark.parametrize(("end", "kept"), [(transaction.rollback, []), (transaction.commit, ["a"])])
def test_an_atomic_block_is_only_a_savepoint(end, kept):
    Account.objects.get_or_create(name="a")
    end()
    assert names() == kept


def test_a_savepoint_can_be_rolled_back():
    Account.objects.create(name="a")
    savepoint = getattr(transaction, "savepoint_create", transaction.savepoint)()  # renamed in Django 6.1
    Account.objects.create(name="b")
    transaction.savepoint_rollback(savepoint)
    transaction.commit()
    assert names() == ["a"]


def test_switching_autocommit_on_commits_no_unfinished_work():
    Account.objects.create(name="debit")
    with pytest.raises(ProgrammingError, match=r"commit.*rollback"):
        transaction.set_autocommit(True)
    assert names() == []


def test_a_failed_commit_ends_the_transaction():
    Account.objects.create(name="failed")
    OrderLine.objects.create(order_id=0, product_id=0, quantity=1, unit_price=1)
    with pytest.raises(IntegrityError):
        transaction.commit()
    Account.objects.create(name="next")
    transaction.commit()
    assert names() == ["next"]


def test_a_change_of_the_schema_is_rolled_back_too():
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE extra (a int)")
    transaction.rollback()
    assert "extra" not in connection.introspection.table_names()
