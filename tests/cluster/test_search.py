"""Writes that use full-text search: members with other stemmers, and the update of a whole table."""

from __future__ import annotations

import threading
from contextlib import closing

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.backend.functions import register
from django_raftsqlite.backend.functions.search import configurations
from django_raftsqlite.core.common.clock import monotonic
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, NotSupportedError
from django_raftsqlite.core.node.status import report
from django_raftsqlite.core.sqlite.determinism import stemmer
from django_raftsqlite.core.sqlite.determinism.capabilities import c_functions_of_statement
from django_raftsqlite.core.sqlite.replay.execution import result_of
from tests.support.machines import Machines
from tests.support.nodes import DEADLINE, InProcessNodes, cluster, eventually, read, write
from tests.support.search_comparison import local_connection

STEMMING = "UPDATE t SET a = pg1_to_tsvector('english', 'flying foxes')"


@pytest.fixture
def machines(tmp_path, caplog, monkeypatch):
    made = Machines(tmp_path, caplog, monkeypatch)
    made.cluster = InProcessNodes(tmp_path, 3, durable=False, registrars=(register,))
    with closing(made.cluster):
        made.start()
        yield made


def execute(nodes: InProcessNodes, number: int, sql: str) -> None:
    with closing(dbapi.connect(nodes.configs[number], node=nodes.nodes[number])) as connection:
        connection.execute(sql)


@pytest.mark.parametrize("other", ["9.9", "none"])
def test_no_write_stems_while_a_member_has_another_stemmer(machines, other):
    machines.move(2, stemmer=other)
    machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})
    for sql in (STEMMING, "ALTER TABLE t ADD COLUMN b AS (pg1_to_tsvector('english', a))"):
        with pytest.raises(NotSupportedError, match=r"lacks this process's stemmer.*install .snowballstemmer"):
            execute(machines.cluster, 0, sql)
    execute(machines.cluster, 0, "INSERT INTO t VALUES (pg1_simple_tsvector('Foxes'))")
    machines.cluster.settle()
    assert read(machines.cluster.nodes[2], "SELECT a FROM t") == [("'foxes':1",)]


@pytest.mark.parametrize("sql", [STEMMING, "CREATE TABLE u (a, b AS (pg1_to_tsvector('english', a)) STORED)"])
def test_a_member_with_another_stemmer_is_kept_out_once_stems_are_stored(machines, sql):
    execute(machines.cluster, 0, "INSERT INTO t VALUES (1)")
    execute(machines.cluster, 0, sql)
    machines.cluster.settle()
    machines.move(2, stemmer="none")
    eventually(lambda: machines.lines("Refused", "install the same snowballstemmer on both"), "it is refused")
    machines.meet({0, 1}, {0, 1}, {2})
    execute(machines.cluster, 0, STEMMING)
    machines.move(2)
    machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})
    machines.cluster.settle()
    assert read(machines.cluster.nodes[2], "SELECT a FROM t") == [("'fli':1 'fox':2",)]


def test_a_worker_does_not_stem_for_a_node_that_started_before_the_stemmer_was_installed(machines, monkeypatch):
    monkeypatch.setattr(report, "stemmer_version", lambda: "none")
    with pytest.raises(NotSupportedError, match="The node on this machine lacks"):
        execute(machines.cluster, 0, STEMMING)


@pytest.mark.parametrize(("installed", "advice"), [("none", "pip install"), ("9.9", "changed while")])
def test_a_missing_or_exchanged_stemmer_is_a_fault_of_the_node_and_no_result(monkeypatch, installed, advice):
    """As a result, the write would have failed on this node alone."""
    stemmer.stemmer_version()
    monkeypatch.setattr(stemmer, "_installed", lambda: installed)
    for cached in (stemmer.require_stemmer, configurations._stemmer, configurations.configuration):
        cached.cache_clear()
    with closing(local_connection()) as connection, pytest.raises(ImportError, match=advice) as caught:
        connection.execute("SELECT pg1_to_tsvector('english', 'a')")
    assert result_of(caught.value) is None


def test_stemming_is_noticed_in_the_middle_of_a_long_statement():
    rows = ["(NULL)"] * 50_000
    sql = f"INSERT INTO t VALUES {', '.join([*rows, '(pg1_to_tsvector(?, ?))', *rows])}"
    assert c_functions_of_statement(sql, ()) == {"stemmer"}


@pytest.mark.slow
def test_the_update_of_a_whole_table_ends_as_a_long_migration_does(tmp_path, monkeypatch):
    """The transaction and each node outlast every timeout. The author stops waiting, and yet nothing is aborted."""
    released, lexemes, author = threading.Event(), configurations.Configuration.lexemes, threading.current_thread()

    def slowly(self, text):
        if threading.current_thread() is author:  # before the COMMIT
            released.wait(1.2)  # SQLite would notice an interrupt before the second row
        else:
            assert released.wait(2 * DEADLINE)
        return lexemes(self, text)

    settings = {"timeout": 0.5, "apply_timeout": 0.5, "election_timeout": 1.0, "durable": False}
    with cluster(tmp_path, 3, registrars=(register,), **settings) as nodes:
        nodes.leader()
        write(nodes.nodes[0], "CREATE TABLE t(a)")
        write(nodes.nodes[0], "INSERT INTO t VALUES (1), (2)")
        execute(nodes, 0, "UPDATE t SET a = pg1_simple_tsvector(a)")
        nodes.settle()
        term = nodes.nodes[0].status()["term"]
        monkeypatch.setattr(configurations.Configuration, "lexemes", slowly)
        try:
            with closing(dbapi.connect(nodes.configs[0], node=nodes.nodes[0])) as connection:
                connection.execute("BEGIN")
                connection.execute(STEMMING)
                with pytest.raises(CommitOutcomeUnknown):
                    connection.commit()
            until = monotonic() + 2.0
            while monotonic() < until:
                assert not any(
                    node.status()[key] for node in nodes.nodes for key in ("stuck", "undecided", "aborted")
                )
                released.wait(0.1)
        finally:
            released.set()
        nodes.settle()
        for node in nodes.nodes:
            assert read(node, "SELECT a FROM t") == [("'fli':1 'fox':2",)] * 2
            assert (node.status()["term"], node.status()["aborted"]) == (term, None)
