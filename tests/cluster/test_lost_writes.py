"""A disk that did not take what was written to it says so once. Nothing is lost by that, and it is told."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from tests.support.nodes import cluster, eventually, read, write
from tests.support.syncing import failing_sync

FILL = "INSERT INTO t(a) VALUES (zeroblob(17000000))"
"""So much that the WAL is written back."""


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
def test_a_node_whose_disk_lost_a_write_keeps_its_log_and_resumes_after_rewriting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    """Until then it says which file and why; the others go on, and alone it refuses writes."""
    with cluster(tmp_path, count, durable=True, log_entries=10) as nodes:
        write(nodes.nodes[0], "CREATE TABLE t(id INTEGER PRIMARY KEY, a)")
        nodes.quiet()
        number = nodes.follower() if count > 1 else 0
        node, host, other = nodes.nodes[number], nodes.host(number), nodes.nodes[number - 1]
        fsync, wal = os.fsync, Path(f"{nodes.configs[number].name}-wal")

        def fails(descriptor: int) -> None:
            if os.fstat(descriptor).st_ino == wal.stat().st_ino:
                raise OSError(5, "Input/output error")
            fsync(descriptor)

        monkeypatch.setattr(os, "fsync", fails)
        with failing_sync(host._applier._machine._connection) as codes:
            write(node, FILL)
            first = node.status()["log"]["first_index"]
            if count > 1:
                write(other, "INSERT INTO t(a) VALUES (2)")
            else:
                with pytest.raises(Exception, match="outcome of this write is unknown"):
                    write(node, "INSERT INTO t(a) VALUES (2)", timeout=1)
            eventually(lambda: host._applier.stuck, "it is stuck")
            node.status()  # so its loop knows, too
            with pytest.raises(
                Unavailable,
                match=r"\.sqlite3 may not be on disk, because an fsync of the file or its -wal failed: .*output",
            ):
                write(node, "INSERT INTO t(a) VALUES (3)")
            assert "the database is synced to disk" not in snapshot(host)
            assert node.status()["log"]["first_index"] == first
            assert read(node, "SELECT count(*) FROM t") == [(1,)]
            assert len(codes) == 1, "something was written back meanwhile"
            monkeypatch.undo()
            eventually(lambda: host._applier.stuck is None, "it goes on")
        write(node, "INSERT INTO t(a) VALUES (3)")
        nodes.settle()
        assert read(node, "SELECT length(a) FROM t") == [(17000000,), (1,), (1,)]
        assert "the database is synced to disk" in snapshot(host)


def snapshot(host: object) -> str:
    """What comes of a wish to cut the log."""
    try:
        return str(host.snapshot(timeout=10))  # type: ignore[attr-defined]
    except Unavailable as error:
        return str(error)
