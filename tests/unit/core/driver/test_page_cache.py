"""A large join borrows a large page cache, of which a process has two."""

from __future__ import annotations

import gc

import apsw
import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.sqlite.file import page_cache

SIZE = "(SELECT cache_size FROM pragma_cache_size)"
JOIN = f"SELECT {SIZE}, length(b.body) FROM page a JOIN page b ON b.id = a.id * 7 % 1000 + 1 WHERE a.id <= ?"


@pytest.fixture(autouse=True)
def _pages(connection, monkeypatch):
    monkeypatch.setattr(page_cache, "_small_statements", set())
    monkeypatch.setattr(page_cache, "_free", list(page_cache.LARGE_KIB))
    connection.executescript(
        "CREATE TABLE page (id INTEGER PRIMARY KEY, body);"
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000)"
        " INSERT INTO page SELECT i, zeroblob(3000) FROM n"
    )


def kibibytes(connection, rows: int = 1000) -> int:
    return -connection.execute(JOIN, [rows]).fetchall()[0][0]


def test_a_large_join_has_a_large_cache_and_gives_the_memory_back(connection):
    assert [kibibytes(connection), kibibytes(connection)] == [32_000, 32_000]
    assert connection._readers.current().connection.status(apsw.SQLITE_DBSTATUS_CACHE_USED)[0] < 2_200_000


def test_a_statement_borrows_nothing_while_it_is_known_to_be_small(connection):
    assert [kibibytes(connection, rows) for rows in (1, 1, 1000, 1000)] == [32_000, 2000, 2000, 32_000]


def test_only_two_statements_borrow_at_a_time(connect):
    cursors = [connect().execute(JOIN, [1000]) for _ in range(4)]
    assert [-each.fetchone()[0] for each in cursors] == [32_000, 16_000, 2000, 2000]


@pytest.mark.parametrize("ending", ["closed", "dropped", "interrupted"])
def test_a_statement_that_ends_early_returns_its_cache(connection, ending):
    cursor = connection.execute(JOIN, [1000])
    assert page_cache._free == [16_000]
    if ending == "closed":
        cursor.close()
    elif ending == "dropped":
        del cursor
        gc.collect()
    else:
        connection.interrupt()
        with pytest.raises(dbapi.OperationalError):
            cursor.fetchall()
    assert page_cache._free == [16_000, 32_000]
    assert connection.execute("PRAGMA cache_size").fetchall() == [(-2000,)]


@pytest.mark.parametrize("size", [500, 32_000])
def test_the_size_that_a_project_sets_stays(connection, size):
    connection.execute(f"PRAGMA cache_size = -{size}")
    assert kibibytes(connection) == size
    assert connection.execute("PRAGMA cache_size").fetchall() == [(-size,)]
