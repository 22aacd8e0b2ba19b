"""A member that cannot apply an entry has a sound log: the cluster keeps its vote, and it goes on by itself."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, Unavailable
from django_raftsqlite.core.node.apply import stuck as pauses
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.status import report
from django_raftsqlite.core.sqlite.entry import decode_entry
from django_raftsqlite.core.sqlite.errors import NodeFault
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from tests.support.clocks import set_time
from tests.support.nodes import DEADLINE, InProcessNodes, cluster, eventually, read, write

COUNT = "SELECT count(*) FROM t"


class Trouble:
    """Members whose machine applies no entry that inserts into ``t`` as long as they are named here."""

    def __init__(self, nodes: InProcessNodes, monkeypatch: pytest.MonkeyPatch) -> None:
        self.nodes = nodes
        self.of: set[int] = set()
        apply = StateMachine.apply
        numbers = {config.name: number for number, config in enumerate(nodes.configs)}

        def hindered(machine: StateMachine, index: int, term: int, data: bytes) -> Any:
            if numbers.get(machine.path) in self.of and any(b"INTO t" in i.payload for i in decode_entry(data).items):
                machine._runner.statement = "INSERT  INTO t\nVALUES (?)"
                raise NodeFault("FullError: database or disk is full (injected)")
            return apply(machine, index, term, data)

        monkeypatch.setattr(StateMachine, "apply", hindered)

    def stuck(self, number: int) -> str | None:
        told: str | None = self.nodes.nodes[number].status()["stuck"]
        return told


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[InProcessNodes]:
    with cluster(tmp_path, 3) as three:
        write(three.nodes[0], "CREATE TABLE t (x)")
        write(three.nodes[0], "CREATE TABLE other (x)")
        three.quiet()
        yield three


@pytest.fixture
def trouble(nodes: InProcessNodes, monkeypatch: pytest.MonkeyPatch) -> Trouble:
    return Trouble(nodes, monkeypatch)


def refused(node: ProcessNode, match: str = "INSERT INTO t VALUES") -> None:
    """A write that is surely not executed, at once, and says which statement is in the way, and why."""
    began = time.monotonic()
    with pytest.raises(Unavailable, match=match) as caught:
        write(node, "INSERT INTO other VALUES ('refused')", timeout=3600.0)
    assert caught.value.reason == "stuck" and "database or disk is full" in str(caught.value)
    assert time.monotonic() - began < 60


def test_the_others_notice_nothing_of_a_member_that_is_stuck(nodes: InProcessNodes, trouble: Trouble) -> None:
    """It keeps its vote, serves its local reads, refuses writes at once, and goes on when the trouble is over."""
    victim = nodes.follower()
    sound = [number for number in range(3) if number != victim]
    term = nodes.nodes[sound[0]].status()["term"]
    trouble.of = {victim}
    write(nodes.nodes[sound[0]], "INSERT INTO t VALUES (1)")
    eventually(lambda: trouble.stuck(victim), "it says so")
    refused(nodes.nodes[victim])
    with pytest.raises(Unavailable, match="INSERT INTO t") as caught:
        nodes.nodes[victim].read_barrier(timeout=3600.0)
    assert caught.value.reason == "stuck"
    assert read(nodes.nodes[victim], COUNT) == [(0,)], "local reads go on"
    for number in range(50):
        write(nodes.nodes[sound[number % 2]], "INSERT INTO other VALUES (?)", number)
    assert nodes.nodes[sound[0]].status()["term"] == term

    def told() -> dict:
        members = nodes.nodes[sound[0]].status()["members"]
        return next(each for each in members if each["address"] == nodes.peers[victim])

    eventually(lambda: "INSERT INTO t VALUES" in (told()["stuck"] or ""), "the others say it, too")
    assert told()["reachable"] and told()["failed"] is None
    trouble.of = set()
    nodes.settle()
    assert trouble.stuck(victim) is None
    write(nodes.nodes[victim], "INSERT INTO other VALUES ('again')")
    assert read(nodes.nodes[victim], COUNT) == [(1,)]


def test_a_node_refuses_writes_from_the_moment_its_status_says_so(nodes, trouble, monkeypatch):
    victim = nodes.follower()
    host, asked = nodes.host(victim), threading.Event()
    tell_loop = host.on_stuck_changed
    monkeypatch.setattr(host, "on_stuck_changed", lambda stuck: (asked.wait(DEADLINE), tell_loop(stuck)))
    trouble.of = {victim}
    write(nodes.nodes[victim], "INSERT INTO other VALUES ('before')")
    write(nodes.nodes[nodes.leader()], "INSERT INTO t VALUES (1)")
    eventually(lambda: trouble.stuck(victim), "it says so")
    try:
        with pytest.raises(Unavailable, match="is stuck"):
            write(nodes.nodes[victim], "INSERT INTO other VALUES ('refused')", timeout=1)
    finally:
        asked.set()
    trouble.of = set()
    nodes.settle()
    assert read(nodes.nodes[victim], "SELECT x FROM other") == [("before",)]


def test_a_node_accepts_writes_again_before_it_reports_that_it_has_recovered(nodes, trouble, monkeypatch):
    victim = nodes.follower()
    trouble.of = {victim}
    write(nodes.nodes[nodes.leader()], "INSERT INTO t VALUES (1)")
    eventually(lambda: trouble.stuck(victim), "it says so")
    host, reported = nodes.host(victim), []
    tell_loop, applied = host.on_stuck_changed, nodes.nodes[victim].status()["applied_index"]

    def look_first(stuck):
        if stuck is None:
            reported.append(nodes.nodes[victim].status())
        tell_loop(stuck)

    monkeypatch.setattr(host, "on_stuck_changed", look_first)
    trouble.of = set()
    eventually(lambda: reported, "it recovers")
    assert reported[0]["stuck"] and reported[0]["applied_index"] == applied


@pytest.mark.quick
def test_a_stuck_member_keeps_the_quorum_while_another_is_down(nodes: InProcessNodes, trouble: Trouble) -> None:
    victim = nodes.follower()
    away, sound = [number for number in range(3) if number != victim]
    trouble.of = {victim}
    write(nodes.nodes[sound], "INSERT INTO t VALUES (1)")
    eventually(lambda: trouble.stuck(victim), "it says so")
    nodes.nodes[away].close()
    eventually(lambda: nodes.nodes[sound].status()["role"] == "leader", "who can apply leads")
    write(nodes.nodes[sound], "INSERT INTO other VALUES (1)")
    trouble.of = set()
    nodes.settle()


def test_a_leader_that_is_stuck_gives_way(nodes: InProcessNodes, trouble: Trouble) -> None:
    """And its own write, which is in the log, has its outcome when it goes on."""
    victim = nodes.leader()
    trouble.of = {victim}
    outcome: list[object] = []

    def author() -> None:
        try:
            outcome.append(write(nodes.nodes[victim], "INSERT INTO t VALUES (1)", timeout=60).rowcount)
        except Exception as error:
            outcome.append(error)

    thread = threading.Thread(target=author)
    thread.start()
    eventually(lambda: nodes.nodes[nodes.leader()].status()["leader"] != nodes.peers[victim], "another one leads")
    for number in range(20):
        write(nodes.nodes[(victim + 1 + number % 2) % 3], "INSERT INTO other VALUES (?)", number)
    assert outcome == []
    trouble.of = set()
    thread.join(30)
    assert outcome == [1]
    nodes.settle()
    assert read(nodes.nodes[victim], COUNT) == [(1,)]


def test_with_all_members_stuck_a_leader_stays_and_all_go_on_by_themselves(
    nodes: InProcessNodes, trouble: Trouble
) -> None:
    trouble.of = {0, 1, 2}
    with pytest.raises(CommitOutcomeUnknown, match="INSERT INTO t VALUES"):
        write(nodes.nodes[0], "INSERT INTO t VALUES (1)", timeout=1)
    eventually(lambda: all(map(trouble.stuck, range(3))), "all say so")
    for node in nodes.nodes:
        refused(node)
    leader = nodes.leader()
    term = nodes.nodes[leader].status()["term"]
    appliers = [nodes.host(number)._applier for number in range(3)]
    eventually(lambda: min(applier.stuck.tries for applier in appliers) > 2, "they try again")
    assert nodes.nodes[nodes.leader()].status()["term"] == term
    trouble.of = set()
    nodes.settle()
    for node in nodes.nodes:
        write(node, "INSERT INTO other VALUES (1)")
    nodes.settle()
    assert [read(node, COUNT) for node in nodes.nodes] == [[(1,)]] * 3


def test_a_transaction_at_work_on_a_member_that_gets_stuck_is_told_so(
    nodes: InProcessNodes, trouble: Trouble
) -> None:
    victim = nodes.follower()
    session = nodes.nodes[victim].begin({}, reason="a transaction", timeout=10)
    session.rollback()
    trouble.of = {victim}
    write(nodes.nodes[nodes.leader()], "INSERT INTO t VALUES (1)")
    eventually(lambda: trouble.stuck(victim), "it says so")
    with pytest.raises(Unavailable, match="INSERT INTO t VALUES") as caught:
        nodes.nodes[victim].begin({}, reason="a transaction", timeout=3600)
    assert caught.value.reason == "stuck"


def test_a_member_that_is_stuck_can_be_restarted(nodes: InProcessNodes, trouble: Trouble) -> None:
    """It comes back to the same entry, and still votes."""
    victim = nodes.follower()
    trouble.of = {victim}
    write(nodes.nodes[nodes.leader()], "INSERT INTO t VALUES (1)")
    eventually(lambda: trouble.stuck(victim), "it says so")
    nodes.nodes[victim].close()
    nodes.restart(victim)
    eventually(lambda: trouble.stuck(victim), "it is again")
    refused(nodes.nodes[victim])
    trouble.of = set()
    nodes.settle()
    assert read(nodes.nodes[victim], COUNT) == [(1,)]


def test_a_node_alone_that_is_stuck_serves_its_reads_after_a_restart_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All that was ever read is there; it is the next write that is not."""
    with cluster(tmp_path, 1, timeout=2.0) as one:
        write(one.nodes[0], "CREATE TABLE t (x)")
        trouble = Trouble(one, monkeypatch)
        trouble.of = {0}
        with pytest.raises(CommitOutcomeUnknown, match="INSERT INTO t VALUES"):
            write(one.nodes[0], "INSERT INTO t VALUES (1)", timeout=1)
        one.nodes[0].close()
        node = one.restart(0)
        connection = dbapi.connect(one.configs[0], node=node)
        assert connection.execute(COUNT).fetchall() == [(0,)]
        eventually(lambda: trouble.stuck(0), "it is again")
        trouble.of = set()
        eventually(lambda: connection.execute(COUNT).fetchall() == [(1,)], "it goes on")
        connection.close()


