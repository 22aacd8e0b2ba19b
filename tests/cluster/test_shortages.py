"""A node and its threads outlive a lack of file descriptors, threads or memory."""

from __future__ import annotations

import errno
import os
import resource
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import replace

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.backend.gateway import locks
from django_raftsqlite.core.common import shortages
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, HostLost, OperationalError, Unavailable
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.apply import reserve
from django_raftsqlite.core.node.attach import server, wire
from django_raftsqlite.core.node.attach.client import AttachedNode
from django_raftsqlite.core.node.events import Events
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.registry import attach_node
from django_raftsqlite.core.raft.net import resolver
from tests.support.nodes import cluster, eventually, read, write
from tests.support.shortages import NO_THREAD, fails_once, without_threads

NO_FILE = OSError(errno.EMFILE, "Too many open files")


@pytest.fixture(scope="module")
def trio(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("trio"), 3) as made:
        write(made.nodes[made.leader()], "CREATE TABLE t (x UNIQUE)")
        made.quiet()
        yield made


def attached(config):
    return closing(ProcessNode(replace(config, host=False)))


def writes_again(trio, number):
    """Wait until a new process of a machine can write, and check that all nodes agree."""
    value = os.urandom(8)

    def written():
        with suppress(OperationalError), attached(trio.configs[number]) as guest:
            return write(guest, "INSERT OR IGNORE INTO t VALUES (?)", value, timeout=2.0)

    eventually(written, "the machine writes")
    trio.settle()
    assert [read(node, "SELECT count(*) FROM t WHERE x = ?", value) for node in trio.nodes] == [[(1,)]] * 3


HOST = """
import contextlib, os, pathlib, resource, sys
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.process import ProcessNode
resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
ProcessNode(NodeConfig(name=pathlib.Path(sys.argv[1]), address="standalone", peers=("standalone",))).backend()
print("hosting", flush=True)
for _ in sys.stdin:
    files = []
    with contextlib.suppress(OSError):
        while True:
            files.append(os.dup(0))
    for each in files:
        os.close(each)
    print(len(files), flush=True)
"""


def test_a_burst_of_writers_leaves_the_host_some_descriptors_and_is_served_in_the_end(tmp_path):
    config = NodeConfig(name=tmp_path / "db.sqlite3", address="standalone", peers=("standalone",), timeout=60.0)
    command = [sys.executable, "-c", HOST, config.name]
    with ExitStack() as stack:
        host = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(host.kill)
        assert host.stdout.readline() == b"hosting\n"
        guest = stack.enter_context(attached(config))
        write(guest, "CREATE TABLE t (x)", timeout=60.0)
        pool = stack.enter_context(ThreadPoolExecutor(80))
        slow = stack.enter_context(closing(dbapi.connect(config, node=guest)))
        slow.execute("BEGIN IMMEDIATE")
        slow.execute("DELETE FROM t")
        burst = [pool.submit(write, guest, "INSERT INTO t VALUES (?)", n, timeout=60.0) for n in range(80)]

        def refusal():
            slow.execute("DELETE FROM t WHERE 0")  # an idle transaction would lose the write lock
            try:
                attach_node(config).close()
            except HostLost as error:
                return str(error)

        assert "LimitNOFILE" in eventually(refusal, "the host refuses further connections")
        os.write(host.stdin.fileno(), b"\n")
        assert int(host.stdout.readline()) >= 12
        slow.commit()
        assert all(each.result().rowcount == 1 for each in burst)
        assert read(guest, "SELECT count(*), count(DISTINCT x) FROM t") == [(80, 80)]


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs Linux")
def test_a_host_at_its_limit_of_memory_refuses_processes_instead_of_hanging(tmp_path):
    config = NodeConfig(name=tmp_path / "db.sqlite3", address="standalone", peers=("standalone",))
    command = [sys.executable, "-c", HOST, config.name]
    with ExitStack() as stack:
        host = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(host.kill)
        assert host.stdout.readline() == b"hosting\n"  # the socket opens earlier, while the start can still fail
        attach_node(config).close()  # its thread leaves a stack for reuse
        limits = resource.getrlimit(resource.RLIMIT_AS)
        resource.prlimit(host.pid, resource.RLIMIT_AS, (1, limits[1]))
        with pytest.raises(HostLost, match=r"threads or memory|has ended"):  # even the explanation needs memory
            AttachedNode(config, wire.connect(config.folder))
        resource.prlimit(host.pid, resource.RLIMIT_AS, limits)
        write(stack.enter_context(attached(config)), "CREATE TABLE t (x)", timeout=60.0)


@pytest.mark.parametrize("error", [NO_FILE, MemoryError()], ids=repr)
def test_the_host_accepts_processes_again_after_a_failure(trio, error):
    with fails_once(socket.socket, "accept", error, thread="raftsqlite-attach"):
        writes_again(trio, 0)


def test_a_process_for_which_the_host_has_no_thread_learns_the_reason(trio):
    with without_threads(), pytest.raises(HostLost, match="threads or memory"):
        attach_node(trio.configs[0])
    writes_again(trio, 0)


