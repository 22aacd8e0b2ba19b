"""What reads at the levels "bounded", "session" and "current" ask of a node with its real threads, and how often."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.node.calls import Calls
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.raft.member import leases
from django_raftsqlite.core.raft.members import MAX_READ_LEASE_MS
from django_raftsqlite.core.sqlite.errors import NodeFault
from django_raftsqlite.core.sqlite.tables import read_base
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write

HOUR = 3600.0


@pytest.fixture
def trio(tmp_path: Path) -> Iterator[InProcessNodes]:
    with cluster(tmp_path, 3) as made:
        made.leader()
        write(made.nodes[0], "CREATE TABLE t (x)")
        made.settle()
        yield made


@pytest.fixture
def guest(trio: InProcessNodes) -> Iterator[ProcessNode]:
    """A second process of a follower's machine, as far as the node is concerned."""
    node = ProcessNode(trio.configs[trio.follower()])
    yield node
    node.close()


def counted(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> Callable[[], int]:
    """How often a method was called."""
    calls: list[None] = []
    method = getattr(owner, name)

    def call(*arguments: Any, **keywords: Any) -> Any:
        calls.append(None)
        return method(*arguments, **keywords)

    monkeypatch.setattr(owner, name, call)
    return lambda: len(calls)


def questions(monkeypatch: pytest.MonkeyPatch, trio: InProcessNodes) -> Callable[[], int]:
    """How many ReadIndex questions the followers ask from now on; the leader's core has its handlers in a table."""
    ready = [trio.host(number)._measures for number in range(len(trio.nodes))]
    eventually(lambda: all(measures._ready for measures in ready), "each has asked once, to know when it is ready")
    handlers = trio.host(trio.leader())._leader_client._handlers
    asked: list[None] = []
    handler = handlers["node.barrier"]

    def on_barrier(peer: str, message: Any) -> None:
        asked.append(None)
        handler(peer, message)

    monkeypatch.setitem(handlers, "node.barrier", on_barrier)
    return lambda: len(asked)


def in_threads(count: int, action: Callable[[], None]) -> None:
    errors: list[BaseException] = []

    def run() -> None:
        try:
            action()
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=run) for _ in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert not errors, errors


