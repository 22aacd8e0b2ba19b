"""A statement that is too large to record still locks its rows, and not its table."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from django_raftsqlite.core.exceptions import IntegrityError, TransactionConflict
from django_raftsqlite.core.node.api import Urgency
from django_raftsqlite.core.sqlite import lock_modes
from django_raftsqlite.core.sqlite.dry_run import reread_rows, touched_rows
from django_raftsqlite.core.sqlite.lock_modes import WHOLE
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE_SKIP_LOCKED
from tests.support.deadlines import scaled

from .busy_shop import ADD, VISIT, begin, paused, site, work_until_done
from .shop import FIRST, MANY, SECOND

__all__ = ["site"]

pytestmark = pytest.mark.slow

EVEN = "id % 2 = 0"
VALUES = ", ".join(f"({key}, 5)" for key in range(2, 1504, 2))
UPSERT = f"INSERT INTO item (id, n) VALUES {VALUES} ON CONFLICT (id) DO UPDATE SET n = excluded.n"
JOBS = {
    "an update": (f"UPDATE item SET n = 5 WHERE {EVEN}", 751),
    "an update of a unique column": (f"UPDATE item SET n = 5, name = 'item ' || id WHERE {EVEN}", 751),
    "an upsert": (UPSERT, 751),
    "a delete": (f"DELETE FROM item WHERE {EVEN}", 0),
}
any_job = pytest.mark.parametrize(("sql", "left"), JOBS.values(), ids=JOBS)


@pytest.fixture(params=["too many rows", "too many bytes", "too many new values"], autouse=True)
def limit(request, site, monkeypatch):
    site.rows(MANY)
    site.rows("UPDATE item SET n = 0")
    monkeypatch.setattr(touched_rows, "LARGE_ROWS", 10)
    monkeypatch.setattr(touched_rows, "MAX_LARGE_ROWS" if request.param == "too many rows" else "MAX_LARGE_BYTES", 10)
    if request.param == "too many new values":
        monkeypatch.setattr(reread_rows, "MAX_VALUE_BYTES", 10)
    return request.param


def locks_a_table(site):
    return any(WHOLE in keys for held in site.holders().values() for keys in held.values())


@any_job
def test_it_waits_for_nobody_who_has_other_rows_of_its_table(site, sql, left):
    checkout = paused(site, FIRST, ADD)
    begin(site, sql).commit()
    checkout.commit()
    assert site.rows("SELECT count(*) FROM item WHERE n = 5") == [(left,)]
    assert site.rows("SELECT n FROM item WHERE n NOT IN (0, 5) ORDER BY id") == [(1,), (7,)]


@any_job
def test_its_wait_for_a_row_delays_no_writer_of_other_rows(site, sql, left):
    holder = paused(site, "UPDATE item SET n = 1 WHERE id = 1400")
    job = site.start(begin, site, sql)
    assert not job.done() and not locks_a_table(site)
    for other in (FIRST, "INSERT INTO item (id, name) VALUES (2001, 'new')"):
        site.start(site.rows, other).result(0)
    holder.commit()
    job.result(scaled(5)).commit()
    assert site.rows("SELECT count(*) FROM item WHERE n = 5") == [(left,)]
    assert site.rows("SELECT id FROM item WHERE n = 1") == [(1,)]


@any_job
def test_a_writer_of_one_of_its_rows_waits_and_then_sees_its_change(site, sql, left):
    holder = paused(site, "UPDATE item SET n = 1 WHERE id = 1400")
    job = site.start(begin, site, sql)
    waiter = site.start(site.worker().execute, SECOND)
    assert not waiter.done()
    holder.commit()
    job.result(scaled(5)).commit()
    waiter.result(scaled(5))
    assert site.rows("SELECT n FROM item WHERE id = 2") == ([(6,)] if left else [])


def test_it_waits_for_an_uncommitted_unique_value(site):
    holder = paused(site, "INSERT INTO item (name) VALUES ('item 1400')")
    job = site.start(begin, site, JOBS["an update of a unique column"][0])
    assert not job.done()
    holder.commit()
    with pytest.raises(IntegrityError):
        job.result(scaled(5))


def test_it_keeps_its_values_although_others_pass_and_change_what_it_has_read(site, limit):
    job = begin(site, f"UPDATE item SET n = (SELECT max(n) FROM keyless) WHERE {EVEN}")
    visit = site.pool.submit(site.rows, "UPDATE keyless SET n = 9")
    if limit != "too many new values":  # then it keeps the write lock
        work_until_done(job, VISIT, visit)
    job.commit()
    visit.result(scaled(5))
    assert site.rows("SELECT n, count(*) FROM item GROUP BY n") == [(0, 752), (2, 751)]
    assert site.rows("SELECT name FROM item WHERE id = 2") == [("b",)]


def test_a_delete_locks_the_rows_of_a_table_whose_key_is_no_rowid(site):
    site.rows("INSERT INTO \"Übung\" (code, n) SELECT 'code ' || id, id FROM item")
    holder = paused(site, "UPDATE \"Übung\" SET live = 1 WHERE code = 'code 1400'")
    job = site.start(begin, site, 'DELETE FROM "Übung" WHERE n > 1')
    assert not job.done() and not locks_a_table(site)
    holder.commit()
    job.result(scaled(5)).commit()
    assert site.rows('SELECT code FROM "Übung"') == [("code 1",)]


def test_it_waits_for_a_row_that_its_trigger_replaces(site):
    replace = "INSERT OR REPLACE INTO item (name) VALUES ('a')"
    site.rows("INSERT INTO keyless SELECT id FROM item")
    site.rows(f"CREATE TRIGGER renew AFTER UPDATE ON keyless WHEN NEW.n = 1000 BEGIN {replace}; END")
    site.rows("DELETE FROM line")
    holder = paused(site, FIRST)
    job = site.start(begin, site, "UPDATE keyless SET n = n")
    assert not job.done()
    holder.commit()
    job.result(scaled(5)).commit()
    assert site.rows("SELECT id FROM item WHERE name = 'a'") == [(1504,)]


def test_it_locks_the_rows_that_a_cascade_deletes(site):
    site.rows("INSERT INTO line (item) SELECT 1 FROM item")
    holder = paused(site, "UPDATE part SET n = 1")
    job = site.start(begin, site, "DELETE FROM line")
    assert not job.done() and not locks_a_table(site)
    holder.commit()
    job.result(scaled(5)).commit()
    assert site.rows("SELECT * FROM part") == []


@pytest.mark.parametrize(
    "sql",
    [
        f"UPDATE item SET id = id + 5000 WHERE {EVEN}",
        f"UPDATE item SET _rowid_ = id + 5000 WHERE {EVEN}",
        f"INSERT OR REPLACE INTO item (id, name) SELECT id, iif(id = 2, 'c', NULL) FROM item WHERE {EVEN}",
    ],
)
def test_it_waits_for_its_whole_table_if_the_rowids_do_not_name_all_its_rows(site, sql):
    holder = paused(site, FIRST)
    job = site.start(begin, site, sql)
    assert not job.done()
    holder.commit()
    job.result(scaled(5)).commit()


@pytest.fixture
def passing(site):
    """A checkout, and a job that has the write lease and has updated many other rows of the same table."""
    checkout = paused(site, FIRST, "INSERT INTO item (id) VALUES (2001)")
    return checkout, begin(site, JOBS["an update"][0])


def test_a_statement_of_more_rows_than_can_be_locked_passes_the_others_too(site, monkeypatch):
    monkeypatch.setattr(lock_modes, "MAX_ROWS", 10)
    checkout = paused(site, FIRST, ADD)
    site.start(site.worker().execute, JOBS["an update"][0]).result(0)
    checkout.commit()
    assert site.rows("SELECT n, count(*) FROM item GROUP BY n") == [(0, 751), (1, 1), (5, 751), (7, 1)]


@pytest.mark.parametrize("later", [FIRST, "UPDATE item SET n = n + 1 WHERE id % 2 = 1"])
def test_after_passing_the_others_rows_it_still_waits_for_them(site, passing, later):
    checkout, job = passing
    waiter = site.start(job.execute, later)
    assert not waiter.done() and not locks_a_table(site)
    checkout.commit()
    waiter.result(scaled(5))
    job.commit()
    assert site.rows("SELECT n FROM item WHERE id < 3") == [(2,), (5,)]


def test_after_passing_the_others_rows_it_still_skips_them(passing):
    _, job = passing
    assert job.execute(f"SELECT id FROM item ORDER BY id LIMIT 2 {FOR_UPDATE_SKIP_LOCKED}").fetchall() == [(2,), (3,)]


def test_it_locks_its_rows_before_it_lets_writers_pass(site, passing):
    checkout, job = passing
    job.transaction.yield_lock(Urgency.NOW)
    checkout.commit()
    waiter = site.start(site.worker().execute, SECOND)
    assert not waiter.done() and not locks_a_table(site)
    job.commit()
    waiter.result(scaled(5))
    assert site.rows("SELECT n FROM item WHERE id < 3") == [(1,), (6,)]


def test_it_fails_if_it_must_let_writers_pass_and_can_lock_neither_its_rows_nor_its_table(site, passing, monkeypatch):
    checkout, job = passing
    monkeypatch.setattr(lock_modes, "MAX_ROWS", 10)
    job.transaction.yield_lock(Urgency.NOW)
    with pytest.raises(TransactionConflict):
        job.commit()
    checkout.commit()
    assert site.rows("SELECT n FROM item WHERE id < 3") == [(1,), (0,)]


@pytest.mark.parametrize(("code", "waits"), [("code 1", False), ("code 1400", True)])
def test_an_update_finds_the_others_locks_in_a_table_whose_key_is_no_rowid(site, code, waits):
    site.rows("CREATE TABLE coded (code TEXT PRIMARY KEY, n)")
    site.rows("INSERT INTO coded SELECT 'code ' || id, id FROM item")
    holder = paused(site, f"UPDATE coded SET n = n WHERE code = '{code}'")
    job = site.start(site.worker().execute, "UPDATE coded SET n = 0 WHERE n > 1")
    assert job.done() != waits
    holder.commit()
    assert job.result(scaled(5)).rowcount == 1502


def test_a_large_insert_waits_for_a_parent_that_is_being_deleted(site):
    holder = paused(site, "DELETE FROM item WHERE id = 3")
    job = begin(site, "INSERT INTO line (item) SELECT 3 FROM item WHERE id > 3")
    commit = site.start(job.commit)
    assert not commit.done()
    holder.commit()
    with pytest.raises(IntegrityError):
        commit.result(scaled(5))


def test_a_matching_row_that_arrives_in_its_pause_is_left_alone_or_fails_it(site, passing, limit):
    checkout, job = passing
    job.transaction.yield_lock(Urgency.NOW)
    checkout.execute("INSERT INTO item (id) VALUES (3000)")
    checkout.commit()
    is_pinned = limit != "too many new values"
    with nullcontext() if is_pinned else pytest.raises(TransactionConflict):
        job.commit()
    assert site.rows("SELECT n FROM item WHERE id IN (2, 3000)") == [(5 * is_pinned,), (0,)]
