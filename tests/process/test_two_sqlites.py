"""A worker and its host on different versions of SQLite, as when pip has replaced APSW and only one has restarted."""

from __future__ import annotations

from contextlib import closing

import apsw
import pytest

from tests.versions.pairs import install_oldest_apsw

from .cluster import ROOT, TESTPROJECT

SERIES = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {}) "
SCHEMA = [
    "CREATE TABLE item (id integer PRIMARY KEY AUTOINCREMENT, name text UNIQUE, price real)",
    "CREATE TABLE tag (name text COLLATE NOCASE PRIMARY KEY, value)",
    "CREATE TABLE bare (name text COLLATE NOCASE PRIMARY KEY, value) WITHOUT ROWID",
]
ORDINARY = [
    ["INSERT INTO item (name, price) VALUES ('one', 0.1), ('two', 2)"],
    [
        "UPDATE item SET price = price * 3 WHERE id = 1",
        "UPDATE item SET name = name || price WHERE id = 1 /* sqlite */",
    ],
    ["SAVEPOINT s", "DELETE FROM item", "ROLLBACK TO s", "RELEASE s", "UPDATE item SET price = 7 WHERE id = 2"],
    [SERIES.format(1500) + "INSERT INTO item (name, price) SELECT 'n' || n, n FROM s"],
    ["DELETE FROM item WHERE id > 10"],
]
# The versions list these differently. Large statements leave the worker for the host.
RESPELLED = [
    ["INSERT INTO {0} VALUES ('a', 1)"],
    ["UPDATE {0} SET name = 'A' WHERE name = 'a'"],
    ["UPDATE {0} SET name = 'a' WHERE name = 'a'", "UPDATE {0} SET name = 'A' WHERE name = 'a'"],
    ["INSERT INTO {0} VALUES ('b', 1)", "UPDATE {0} SET name = 'B', value = 2 WHERE name = 'b'"],
    ["REPLACE INTO {0} VALUES ('a', 3)"],
    ["DELETE FROM {0} WHERE name = 'b'", "INSERT INTO {0} VALUES ('b', 4)"],
    ["SAVEPOINT s", "UPDATE {0} SET name = upper(name)", "ROLLBACK TO s", "RELEASE s", "UPDATE {0} SET value = 5"],
    ["UPDATE {0} SET name = 'A', value = printf('%.70000c', 'x') WHERE name = 'a'"],
    ["UPDATE {0} SET name = 'B' WHERE name = 'b'", SERIES.format(1500) + "INSERT INTO {0} SELECT 'n' || n, n FROM s"],
    ["UPDATE {0} SET name = lower(name) WHERE name = 'b'", "UPDATE {0} SET name = upper(name)"],
    ["UPDATE {0} SET name = 'a' WHERE name = 'a'", "CREATE INDEX {0}_value ON {0} (value)"],
    ["DELETE FROM {0} WHERE name > 'c'"],
]
PROGRAMS = ORDINARY + [[sql.format(table) for sql in each] for table in ("tag", "bare") for each in RESPELLED]


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """The environment of a process with the oldest APSW."""
    folder = tmp_path_factory.mktemp("apsw")
    install_oldest_apsw(folder)
    return {"PYTHONPATH": f"{folder}:{ROOT}:{TESTPROJECT}"}


@pytest.mark.setups("postgresql", "sqlite")
@pytest.mark.parametrize("older", ["host", "worker"])
def test_a_worker_writes_through_a_host_with_another_sqlite_and_takes_over(older, old, new_cluster):
    cluster = new_cluster(1)
    (node,) = cluster
    node.environment = old if older == "host" else {}
    cluster.start(migrate=False)
    node.environment = old if older == "worker" else {}
    worker = node.attach()
    assert worker.call("versions")["sqlite"] != node.call("versions")["sqlite"]

    with closing(apsw.Connection(":memory:")) as plain:

        def write(queries, *, atomic=True):
            worker.call("atomically", queries=queries) if atomic else worker.call("sql", query=queries[0])
            plain.execute(";".join(queries))
            for table in ("item", "tag", "bare"):
                select = f"SELECT * FROM {table} ORDER BY 1"
                assert worker.call("sql", query=select) == [*map(list, plain.execute(select))], queries

        write(SCHEMA)
        for queries in PROGRAMS:
            write(queries)
        for sql in ("UPDATE tag SET name = upper(name)", "UPDATE bare SET name = 'b' WHERE name = 'b'"):
            write([sql], atomic=False)

        node.stop()
        write(PROGRAMS[7])
    assert worker.call("status")["host"]["pid"] == worker.pid
    worker.call("raft", words=["verify"])
