"""The loop applies plain INSERTs of one row itself, and leaves whatever could hold it up to the apply thread."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import apsw
import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.node.apply import applier
from django_raftsqlite.core.sqlite.determinism.connections import TimeLimit
from django_raftsqlite.core.sqlite.file import wal
from django_raftsqlite.core.sqlite.replay import machine
from tests.support.nodes import cluster, eventually, read

CREATE = 'INSERT INTO "t" ("a") VALUES (?) RETURNING "id"'


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(applier, "BRIEF_PAUSE_ENTRIES", 0)
    with cluster(tmp_path, 1) as one:
        one.quiet()
        yield one


@pytest.fixture
def connection(nodes):
    with closing(dbapi.connect(nodes.configs[0], node=nodes.nodes[0])) as made:
        made.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, a NOT NULL)")
        yield made


def callers(monkeypatch, owner, name):
    """The threads that call a method from now on, each as "apply" or "loop"."""
    found, method = [], getattr(owner, name)

    def noted(*arguments):
        found.append("apply" if threading.current_thread().name.startswith("raftsqlite-apply") else "loop")
        return method(*arguments)

    monkeypatch.setattr(owner, name, noted)
    return found


@pytest.fixture
def commits(nodes, connection, monkeypatch):
    """Who commits, after the loop was seen to."""
    found = callers(monkeypatch, nodes.host(0)._applier._machine, "_commit")
    eventually(lambda: connection.execute(CREATE, (0,)) and "loop" in found, "the loop applies an entry")
    connection.execute("DELETE FROM t")
    found.clear()
    return found


def test_results_and_errors_are_the_usual_ones(connection, commits):
    for number in range(1, 20):
        assert connection.execute(CREATE, (0,)).fetchall() == [(number,)]
        with pytest.raises(dbapi.IntegrityError, match="NOT NULL"):
            connection.execute(CREATE, (None,))
    assert "loop" in commits


@pytest.mark.parametrize(
    ("before", "sql", "value"),
    [
        ("", "UPDATE t SET a = ?", 1),
        ("", CREATE, bytes(applier.BRIEF_BYTES)),
        ("CREATE TRIGGER more AFTER INSERT ON t BEGIN SELECT 1; END", CREATE, 1),
        ("CREATE INDEX computed ON t (length(zeroblob(a)))", CREATE, 1),
    ],
    ids=["an update", "a large row", "a trigger", "a function that may take long"],
)
def test_other_writes_are_the_apply_threads(connection, commits, before, sql, value):
    connection.execute(before)
    for _ in range(10):
        connection.execute(sql, (value,))
    assert set(commits) == {"apply"}


def test_checkpoints_still_happen_and_never_on_the_loop(nodes, connection, commits, monkeypatch):
    monkeypatch.setattr(wal, "CHECKPOINT_PAGES", 30)
    checkpoints = callers(monkeypatch, nodes.host(0)._applier._machine.file.wal, "write_back")
    for number in range(100):
        connection.execute(CREATE, (number,))
    assert "loop" in commits
    assert len(checkpoints) > 3 and set(checkpoints) == {"apply"}


@pytest.mark.parametrize("steps", [1, 7, 40])
def test_an_entry_that_runs_out_of_time_is_applied_once(connection, commits, monkeypatch, steps):
    monkeypatch.setattr(machine, "BRIEF_SECONDS", -1)
    monkeypatch.setattr(TimeLimit, "STEPS", steps)
    for number in range(30):
        connection.execute(CREATE, (number,))
    assert connection.execute("SELECT a FROM t").fetchall() == [(number,) for number in range(30)]
    assert commits.count("apply") > 5


def test_the_loop_does_not_wait_for_another_programs_lock(nodes, connection, commits):
    def create():
        with closing(dbapi.connect(nodes.configs[0], node=nodes.nodes[0])) as own:
            own.execute(CREATE, (1,))

    with ThreadPoolExecutor() as pool, closing(apsw.Connection(str(nodes.configs[0].name))) as other:
        other.set_busy_timeout(5000)
        other.execute("BEGIN IMMEDIATE")
        written = pool.submit(create)
        eventually(nodes.host(0)._applier.applying, "the entry waits")
        other.execute("ROLLBACK")
        written.result(20)
    assert set(commits) == {"apply"}


def test_another_programs_write_is_noticed(nodes, connection, commits):
    before = nodes.host(0)._applier.state.base.lineage
    with closing(apsw.Connection(str(nodes.configs[0].name))) as other:
        other.set_busy_timeout(5000)
        other.execute("INSERT INTO t (a) VALUES ('foreign')")
    connection.execute(CREATE, ("own",))
    assert nodes.host(0)._applier.state.base.lineage != before
    assert read(nodes.nodes[0], "SELECT a FROM t") == [("foreign",), ("own",)]


def test_an_interruption_cannot_be_swallowed():
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT max(i) FROM n"
    with closing(apsw.Connection("")) as plain:
        with pytest.raises(apsw.InterruptError), TimeLimit(plain, 0), suppress(apsw.Error):
            plain.execute(endless)
        assert plain.execute(endless.replace("FROM n)", "FROM n LIMIT 5000)")).get == 1
