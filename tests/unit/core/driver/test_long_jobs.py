"""A busy read committed transaction beside other writers: who passes, what is locked, and who fails."""

from __future__ import annotations

from contextlib import suppress
from unittest import mock

import pytest

from django_raftsqlite.core.driver.locking import pace, write_set
from django_raftsqlite.core.driver.states import TransactionState
from django_raftsqlite.core.driver.waiting import warning
from django_raftsqlite.core.exceptions import IntegrityError, TransactionConflict
from django_raftsqlite.core.node.api import Urgency
from django_raftsqlite.core.node.rows import lock_manager, renewals
from django_raftsqlite.core.sqlite import lock_modes
from django_raftsqlite.core.sqlite.dry_run import locking, reread_rows, touched_rows
from django_raftsqlite.core.sqlite.replay.locks import LockAction, LockRequest
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE, FOR_UPDATE_SKIP_LOCKED
from tests.support.deadlines import scaled
from tests.support.nodes import eventually
from tests.support.row_locks import ignored_locks
from tests.support.shortages import NO_THREAD, fails_once

from .busy_shop import ADD, VISIT, begin, commits, paused, site, work_until_done
from .shop import FIRST, MANY, SECOND

__all__ = ["commits", "site"]

pytestmark = pytest.mark.slow

NOTICES = "CREATE TABLE IF NOT EXISTS raftsqlite_notices (id INTEGER PRIMARY KEY AUTOINCREMENT, channel, payload)"


@pytest.mark.parametrize("around", [[], ["SAVEPOINT a", FIRST, "SAVEPOINT b"]], ids=["plain", "in savepoints"])
def test_a_busy_job_lets_writers_add_rows_to_its_table_and_change_its_other_rows(site, around):
    job, count = begin(site, *around, ADD), 1
    for sql in (SECOND, "INSERT INTO item (n) VALUES (1)", "DELETE FROM item WHERE id = 3"):
        count += work_until_done(job, ADD, visit := site.pool.submit(site.rows, sql))
        visit.result()
    assert site.rows("SELECT count(*) FROM item WHERE n = 7") == [(0,)]
    job.commit()
    assert site.rows("SELECT count(*) FROM item WHERE n = 7") == [(count,)]


def test_a_busy_job_lets_a_request_for_a_lock_pass(site):
    job, request = begin(site, ADD), LockRequest(LockAction.TRY, "report", bytes(16), 1000)
    work_until_done(job, ADD, taken := site.pool.submit(site.node.request_lock, request, timeout=scaled(5)))
    assert taken.result()[0]


def test_neither_renewals_nor_waiters_for_its_rows_make_a_job_yield(site, monkeypatch):
    monkeypatch.setattr(renewals, "ROW_LOCK_RENEW_SECONDS", 0.01)
    job = paused(site, FIRST)
    waiter = site.start(site.connect().execute, FIRST)
    job.execute(ADD).fetchall()
    session = job.transaction.session
    for _ in range(300):
        job.execute(ADD).fetchall()
    assert job.transaction.session is session and not waiter.done()
    job.commit()
    waiter.result(scaled(5))


@pytest.mark.parametrize("exists", [True, False], ids=["later notices", "a site's first"])
def test_a_jobs_notices_neither_keep_the_write_lock_nor_get_ids_before_its_commit(site, exists):
    if exists:
        site.rows(NOTICES)
    notify = "INSERT INTO raftsqlite_notices (channel, payload) VALUES ('{}', '')".format
    job = begin(site, *[NOTICES] * (not exists), notify("job"))
    count = work_until_done(
        job, notify("job"), site.pool.submit(site.plain.executescript, f"{NOTICES}; {notify('visitor')}")
    )
    job.commit()
    assert site.rows("SELECT * FROM raftsqlite_notices") == [
        (1, "visitor", ""),
        *((n + 2, "job", "") for n in range(count + 1)),
    ]


def test_a_write_whose_trigger_sends_a_notice_is_not_taken_for_that_notice(site):
    notify = "INSERT INTO raftsqlite_notices (channel, payload) VALUES ('changed', NEW.id)"
    site.plain.executescript(f"{NOTICES}; CREATE TRIGGER notifies AFTER UPDATE ON item BEGIN {notify}; END")
    job = paused(site, FIRST)
    site.rows(VISIT)
    job.commit()
    assert site.rows("SELECT name, n FROM item") == [("a", 1), ("b", 0), ("c", 0)]
    assert site.rows("SELECT channel, payload FROM raftsqlite_notices") == [("changed", 1)]


