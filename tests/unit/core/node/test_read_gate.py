"""When a file may be read after a power failure, without threads or a log."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.integrity import note
from django_raftsqlite.core.node.integrity.note import FileNote
from django_raftsqlite.core.node.integrity.start_gate import ReadGate
from django_raftsqlite.core.node.threads import Applied
from django_raftsqlite.core.raft.config import RaftView
from django_raftsqlite.core.raft.members import Members


class Node:
    """A node that was killed after a power failure, or not, and is started with a file that is at ``applied``."""

    def __init__(self, folder: Path, members: str, applied: int) -> None:
        self.config = NodeConfig(folder / "db.sqlite3", "a", tuple(members))
        self.config.folder.mkdir(exist_ok=True)
        for suffix in ("", "-wal"):  # as a killed process leaves them
            (folder / f"db.sqlite3{suffix}").touch()
        self.asked: list[Callable[[int | None], Any]] = []
        self.applied = Applied(applied)
        self.note = FileNote(self.config)
        self.note.begin()
        self.shown = ReadGate(self.note, self.applied)

    def begin(self, newest: int) -> None:
        view = RaftView(
            "follower", 0, None, 0, 0, frozenset(), {}, members=Members.initial_members(self.config.peers)
        )
        driver: Any = SimpleNamespace(view=view, newest_payload=newest)
        self.shown.begin("a", driver, self.asked.append)

    @property
    def readable(self) -> bool:
        return self.shown.wait(lambda: 0.0)

    def next_is_complete(self) -> bool:
        """What the next process to open the file is told."""
        self.shown.tick()
        return FileNote(self.config).complete


@pytest.fixture
def boot(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The name of the machine's present boot, to be changed."""
    name = ["one"]
    monkeypatch.setattr(note, "boot", lambda: name[0])
    return name


def after_a_power_failure(folder: Path, members: str, applied: int, boot: list[str]) -> Node:
    before = Node(folder, members, applied)
    before.begin(0)
    assert before.next_is_complete()
    boot[0] = "another"
    return Node(folder, members, applied)


def test_nobody_reads_before_all_of_the_log_is_applied(tmp_path: Path, boot: list[str]) -> None:
    node = after_a_power_failure(tmp_path, "abc", 10, boot)
    assert not node.readable, "the log is not open yet"
    node.begin(14)
    for index in range(10, 14):
        node.applied.advance(index)
        assert not node.readable and not node.next_is_complete()
    node.applied.advance(14)
    assert node.readable and node.next_is_complete()


def test_the_end_of_the_log_that_was_never_committed_is_not_waited_for(tmp_path: Path, boot: list[str]) -> None:
    node = after_a_power_failure(tmp_path, "abc", 10, boot)
    node.begin(14)
    (answer,) = node.asked
    answer(12)
    assert not node.readable
    node.applied.advance(12)
    assert node.readable


def test_a_file_that_has_all_of_the_log_is_read_at_once_and_nobody_is_asked(tmp_path: Path, boot: list[str]) -> None:
    node = after_a_power_failure(tmp_path, "abc", 10, boot)
    node.begin(10)
    assert node.readable and not node.asked


def test_a_host_that_stops_while_it_asks_has_learnt_nothing(tmp_path: Path, boot: list[str]) -> None:
    node = after_a_power_failure(tmp_path, "abc", 10, boot)
    node.begin(14)
    node.asked[0](None)
    assert not node.readable


def test_after_a_kill_a_member_of_several_is_read_at_once_and_a_cluster_of_one_when_its_log_is_applied(
    tmp_path: Path, boot: list[str]
) -> None:
    """The system keeps what a killed process wrote; but a disk may be a copy, and one alone waits for nobody."""
    for members, at_once in (("abc", True), ("a", False)):
        before = Node(tmp_path, members, 10)
        before.begin(0)
        assert before.next_is_complete()
        node = Node(tmp_path, members, 10)
        node.begin(14)
        assert node.readable is at_once
        node.applied.advance(14)
        assert node.readable


def test_a_process_that_is_killed_before_it_has_caught_up_leaves_that_to_the_next(
    tmp_path: Path, boot: list[str]
) -> None:
    node = after_a_power_failure(tmp_path, "abc", 10, boot)
    for _ in range(3):
        node.begin(14)
        assert not node.readable and not node.next_is_complete()
        node = Node(tmp_path, "abc", 10)


def test_where_the_system_does_not_name_its_boots_every_start_may_follow_a_power_failure(
    tmp_path: Path, boot: list[str]
) -> None:
    boot[0] = ""
    before = Node(tmp_path, "abc", 10)
    before.begin(0)
    assert not before.next_is_complete()