def test_a_member_that_is_stuck_and_was_away_takes_a_copy_that_holds_the_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What the others have applied need not be applied here."""
    with cluster(tmp_path, 3, log_entries=20) as nodes:
        write(nodes.nodes[0], "CREATE TABLE t (x)")
        write(nodes.nodes[0], "CREATE TABLE other (x)")
        nodes.quiet()
        trouble = Trouble(nodes, monkeypatch)
        victim = nodes.follower()
        sound = [node for number, node in enumerate(nodes.nodes) if number != victim]
        trouble.of = {victim}
        write(sound[0], "INSERT INTO t VALUES (1)")
        eventually(lambda: trouble.stuck(victim), "it says so")
        nodes.nodes[victim].close()
        for number in range(100):
            write(sound[0], "INSERT INTO other VALUES (?)", number)
        eventually(lambda: all(n.status()["log"]["first_index"] > 50 for n in sound), "their logs are cut")
        nodes.restart(victim)
        nodes.settle()
        assert read(nodes.nodes[victim], COUNT) == [(1,)]
        assert nodes.nodes[victim].status()["snapshots"]["received_bytes"] > 0
        assert trouble.of == {victim} and trouble.stuck(victim) is None
        write(nodes.nodes[victim], "INSERT INTO other VALUES ('again')")


def test_a_member_that_is_stuck_for_long_asks_for_a_copy(
    nodes: InProcessNodes, trouble: Trouble, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its machine may never be able to do what the others' can."""
    monkeypatch.setattr(report, "COPY_AFTER_SECONDS", 1.0)
    victim = nodes.follower()
    sound = nodes.nodes[nodes.leader()]
    trouble.of = {victim}
    write(sound, "INSERT INTO t VALUES (1)")
    eventually(lambda: trouble.stuck(victim), "it says so")
    eventually(lambda: trouble.stuck(victim) is None, "it goes on")
    nodes.settle()
    assert trouble.of == {victim} and read(nodes.nodes[victim], COUNT) == [(1,)]
    write(nodes.nodes[victim], "INSERT INTO other VALUES (2)")


