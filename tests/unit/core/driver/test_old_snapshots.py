"""What a process reads since long is known; SELECTs of autocommit give their snapshot up, transactions only while the
WAL is far above its limit."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import OperationalError, TransactionConflict
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.apply.old_readers import FAR_ABOVE, SnapshotWatch
from tests.support.direct_node import DirectNode
from tests.support.nodes import eventually

ROWS = 1000
SELECT = "SELECT a FROM t ORDER BY id"
COUNT = f"WITH RECURSIVE c(x) AS (VALUES (1) UNION ALL SELECT x + 1 FROM c WHERE x < {ROWS})"
FILL = f"{COUNT} INSERT INTO t(a) SELECT x FROM c"


@pytest.fixture(autouse=True)
def table(connection: dbapi.Connection) -> None:
    connection.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
    connection.execute(FILL)


def drain(node: DirectNode) -> None:
    """As when all of them are old."""
    assert node.readers.free_snapshots(drain_before=time.monotonic() + 1, end_before=0.0) == []


def end(node: DirectNode) -> list[str]:
    """As when all of them are very old, and the WAL is far above its limit; what was ended."""
    later = time.monotonic() + 1
    return [snapshot.reader for snapshot in node.readers.free_snapshots(drain_before=later, end_before=later)]


def test_a_read_to_the_end_leaves_no_snapshot(node: DirectNode, connection: dbapi.Connection) -> None:
    """Also when it fails, or is closed or dropped before its end."""
    connection.execute("SELECT 1").fetchall()
    assert node.readers.oldest_snapshot() is None
    with pytest.raises(OperationalError):
        connection.execute("SELECT abs(-9223372036854775808)").fetchall()
    assert node.readers.oldest_snapshot() is None
    cursor = connection.execute(SELECT)
    assert node.readers.oldest_snapshot() is not None
    assert len(cursor.fetchall()) == ROWS
    assert node.readers.oldest_snapshot() is None
    connection.execute(SELECT).close()
    assert node.readers.oldest_snapshot() is None
    cursor = connection.execute(SELECT)
    del cursor
    assert node.readers.oldest_snapshot() is None


def test_the_oldest_of_all_snapshots_is_known(node: DirectNode, connect: Callable[..., dbapi.Connection]) -> None:
    """Of every connection, in a transaction or not."""
    first, second = connect(), connect()
    before = time.monotonic()
    half = first.execute(SELECT)
    second.execute("BEGIN")
    assert second.execute("SELECT count(*) FROM t").fetchall() == [(ROWS,)]
    oldest = node.readers.oldest_snapshot()
    assert oldest is not None
    assert before <= oldest.since <= time.monotonic()
    assert oldest.reader == SELECT
    half.close()
    oldest = node.readers.oldest_snapshot()
    assert oldest is not None
    assert oldest.reader == "a transaction that has not written"
    second.execute("COMMIT")
    assert node.readers.oldest_snapshot() is None


def test_another_thread_sets_the_rows_of_an_old_select_aside(node: DirectNode, connection: dbapi.Connection) -> None:
    """Its rows are those of its snapshot, whatever is written meanwhile, and however late they are fetched."""
    cursor = connection.execute(SELECT)
    assert cursor.fetchone() == (1,)
    thread = threading.Thread(target=drain, args=(node,))
    thread.start()
    thread.join()
    assert node.readers.oldest_snapshot() is None
    connection.execute("DELETE FROM t")
    assert end(node) == []
    assert [a for (a,) in cursor] == list(range(2, ROWS + 1))


def test_a_transaction_is_not_touched(node: DirectNode, connection: dbapi.Connection) -> None:
    """What it reads must stay one state to its end."""
    connection.execute("BEGIN")
    cursor = connection.execute(SELECT)
    drain(node)
    assert len(cursor.fetchall()) == ROWS
    assert node.readers.oldest_snapshot() is not None
    connection.execute("COMMIT")
    assert node.readers.oldest_snapshot() is None


def begin_to_read(connection: dbapi.Connection) -> dbapi.Cursor:
    """A transaction that has read, and has a SELECT half read."""
    connection.execute("BEGIN")
    assert connection.execute("SELECT count(*) FROM t").fetchall() == [(ROWS,)]
    return connection.execute(SELECT)


def test_far_above_the_limit_a_transaction_that_reads_gives_its_snapshot_up(
    node: DirectNode, connection: dbapi.Connection
) -> None:
    """Its SELECT goes on. If what it has read has changed, its next read fails, and so does all up to ROLLBACK."""
    cursor = begin_to_read(connection)
    assert end(node) == ["a transaction that has not written"]
    assert node.readers.oldest_snapshot() is None
    node.foreign("UPDATE t SET a = 0 WHERE id = 999")
    assert [a for (a,) in cursor] == list(range(1, ROWS + 1))
    for sql in ("SELECT 1", SELECT, "DELETE FROM t"):
        with pytest.raises(TransactionConflict, match=r"open for \d+ s .*wal_limit.*retr"):
            connection.execute(sql)
    assert node.readers.oldest_snapshot() is None
    connection.execute("ROLLBACK")
    assert connection.execute("SELECT count(*) FROM t").fetchall() == [(ROWS,)]


def test_a_transaction_whose_snapshot_was_given_up_may_end_as_it_is(
    node: DirectNode, connection: dbapi.Connection
) -> None:
    """All that it has read is of one state."""
    begin_to_read(connection)
    assert len(end(node)) == 1
    assert end(node) == []
    connection.commit()
    assert not connection.in_transaction
    assert connection.execute("SELECT count(*) FROM t").fetchall() == [(ROWS,)]


@pytest.mark.parametrize("changed", [False, True])
def test_a_write_after_a_snapshot_was_given_up_goes_on_if_all_is_as_it_was_read(
    node: DirectNode, connection: dbapi.Connection, connect: Callable[..., dbapi.Connection], changed: bool
) -> None:
    connection.execute("BEGIN")
    assert connection.execute("SELECT a FROM t WHERE id = 1").fetchall() == [(1,)]
    end(node)
    connect().execute(f"UPDATE t SET a = 7 WHERE id = {1 if changed else 2}")
    if changed:
        with pytest.raises(TransactionConflict, match="would now give a different result"):
            connection.execute("UPDATE t SET a = a + 1 WHERE id = 1")
        connection.execute("ROLLBACK")
    else:
        connection.execute("UPDATE t SET a = a + 1 WHERE id = 1")
        connection.commit()
    wanted = [(7,), (2,)] if changed else [(2,), (7,)]
    assert connection.execute("SELECT a FROM t WHERE id < 3 ORDER BY id").fetchall() == wanted


def test_a_transaction_that_writes_or_is_young_is_left_alone(
    node: DirectNode, connection: dbapi.Connection, connect: Callable[..., dbapi.Connection]
) -> None:
    connection.execute("BEGIN")
    connection.execute("SELECT a FROM t WHERE id = 1").fetchall()
    assert node.readers.free_snapshots(drain_before=0.0, end_before=0.0) == []
    connection.execute("UPDATE t SET a = 0 WHERE id = 1")
    assert end(node) == []
    connection.commit()
    assert connect().execute("SELECT a FROM t WHERE id = 1").fetchall() == [(0,)]


def test_a_transaction_with_tables_of_its_own_is_left_alone(node: DirectNode, connection: dbapi.Connection) -> None:
    """What it has written there would be undone with its snapshot, and COMMIT would not say so."""
    connection.execute("CREATE TEMP TABLE own (x)")
    connection.execute("BEGIN")
    connection.execute("SELECT a FROM t WHERE id = 1").fetchall()
    connection.execute("INSERT INTO own VALUES (1)")
    assert end(node) == []
    connection.commit()
    assert connection.execute("SELECT x FROM own").fetchall() == [(1,)]


def test_a_connection_at_work_is_left_alone(node: DirectNode, connection: dbapi.Connection) -> None:
    """Its cursor belongs to the thread that uses it; nobody waits for that."""
    cursor = connection.execute(SELECT)
    ended: list[str] = []
    with connection.lock:
        thread = threading.Thread(target=lambda: ended.extend(end(node)))
        thread.start()
        thread.join()
    assert ended == []
    assert len(cursor.fetchall()) == ROWS


def test_snapshots_are_freed_only_while_the_wal_is_above_its_limit(
    node: DirectNode, connection: dbapi.Connection, config: NodeConfig, caplog: pytest.LogCaptureFixture
) -> None:
    """Old readers do no harm else. What is ended, and what is not, is named in the log once."""
    cursor = connection.execute(SELECT)
    SnapshotWatch(node.readers, config.name, 2**40, old=0.0).check()
    assert node.readers.oldest_snapshot() is not None
    watch = SnapshotWatch(node.readers, config.name, 1, old=0.0)
    watch.check()
    assert node.readers.oldest_snapshot() is None
    assert len(cursor.fetchall()) == ROWS
    connection.execute("BEGIN")
    connection.execute("SELECT count(*) FROM t").fetchall()
    assert not caplog.records
    size = (config.name.with_name(config.name.name + "-wal")).stat().st_size
    above = SnapshotWatch(node.readers, config.name, size - 1, old=0.0)
    above.check()
    above.check()
    assert ["a transaction that has not written" in record.message for record in caplog.records] == [True]
    assert connection.execute("SELECT count(*) FROM t").fetchall() == [(ROWS,)]
    SnapshotWatch(node.readers, config.name, size // FAR_ABOVE - 1, old=0.0).check()
    node.foreign("DELETE FROM t")
    with pytest.raises(TransactionConflict, match="wal_limit"):
        connection.execute("SELECT count(*) FROM t")


def test_far_above_the_limit_a_young_select_gives_its_snapshot_up_too(
    node: DirectNode, connection: dbapi.Connection, config: NodeConfig
) -> None:
    cursor = connection.execute(SELECT)
    size = (config.name.with_name(config.name.name + "-wal")).stat().st_size
    SnapshotWatch(node.readers, config.name, size - 1, every=0.0).check()
    assert node.readers.oldest_snapshot() is not None
    SnapshotWatch(node.readers, config.name, size // FAR_ABOVE - 1, every=0.0).check()
    assert node.readers.oldest_snapshot() is None
    assert len(cursor.fetchall()) == ROWS


def test_a_select_that_takes_for_ever_delays_neither_the_periodic_work_nor_the_end_of_the_node(
    node: DirectNode, connection: dbapi.Connection, config: NodeConfig
) -> None:
    ticks = []
    cursor = connection.execute(
        "WITH RECURSIVE c(x) AS (SELECT 1 UNION SELECT x + 1 FROM c) SELECT x FROM c WHERE x < 999"
    )
    watch = SnapshotWatch(node.readers, config.name, 1, old=0.0, every=0.01, also=lambda: ticks.append(1))

    def is_at_work() -> bool:
        if not connection.lock.acquire(blocking=False):
            return True
        connection.lock.release()
        return False

    watch.start()
    try:
        eventually(is_at_work, "the rows are being set aside")
        ticks.clear()
        eventually(lambda: len(ticks) > 2, "the periodic work goes on")
    finally:
        watch.close()
    with pytest.raises(OperationalError, match="interrupted"):
        cursor.fetchall()
    assert connection.execute(f"{COUNT} SELECT count(*) FROM c, t").fetchall() == [(ROWS * ROWS,)]


def test_threads_read_while_their_rows_are_set_aside(
    node: DirectNode, connect: Callable[..., dbapi.Connection]
) -> None:
    """Each gets all rows in order."""
    stop = threading.Event()
    complete: list[bool] = []

    def read() -> None:
        connection = connect()
        for _ in range(40):
            complete.append([a for (a,) in connection.execute(SELECT)] == list(range(1, ROWS + 1)))

    def harass() -> None:
        while not stop.is_set():
            drain(node)

    threads = [threading.Thread(target=read) for _ in range(3)]
    harasser = threading.Thread(target=harass)
    for thread in (*threads, harasser):
        thread.start()
    for thread in threads:
        thread.join()
    stop.set()
    harasser.join()
    assert complete == [True] * 120
    assert node.readers.oldest_snapshot() is None
