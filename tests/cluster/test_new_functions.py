"""No write names a function of the newest protocol while a member of the previous release could not apply it."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace

import apsw
import pytest

from django_raftsqlite.core.common.progress import SILENT
from django_raftsqlite.core.common.protocols import NEW_PREFIX, NEWEST, OLDEST
from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.driver.functions import capabilities
from django_raftsqlite.core.exceptions import NotSupportedError
from django_raftsqlite.core.sqlite.errors import POSTGRESQL_PREFIXES
from django_raftsqlite.core.sqlite.sql import direct_writes
from django_raftsqlite.ops.backups import restoring
from tests.support.nodes import InProcessNodes, eventually, read, write

TWICE = f"{NEW_PREFIX}twice"
WRITES = [
    f"INSERT INTO t VALUES ({TWICE}(2))",
    f'UPDATE t SET n = "{TWICE.upper()}" /* a call */ (n)',
    f"DELETE FROM t WHERE 'a' = 'b' COLLATE {NEW_PREFIX}order",
    f"CREATE INDEX doubled ON t ({TWICE}(n))",
    f"CREATE VIEW shown AS SELECT {TWICE}(n) FROM t",
    f"CREATE TRIGGER checked AFTER DELETE ON t BEGIN SELECT {TWICE}(old.n); END",
]


@pytest.fixture
def mixed(tmp_path, monkeypatch):
    """Two nodes of this release, and a third that speaks only the previous protocol."""

    def register(registry):
        registry.create_function(TWICE, 1, lambda n: 2 * n, deterministic=True)
        registry.create_collation(f"{NEW_PREFIX}order", lambda one, other: (one > other) - (one < other))

    monkeypatch.setattr(direct_writes, "_ALLOWED_NAMES", direct_writes._ALLOWED_NAMES | {TWICE})
    with closing(InProcessNodes(tmp_path, 3, registrars=(register,), durable=False)) as nodes:
        nodes.configs[2] = replace(nodes.configs[2], protocols=(OLDEST, OLDEST))
        nodes.restart(2)
        nodes.start()
        nodes.leader()
        write(nodes.nodes[0], "CREATE TABLE t (n)")
        yield nodes


def test_the_new_functions_count_as_ours():
    assert NEW_PREFIX in POSTGRESQL_PREFIXES


def test_only_reads_use_a_new_function_while_a_member_is_old(mixed, monkeypatch):
    monkeypatch.setattr(capabilities, "CONNECT_TIMEOUT_SECONDS", 0.0)
    eventually(lambda: "at most" in "".join(mixed.nodes[0].status()["protocol"]["waits_for"]), "it knows the old one")
    with closing(Connection(mixed.nodes[0], timeout=30, isolation_level=None)) as connection:
        assert not connection.may_write_new_functions()
        assert connection.execute(f"SELECT {TWICE}(2)").fetchall() == [(4,)]
        connection.execute(f"INSERT INTO t VALUES ('{TWICE}(2)') -- {TWICE}(2)")
        assert connection.batchable_statement(WRITES[0], (), connection.schema()) is None
        for begin in ("SELECT 1", "BEGIN"):
            connection.execute(begin).fetchall()
            for sql in WRITES:
                with pytest.raises(NotSupportedError, match=f"needs protocol {NEWEST}.* speaks {OLDEST} at most"):
                    connection.execute(sql)
        connection.commit()
        assert connection.execute("SELECT n FROM t").fetchall() == [(f"{TWICE}(2)",)]


def test_a_file_whose_schema_has_a_new_function_is_not_loaded_while_a_member_is_old(mixed, monkeypatch, tmp_path):
    monkeypatch.setattr(capabilities, "CONNECT_TIMEOUT_SECONDS", 0.0)
    eventually(lambda: "at most" in "".join(mixed.nodes[0].status()["protocol"]["waits_for"]), "it knows the old one")
    monkeypatch.setattr(restoring, "open_node", lambda _: mixed.nodes[0])
    with closing(apsw.Connection(str(file := tmp_path / "newer.sqlite3"))) as newer:
        newer.execute(f"CREATE TABLE t (n); CREATE VIEW shown AS SELECT {TWICE}(n) FROM t")
    with pytest.raises(restoring.RestoreFailed, match=f"{TWICE}.*, which needs protocol {NEWEST}"):
        restoring.Ready(mixed.configs[0], file, SILENT).restore()


def test_a_write_with_a_new_function_waits_for_the_protocol_once_all_are_upgraded(mixed, monkeypatch):
    monkeypatch.setattr(capabilities, "CONNECT_TIMEOUT_SECONDS", 30.0)
    with closing(Connection(mixed.nodes[0], timeout=30, isolation_level=None)) as connection:
        assert not connection.may_write_new_functions()
        mixed.nodes[2].close()
        mixed.configs[2] = replace(mixed.configs[2], protocols=(OLDEST, NEWEST))
        mixed.restart(2)
        for sql in WRITES:
            connection.execute(sql)
        assert connection.may_write_new_functions()
        assert connection.batchable_statement(f"UPDATE u SET n = {TWICE}(n)", (), with_table(connection))
    mixed.quiet()
    assert [read(node, "SELECT n FROM t") for node in mixed.nodes] == [[(8,)]] * 3


def with_table(connection):
    """Create a table whose writes need no dry run, and return the schema."""
    connection.execute("CREATE TABLE u (n)")
    connection.forget_schema()
    return connection.schema()