@pytest.mark.parametrize(
    ("sql", "why"),
    [
        ("INSERT INTO page (body) VALUES ('text')", "page has triggers"),
        ("INSERT INTO search (body) VALUES ('text')", "it wrote to a view or a virtual table"),
        ("INSERT INTO part (line) VALUES (1)", "a foreign key of part is not deferred"),
        ("UPDATE item SET id = 99 WHERE id = 3", "a statement replaced rows of item, or changed their primary keys"),
        (MANY, "one statement's rows of item were too many, too large or not known"),
        ("CREATE TABLE more (n)", "it has changed the schema"),
        (f"INSERT INTO keyless VALUES ('{'x' * 100_000}')", "its statements or rows exceed 64 MiB"),
        ("INSERT INTO keyless VALUES (zeroblob(100000))", "its statements or rows exceed 64 MiB"),
    ],
    ids=lambda text: text[:40],
)
def test_a_job_that_cannot_be_sure_to_return_keeps_the_write_lock_and_the_warning_says_why(
    site, monkeypatch, caplog, sql, why
):
    monkeypatch.setattr("django_raftsqlite.core.driver.activity.WARN_AFTER_SECONDS", 0.0)
    monkeypatch.setattr(warning, "WARN_AFTER_SECONDS", -1.0)
    monkeypatch.setattr(touched_rows, "MAX_LARGE_BYTES", 100)
    monkeypatch.setattr(reread_rows, "MAX_VALUE_BYTES", 100)
    monkeypatch.setattr(write_set, "MAX_BYTES", 99_000)
    job = begin(site, sql)
    visit = site.pool.submit(site.rows, VISIT)
    eventually(lambda: job.execute(ADD) and job.transaction.activity.stays_because, "the job considers a pause")
    assert not visit.done()
    job.commit()
    visit.result(scaled(5))
    assert f"could not let them pass because {why}" in caplog.text


@pytest.mark.parametrize(("saves", "state"), [(1, TransactionState.ON_VIEW), (100, TransactionState.UNDER_LEASE)])
def test_after_a_write_with_triggers_only_a_short_transaction_yields_when_it_idles(site, saves, state):
    job = begin(site, "INSERT INTO page (body) VALUES ('text')", *[ADD] * saves)
    job.transaction.yield_lock(Urgency.IF_SAFE)
    assert job.transaction.state is state
    job.commit()


def test_a_job_keeps_the_write_lock_if_it_asks_to(site):
    job = begin(site)
    job.keep_turn()
    job.execute(ADD).fetchall()
    visit = site.pool.submit(site.rows, VISIT)
    eventually(lambda: site.node.backend()._lease_queue.wanted, "the visitor waits")
    for _ in range(100):
        job.execute(ADD).fetchall()
    assert not visit.done()
    job.commit()


def test_a_job_without_a_thread_for_its_locks_keeps_its_ids(site):
    job = begin(site)
    ((own,),) = job.execute(ADD).fetchall()
    with fails_once(renewals, "start_thread", NO_THREAD):
        work_until_done(job, "SELECT 1 FROM item", visit := site.pool.submit(site.rows, ADD))
    job.commit()
    assert visit.result() == [(own + 1,)]


def test_only_the_values_of_a_jobs_writes_count_towards_its_limit(site, monkeypatch):
    monkeypatch.setattr(write_set, "MAX_BYTES", 50_000)
    monkeypatch.setattr(pace, "WORK_FACTOR", 0)
    job = begin(site, *[ADD] * 300)
    work_until_done(job, ADD, site.pool.submit(site.rows, VISIT))
    job.commit()


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO item (n) VALUES (?)",
        "UPDATE item SET n = n + id % 2 WHERE id = ?",
        "UPDATE item SET name = 'name ' || id WHERE id = ?",
        "DELETE FROM item WHERE id = ?",
    ],
)
def test_a_run_of_one_shape_is_committed_as_a_few_statements_in_any_order_of_its_rows(site, commits, sql):
    site.rows(MANY)
    job = begin(site)
    job.executemany(sql, [(4 + n * 7 % 300,) for n in range(300)])
    seen = job.execute("SELECT * FROM item").fetchall()
    job.commit()
    assert len(commits[-1]) == 1
    assert site.rows("SELECT * FROM item") == seen


def test_a_pause_reports_only_the_new_locks_and_writes_no_entry(site, commits):
    job = paused(site, MANY)
    commits.clear()
    with mock.patch.object(job.node, "lock_rows", wraps=job.node.lock_rows) as asked:
        for _ in range(20):
            job.execute(ADD).fetchall()
        job.transaction.yield_lock(Urgency.IF_SAFE)
    assert sum(len(each.args[0].locks) for each in asked.call_args_list) == 20 and not commits


