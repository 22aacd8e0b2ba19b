"""A write is not refused for the sole reason that its node has yet to apply a migration."""

from contextlib import closing
from dataclasses import replace
from unittest import mock

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.driver.freshness import LOCAL, Freshness
from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from tests.support.nodes import cluster, read, write

pytestmark = pytest.mark.quick


@pytest.fixture(scope="module")
def trio(tmp_path_factory):
    with cluster(tmp_path_factory.mktemp("trio"), 3, durable=False) as made:
        made.quiet()
        yield made


@pytest.fixture
def follower(trio):
    """A connection with local reads, to a node that applies entries only when somebody there asks for them."""
    for sql in ("DROP TABLE IF EXISTS t", "DROP TABLE IF EXISTS u", "CREATE TABLE t (a)"):
        write(trio.nodes[0], sql)
    trio.settle()
    node, applier = trio.nodes[number := trio.follower()], trio.host(number)._applier
    barrier, wake = node.read_barrier, applier.wake
    with (
        closing(dbapi.connect(node.config, node=node, reads=lambda: LOCAL)) as connection,
        mock.patch.object(node, "read_barrier", wraps=barrier) as asked,
        mock.patch.object(applier, "wake", lambda: asked.called and wake()),
    ):
        connection.execute("SELECT * FROM t").fetchall()  # a pooled reader remembers the last test's schema
        yield connection


@pytest.mark.parametrize("seen_before", [False, True])
@pytest.mark.parametrize(
    ("migration", "table"),
    [("CREATE TABLE u (b)", "u"), ("ALTER TABLE t ADD COLUMN b", "t")],
    ids=["table", "column"],
)
def test_a_write_finds_what_another_node_has_just_defined(trio, follower, migration, table, seen_before):
    leader, sql = trio.nodes[trio.leader()], f"INSERT INTO {table} (b) VALUES (?) -- {seen_before}"
    write(leader, migration)
    if seen_before:  # a process classifies a text only once
        with closing(dbapi.connect(leader.config, node=leader)) as connection:
            connection.execute(sql, (1,))
    follower.execute(sql, (2,))
    trio.settle()
    assert read(leader, f"SELECT count(*) FROM {table} WHERE b = 2") == [(1,)]


def test_a_table_that_no_node_has_is_still_missing(follower):
    with pytest.raises(dbapi.OperationalError, match="no such table: nowhere"):
        follower.execute("INSERT INTO nowhere VALUES (1)")


def test_without_a_leader_no_table_is_said_to_be_missing(tmp_path):
    with cluster(tmp_path, 2, durable=False) as pair:
        pair.quiet()
        node = pair.nodes[0]
        pair.nodes[1].close()
        config = replace(node.config, timeout=0.2)
        with closing(dbapi.connect(config, node=node, reads=lambda: Freshness("leader"))) as connection:
            for sql in ("DELETE FROM nowhere", "SELECT * FROM nowhere", "WITH a AS (SELECT 1) SELECT * FROM nowhere"):
                with pytest.raises(Unavailable):
                    connection.execute(sql)
            with pytest.raises(Unavailable):
                connection.executemany("INSERT INTO nowhere VALUES (?)", [(1,), (2,)])


def test_a_locking_read_of_a_new_table_locks_whatever_its_text(trio, follower):
    write(trio.nodes[trio.leader()], "CREATE TABLE u AS SELECT 1 AS b")
    follower.read_committed = True
    follower.execute("BEGIN")
    assert follower.execute(f"SELECT b, ';' FROM u {FOR_UPDATE}").fetchall() == [(1, ";")]
    assert follower.transaction.is_writing
