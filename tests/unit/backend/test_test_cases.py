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


CREATE = "CREATE TEMPORARY TABLE wanted (code)"
FILL = "INSERT INTO wanted SELECT code FROM coupon"
JOIN = "SELECT code FROM wanted JOIN coupon USING (code)"
OTHER = "INSERT INTO coupon VALUES ('b')"


def run(driver, steps):
    """Run statements, and each list among them in atomic(). Return the last result."""
    for step in steps:
        if isinstance(step, list):
            with transaction.atomic():
                found = run(driver, step)
        else:
            found = driver.execute(step).fetchall()
    return found


@pytest.mark.parametrize("around", [nullcontext, as_a_test_case], ids=["production", "test"])
@pytest.mark.parametrize(
    "steps",
    [
        [CREATE, FILL, JOIN],
        [[CREATE, FILL, JOIN]],
        [[CREATE, FILL, [JOIN]]],
        [[CREATE, FILL, OTHER], JOIN],
        [[OTHER], "DELETE FROM coupon WHERE code = 'b'", [CREATE, FILL], OTHER, [JOIN]],
        ["CREATE TEMP TABLE wanted AS SELECT * FROM coupon", "DROP TABLE wanted", CREATE, FILL, JOIN],
    ],
)
def test_a_temporary_table_sees_the_rows_of_earlier_transactions(driver, around, steps):
    with around():
        assert run(driver, [ADD, *steps]) == [("a",)]
    driver.execute("DROP TABLE IF EXISTS temp.wanted")


@pytest.mark.parametrize("around", [nullcontext, as_a_test_case], ids=["production", "test"])
@pytest.mark.parametrize(
    "steps",
    [
        [[ADD, CREATE]],
        [[[CREATE]]],
        [CREATE, [ADD, FILL]],
        [CREATE, [[FILL]]],
        [[CREATE, ADD, JOIN]],
        [CREATE, "INSERT INTO coupon SELECT code FROM wanted"],
        ["CREATE TEMP VIEW codes AS SELECT code FROM coupon", "INSERT INTO coupon SELECT code || 'x' FROM codes"],
        [CREATE, "DELETE FROM coupon WHERE code IN (SELECT code FROM wanted)"],
    ],
)
def test_a_temporary_table_is_refused_beside_a_replicated_write_or_in_a_savepoint(driver, around, steps):
    with around(), pytest.raises(NotSupportedError, match="this connection"):
        run(driver, steps)
    driver.execute("DROP TABLE IF EXISTS temp.wanted")
    driver.execute("DROP VIEW IF EXISTS temp.codes")


def test_a_block_without_a_savepoint_is_a_new_transaction_too(driver):
    with as_a_test_case():
        run(driver, [CREATE, [ADD]])
        with transaction.atomic(savepoint=False):
            assert run(driver, [FILL, JOIN]) == [("a",)]


def test_a_tests_temporary_table_ends_with_the_test(driver):
    for _ in range(2):
        with as_a_test_case():
            assert run(driver, [ADD, CREATE, FILL, JOIN]) == [("a",)]
