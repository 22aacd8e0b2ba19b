"""Long work beside other writers: who yields the write lock, who waits for how long, and what is logged."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import apsw
import pytest
from asgiref.sync import sync_to_async

from django_raftsqlite.core.driver import activity, executor
from django_raftsqlite.core.driver.waiting import warning
from django_raftsqlite.core.exceptions import LeaseTimeout, OperationalError, TransactionConflict
from django_raftsqlite.core.sqlite.replay import transactions
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from django_raftsqlite.core.sqlite.sql.selects import tables_read
from tests.support.deadlines import scaled
from tests.support.nodes import eventually

from .busy_shop import VISIT, BusyShop
from .shop import FIRST, SECOND

SLOW = "(WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT 1 FROM c WHERE goes_on(i)) SELECT max(i) FROM c)"
"""A subquery that runs until the test ends it, and then gives 1."""
TIMEOUT = 0.1


@pytest.fixture
def site(request, tmp_path, monkeypatch):
    monkeypatch.setattr("django_raftsqlite.core.node.watcher.POLL_SECONDS", 0.02)
    with ExitStack() as stack:
        site = BusyShop(tmp_path / "db.sqlite3", stack, getattr(request, "param", scaled(20)))
        yield site
        site.finish.set()


def test_a_slow_select_of_unchanged_tables_lets_writers_pass_and_keeps_its_locks(site):
    reporter = site.worker()
    report = site.run_slow(reporter, "BEGIN", FIRST, f"SELECT {SLOW}, count(*) FROM line")
    site.rows(SECOND)
    waiter = site.start(site.connect().execute, FIRST)
    assert not (report.done() or waiter.done())
    site.finish.set()
    assert report.result()[-1] == [(1, 1)]
    reporter.commit()
    waiter.result()
    assert site.rows("SELECT n FROM item") == [(2,), (1,), (0,)]


@pytest.mark.parametrize(
    ("write", "read", "expected"),
    [
        (FIRST, "SELECT sum(n) FROM keyless, item USING (n)", 1),
        (FIRST, "SELECT sum(n) FROM offer", 1),
        ("DELETE FROM line", "SELECT count(*) FROM part", 0),
        ("INSERT INTO page (body) VALUES ('x')", "SELECT count(*) FROM search('x')", 1),
        ("INSERT INTO search VALUES ('x')", "SELECT count(*) FROM search_content", 1),
        ("UPDATE sqlite_sequence SET seq = 9", "SELECT max(seq) FROM sqlite_sequence", 9),
        ("INSERT INTO raftsqlite_notices (n) VALUES (1)", "SELECT count(*) FROM raftsqlite_notices", 1),
        ("PRAGMA user_version = 7", "SELECT * FROM pragma_user_version", 7),
        ("INSERT INTO Übung (code) VALUES ('a')", "SELECT count(*) FROM main.ÜBUNG", 1),
    ],
)
def test_a_select_always_sees_the_changes_of_earlier_turns(site, write, read, expected):
    site.rows("CREATE VIEW offer AS SELECT n FROM item")
    site.rows("CREATE TABLE raftsqlite_notices (id INTEGER PRIMARY KEY AUTOINCREMENT, n)")
    assert site.begin(write).execute(read).fetchall() == [(expected,)]


def test_the_tables_of_a_select_are_found_after_another_connection_changed_the_schema(tmp_path):
    name = str(tmp_path / "db.sqlite3")
    with closing(apsw.Connection(name)) as reader, closing(apsw.Connection(name)) as migration:
        reader.execute("CREATE TABLE item (n)")
        migration.execute("CREATE TABLE new (n); DROP TABLE item; ALTER TABLE new RENAME TO item")
        assert tables_read(reader, "SELECT n FROM item", None) == {"item"}


@pytest.mark.parametrize("rest", ["offer", "item", f"keyless {FOR_UPDATE}"])
def test_a_slow_select_that_locks_rows_or_reads_its_own_changes_lets_writers_pass(site, rest):
    site.rows("CREATE VIEW offer AS SELECT n FROM item")
    report = site.run_slow(site.worker(), "BEGIN", FIRST, f"SELECT {SLOW}, n FROM {rest}", "COMMIT")
    site.run(site.worker(), VISIT, "BEGIN", SECOND, "COMMIT").result(scaled(5))
    assert not report.done()
    site.finish.set()
    assert report.result()[2][0] == (1, 1)


def test_a_transaction_reads_only_while_it_has_its_locks(site):
    holder = site.begin(FIRST)
    assert holder.execute("SELECT count(*) FROM unrelated").fetchall() == [(1,)]
    site.revoke(holder)
    eventually(lambda: holder.transaction._locks.lost, "its process has heard")
    with pytest.raises(TransactionConflict, match="row locks expired"):
        holder.execute("SELECT count(*) FROM unrelated")


def test_a_long_statement_and_all_kinds_of_writers_outlast_the_timeout_but_services_do_not(site):
    timeout = scaled(TIMEOUT)
    registered = site.worker(timeout)
    registered.execute(VISIT)
    chore = site.run_slow(site.worker(timeout), f"UPDATE item SET n = {SLOW}")
    visits = [
        site.run(registered, VISIT),
        site.run(site.worker(timeout), VISIT),
        site.run(site.worker(timeout), "INSERT INTO unrelated SELECT 1"),
    ]
    with pytest.raises(LeaseTimeout):
        site.worker(timeout, patient=False).execute(VISIT)
    site.keep_waiting(3 * timeout)
    site.finish.set()
    for each in (chore, *visits):
        each.result()
    assert site.rows("SELECT sum(n) FROM item UNION ALL SELECT count(*) FROM unrelated") == [(3,), (4,)]


@pytest.mark.slow
@pytest.mark.parametrize("site", [scaled(1)], indirect=True)
@pytest.mark.parametrize(("count", "statements"), [(1, [VISIT]), (2, ["BEGIN", VISIT, "COMMIT"])])
def test_endless_statements_end_before_the_writer_behind_them_fails(site, count, statements):
    workers, visitor = [site.worker(scaled(2 * TIMEOUT)) for _ in range(count)], site.worker(scaled(3 * TIMEOUT))
    for each in (*workers, visitor):
        each.execute(VISIT)
    chores = [site.run_slow(each, f"UPDATE item SET n = {SLOW}") for each in workers]
    eventually(lambda: len(site.node.status()["transactions"]) == count, "all are queued")
    site.run(visitor, *statements).result()
    errors = [chore.exception() for chore in chores]
    assert all(isinstance(each, OperationalError) for each in errors) and "other writers have waited for" in str(
        errors
    )


@pytest.fixture
def warnings(caplog, monkeypatch):
    for module in (warning, executor, activity):
        monkeypatch.setattr(module, "WARN_AFTER_SECONDS", scaled(TIMEOUT))
    return lambda: [each.getMessage() for each in caplog.records if each.name == warning.logger.name]


@pytest.mark.parametrize("way", ["turn", "rows", "apply"])
def test_whoever_kept_others_waiting_logs_one_warning_with_its_line_and_no_values(site, warnings, monkeypatch, way):
    connection, visitor, run = site.worker(), site.worker(), transactions.run

    def pause():
        site.running.set()
        assert site.finish.wait(scaled(10))

    def apply_slowly(applier, statement):
        if "secret" in statement.sql:
            pause()
        return run(applier, statement)

    def chore():
        connection.execute(f"UPDATE item SET name = 'secret' || ?, n = {value} WHERE id = 1", ["private"])
        pause()
        connection.commit()

    visitor.execute(VISIT)
    value = SLOW if way == "turn" else "4711"
    if way == "apply":
        monkeypatch.setattr(transactions, "run", apply_slowly)
    else:
        connection.execute("BEGIN IMMEDIATE" if way == "turn" else "BEGIN")
    done = site.pool.submit(chore)
    assert site.running.wait(scaled(5))
    visit = site.run(visitor, FIRST)
    site.keep_waiting(scaled(TIMEOUT))
    site.finish.set()
    done.result(), visit.result()
    (line,) = warnings()
    assert line.startswith(f"{__file__}:{chore.__code__.co_firstlineno + 1} kept other writers waiting")
    assert "UPDATE item SET name = ? || ?" in line
    assert "4711" not in line


def test_a_long_statement_for_which_nobody_waits_logs_nothing(site, warnings):
    chore = site.run_slow(site.worker(), f"UPDATE item SET n = {SLOW}")
    time.sleep(3 * scaled(TIMEOUT))  # the statement's length
    site.finish.set()
    chore.result()
    assert not warnings()


def test_the_warning_names_the_line_that_awaits_a_write():
    async def chore():
        return await sync_to_async(warning.caller, thread_sensitive=False, executor=pool)()

    async def view():
        asyncio.get_running_loop().call_soon(awaiting.set)
        return await chore()

    awaiting = threading.Event()
    with ThreadPoolExecutor(1, initializer=awaiting.wait, initargs=[scaled(10)]) as pool:
        assert asyncio.run(view()) == f"{__file__}:{chore.__code__.co_firstlineno + 1}"


def test_the_warning_names_the_line_of_code_that_djangos_shell_runs():
    names = {"__name__": "django.core.management.commands.shell", "caller": warning.caller}
    exec("\nplace = (lambda: caller())()", names)
    assert names["place"] == "<string>:2"