@pytest.mark.parametrize(
    "own", ["UPDATE item SET n = 1 WHERE id % 2", f"SELECT n FROM item WHERE id % 2 {FOR_UPDATE}"]
)
def test_two_tenants_change_thousands_of_rows_of_one_table_without_waiting_for_each_other(site, own):
    site.rows(MANY)
    site.rows(MANY)
    odd = paused(site, own)
    even = paused(site, "UPDATE item SET n = 2 WHERE id % 2 = 0")
    waiters = [site.start(site.connect().execute, f"UPDATE item SET n = 3 WHERE id = {n}") for n in (2001, 2002)]
    assert not any(waiter.done() for waiter in waiters)
    even.commit()
    site.rows("UPDATE item SET n = n + 1 WHERE id % 2 = 0 AND id <> 2002")
    odd.commit()
    assert [waiter.result(scaled(5)).rowcount for waiter in waiters] == [1, 1]
    assert site.rows("SELECT DISTINCT n FROM item WHERE id % 2 = 0") == [(3,)]


def test_a_job_of_any_number_of_rows_passes_other_holders_in_its_table_and_lets_writers_pass(site, monkeypatch):
    monkeypatch.setattr(lock_modes, "MAX_ROWS", 20)
    checkout = paused(site, SECOND)
    job = paused(site, *(f"INSERT INTO item (name) VALUES ('{n}')" for n in range(50)))
    assert site.start(site.connect().execute, FIRST).done()
    job.commit()
    checkout.commit()
    assert site.rows("SELECT count(*), sum(n) FROM item") == [(53, 2)]


def test_a_large_write_outside_a_transaction_locks_only_its_rows_while_it_waits(site):
    site.rows(MANY)
    job = paused(site, "UPDATE item SET n = 0 WHERE id = 1400")
    waiter = site.start(site.connect().execute, "UPDATE item SET n = n + 1 WHERE id > 1")
    site.start(site.connect().execute, FIRST).result(0)
    job.execute(ADD).fetchall()
    job.commit()
    assert waiter.result(scaled(5)).rowcount == 1503


def test_skip_locked_passes_the_rows_of_a_job_in_a_few_rounds(site, monkeypatch):
    for _ in range(4):
        site.rows(MANY)
    paused(site, "UPDATE item SET n = 0 WHERE id < 5000")
    worker, queries, run = begin(site), [], locking.run
    monkeypatch.setattr(locking, "run", lambda *arguments: queries.append(arguments[1].sql) or run(*arguments))
    assert worker.execute(f"SELECT id FROM item ORDER BY id LIMIT 1 {FOR_UPDATE_SKIP_LOCKED}").fetchall() == [(5000,)]
    assert len(queries) <= 5


def test_a_job_whose_script_is_too_large_to_repeat_commits_if_it_keeps_the_write_lock(site, monkeypatch):
    monkeypatch.setattr(write_set, "MAX_BYTES", 50_000)
    monkeypatch.setattr(pace, "WORK_FACTOR", 0)
    begin(site, MANY, f"INSERT INTO keyless VALUES ('{'x' * 50_000}')", ADD).commit()
    assert site.rows("SELECT count(*) FROM item") == [(1504,)]


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO item (id, n) VALUES (1000, 1)",
        "INSERT INTO item (id, n) VALUES (1000, 1) ON CONFLICT (id) DO UPDATE SET n = 1",
        "INSERT OR REPLACE INTO item (id) VALUES (999 + 1)",
        "WITH c (i) AS (SELECT 1000) INSERT INTO item (id) SELECT i FROM c",
        "INSERT INTO item VALUES (1000, NULL, 1)",
    ],
)
def test_a_visitor_does_not_get_the_id_after_one_that_the_job_has_named(site, sql):
    """The job may name that id next, and overwrite the visitor's row."""
    job = paused(site, sql)
    assert site.rows(ADD) == [(4,)]
    job.commit()


@pytest.mark.parametrize("rows", [900, 1500])
def test_a_lost_turn_never_makes_a_job_write_back_a_value_that_it_had_left_unchanged(site, rows):
    site.rows(MANY)
    site.rows("CREATE TABLE wide AS SELECT 0 AS a, 7 * (id = 5) AS b FROM item")
    paused(site, "UPDATE wide SET a = 1 WHERE rowid = 1503")
    job = begin(site, f"UPDATE wide SET a = a + 1, b = max(b, 5) WHERE rowid <= {rows}")
    job.transaction.session.rollback()
    site.rows("UPDATE wide SET b = 9 WHERE b = 7")
    with suppress(TransactionConflict):
        job.execute(ADD)
        job.transaction.yield_lock(Urgency.IF_SAFE)
        job.commit()
    assert site.rows("SELECT max(b) FROM wide") == [(9,)]


