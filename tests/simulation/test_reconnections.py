"""What a member sent to the leader is sent again as soon as a new session replaces the one that lost it."""

from __future__ import annotations

import pytest

from .network import Session
from .scripted import scripted
from .test_row_locks import FIRST, OTHER, alone, atomic


@pytest.mark.parametrize("kind", ["write", "transaction", "leader read"])
def test_a_call_survives_a_session_that_is_replaced_without_a_gap(kind):
    with scripted() as cluster:
        act, expected = {
            "write": (alone(FIRST), [101]),
            "transaction": (atomic(cluster, FIRST), [101]),
            "leader read": (lambda connection: connection.node.read_barrier(timeout=5), None),
        }[kind]
        network, link = cluster.network, (cluster.second.address, cluster.first.address)

        def reconnect():
            network.blocked.clear()
            Session(network, *map(network.listening.get, link)).open()

        def call(connection):
            alone(OTHER)(connection)  # registers the process
            network.block(*link)
            cluster.world.after(0.05, reconnect)
            return act(connection)

        visit = cluster.do(cluster.second, call)
        assert visit.result == expected and visit.seconds < 0.5
