"""A private connection sees one snapshot and its own writes, and never changes a file that others share."""

import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

import apsw
import pytest

from django_raftsqlite.core.sqlite.file import private_connection
from django_raftsqlite.core.sqlite.file.private_connection import PrivateConnection
from tests.support.deadlines import scaled
from tests.support.nodes import eventually
from tests.support.seeds import choose_seed

ROWS = 300
WRITER = f"""
import apsw, random, sys
random.seed(sys.argv[2])
file = apsw.Connection(sys.argv[1])
file.execute("PRAGMA busy_timeout = 20; PRAGMA synchronous = OFF; PRAGMA cache_size = 5").fetchall()
while True:
    try:
        with file:
            for change in [1, -1] * random.choice([1, 40]):
                row = random.randint(1, {ROWS})
                file.execute("UPDATE account SET n = n + ?, pad = randomblob(900) WHERE id = ?", (change, row))
            file.execute("UPDATE commits SET n = n + 1")
        if random.random() < 0.3:
            file.pragma("wal_checkpoint", random.choice(["PASSIVE", "RESTART", "TRUNCATE"]))
    except apsw.BusyError:
        pass
"""


@pytest.fixture
def file(tmp_path):
    with closing(apsw.Connection(str(tmp_path / "db.sqlite3"))) as connection:
        connection.set_busy_timeout(int(scaled(5000)))
        connection.pragma("journal_mode", "wal")
        connection.execute(
            "CREATE TABLE account (id INTEGER PRIMARY KEY, n, pad); CREATE TABLE commits AS SELECT 0 n"
        )
        with connection:
            connection.executemany("INSERT INTO account VALUES (NULL, 0, zeroblob(900))", [()] * ROWS)
        yield connection


def shared_bytes(file):
    """Return the files' content, without the readers' marks. Closing a file here would drop this process's locks."""
    index, *others = (subprocess.check_output(["cat", file.filename + end]) for end in ("-shm", "-wal", ""))
    return index[:100], index[120:], *others


def opened(file):
    return closing(PrivateConnection(Path(file.filename), ()))


@pytest.mark.parametrize(
    "sql",
    [
        "COMMIT",
        "UPDATE account SET pad = zeroblob(9000)",
        "ROLLBACK; PRAGMA wal_checkpoint(TRUNCATE)",
        "ROLLBACK; VACUUM",
        "ROLLBACK; PRAGMA journal_mode = DELETE",
    ],
)
def test_no_statement_reaches_the_shared_files_even_without_the_commit_hook(file, monkeypatch, sql):
    monkeypatch.setattr(private_connection, "CACHE_KIB", 1000)
    before = shared_bytes(file)
    with opened(file) as view:
        view.connection.set_commit_hook(None)
        view.begin()
        view.connection.execute("UPDATE account SET n = 7")
        with pytest.raises(apsw.Error):
            view.connection.execute(sql).fetchall()
        assert view.is_full == ("zeroblob" in sql)
    assert shared_bytes(file) == before


def test_a_suspended_view_delays_no_checkpoint_and_resumes_only_on_its_own_snapshot(file):
    with opened(file) as view:
        view.begin()
        view.connection.execute("UPDATE account SET n = 1")
        view.suspend()
        assert view.resume() and view.connection.execute("SELECT sum(n) FROM account").get == ROWS
        view.suspend()
        assert file.pragma("wal_checkpoint", "TRUNCATE") == (0, 0, 0)
        assert not view.resume()


def use(view, random):
    """Write on the newest snapshot, and check all rows. Return the number of commits that the view sees."""
    if not view.resume():
        view.refresh()
        view.begin()
        view.connection.execute(
            "UPDATE account SET n = n + 1, pad = 'mine' WHERE id % 10 = ?", [random.randrange(10)]
        )
    rows = "SELECT id, n - (pad = 'mine') FROM account UNION ALL SELECT 0, n FROM commits"
    seen = view.connection.execute(rows).fetchall()
    assert seen == view.source.execute(rows).fetchall()
    assert view.connection.execute("SELECT sum(n) FROM account").get == ROWS / 10
    assert view.connection.pragma("quick_check") == "ok"
    view.suspend()
    return seen[-1][1]


@pytest.mark.slow
def test_views_stay_right_beside_checkpoints_and_a_killed_writer_and_leave_no_trace(file):
    random = Random(choose_seed())
    with ExitStack() as stack:
        views = [stack.enter_context(opened(file)) for _ in range(3)]
        for _ in range(8):
            wanted = use(views[0], random) + 100
            with subprocess.Popen([sys.executable, "-c", WRITER, file.filename, str(random.random())]) as writer:
                try:
                    eventually(
                        lambda n=wanted: min(use(view, random) for view in views * 5) > n, "the writer commits"
                    )
                finally:
                    writer.kill()
            committed, before = file.execute("SELECT n FROM commits").get, shared_bytes(file)
            views.pop(0).close()
            views.append(stack.enter_context(opened(file)))
            assert [use(view, random) for view in views] == [committed] * 3
            assert shared_bytes(file) == before
    assert file.execute("SELECT sum(n), sum(pad = 'mine') FROM account; PRAGMA integrity_check").get == [(0, 0), "ok"]
