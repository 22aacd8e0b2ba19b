"""Transactions and first reads of a process that is attached to a follower, over real sockets."""

from __future__ import annotations

from contextlib import closing

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import LeaseTimeout
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from tests.support.nodes import cluster, eventually, read, write

CREATE = "INSERT INTO t (name) VALUES (?) RETURNING id"


@pytest.fixture
def trio(tmp_path):
    with cluster(tmp_path, 3, durable=False, lease_timeout=0.3, election_timeout=2.0, timeout=20.0) as nodes:
        write(nodes.nodes[nodes.leader()], "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, name)")
        nodes.quiet()
        yield nodes


@pytest.fixture
def attached(trio):
    with closing(ProcessNode(trio.configs[trio.follower()])) as node:
        yield node


def test_an_attached_transaction_yields_for_another_node_and_keeps_the_write_lock_once_it_locks(trio, attached):
    leader = trio.nodes[trio.leader()]
    with closing(dbapi.connect(attached.config, node=attached)) as connection:
        connection.execute("BEGIN")
        assert connection.execute(CREATE, ("waits",)).fetchall() == [(1,)]
        assert write(leader, CREATE, "passes").rows == [(2,)]
        connection.execute("UPDATE t SET name = name")
        connection.execute(f"SELECT * FROM t {FOR_UPDATE}").fetchall()
        with pytest.raises(LeaseTimeout):
            write(leader, CREATE, "locked out", timeout=1.0)
        connection.commit()
    assert read(attached, "SELECT * FROM t") == [(1, "waits"), (2, "passes")]


def test_a_process_that_takes_over_the_hosting_does_not_wait_for_a_leader(trio, attached):
    assert read(attached, "SELECT * FROM t") == []
    number = trio.peers.index(attached.config.address)
    for node in sorted(trio.nodes, key=lambda node: node is trio.nodes[number]):
        node.backend().close(hand_over=False)
        node.close()
    eventually(lambda: attached.hosting, "the attached process hosts the node")
    assert attached.backend()._serving.start_gate.open
    attached.close()
    trio.restart(number)
    assert not trio.host(number)._serving.start_gate.open
