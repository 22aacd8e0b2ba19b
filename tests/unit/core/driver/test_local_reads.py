"""A transaction that has the write lock reads unchanged tables from the file, and gets the answers of the dry run."""

import threading
from math import inf

import pytest

from django_raftsqlite.core.driver.waiting import local_reads
from django_raftsqlite.core.exceptions import OperationalError, TransactionConflict
from django_raftsqlite.core.node.apply.session import LocalSession
from django_raftsqlite.core.node.cluster.groupcommit import GroupCommit
from tests.support.deadlines import scaled

from .busy_shop import site
from .shop import FIRST

__all__ = ["site"]

MORE = """
CREATE TABLE audit (n);
CREATE TRIGGER audited AFTER INSERT ON keyless BEGIN INSERT INTO audit VALUES (NEW.n); END;
CREATE VIEW stock AS SELECT n FROM item;
CREATE TRIGGER stocked INSTEAD OF INSERT ON stock BEGIN INSERT INTO audit VALUES (NEW.n); END;
CREATE TABLE "a""b c" (n);
CREATE TABLE "+" (n);
"""
UNCHANGED = "SELECT count(*) FROM unrelated"
serializable = pytest.mark.parametrize("connection", [False], indirect=True)


@pytest.fixture(autouse=True)
def under_lease(monkeypatch):
    """Return the statements that the host runs. No time limit sends a SELECT there."""
    monkeypatch.setattr("django_raftsqlite.core.driver.serializable.UNSEEN_SECONDS", inf)
    monkeypatch.setattr(local_reads, "LIMIT_SECONDS", inf)
    local_reads._select.cache_clear()
    ran, repeat = [], LocalSession.repeat
    monkeypatch.setattr(
        LocalSession, "repeat", lambda self, sent: ran.extend(s.sql for s in sent) or repeat(self, sent)
    )
    return ran


@pytest.fixture(params=[True, False], ids=["read committed", "serializable"])
def connection(site, request):
    connection = site.connect()
    connection.read_committed = request.param
    connection.execute("BEGIN")
    return connection


def value(connection, sql):
    return connection.execute(sql).fetchone()[0]


def test_a_select_of_unchanged_tables_needs_no_call_to_the_host(connection, under_lease):
    connection.execute(FIRST)
    assert value(connection, UNCHANGED) == 0 and under_lease[-1] == FIRST


def test_a_select_sees_whatever_a_write_has_reached(site, connection):
    site.plain.executescript(MORE)
    for write, select in [
        (FIRST, "SELECT sum(n) FROM main.[ITEM]"),
        (FIRST, "SELECT sum(item.n) FROM line, 'item'"),
        (FIRST, "SELECT sum(n) FROM stock"),
        ("INSERT INTO keyless VALUES (5)", "SELECT count(*) FROM audit"),
        ("INSERT INTO stock VALUES (5)", "SELECT count(*) FROM audit"),
        ("DELETE FROM line", "SELECT count(*) FROM part"),
        ("INSERT OR REPLACE INTO line VALUES (1, 2)", "SELECT count(*) FROM part"),
        ("INSERT INTO page (body) VALUES ('x')", "SELECT count(*) FROM search('x')"),
        ("INSERT INTO search VALUES ('x')", "SELECT count(*) FROM search_content"),
        ("INSERT INTO item (n) VALUES (1)", "SELECT sum(seq) FROM sqlite_sequence"),
        ("INSERT INTO item (id) VALUES (70)", "SELECT last_insert_rowid()"),
        ("WITH c AS (SELECT 1) INSERT INTO main.unrelated SELECT * FROM c", "SELECT 1 IN unrelated"),
        ("INSERT INTO line (item) VALUES (99)", "SELECT count(*) FROM pragma_foreign_key_check"),
        ("INSERT INTO Übung (code) VALUES ('a')", "SELECT count(*) FROM ÜBUNG"),
        ('INSERT INTO [a"b c] VALUES (1)', 'SELECT count(*) FROM "a""b c"'),
        ('INSERT INTO "+" VALUES (1)', 'SELECT count(*) FROM "+"'),
        ("ALTER TABLE pair ADD c DEFAULT 7", "SELECT * FROM pair"),
    ]:
        before = connection.execute(select).fetchall()
        connection.execute(write)
        assert connection.execute(select).fetchall() != before, select
        connection.rollback()
        connection.execute("BEGIN")


def test_a_trigger_counts_that_another_process_has_just_created(site, connection, monkeypatch):
    site.rows(FIRST)
    with monkeypatch.context() as patch:
        patch.setattr(site.node.readers.schema, "forget", lambda: None)
        site.rows("CREATE TRIGGER late AFTER UPDATE ON item BEGIN INSERT INTO unrelated VALUES (1); END")
    connection.execute(FIRST)
    assert [value(connection, UNCHANGED), value(connection, UNCHANGED)] == [1, 1]


@serializable
def test_a_select_sees_a_commit_that_is_still_pending(site, connection, monkeypatch):
    pending, go, send = threading.Event(), threading.Event(), GroupCommit.send

    def send_late(self, attempt, sent):
        sent()
        pending.set()
        go.wait(scaled(5))
        send(self, attempt, sent)

    monkeypatch.setattr("django_raftsqlite.core.node.apply.speculation.MAX_WORK_SECONDS", inf)
    monkeypatch.setattr(GroupCommit, "send", send_late)
    earlier = site.pool.submit(site.connect().executescript, "BEGIN; INSERT INTO unrelated VALUES (1); COMMIT")
    assert pending.wait(scaled(5))
    connection.execute(FIRST)
    counts = value(connection, UNCHANGED), value(site.plain, UNCHANGED)
    go.set()
    earlier.result()
    assert counts == (1, 0)


@pytest.mark.parametrize("ends_with", [UNCHANGED, "COMMIT"])
@serializable
def test_a_local_read_is_compared_after_the_loss_of_the_write_lock(site, connection, ends_with):
    with connection.lock:
        connection.execute(FIRST)
        assert value(connection, UNCHANGED) == 0
        queue = site.node.backend()._lease_queue
        queue.revoke(queue.holder, "a test")
        site.rows("INSERT INTO unrelated VALUES (1)")
        with pytest.raises(TransactionConflict, match="unrelated"):
            connection.execute(ends_with)


@serializable
def test_a_slow_select_starts_over_where_the_host_sees_it(connection, under_lease, monkeypatch):
    monkeypatch.setattr(local_reads, "LIMIT_SECONDS", 0)
    slow = "SELECT (WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT 999) SELECT max(i) FROM c)"
    connection.execute(FIRST)
    assert value(connection, slow) == 999 and under_lease[-1] == slow


def test_a_select_that_fails_gives_its_error_and_leaves_the_transaction_open(site, connection):
    connection.execute(FIRST)
    with pytest.raises(OperationalError, match="malformed JSON"):
        connection.execute("SELECT json('{')")
    connection.commit()
    assert site.rows("SELECT sum(n) FROM item") == [(1,)]
