"""The unread rows of a SELECT wait in a temporary file when its transaction writes."""

from __future__ import annotations

import errno
import os
import shutil
import tempfile
import tracemalloc
from contextlib import contextmanager

import pytest

from django_raftsqlite.core.driver import reading, spool
from django_raftsqlite.core.exceptions import OperationalError, ProgrammingError, TransactionConflict

ROWS = 1000
SELECT = "SELECT id FROM t ORDER BY id"
ALL = [(n,) for n in range(1, ROWS + 1)]
WRITE = "UPDATE t SET a = a + 1 WHERE id = 1"
WIDE = "SELECT id, zeroblob(CASE WHEN id > 300 THEN 20000 ELSE 0 END) FROM t ORDER BY id"
"""A result of 14 MB."""


@pytest.fixture(autouse=True)
def table(connection):
    connection.execute("CREATE TABLE t(id INTEGER PRIMARY KEY, a DEFAULT 0)")
    connection.execute("INSERT INTO t(id) SELECT value FROM json_each(?)", (str([n for (n,) in ALL]),))


@pytest.fixture
def files(monkeypatch):
    """The temporary files so far. Even few rows need one."""
    made, make = [], tempfile.TemporaryFile
    monkeypatch.setattr(spool, "MEMORY_BYTES", 100)
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda **options: made.append(make(**options)) or made[-1])
    return made


@contextmanager
def little_memory():
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < 4_000_000
    finally:
        tracemalloc.stop()


def spooled(connection, sql=SELECT):
    connection.execute("BEGIN")
    cursor = connection.execute(sql)
    connection.execute(WRITE)
    return cursor


def test_every_value_comes_back_as_it_was(connection, files):
    sql = "SELECT id, NULL, 1.0, -0.0, 9e999, -9223372036854775807 - 1, '', 'é😀' || char(0), x'', x'00ff' FROM t"
    wanted = connection.execute(sql).fetchall()
    assert repr(spooled(connection, sql).fetchall()) == repr(wanted)
    assert len(files) == 1


def test_few_rows_need_no_file(connection, monkeypatch):
    monkeypatch.delattr(tempfile, "TemporaryFile")
    assert spooled(connection).fetchall() == ALL


def test_neither_the_rows_nor_their_check_in_a_revalidation_need_much_memory(connection, node):
    with little_memory():
        cursor = spooled(connection, WIDE)
        node.foreign("UPDATE t SET a = 5 WHERE id = 2")
        connection.execute(WRITE)
        assert [row[:1] for row in cursor] == ALL
        connection.commit()


@pytest.mark.parametrize(
    "change",
    ["DELETE FROM t WHERE id = 1000", "INSERT INTO t(id) VALUES (1001)", "UPDATE t SET id = 1001 WHERE id = 1000"],
)
def test_a_revalidation_compares_the_rows_that_are_still_unread(connection, node, change):
    cursor = spooled(connection)
    node.foreign(change)
    with pytest.raises(TransactionConflict, match=SELECT):
        connection.execute(WRITE)
    assert cursor.fetchall() == ALL


def test_random_numbers_do_not_repeat_within_a_select_but_do_in_a_revalidation(connection, node):
    cursor = spooled(connection, "SELECT random() FROM t")
    assert len(set(cursor)) == ROWS
    node.foreign("UPDATE t SET a = 5 WHERE id = 2")
    connection.commit()


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK", "ROLLBACK TO s"])
def test_nested_selects_outlive_their_savepoint_and_transaction(connection, files, end):
    connection.execute("BEGIN")
    outer = connection.execute(SELECT)
    connection.execute("SAVEPOINT s")
    inner = connection.execute(SELECT)
    first = inner.fetchmany(300)
    connection.execute("DELETE FROM t")
    connection.execute(end)
    assert list(zip(outer, [*first, *inner], strict=True)) == list(zip(ALL, ALL, strict=True))
    assert [file.closed for file in files] == [True, True]


@pytest.mark.parametrize("end", ["fetch", "close", "execute", "drop", "disconnect"])
def test_the_file_is_closed_however_the_select_ends(connection, files, end):
    cursor = spooled(connection)
    assert not files[0].closed
    if end == "fetch":
        cursor.fetchall()
    elif end == "close":
        cursor.close()
    elif end == "execute":
        cursor.execute("SELECT 1")
    elif end == "drop":
        del cursor
    else:
        connection.close()
        with pytest.raises(ProgrammingError, match="closed"):
            cursor.fetchall()
    assert files[0].closed


def test_a_forked_child_neither_empties_the_file_nor_keeps_its_space(tmp_path, files, monkeypatch):
    rows = spool.Spool(tmp_path / "db.sqlite3")
    rows.put(ALL)
    kept = os.dup(files[0].fileno())
    rows.close()
    assert os.fstat(kept).st_size == 0
    rows.put(ALL)
    os.dup2(files[1].fileno(), kept)
    with monkeypatch.context() as patch:
        patch.setattr(os, "getpid", lambda: 1)
        rows.close()
    assert os.fstat(kept).st_size > 0
    os.close(kept)


def test_an_error_of_the_select_follows_the_rows_before_it(connection, files):
    cursor, got = spooled(connection, "SELECT id FROM t WHERE abs(-9223372036854775807 - (id = 900))"), []
    with pytest.raises(OperationalError, match="overflow"):
        got.extend(cursor)
    assert got == ALL[:899]


@pytest.mark.parametrize("full", ["altogether", "but for the floor"])
def test_a_full_disk_ends_the_select_with_an_error_and_gets_its_space_back(
    connection, node, files, monkeypatch, full
):
    write, usage = os.pwrite, shutil.disk_usage(".")

    def refuse(descriptor, data, offset):
        if offset > 500:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(descriptor, data[:100], offset)

    if full == "altogether":
        monkeypatch.setattr(os, "pwrite", refuse)
    else:
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(total=2**40, free=100 * 2**20))
    cursor, got = spooled(connection), []
    assert files[0].closed
    assert node.readers.oldest_snapshot() is None
    with pytest.raises(
        OperationalError, match=r"temporary file in /.*(No space|disk is full).*SQLITE_TMPDIR"
    ) as raised:
        got.extend(cursor)
    assert raised.value.sqlite_errorname == "SQLITE_FULL"
    assert got == ALL[: reading.EAGER]


def test_short_writes_lose_nothing(connection, files, monkeypatch):
    write = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda descriptor, data, offset: write(descriptor, data[:7], offset))
    assert spooled(connection).fetchall() == ALL


def test_an_interrupted_select_does_not_pass_for_a_complete_one(connection, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    connection.execute("BEGIN")
    cursor = connection.execute(SELECT)
    monkeypatch.setattr(spool.Spool, "put", interrupt)
    with pytest.raises(KeyboardInterrupt):
        connection.execute(WRITE)
    with pytest.raises(OperationalError, match="ended by KeyboardInterrupt"):
        cursor.fetchall()
