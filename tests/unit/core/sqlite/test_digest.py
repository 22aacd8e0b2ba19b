"""What the digest is made of, and what making it must not do."""

from __future__ import annotations

import hashlib
import threading
import time
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.core.sqlite.determinism.connections import SQLiteConnection, open_writer
from django_raftsqlite.core.sqlite.replay.digest import Recorder, by_key
from django_raftsqlite.core.sqlite.tables import create

MANY = (
    "INSERT INTO t(x) WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < {0})"
    " SELECT 'row ' || n FROM c"
)


@pytest.fixture
def connection(tmp_path: Path) -> SQLiteConnection:
    made = open_writer(tmp_path / "db", (), durable=False)
    create(made)
    made.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, x)")
    return made


def recorded(connection: SQLiteConnection, sql: str) -> Recorder:
    recorder = Recorder(connection)
    recorder.start()
    connection.execute(sql)
    return recorder


def test_changes_are_hashed_alike_at_once_and_piece_by_piece(connection: SQLiteConnection, monkeypatch) -> None:
    """How many there are is no part of it, but as the changes themselves."""
    recorder = recorded(connection, MANY.format(500))
    small, large = hashlib.blake2b(), hashlib.blake2b()
    assert not recorder.feed(small)
    monkeypatch.setattr("django_raftsqlite.core.sqlite.replay.digest._STREAM_ABOVE", 10)
    assert recorder.feed(large), "not looked at, so the largest rowid may be among them"
    assert small.digest() == large.digest()
    recorder.stop()
    connection.close()


def test_a_large_value_is_not_held_at_once(connection: SQLiteConnection) -> None:
    """Of an inserted row the session keeps the key only; what counts is how large its changeset is going to be."""
    recorder = recorded(connection, "INSERT INTO t(x) VALUES (zeroblob(1000000))")
    assert recorder.feed(hashlib.blake2b())
    recorder.stop()
    connection.close()


def test_other_threads_run_while_many_changes_are_hashed(connection: SQLiteConnection) -> None:
    """The node's loop is one of them: without its heartbeats the group elects another leader."""
    recorder = recorded(connection, MANY.format(200_000))
    stop = threading.Event()
    turns: list[None] = []

    def count() -> None:
        while not stop.is_set():
            turns.append(None)
            time.sleep(0.001)

    thread = threading.Thread(target=count)
    thread.start()

    def had() -> int:
        before = len(turns)
        recorder.feed(hashlib.blake2b())
        return len(turns) - before

    try:
        enough = any(had() > 5 for _ in range(10))  # a busy machine may have no time slice to give for a while
    finally:
        stop.set()
        thread.join()
    recorder.stop()
    connection.close()
    assert enough


LISTED_BY_3_54 = {
    "UPDATE k SET n = 'A'": ("540201006b00120003014101000000000000000117000301610003014100"),
    "UPDATE k SET n = 'A', v = 2": (
        "540201006b0012000301410100000000000000021700030161010000000000000001030141010000000000000002"
    ),
    "INSERT INTO k VALUES ('b', 1); UPDATE k SET n = 'B' WHERE n = 'b'": (
        "540201006b0012000301420100000000000000011200030142010000000000000001"
    ),
    "UPDATE k SET n = 'A'; UPDATE k SET n = 'a', v = 5": (
        "540201006b001200030161010000000000000005170003016101000000000000000100010000000000000005"
    ),
    "REPLACE INTO k VALUES ('A', 3)": (
        "540201006b0012000301410100000000000000031700030161010000000000000001030141010000000000000003"
    ),
}
"""The changesets that SQLite 3.54.1 records in the table of :func:`listed`."""


def listed(sql: str) -> bytes:
    connection = apsw.Connection(":memory:")
    connection.execute("CREATE TABLE k(n text COLLATE NOCASE PRIMARY KEY, v); INSERT INTO k VALUES ('a', 1)")
    connection.execute("CREATE TABLE other(id INTEGER PRIMARY KEY)")
    session = apsw.Session(connection, "main")
    session.attach()
    connection.execute(sql)
    changeset = session.changeset()
    connection.close()
    return changeset


@pytest.mark.parametrize("sql", LISTED_BY_3_54)
def test_a_change_of_a_keys_case_is_hashed_alike_by_all_versions(sql: str) -> None:
    one_write = ";" not in sql
    assert by_key(listed(sql), one_write) == by_key(bytes.fromhex(LISTED_BY_3_54[sql]), one_write)


@pytest.mark.parametrize("sql", ["INSERT INTO other VALUES (1)", "UPDATE k SET v = 2", "DELETE FROM k"])
def test_a_single_change_is_hashed_without_being_decoded(sql: str) -> None:
    assert by_key(listed(sql), one_write=True) == listed(sql) != by_key(listed(sql))


def test_the_order_in_which_rows_are_listed_does_not_count() -> None:
    writes = ["INSERT INTO other VALUES (1)", "INSERT INTO other VALUES (257)", "UPDATE k SET v = 2"]
    one, other = listed(";".join(writes)), listed(";".join(reversed(writes)))
    assert one != other
    assert by_key(one) == by_key(other)


def test_other_rows_are_hashed_otherwise() -> None:
    writes = [*LISTED_BY_3_54, "DELETE FROM k", "UPDATE k SET v = 2", "UPDATE k SET v = 2.0", "UPDATE k SET n = 'b'"]
    writes += [f"UPDATE k SET v = CAST(x'{invalid}' AS text)" for invalid in (80, 81)]
    assert len({by_key(listed(sql)) for sql in writes}) == len(writes)
