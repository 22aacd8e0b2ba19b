"""Machines that lose their power, and with it what was never synced: nobody reads an older state there afterwards."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.node.integrity import note

from .cluster import ClusterNode, RemoteError, Worker, until_accepted
from .conftest import NewCluster

ROWS = 30


class PowerFailure:
    """Takes away what a node writes to its -wal file from now on, once its process is dead."""

    def __init__(self, node: ClusterNode) -> None:
        self._node = node
        self._wal = Path(f"{node.name}-wal")
        self._synced = self._wal.stat().st_size

    def strike(self) -> None:
        self._node.kill()
        os.truncate(self._wal, self._synced)
        Path(f"{self._node.name}-shm").unlink()
        told = self._node.folder / "db.sqlite3.raft" / note.NAME
        told.write_text(json.dumps({**json.loads(told.read_text()), "boot": "an earlier one"}))


def count(worker: Worker | ClusterNode, level: str | None = None) -> Any:
    return worker.call("count", text="sold", level=level)


def test_the_first_read_after_a_power_failure_sees_all_that_was_acknowledged(new_cluster: NewCluster) -> None:
    """One node alone needs nobody for that, nor does it wait for anybody."""
    (node,) = new_cluster(1)
    node.start()
    node.call("migrate")
    failure = PowerFailure(node)
    for _ in range(ROWS):
        node.call("create", text="sold")
    failure.strike()
    node.start(wait=False)
    assert count(node.attach()) == ROWS
    assert count(node) == ROWS


@pytest.mark.timeout(180)
def test_where_all_lost_their_power_the_first_that_is_back_serves_nothing_before_it_knows_what_is_committed(
    new_cluster: NewCluster,
) -> None:
    cluster = new_cluster(timeout=2)
    cluster.start()
    first, *others = cluster
    failures = [PowerFailure(node) for node in cluster]
    for _ in range(ROWS):
        first.call("create", text="sold")
    cluster.converge()
    for node in cluster:
        node.kill()
    for failure in failures:
        failure.strike()
    first.start(wait=False).wait_ready()
    attached = first.attach()
    with pytest.raises(RemoteError, match="lost power"):
        first.call("back_up", folder=str(first.folder))
    for process in (first, attached):
        for verb, arguments in (("count", {"text": "sold", "level": "local"}), ("migrate", {})):
            with pytest.raises(RemoteError, match=r"lost power.*no quorum \(1 of 3") as raised:
                process.call(verb, **arguments)
            assert (raised.value.kind, raised.value.reason) == ("Unavailable", "no quorum")
    # Killed again before it knew: it does not know any better for that.
    first.kill()
    first.start(wait=False).wait_ready()
    with pytest.raises(RemoteError, match="lost power"):
        count(first, "local")
    for node in others:
        node.start(wait=False)
    for process in (first, attached, *others):
        assert until_accepted("it is read again", lambda process=process: count(process), "Unavailable") == ROWS
    # From now on they know again without each other.
    for node in cluster:
        node.kill()
    first.start()
    assert count(first, "local") == ROWS


def test_a_member_whose_file_was_whole_when_all_lost_their_power_is_read_at_once(new_cluster: NewCluster) -> None:
    cluster = new_cluster(timeout=2)
    cluster.start()
    cluster[0].call("create", text="sold")
    cluster.converge()
    for failure in [PowerFailure(node) for node in cluster]:
        failure.strike()
    cluster[0].start()
    assert count(cluster[0], "local") == 1
