"""Under the write lease, a job runs its row-local statements in its own process."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.driver import activity
from django_raftsqlite.core.driver.read_committed import under_lease
from django_raftsqlite.core.exceptions import IntegrityError, TransactionConflict
from django_raftsqlite.core.node.api import Urgency
from django_raftsqlite.core.sqlite.dry_run.commands import statement_of
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from tests.support.deadlines import scaled
from tests.support.row_locks import ignored_locks

from .busy_shop import ADD, begin, site, work_until_done
from .shop import FIRST, MANY, SECOND

__all__ = ["site"]

pytestmark = pytest.mark.slow

ADDED = "SELECT id FROM item WHERE n = 7"


@pytest.fixture(autouse=True)
def every_transaction_is_a_job(monkeypatch):
    monkeypatch.setattr(activity, "JOB_WORK", 0)
    monkeypatch.setattr(under_lease, "VIEW_STATEMENT_SECONDS", scaled(5))


@pytest.fixture
def on_host(monkeypatch):
    """The SQL that the host's speculative connection has run."""
    ran, execute = [], SpeculativeConnection.execute

    def recorded(connection, command):
        ran.append(statement_of(command).sql)
        return execute(connection, command)

    monkeypatch.setattr(SpeculativeConnection, "execute", recorded)
    return ran


def test_a_job_sends_the_host_none_of_its_row_local_statements(site, on_host):
    job = begin(site, FIRST, ADD, ADD, "DELETE FROM pair WHERE a = 1")
    assert job.transaction.session is not None
    assert job.execute(f"SELECT n FROM item WHERE id = 1 {FOR_UPDATE}").fetchall() == [(1,)]
    assert job.execute(ADDED).fetchall() == [(4,), (5,)]
    assert not any("item" in sql or "pair" in sql for sql in on_host)
    assert site.rows(ADDED) == []
    job.commit()
    assert site.rows(ADDED) == [(4,), (5,)]
    assert site.rows("SELECT (SELECT n FROM item WHERE id = 1), (SELECT count(*) FROM pair)") == [(1, 1)]


@pytest.mark.parametrize("sql", ["INSERT INTO page (body) VALUES ('x')", MANY, "CREATE TABLE coupon (code)"])
def test_any_other_write_takes_the_job_to_the_host_with_what_it_has_written(site, on_host, sql):
    job = begin(site, ADD, sql, FIRST)
    assert sql in on_host and FIRST in on_host
    assert job.execute(f"{ADDED} AND id < 6").fetchall() == [(4,)]
    job.commit()
    assert site.rows("SELECT n FROM item WHERE id IN (1, 4)") == [(1,), (7,)]


def test_a_slow_statement_moves_to_the_host_which_would_take_it_for_a_pause(site, on_host, monkeypatch):
    job = begin(site, ADD)
    monkeypatch.setattr(under_lease, "VIEW_STATEMENT_SECONDS", 0.0)
    slow = "WITH RECURSIVE c(i) AS (SELECT 1 UNION SELECT i + 1 FROM c WHERE i < 5000) SELECT count(*) FROM c, item"
    assert job.execute(slow).fetchall() == [(20_000,)]
    assert slow in on_host


def test_a_call_of_the_projects_function_moves_to_the_host_since_no_time_limit_can_stop_it(site, on_host):
    sql = "UPDATE item SET n = goes_on(n) WHERE id = 1"
    begin(site, ADD, sql).commit()
    assert sql in on_host
    assert site.rows("SELECT n FROM item WHERE id IN (1, 4)") == [(1,), (7,)]


def test_a_failed_write_and_a_rollback_to_a_savepoint_leave_nothing_behind(site):
    job = begin(site, ADD, "SAVEPOINT a")
    with pytest.raises(IntegrityError):
        job.execute("INSERT INTO item (name, n) VALUES ('new', 7), ('a', 7)")
    assert job.execute(ADDED).fetchall() == [(4,)]
    for sql in (ADD, FIRST, "ROLLBACK TO a", SECOND):
        job.execute(sql).fetchall()
    assert job.execute("SELECT id, n FROM item").fetchall() == [(1, 0), (2, 1), (3, 0), (4, 7)]
    job.commit()
    assert site.rows("SELECT id, n FROM item") == [(1, 0), (2, 1), (3, 0), (4, 7)]


def test_a_violated_foreign_key_fails_the_commit_and_leaves_the_job_open(site):
    job = begin(site, "INSERT INTO line (item) VALUES (4)")
    with pytest.raises(IntegrityError):
        job.commit()
    job.execute(ADD).fetchall()
    job.commit()
    assert site.rows("SELECT item FROM line") == [(1,), (4,)]


def test_a_busy_job_lets_writers_pass_and_keeps_its_rows_and_ids(site):
    job = begin(site, FIRST)
    waiter = site.run(site.worker(), FIRST)
    count = work_until_done(job, ADD, site.pool.submit(site.rows, "INSERT INTO item (n) VALUES (1)"))
    ids = job.execute(ADDED).fetchall()
    assert len(ids) == count and not waiter.done()
    job.commit()
    waiter.result(scaled(5))
    assert site.rows(ADDED) == ids
    assert site.rows("SELECT n FROM item WHERE n BETWEEN 1 AND 2 ORDER BY id") == [(2,), (1,)]


def test_a_job_fails_if_a_row_has_changed_despite_its_lock(site):
    job = begin(site, FIRST)
    job.transaction.yield_lock(Urgency.IF_SAFE)
    with ignored_locks():
        site.rows("UPDATE item SET n = 10 WHERE id = 1")
    with pytest.raises(TransactionConflict):
        job.execute(ADD).fetchall()
        job.commit()
    assert site.rows("SELECT n FROM item WHERE id = 1") == [(10,)]