def test_the_rows_of_a_waiting_statement_count_as_work_in_a_deadlock(site, monkeypatch):
    monkeypatch.setattr(lock_manager, "DEADLOCK_SECONDS", 0.0)
    site.rows(MANY)
    short, job = paused(site, *["UPDATE item SET n = n + 1 WHERE id = 1500"] * 11), begin(site)
    updating = site.start(job.execute, "UPDATE item SET n = 1")
    with pytest.raises(TransactionConflict, match="deadlock"):
        short.execute(FIRST)
    updating.result(scaled(5))


def test_an_explicit_id_waits_for_the_jobs_new_row(site):
    job = paused(site, MANY)
    waiter = site.start(site.connect().execute, "INSERT INTO item (id) VALUES (500)")
    job.commit()
    assert isinstance(waiter.exception(scaled(5)), IntegrityError)


def test_a_rollback_into_merged_writes_frees_its_rows_and_sends_none_of_them(site):
    job = paused(site, FIRST, "SAVEPOINT a", SECOND, MANY)
    waiter = site.start(site.connect().execute, SECOND)
    job.execute("ROLLBACK TO a")
    work_until_done(job, "SELECT 1 FROM item", waiter)
    job.commit()
    assert site.rows("SELECT n FROM item") == [(1,), (1,), (0,)]


@pytest.mark.parametrize(
    "own", ["UPDATE item SET n = n", "UPDATE item SET n = 5", f"SELECT id FROM item {FOR_UPDATE}"]
)
def test_a_quick_return_notices_a_change_of_any_column_even_if_the_locks_were_ignored(site, own):
    site.rows(MANY)
    job = paused(site, own)
    with ignored_locks():
        site.rows("UPDATE item SET name = 'changed' WHERE id = 700")
    with pytest.raises(TransactionConflict):
        job.commit()


@pytest.mark.parametrize("children", [1, 1500])
def test_a_commit_waits_for_the_parents_of_merged_rows(site, children):
    site.rows(MANY)
    job = paused(site, f"INSERT INTO line (item) SELECT id + 1 FROM item ORDER BY id LIMIT {children}")
    holder = paused(site, "DELETE FROM item WHERE id = 2")
    committing = site.start(job.commit)
    assert not committing.done()
    holder.commit()
    assert isinstance(committing.exception(scaled(5)), IntegrityError)


@pytest.mark.parametrize("job_waits_first", [True, False])
def test_in_a_deadlock_with_a_job_the_short_transaction_fails(site, monkeypatch, job_waits_first):
    monkeypatch.setattr(lock_manager, "DEADLOCK_SECONDS", 0.0)
    job, short = paused(site, FIRST, *[ADD] * 20), paused(site, SECOND)
    order = [(job, SECOND), (short, FIRST)][:: 1 if job_waits_first else -1]
    waits = {each: site.start(each.execute, sql) for each, sql in order}
    assert "deadlock detected" in str(waits[short].exception(scaled(5)))
    waits[job].result(scaled(5))
    job.commit()


def test_a_transaction_that_only_queues_for_a_row_of_a_deadlock_is_not_its_victim(site, monkeypatch):
    monkeypatch.setattr(lock_manager, "DEADLOCK_SECONDS", 0.0)
    job, smaller = paused(site, FIRST, *[ADD] * 40), paused(site, SECOND, *[ADD] * 20)
    bystander = site.start(begin(site).execute, FIRST)
    waits = [site.start(each.execute, sql) for each, sql in ((smaller, FIRST), (job, SECOND))]
    assert "deadlock detected" in str(waits[0].exception(scaled(5)))
    waits[1].result(scaled(5))
    job.commit()
    bystander.result(scaled(5))


LARGE = "UPDATE many SET n = n + 1"


@pytest.fixture
def many(site, monkeypatch):
    """A table whose UPDATE counts as large."""
    monkeypatch.setattr(touched_rows, "LARGE_ROWS", 3)
    site.plain.executescript("CREATE TABLE many (n); INSERT INTO many VALUES (1), (2), (3), (4), (5)")
    site.rows("CREATE VIEW offer AS SELECT * FROM item")