def test_a_refused_write_counts_as_not_sent_only_if_it_never_was(trio, monkeypatch):
    with attached(trio.configs[0]) as guest:
        write(guest, "DELETE FROM t")
        execute = AttachedNode.execute

        def loses_the_answer(node, request, timeout):
            execute(node, request, timeout=timeout)
            while node._idle:
                node._idle.pop().close()
            monkeypatch.setattr(server, "is_reserved", lambda _: True)
            raise HostLost("the answer is lost")

        monkeypatch.setattr(AttachedNode, "execute", loses_the_answer)
        with pytest.raises(CommitOutcomeUnknown):
            write(guest, "INSERT INTO t VALUES (1)", timeout=1.0)
        with pytest.raises(Unavailable, match=r"not sent.*open files"):
            write(guest, "INSERT INTO t VALUES (2)", timeout=0.1)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.parametrize(
    "place",
    [
        "_applier._catch_up",
        "_applier.put",
        "_driver._replica.receive",
        "_driver._replica.tick",
        "_driver._replica._raft._on_commit",
        "_driver._thread._selector.select",
        "_schedule_tick",
        "_maintenance._tick",
    ],
)
def test_a_node_whose_loop_or_apply_thread_lacked_memory_is_reopened(trio, place):
    number = trio.follower()
    owner = host = trio.host(number)
    trio.nodes[number]._backends.reopener._pause = 0.0
    *path, name = place.split(".")
    for step in path:
        owner = getattr(owner, step)
    with fails_once(owner, name, MemoryError()):
        write(trio.nodes[trio.leader()], "DELETE FROM t")
    eventually(lambda: trio.host(number) is not host, "the node is reopened")
    assert "MemoryError" in host.failed and trio.host(number)._note.touched is None
    writes_again(trio, number)


def test_a_node_is_reopened_although_each_step_of_that_meets_a_shortage(trio):
    number = trio.follower()
    host = trio.host(number)
    trio.nodes[number]._backends.reopener._pause = 0.0
    with (
        fails_once(trio.nodes[number]._backends.reopener, "schedule", NO_THREAD),
        fails_once(host._clock_file, "close", MemoryError()),
        fails_once(threading.Thread, "start", NO_THREAD, thread="raftsqlite-reopen"),
    ):
        host.fail("a shortage", reopens=True)
    writes_again(trio, number)


def test_the_wal_is_maintained_again_after_a_shortage(trio):
    for _ in range(2):
        with fails_once(trio.host(0)._applier._checkpoints, "maintain", NO_FILE):
            writes_again(trio, 0)


def test_a_peer_is_dialled_again_after_its_name_could_not_be_looked_up(trio):
    driver = trio.host(trio.follower())._driver
    with fails_once(resolver.Resolver, "addresses", NO_THREAD):
        driver.call(driver._transport.renew)
    writes_again(trio, 0)
    assert not any(task.done() for n in range(3) for task in trio.host(n)._driver._transport._dialers.values())


def test_a_verification_without_a_thread_fails_and_the_next_one_works(trio):
    host = trio.host(trio.leader())
    with without_threads():
        host.verify(timeout=20.0)
        assert "thread" in eventually(lambda: host._verification.latest["problem"], "the problem is reported")
    with fails_once(host._driver, "call", MemoryError(), thread="raftsqlite-verify"):
        host.verify(timeout=20.0)
    eventually(lambda: host._verification.latest["digest"], "the content is hashed")


def test_a_lock_is_renewed_again_after_a_shortage(trio):
    with fails_once(locks.Held, "_renew", MemoryError()):
        held = locks.take(trio.nodes[0], "name", lease=3.0, wait=0)
        taken = held.renewed
    eventually(lambda: held.renewed > taken, "the lock is renewed")
    held.release()


def test_transactions_are_watched_again_after_a_shortage(trio, monkeypatch):
    watcher, called = trio.nodes[0].watcher, threading.Event()
    monkeypatch.setattr(trio.host(0), "next_to_yield", lambda *_, **__: "one")
    with without_threads():
        watcher.watch("one", called.set, at_once=True)
    with fails_once(threading.Thread, "start", NO_THREAD, thread="raftsqlite-lock-watcher"):
        watcher.watch("one", called.set, at_once=True)
    eventually(called.is_set, "the transaction yields")
    watcher.forget("one")


def test_an_idle_process_takes_over_despite_a_shortage(tmp_path):
    config = NodeConfig(name=tmp_path / "db.sqlite3", address="standalone", peers=("standalone",))
    with closing(ProcessNode(config)) as first, closing(ProcessNode(config)) as second:
        first.backend()
        with fails_once(wire, "readable", MemoryError(), thread="raftsqlite-watch"):
            second.backend()
        with fails_once(threading.Thread, "start", NO_THREAD, thread="raftsqlite-watch"):
            first.close()
        eventually(lambda: second.hosting, "the second process hosts")


def test_an_event_without_a_thread_is_delivered_with_the_next_one():
    seen = []
    events = Events([seen.append], name="db")
    with without_threads():
        events.emit(1)
    events.emit(2)
    events.close(20.0)
    assert seen == [1, 2]


def test_the_start_of_a_thread_that_dies_before_its_first_call_fails_instead_of_hanging(monkeypatch):
    monkeypatch.setattr(shortages, "START_SECONDS", 0.1)
    thread = threading.Thread(daemon=True)
    thread._bootstrap = lambda: None
    with pytest.raises(RuntimeError, match="ended at once"):
        shortages.start_thread(thread)
    threading._limbo.pop(thread, None)


def test_a_node_starts_although_it_lacks_the_memory_to_reserve_disk_space(tmp_path):
    config = NodeConfig(name=tmp_path / "db.sqlite3", address="standalone", peers=("standalone",))
    with closing(ProcessNode(config)) as node:
        with fails_once(reserve, "_fill", MemoryError(), thread="raftsqlite-connect"):
            node.backend()
        write(node, "CREATE TABLE t (x)")
        assert node.hosting


def test_disk_space_is_reserved_later_if_memory_is_short(tmp_path):
    space = reserve.Reserve(tmp_path)
    with fails_once(os, "urandom", MemoryError(), thread=threading.current_thread().name):
        space.make()
    assert not space.path.exists()
    space.make()
    assert space.path.stat().st_size == reserve.SIZE
