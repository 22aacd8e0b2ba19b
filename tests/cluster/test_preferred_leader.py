"""Real nodes with priorities and zones."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from django_raftsqlite.core.node.cluster import preference
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.management.text import render
from tests.support.nodes import DEADLINE, InProcessNodes, eventually, read, write

Start = Callable[..., InProcessNodes]


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    monkeypatch.setattr(preference, "STEADY_SECONDS", 0.2)
    with ExitStack() as stack:

        def started(*priorities: int, zones: str = "abc") -> InProcessNodes:
            cluster = InProcessNodes(tmp_path, 3, durable=False)
            stack.callback(cluster.close)
            for number, (priority, zone) in enumerate(zip(priorities, zones, strict=True)):
                cluster.configs[number] = replace(cluster.configs[number], priority=priority, zone=zone)
            cluster.nodes = [ProcessNode(config) for config in cluster.configs]
            cluster.start()
            write(cluster.nodes[0], "CREATE TABLE t(a)", timeout=DEADLINE)
            cluster.quiet()
            return cluster

        yield started


def test_priority_0_leads_if_it_alone_has_the_newest_write_and_then_gives_way(start: Start) -> None:
    """If it never led, nobody could be elected."""
    cluster, tiny = start(1, 1, 0), 2
    eventually(lambda: cluster.leader() != tiny, "a full machine leads")
    first = cluster.leader()
    second = 1 - first
    cluster.nodes[second].close()
    write(cluster.nodes[first], "INSERT INTO t VALUES ('newest')")
    cluster.host(first).close(hand_over=False)
    cluster.nodes[first].close()
    term = cluster.nodes[tiny].status()["term"]
    cluster.restart(second)
    eventually(lambda: cluster.nodes[second].status()["role"] == "leader", "the full machine leads")
    write(cluster.nodes[second], "INSERT INTO t VALUES ('later')", timeout=DEADLINE)
    assert read(cluster.nodes[second], "SELECT a FROM t") == [("newest",), ("later",)]
    assert cluster.nodes[second].status()["term"] >= term + 2


def test_the_highest_priority_leads_until_an_operator_chooses_another_voter(start: Start) -> None:
    cluster = start(0, 1, 2, zones="aab")
    eventually(lambda: cluster.leader() == 2, "the preferred member leads")
    cluster.host(1).change_members("transfer", cluster.peers[0], learner=False, timeout=DEADLINE)
    term = cluster.nodes[1].status()["term"]
    cluster.nodes[2].close()
    cluster.restart(2)
    eventually(lambda: all(node.status()["priorities_paused"] for node in cluster.nodes), "all know of the transfer")
    eventually(
        lambda: cluster.nodes[0].status()["priorities_paused"] < preference.PAUSE_SECONDS - 2,
        "a handover would be due",
    )
    assert (cluster.leader(), cluster.nodes[0].status()["term"]) == (0, term)
    text = render("default", cluster.nodes[1].status())
    assert "if 'a' is lost, no majority is left" in text and "because of a transfer" in text
    shown = {line.split()[0]: line.split()[-2:] for line in text.splitlines()[-3:]}
    assert [shown[address] for address in cluster.peers] == [["0", "a"], ["1", "a"], ["2", "b"]]
