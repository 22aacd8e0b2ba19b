"""Writes that SQLite treats specially leave three members with the same rows, and able to write."""

from __future__ import annotations

import threading
from contextlib import closing
from pathlib import Path

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.cluster.leader import Leader
from django_raftsqlite.core.node.protocol import Protocol
from tests.support.nodes import DEADLINE, cluster, read, write

SCHEMA = f"""
CREATE TABLE author(id INTEGER PRIMARY KEY AUTOINCREMENT);
CREATE TABLE book(id INTEGER PRIMARY KEY, author REFERENCES author DEFERRABLE INITIALLY DEFERRED);
PRAGMA foreign_keys = OFF;
INSERT INTO book VALUES (1, 7), (2, 7), ({2**63 - 1}, 7);
PRAGMA foreign_keys = ON;
"""


def test_the_first_writes_of_a_new_cluster_are_applied_by_the_newest_rules(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, submit, tick = threading.Event(), Leader.on_submit, Protocol.tick
    # The leader is slow to raise the protocol: it does so only when a writer has begun to wait for it.
    monkeypatch.setattr(Protocol, "tick", lambda *arguments: asked.is_set() and tick(*arguments))
    monkeypatch.setattr(Leader, "on_submit", lambda *arguments: asked.set() or submit(*arguments))
    with (
        cluster(tmp_path, 3, durable=False) as three,
        closing(dbapi.connect(three.configs[0], node=three.nodes[0], timeout=DEADLINE)) as connection,
    ):
        connection.execute("CREATE TABLE tag(id INTEGER PRIMARY KEY)")
        connection.execute(f"INSERT INTO tag VALUES ({2**63 - 1})")
        with pytest.raises(OperationalError, match="largest rowid"):
            connection.execute("INSERT INTO tag VALUES (NULL), (5)")


def test_orphans_can_be_mended_and_a_random_rowid_fails_for_its_author(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, durable=False) as three:
        three.quiet()
        with closing(dbapi.connect(three.configs[0], node=three.nodes[0], timeout=DEADLINE)) as connection:
            connection.executescript(SCHEMA)
            connection.execute("BEGIN")
            connection.execute("UPDATE book SET author = 7 WHERE id = 1")
            connection.execute("INSERT INTO author VALUES (7)")
            connection.execute("COMMIT")
            with pytest.raises(OperationalError, match="largest rowid"):
                connection.execute("INSERT INTO book VALUES (NULL, 7), (5, 7)")
        write(three.nodes[1], "INSERT INTO book VALUES (3, 7)")
        three.settle()
        for node in three.nodes:
            assert read(node, "SELECT book.id FROM book JOIN author ORDER BY 1") == [(1,), (2,), (3,), (2**63 - 1,)]
