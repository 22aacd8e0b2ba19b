"""An idle cluster writes nothing."""

import pytest

from django_raftsqlite.core.node import host
from django_raftsqlite.core.node.cluster.leader import Leader
from django_raftsqlite.dbapi import Connection
from tests.support.nodes import InProcessNodes, eventually

pytestmark = pytest.mark.slow


def test_origins_that_cannot_expire_cost_one_entry_after_each_change(tmp_path, monkeypatch):
    def settled() -> int:
        enough = len(ticks) + 5
        eventually(lambda: len(ticks) > enough, "the node has ticked")
        return proposals.count(id(node.backend()._leader_client.leader))  # other tests' nodes may be open

    ticks, proposals, tick = [], [], host.HostedNode._tick_expiry
    monkeypatch.setattr(host, "ORIGINS_KEPT", -1)
    monkeypatch.setattr(host, "EXPIRE_INTERVAL_SECONDS", 0)
    monkeypatch.setattr(host.HostedNode, "_tick_expiry", lambda *arguments: ticks.append(tick(*arguments)))
    monkeypatch.setattr(Leader, "expire_origins", lambda leader: proposals.append(id(leader)))
    (node,) = InProcessNodes(tmp_path, 1).nodes
    connection = Connection(node, timeout=30)
    try:
        connection.execute("CREATE TABLE a (b)")
        before = settled()
        assert settled() == before > 0
        connection.execute("CREATE TABLE c (d)")
        assert settled() == before + 1
    finally:
        connection.close()
        node.close()