def test_pauses_grow_and_end_at_once_when_they_are_told_to() -> None:
    now = [100.0]
    set_time(pauses.Backoff, monotonic=lambda: now[0])
    rule = pauses.Backoff()
    assert rule.left() == 0
    seen = []
    for _ in range(9):
        rule.failed(took=0.0)
        seen.append(rule.left())
        now[0] += rule.left()
        assert rule.left() == 0
    assert seen == [0.5, 1, 2, 4, 8, 16, 30, 30, 30]
    rule.failed(took=240.0)
    assert rule.left() == 240
    rule.end()
    assert rule.left() == 0
    rule.reset()
    rule.failed(took=0.0)
    assert rule.left() == 0.5


def test_a_member_is_stuck_at_the_entry_that_failed_in_the_middle_of_a_batch(
    nodes: InProcessNodes, trouble: Trouble
) -> None:
    victim, leader = nodes.follower(), nodes.nodes[nodes.leader()]
    applier = nodes.host(victim)._applier
    trouble.of = {victim}
    with mock.patch.object(applier, "wake"):
        for table in ("other", "other", "t", "other"):
            write(leader, f"INSERT INTO {table} VALUES (1)")
        eventually(lambda: applier.collected >= 4, "all four wait together")
    eventually(lambda: trouble.stuck(victim), "it says so")
    assert read(nodes.nodes[victim], "SELECT count(*) FROM other") == [(2,)]
    trouble.of = set()
    nodes.settle()
    assert read(nodes.nodes[victim], "SELECT count(*) FROM other") == [(3,)]
