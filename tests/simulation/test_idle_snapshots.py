"""A member catches up although the others have truncated their whole logs, and nothing is written any more."""

from __future__ import annotations

from .aftermath import Aftermath
from .scripted import scripted


def test_a_member_that_returns_after_snapshots_of_an_idle_cluster_gets_a_copy():
    with scripted() as cluster:
        Aftermath(cluster).return_after_snapshots()
        assert cluster.checks.snapshots == 1


def test_an_idle_leader_sends_its_copy_at_the_configured_rate():
    rate, seconds = 3_000_000, 8
    with scripted() as cluster:
        for sql in ("CREATE TABLE large (x)", f"INSERT INTO large VALUES (zeroblob({rate * seconds}))"):
            cluster.do(cluster.first, lambda connection, sql=sql: connection.execute(sql).fetchall())
        cluster.first.host._upkeep._source._rate = rate
        began = cluster.world.now
        Aftermath(cluster).return_after_snapshots()
        assert seconds < cluster.world.now - began < 2 * seconds
