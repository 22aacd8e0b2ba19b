"""Real nodes with priorities and zones."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from django_raftsqlite.management.text import render
from django_raftsqlite.node.cluster import preference
from django_raftsqlite.node.process import ProcessNode
from tests.support.nodes import DEADLINE, Group, eventually, read, write

pytestmark = pytest.mark.slow
Start = Callable[..., Group]


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    monkeypatch.setattr(preference, "STEADY_SECONDS", 0.2)
    with ExitStack() as stack:

        def started(*priorities: int, zones: str = "abc") -> Group:
            group = Group(tmp_path, 3, durable=False)
            stack.callback(group.close)
            for number, (priority, zone) in enumerate(zip(priorities, zones, strict=True)):
                group.configs[number] = replace(group.configs[number], priority=priority, zone=zone)
            group.nodes = [ProcessNode(config) for config in group.configs]
            group.start()
            write(group.nodes[0], "CREATE TABLE t(a)", timeout=DEADLINE)
            group.quiet()
            return group

        yield started


def test_priority_0_leads_if_it_alone_has_the_newest_write_and_then_gives_way(start: Start) -> None:
    """If it never led, nobody could be elected."""
    group, tiny = start(1, 1, 0), 2
    eventually(lambda: group.leader() != tiny, "a full machine leads")
    first = group.leader()
    second = 1 - first
    group.nodes[second].close()
    write(group.nodes[first], "INSERT INTO t VALUES ('newest')")
    group.host(first).close(hand_over=False)
    group.nodes[first].close()
    term = group.nodes[tiny].status()["term"]
    group.restart(second)
    eventually(lambda: group.nodes[second].status()["role"] == "leader", "the full machine leads")
    write(group.nodes[second], "INSERT INTO t VALUES ('later')", timeout=DEADLINE)
    assert read(group.nodes[second], "SELECT a FROM t") == [("newest",), ("later",)]
    assert group.nodes[second].status()["term"] >= term + 2


def test_the_highest_priority_leads_until_an_operator_chooses_another_voter(start: Start) -> None:
    group = start(0, 1, 2, zones="aab")
    eventually(lambda: group.leader() == 2, "the preferred member leads")
    group.host(1).change_members("transfer", group.peers[0], learner=False, timeout=DEADLINE)
    term = group.nodes[1].status()["term"]
    group.nodes[2].close()
    group.restart(2)
    eventually(lambda: all(node.status()["priorities_paused"] for node in group.nodes), "all know of the transfer")
    eventually(
        lambda: group.nodes[0].status()["priorities_paused"] < preference.PAUSE_SECONDS - 2, "a handover would be due"
    )
    assert (group.leader(), group.nodes[0].status()["term"]) == (0, term)
    text = render("default", group.nodes[1].status())
    assert "if 'a' is lost, no majority is left" in text and "because of a transfer" in text
    shown = {line.split()[0]: line.split()[-2:] for line in text.splitlines()[-3:]}
    assert [shown[address] for address in group.peers] == [["0", "a"], ["1", "a"], ["2", "b"]]
