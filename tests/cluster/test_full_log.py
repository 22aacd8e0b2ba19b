"""A node whose Raft log finds no room continues by itself, and one whose sync has failed does not."""

from __future__ import annotations

import errno
import resource
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, Unavailable
from django_raftsqlite.core.node import backends
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.raft.storage.flatfile import FlatFile
from django_raftsqlite.core.raft.storage.log import HEADROOM, LogFault, RaftLog
from tests.support.nodes import eventually, read, write

pytestmark = pytest.mark.quick


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ProcessNode]:
    with closing(ProcessNode(NodeConfig(tmp_path / "db.sqlite3", "localhost", ("localhost",)))) as node:
        write(node, "CREATE TABLE t AS SELECT 'before' AS a")
        yield node


def fail_the_log(node: ProcessNode, method: str) -> None:
    """Write until the log has met ENOSPC in that method of its flat file."""

    def has_failed() -> bool:
        with suppress(CommitOutcomeUnknown, Unavailable):
            write(node, "UPDATE t SET a = a")
        return node.status()["role"] == "failed"

    with mock.patch.object(FlatFile, method, side_effect=OSError(errno.ENOSPC, "No space left on device")):
        eventually(has_failed, "the log fails")


def test_a_node_refuses_writes_while_its_log_has_no_room_and_then_continues(
    node: ProcessNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = SimpleNamespace(has_room=False)
    monkeypatch.setattr(backends, "has_space_to_continue", lambda _folder: disk.has_room)
    monkeypatch.setattr(backends, "FIRST_PAUSE_SECONDS", 0.01)
    for number in range(2):
        disk.has_room, first = False, node.backend()
        fail_the_log(node, "_write")
        with pytest.raises(Unavailable, match=r"is full: .* the node continues by itself"):
            write(node, "INSERT INTO t VALUES ('refused')")
        assert len(read(node, "SELECT a FROM t")) == 1 + number
        assert node.status()["log_full"]
        disk.has_room = True
        eventually(lambda first=first: node.backend() is not first, "the node is reopened")
        write(node, "INSERT INTO t VALUES (?)", number)
    assert read(node, "SELECT a FROM t") == [("before",), (0,), (1,)]


def test_a_node_is_not_reopened_after_a_sync_that_found_no_room(node: ProcessNode) -> None:
    with mock.patch.object(backends.Reopener, "schedule") as schedule:
        fail_the_log(node, "_sync")
    assert "a sync failed" in node.status()["reason"]
    assert not node.status()["log_full"]
    assert not schedule.called


def test_a_log_at_the_limit_on_file_sizes_gives_the_room_of_its_last_write_back(tmp_path: Path) -> None:
    log = RaftLog(tmp_path / "log")
    log.add(b"\x01", 1, 0)
    log.sync()
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (4 * HEADROOM, limits[1]))
    try:
        with pytest.raises(LogFault, match="is full"):
            log.add(bytes(8 * HEADROOM), 2, 1)
            log.sync()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert log.full
    with mock.patch("django_raftsqlite.core.raft.storage.log.free_bytes", return_value=0):  # so the -wal stays
        log.close()
    assert (tmp_path / "log-wal").stat().st_size < 2 * HEADROOM
    with closing(RaftLog(tmp_path / "log")) as log:
        assert log.last_index == 1
