"""A member catches up although the others have truncated their whole logs, and nothing is written any more."""

from __future__ import annotations

import re

import pytest

from django_raftsqlite.raft import driver
from django_raftsqlite.raft.net.history import marks

from .aftermath import Aftermath
from .scripted import scripted


@pytest.mark.parametrize("older_peers", [False, True])
def test_a_member_that_returns_after_snapshots_of_an_idle_cluster_gets_a_copy(older_peers, monkeypatch):
    if older_peers:  # they name no term for the first entry of the log
        monkeypatch.setattr(driver, "marks", lambda log: re.sub(r" \d+\.\d+(?= |$)", "", marks(log)))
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