def test_many_bounded_readers_share_the_leaders_word(
    trio: InProcessNodes, guest: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Those that come while a question is under way share the next one; then nobody asks for half an hour."""
    follower = trio.nodes[trio.follower()]
    asked = questions(monkeypatch, trio)
    trio.nodes[trio.follower()].read_barrier(timeout=10)
    assert asked() == 1

    def read_often() -> None:
        for node in (follower, guest):
            for _ in range(20):
                node.limit_staleness(HOUR, timeout=10)

    in_threads(8, read_often)
    assert asked() == 1, "a leader read had told it already"
    host = trio.host(trio.follower())
    monkeypatch.setattr(host._leader_client.staleness, "_as_of", float("-inf"))
    follower._as_of = guest._as_of = float("-inf")
    in_threads(8, read_often)
    # A thread may have looked at the age before an answer came, and asked after it: but never all sixteen.
    assert 2 <= asked() <= 8
    told = asked()
    in_threads(8, read_often)
    assert asked() == told


def test_an_attached_process_asks_its_host_only_now_and_then(
    trio: InProcessNodes, guest: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    guest.limit_staleness(HOUR, timeout=10)
    assert not guest.hosting
    asked = counted(monkeypatch, guest.backend(), "staleness")
    for _ in range(100):
        guest.limit_staleness(HOUR, timeout=10)
    assert asked() == 0


def test_the_question_is_asked_again_before_anybody_has_to_wait(
    trio: InProcessNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = questions(monkeypatch, trio)
    host = trio.host(trio.follower())
    host.read_barrier(timeout=10)
    staleness = host._leader_client.staleness
    assert staleness.age() < HOUR
    before = asked()
    monkeypatch.setattr(staleness, "_as_of", staleness._as_of - 0.6 * HOUR)
    waits = counted(monkeypatch, host, "read_barrier")
    assert host.staleness(HOUR, timeout=10) > 0.5 * HOUR, "it is answered from what is known"
    eventually(lambda: staleness.age() < 60, "the leader was asked beside it")
    assert (asked() - before, waits()) == (1, 0)


def test_nobody_asks_where_nobody_reads_at_this_level(trio: InProcessNodes, monkeypatch: pytest.MonkeyPatch) -> None:
    asked = questions(monkeypatch, trio)
    for number in range(20):
        for node in trio.nodes:
            write(node, "INSERT INTO t VALUES (?)", number)
            read(node, "SELECT * FROM t")
    trio.settle()
    assert asked() == 0


def test_a_stuck_node_serves_bounded_reads_while_it_may_and_refuses_the_others_at_once(
    trio: InProcessNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It says why, and nobody waits for what cannot come."""
    number = trio.follower()
    node, host = trio.nodes[number], trio.host(number)
    node.limit_staleness(HOUR, timeout=10)

    def broken(*_: object) -> None:
        raise NodeFault("disk I/O error (injected)")

    monkeypatch.setattr(host._applier._machine, "apply", broken)
    write(trio.nodes[trio.leader()], "INSERT INTO t VALUES (1)")
    eventually(lambda: host._applier.stuck, "the node notices")
    node.limit_staleness(HOUR, timeout=HOUR)
    base = host._applier.state.base
    for refused in (
        lambda: node.limit_staleness(1e-6, timeout=HOUR),
        lambda: node.read_barrier(timeout=HOUR),
        lambda: node.reach(base.lineage, base.version + 1, timeout=HOUR),
    ):
        with pytest.raises(Unavailable, match="injected") as caught:
            refused()
        assert caught.value.reason == "stuck"
    assert node.reach(base.lineage, base.version, timeout=10), "what it has, it has"


@pytest.mark.quick
def test_a_version_that_was_seen_elsewhere_is_waited_for(trio: InProcessNodes, guest: ProcessNode) -> None:
    writer = trio.nodes[trio.leader()]
    for number in range(30):
        write(writer, "INSERT INTO t VALUES (?)", number)
        reader = writer.readers.acquire()
        base = read_base(reader)
        writer.readers.release(reader)
        node = (trio.nodes[trio.follower()], guest)[number % 2]
        assert node.reach(base.lineage, base.version, timeout=10)
        assert read(node, "SELECT max(x) FROM t") == [(number,)]


def test_what_the_cluster_never_had_is_told_from_what_this_node_lacks(
    trio: InProcessNodes, guest: ProcessNode
) -> None:
    """The leader has confirmed that all it has committed is here."""
    base = trio.host(trio.leader())._applier.state.base
    for node in (*trio.nodes, guest):
        assert not node.reach(base.lineage, base.version + 1000, timeout=10)
        assert not node.reach(b"another lineage!", 1, timeout=10)


def test_an_apply_that_lags_is_waited_for_even_when_the_leader_says_nothing(
    trio: InProcessNodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node has the entry: it needs no leader to apply it."""
    number = trio.follower()
    host = trio.host(number)
    go_on = threading.Event()
    apply = host._applier._machine.apply

    def slow(*arguments: Any) -> Any:
        assert go_on.wait(30)
        return apply(*arguments)

    monkeypatch.setattr(host._applier._machine, "apply", slow)
    write(trio.nodes[trio.leader()], "INSERT INTO t VALUES (1)")
    base = trio.host(trio.leader())._applier.state.base

    def silent(self: Calls, *, timeout: float) -> None:
        go_on.set()
        eventually(lambda: self._applier.state.base.version == base.version, "it is applied")
        raise Unavailable("the leader is gone", "no leader")

    monkeypatch.setattr(Calls, "read_barrier", silent)
    assert host.reach(base.lineage, base.version, timeout=10)


def get_long_lease(monkeypatch: pytest.MonkeyPatch, node: ProcessNode) -> None:
    """Get a read lease that outlasts a test's writes, however slow this machine is."""
    monkeypatch.setattr(leases, "LEASE_MS", MAX_READ_LEASE_MS)
    monkeypatch.setattr(leases, "MAX_EXTRA_DELAY_SECONDS", HOUR)
    eventually(lambda: node.await_current(timeout=10) or node._lease_page.is_current(), "the node has a lease")


@pytest.mark.quick
def test_an_attached_process_reads_current_data_without_calling_its_host(
    trio: InProcessNodes, guest: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    get_long_lease(monkeypatch, guest)
    for number in range(1, 21):
        write(trio.nodes[number % 3], "INSERT INTO t VALUES (1)")
        guest.await_current(timeout=10)
        assert read(guest, "SELECT count(*) FROM t") == [(number,)]
    before = guest.figures()["counters"]
    with monkeypatch.context() as patches:
        patches.setattr(guest._backends, "call_idempotent", None)
        for _ in range(5):
            guest.await_current(timeout=10)
    after = guest.figures()["counters"]
    assert [after[name] - before[name] for name in ("current_by_lease", "current_by_leader")] == [5, 0]


@pytest.mark.quick
@pytest.mark.parametrize("role", ["follower", "leader"])
def test_no_write_waits_for_the_lease_of_a_host_that_has_stopped(
    trio: InProcessNodes, role: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    number = getattr(trio, role)()
    get_long_lease(monkeypatch, trio.nodes[number])
    trio.nodes[number].close()
    write(trio.nodes[number - 1], "INSERT INTO t VALUES (1)", timeout=MAX_READ_LEASE_MS / 1000 * 0.8)
