"""What a node tells of its own life, of the room on its disk, and of the cluster's last backup."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.events import Events, LeaderChanged, MemberChanged, NodeReady
from django_raftsqlite.core.node.telemetry.measures import (
    DISK_CHECK_INTERVAL_SECONDS,
    LAST_BACKUP,
    LastBackup,
    Measures,
    newest,
    read_last_backup,
)
from django_raftsqlite.core.raft.config import RaftView
from django_raftsqlite.core.raft.members import Member, Members, Role
from tests.support.clocks import Clock


class Node:
    """Measures, and what they are told."""

    def __init__(self, tmp_path: Path) -> None:
        self.told: list[object] = []

        class Told(Events):
            def emit(_self, event: object) -> None:
                self.told.append(event)

        config = NodeConfig(name=tmp_path / "x.sqlite3", address="a", peers=("a", "b", "c"))
        self.measures = Measures(config, Told((), name="x"))

    def view(self, leader: str | None, term: int, role: str = "follower") -> None:
        self.measures.on_view(RaftView(role, term, leader, 0, 0, frozenset(), {}))


def test_a_change_of_leader_is_told_once_and_not_when_the_same_one_is_elected_again(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.view(None, 1)
    node.view("b", 1)
    node.view("b", 1)
    node.view(None, 1)
    node.view("b", 2)
    node.view(None, 3, "candidate")
    node.view("a", 3, "leader")
    assert node.told == [LeaderChanged("a", "b", None, 1), LeaderChanged("a", "a", "b", 3)]
    counters = node.measures.to_builtins()["counters"]
    assert (counters["leader_changes"], counters["elections"]) == (2, 1)


def test_a_node_is_ready_once_it_has_applied_what_was_committed_when_it_began(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.view("b", 1)
    node.measures.tick(0, None)
    assert not node.measures.status(())["ready"]
    node.measures.tick(0, 9)
    node.measures.tick(0, 9)
    assert node.measures.status(())["ready"]
    assert node.told[1:] == [NodeReady("a", "b", 9)]


def test_what_changed_of_the_members_is_told(tmp_path: Path) -> None:
    node = Node(tmp_path)
    initial_members = Members.initial_members(["a", "b", "c"])
    node.measures.on_members(None, initial_members)
    assert node.told == [], "nobody was there before"
    after = Members(
        9, (Member("a", Role.VOTER), Member("b", Role.LEARNER), Member("d", Role.NEWCOMER), Member("e", Role.LEARNER))
    )
    node.measures.on_members(initial_members, after)
    node.measures.on_members(after, Members(10, (*after.all[:2], Member("d", Role.VOTER), after.all[3])))
    assert node.told == [
        MemberChanged("a", "b", "learner", 9),
        MemberChanged("a", "c", "removed", 9),
        MemberChanged("a", "d", "added", 9),
        MemberChanged("a", "e", "added", 9),
        MemberChanged("a", "d", "promoted", 10),
    ]


NOTE = {"time": "2026-11-20T14:03:00+00:00", "index": 7, "place": "a storage", "file": "x.sqlite3", "more": 1}


def test_what_a_backup_noted_is_told(tmp_path: Path) -> None:
    assert read_last_backup(tmp_path) is None
    (tmp_path / LAST_BACKUP).write_text(json.dumps(NOTE))
    assert read_last_backup(tmp_path) == {"time": 1795183380.0, "index": 7, "place": "a storage", "file": "x.sqlite3"}


@pytest.mark.parametrize("text", ["", "{", "[]", "7", '{"time": "yesterday"}', '{"time": 7}'])
def test_a_note_that_cannot_be_read_is_none(tmp_path: Path, text: str) -> None:
    (tmp_path / LAST_BACKUP).write_text(text)
    assert read_last_backup(tmp_path) is None


def test_the_note_is_looked_at_now_and_then(tmp_path: Path) -> None:
    clock = Clock(LastBackup)
    last = LastBackup(tmp_path)
    assert last() is None
    (tmp_path / LAST_BACKUP).write_text(json.dumps(NOTE))
    assert last() is None
    clock.now += DISK_CHECK_INTERVAL_SECONDS
    assert last() is not None


def test_the_newest_of_what_the_members_say_is_told() -> None:
    assert newest([None, {"time": 1.0}, {"time": 3.0}, None, {"time": 2.0}]) == {"time": 3.0}
    assert newest([None]) is None
