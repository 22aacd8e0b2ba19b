"""While the members have different SQLites, the digest covers what it otherwise leaves out."""

from __future__ import annotations

import apsw
import pytest

from django_raftsqlite.core.common.protocols import NEWEST
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.apply.confirmation import Confirmation, OtherResult, Unconfirmed
from django_raftsqlite.core.node.integrity.note import FileNote
from django_raftsqlite.core.node.start.startup import open_machine
from django_raftsqlite.core.sqlite.entry import Item, ItemKind, pack
from django_raftsqlite.core.sqlite.replay import transactions
from django_raftsqlite.core.sqlite.tables import Reference

from .replay import use_protocol

FILL = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 700) SELECT i, 0 FROM n"
SCHEMA = "CREATE TABLE t(id INTEGER PRIMARY KEY, a)", "CREATE TABLE w(id PRIMARY KEY, a) WITHOUT ROWID"
LEFT_OUT = {
    "many rows": ["UPDATE t SET a = abs(1) WHERE id <= 550"],
    "very many rows": ["UPDATE t SET a = abs(1)"],
    "without rowid": ["UPDATE w SET a = abs(1)"],
    "returned rows": ["UPDATE t SET a = 1 WHERE id = 1 RETURNING abs(1)"],
    "beside DDL": ["UPDATE t SET a = abs(1) WHERE id = 1", "CREATE INDEX i ON t(a)"],
    "a table from a query": ["CREATE TABLE c AS SELECT abs(1)"],
    "a rebuilt table": [
        "CREATE TABLE c(a)",
        "INSERT INTO c VALUES (abs(1))",
        "DROP TABLE t",
        "ALTER TABLE c RENAME TO t",
    ],
    "a new column": ["ALTER TABLE t ADD b", "UPDATE t SET b = abs(1) WHERE id = 1"],
    "very many deleted rows": ["DELETE FROM t WHERE id > abs(1)"],
    "negative rowids": ["INSERT INTO t SELECT -id, abs(1) FROM t"],
    "a column named like the rowid": ["CREATE TABLE c(_rowid_, a)", "INSERT INTO c VALUES (NULL, abs(1))"],
    "a replaced row": [
        "CREATE UNIQUE INDEX i ON t(id % 1000 + iif(id > 1000, abs(1), 0))",
        "REPLACE INTO t VALUES (1001, 0)",
    ],
}


def use_sqlite(build, moving):
    return Item(ItemKind.REFERENCE, pack((build, moving)))


@pytest.fixture
def member(make_replica, monkeypatch):
    """Return a maker of replicas whose abs() gives a chosen value."""
    monkeypatch.setattr(transactions, "MAX_ROWS_WHILE_MOVING", 600)

    def make(value, *, moving, protocol=NEWEST):
        def register(registry):
            registry.create_function("abs", 1, lambda _: value, deterministic=True)

        replica = make_replica(*SCHEMA, f"INSERT INTO t {FILL}", f"INSERT INTO w {FILL}", registrars=[register])
        replica.apply(use_protocol(protocol), use_sqlite("old", moving))
        return replica

    return make


@pytest.mark.parametrize("case", LEFT_OUT)
@pytest.mark.parametrize("value", [1, 2])
@pytest.mark.parametrize("protocol", [10, NEWEST])
def test_a_member_commits_such_changes_only_if_they_are_the_same(member, case, value, protocol):
    witness, replica = member(1, moving=True, protocol=protocol), member(value, moving=True, protocol=protocol)
    witness.done(*LEFT_OUT[case])
    Confirmation("new", replica.machine).known = {witness.machine.applied_index: {witness.machine.digest}}
    if value == 1:
        replica.done(*LEFT_OUT[case])
    else:
        with pytest.raises(OtherResult):
            replica.run(*LEFT_OUT[case])
        assert replica.rows("SELECT sum(t.a + w.a) FROM t JOIN w USING (id)") == [(0,)]
    assert (replica.machine.state == witness.machine.state) == (value == 1)


@pytest.mark.parametrize(
    "statements",
    [
        ["ALTER TABLE t ADD b"],
        ["ALTER TABLE t ADD b NOT NULL DEFAULT 0", "UPDATE t SET b = 1 WHERE id = 1"],
        ["ALTER TABLE t RENAME a TO b", "ALTER TABLE t RENAME TO u"],
        ["UPDATE t SET a = 1 WHERE id <= 650"],
        ["DELETE FROM t WHERE id <= 650"],
    ],
    ids=" ".join,
)
def test_the_digest_reads_no_row_that_the_transaction_has_not_written(member, statements):
    replicas = member(1, moving=False), member(2, moving=False)
    for replica in replicas:
        replica.done("UPDATE t SET a = iif(id = 700, abs(1), 0)")  # which is only counted
        replica.apply(use_sqlite("old", True))
        replica.done(*statements)
    assert replicas[0].machine.digest == replicas[1].machine.digest


def test_a_large_change_from_before_the_move_cannot_be_confirmed(member):
    witness, replica = member(1, moving=False), member(2, moving=False)
    witness.done(*LEFT_OUT["many rows"])
    Confirmation("new", replica.machine).known = {witness.machine.applied_index: {witness.machine.digest}}
    with pytest.raises(Unconfirmed, match="too large to compare"):
        replica.run(*LEFT_OUT["many rows"])


def test_the_file_records_each_switch_and_the_members_then_compare_their_content(member):
    replica = member(1, moving=True)
    assert (replica.machine.state.reference, replica.machine.verifications) == (Reference("old", True, 0), [])
    replica.apply(use_sqlite("new", True))
    switched = replica.machine.applied_index
    assert replica.machine.verifications
    replica.apply(use_sqlite("new", False))
    replica.machine.load()
    assert replica.machine.state.reference == Reference("new", False, switched)


def test_a_schema_that_only_the_reference_can_read_asks_for_an_upgrade_and_stays(member):
    replica = member(1, moving=True)
    replica.close()
    connection = apsw.Connection(str(replica.path))
    connection.execute("PRAGMA writable_schema = ON; UPDATE sqlite_schema SET sql = sql || ' NOVEL' WHERE name = 't'")
    connection.close()
    config = NodeConfig(replica.path, "a:1", ("a:1", "b:1", "c:1"), secret="s" * 16)
    config.folder.mkdir()
    with pytest.raises(OperationalError, match="Upgrade apsw on this member: the cluster uses SQLite old"):
        open_machine(config, FileNote(config), None)
    assert replica.path.exists()