@pytest.mark.usefixtures("many")
@pytest.mark.parametrize("place", [0, 1, 2])
@pytest.mark.parametrize(
    "locks_a_table",
    [
        [f"SELECT n FROM item WHERE id IN (SELECT id FROM item WHERE id = 1 {FOR_UPDATE})"],
        [f"SELECT n FROM offer WHERE 0 {FOR_UPDATE}"],
    ],
    ids=["a subquery", "a view"],
)
def test_a_job_keeps_its_lock_on_a_table_when_its_large_statements_lock_their_rows(site, locks_a_table, place):
    job = paused(site, *[LARGE] * place, *locks_a_table, *[LARGE] * (2 - place))
    site.start(site.connect().execute, "INSERT INTO many (_rowid_, n) VALUES (9, 0)").result(0)
    waiter = site.start(site.connect().execute, FIRST)
    assert not waiter.done()
    job.commit()
    waiter.result()


@pytest.mark.usefixtures("many")
def test_a_rollback_to_a_savepoint_frees_the_rows_of_a_large_statement_and_keeps_the_others(site):
    job = paused(site, f"SELECT n FROM offer {FOR_UPDATE}", "SAVEPOINT s", LARGE, "UPDATE keyless SET n = 0")
    job.execute("ROLLBACK TO s")
    assert [*site.holders().values()] == [{"item": {lock_modes.WHOLE: lock_modes.LOCKED | lock_modes.KEY}}]


@pytest.mark.parametrize("yields", [True, False])
@pytest.mark.parametrize("sql", [FIRST, f"SELECT DISTINCT n FROM item WHERE 0 {FOR_UPDATE}"])
def test_a_transaction_that_has_dropped_a_lock_fails_at_its_next_yield_or_commit(site, sql, yields):
    job = begin(site, sql, "UPDATE keyless SET n = 0")
    locks = job.transaction._locks
    locks.reduce(0, [each for each in job.transaction._write_set.locks() if each.table != "item"])
    if yields:
        job.transaction.yield_lock(Urgency.IF_SAFE)
    assert job.lost == yields
    with pytest.raises(TransactionConflict, match=r"lost its lock on .* item"):
        job.commit()


def names(prefix, count, action=""):
    return f"INSERT INTO item (name) VALUES {', '.join(f'({prefix + str(n)!r})' for n in range(count))} {action}"


@pytest.mark.parametrize("visits", [0, 1])
@pytest.mark.parametrize("count", [2, 20], ids=["small", "large"])
@pytest.mark.parametrize("action", ["ON CONFLICT DO NOTHING", "ON CONFLICT (name) DO UPDATE SET n = 1"])
@pytest.mark.parametrize("around", [[], ["SAVEPOINT a", names("old", 2, "ON CONFLICT DO NOTHING"), "ROLLBACK TO a"]])
def test_a_job_keeps_the_ids_that_follow_those_which_an_insert_has_used_up_without_a_row(
    site, monkeypatch, around, action, count, visits
):
    site.rows(names("old", 20))
    monkeypatch.setattr(touched_rows, "LARGE_ROWS", 10)
    job = begin(site, names("a", 20), names("old", count, action), FIRST, *around, names("b", 20))
    seen = job.execute("SELECT id, name FROM item").fetchall()
    job.transaction.yield_lock(Urgency.NOW)
    for _ in range(visits):
        site.rows(VISIT)
    assert job.execute("SELECT id, name FROM item").fetchall() == seen
    job.commit()
    assert site.rows("SELECT id, name FROM item") == seen


def test_a_trigger_keeps_the_ids_that_follow_those_which_an_insert_has_used_up_without_a_row(site):
    site.rows("CREATE TRIGGER logs AFTER UPDATE ON keyless BEGIN INSERT INTO item (n) VALUES (NEW.n); END")
    duplicate = "INSERT INTO item (name) VALUES ('a') ON CONFLICT DO NOTHING"
    job = begin(site, "INSERT INTO page (body) VALUES ('text')", duplicate, "UPDATE keyless SET n = n")
    seen = job.execute("SELECT id, n FROM item").fetchall()
    job.transaction.yield_lock(Urgency.NOW)
    job.commit()
    assert site.rows("SELECT id, n FROM item") == seen


def test_a_job_fails_rather_than_get_other_ids_than_it_has_seen(site, monkeypatch):
    monkeypatch.setattr(touched_rows, "LARGE_ROWS", 10)
    monkeypatch.setattr(write_set.Write, "counter_statements", lambda _: [])
    job = begin(site, names("a", 20), "INSERT INTO item (name) VALUES ('a') ON CONFLICT DO NOTHING", names("b", 20))
    job.transaction.yield_lock(Urgency.NOW)
    with pytest.raises(TransactionConflict):
        job.commit()
