"""A member catches up although the others have truncated their whole logs, and nothing is written any more."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.node.log.compaction import Compaction
from django_raftsqlite.core.raft.driver import RaftDriver

from . import aftermath
from .aftermath import Aftermath
from .scripted import scripted
from .world import Violation


def test_a_member_that_returns_after_snapshots_of_an_idle_cluster_gets_a_copy():
    with scripted() as cluster:
        Aftermath(cluster).return_after_snapshots()
        assert cluster.checks.snapshots == 1


def test_an_idle_leader_sends_its_copy_at_the_configured_rate():
    rate, seconds = 3_000_000, 8
    with scripted() as cluster:
        for sql in ("CREATE TABLE large (x)", f"INSERT INTO large VALUES (zeroblob({rate * seconds}))"):
            cluster.do(cluster.first, lambda connection, sql=sql: connection.execute(sql).fetchall())
        cluster.first.host._maintenance._source.rate = rate
        began = cluster.world.now
        Aftermath(cluster).return_after_snapshots()
        assert seconds < cluster.world.now - began < 2 * seconds


def test_after_a_snapshot_all_background_work_ends():
    with scripted() as cluster:
        Aftermath(cluster).return_after_snapshots()
        Aftermath(cluster).come_to_rest()


def test_a_truncation_that_never_ends_is_noticed(monkeypatch):
    monkeypatch.setattr(aftermath, "QUIET_WITHIN", aftermath.QUIET + 10)
    monkeypatch.setattr(RaftDriver, "must_truncate", True)
    monkeypatch.setattr(Compaction, "_synced", lambda compaction, *_: setattr(compaction, "_busy", False))
    with scripted() as cluster, pytest.raises(Violation, match="background work"):
        Aftermath(cluster).come_to_rest()
