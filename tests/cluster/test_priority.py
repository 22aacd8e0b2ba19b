"""When a node's threads go ahead of readers, and which reads give way to them."""

import threading
from concurrent.futures import Future

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.common.priority import PRIORITY, ReadThrottle
from django_raftsqlite.core.raft.storage.log import RaftLog
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from tests.support.nodes import cluster, eventually, write


@pytest.fixture
def nodes(tmp_path):
    with cluster(tmp_path, 3) as made:
        write(made.nodes[0], "CREATE TABLE t (id INTEGER PRIMARY KEY, x)")
        made.quiet()
        yield made


def has_priority():
    return threading.get_ident() in PRIORITY._working


def watch(monkeypatch, owner, name):
    """Whether each later call of a method is made with priority."""
    seen, method = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args: (seen.append(has_priority()), method(*args))[1])
    return seen


def threads_of(host):
    return {host._driver._thread._thread.ident, host._applier._thread.ident}


def test_the_loop_and_apply_have_priority_while_they_work(nodes, monkeypatch):
    applying = watch(monkeypatch, StateMachine, "apply")
    write(nodes.nodes[0], "UPDATE t SET x = 1")
    on_loop = Future()
    nodes.host(0)._driver.call(lambda: on_loop.set_result(has_priority()))
    assert set(applying) == {True}
    assert on_loop.result(20)


def test_readers_do_not_wait_for_the_logs_disk(nodes, monkeypatch):
    syncing, synced = watch(monkeypatch, RaftLog, "_append_record"), []
    leader = nodes.leader()
    monkeypatch.setattr(nodes.host(leader)._driver._log, "synced", lambda _seconds: synced.append(has_priority()))
    before = PRIORITY._written
    eventually(lambda: write(nodes.nodes[leader], "UPDATE t SET x = 1") and syncing, "a record is appended")
    assert set(syncing) == {False}
    assert set(synced) == {True}
    assert PRIORITY._written > before


def test_an_idle_or_closed_node_holds_no_reader_back(nodes):
    threads = threads_of(nodes.host(0))
    eventually(lambda: threads.isdisjoint(PRIORITY._working.copy()), "the threads rest")
    nodes.close()
    assert threads.isdisjoint(PRIORITY._working.copy())


def test_reads_give_way_unless_they_hold_the_write_lease(nodes, monkeypatch):
    connection = dbapi.connect(nodes.configs[0], node=nodes.nodes[0])
    given = []
    monkeypatch.setattr(ReadThrottle, "give_way", lambda _: given.append(threading.get_ident()))
    me = threading.get_ident()
    try:
        connection.execute("SELECT * FROM t")
        assert given.count(me) == 1
        connection.execute("BEGIN")
        connection.execute("SELECT * FROM t")
        assert given.count(me) == 2
        connection.execute("INSERT INTO t (x) VALUES (1)")
        connection.execute("SELECT * FROM t")
        connection.execute("COMMIT")
        assert given.count(me) == 2
    finally:
        connection.close()
