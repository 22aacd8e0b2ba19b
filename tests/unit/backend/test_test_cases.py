"""A TestCase meets the refusals that production has at read committed, and only those."""

from contextlib import contextmanager, nullcontext

import pytest
from django.db import transaction

from django_raftsqlite.dbapi import NotSupportedError

ADD = "INSERT INTO coupon VALUES ('a')"
ROWIDS = "SELECT rowid FROM coupon"


@contextmanager
def as_a_test_case():
    block = transaction.atomic()
    block._from_testcase = True
    with block:
        yield
        transaction.set_rollback(True)


@pytest.fixture
def driver(database):
    database.ensure_connection()
    database.connection.read_committed = True
    database.connection.execute("CREATE TABLE coupon (code TEXT PRIMARY KEY)")
    yield database.connection
    database.connection.execute("DROP TABLE coupon")


@pytest.mark.parametrize("around", [nullcontext, as_a_test_case], ids=["production", "test"])
@pytest.mark.parametrize("block", [nullcontext, transaction.atomic], ids=["autocommit", "atomic"])
def test_a_rowid_is_refused_until_the_codes_own_transaction_has_ended(driver, around, block):
    with around():
        with block():
            with pytest.raises(NotSupportedError, match="lastrowid is refused"):
                _ = driver.execute(ADD).lastrowid
            with pytest.raises(NotSupportedError, match="rowid is refused") if block is not nullcontext else block():
                driver.execute(ROWIDS).fetchall()
        assert driver.execute(ROWIDS).fetchall() == [(1,)]
        with transaction.atomic():
            assert driver.execute(ROWIDS).fetchall() == [(1,)]


def test_the_refusal_of_a_temporary_table_names_the_class_that_can_test_it(driver):
    with as_a_test_case(), transaction.atomic(), pytest.raises(NotSupportedError, match="TransactionTestCase"):
        driver.execute("CREATE TEMPORARY TABLE wanted (code)")
