"""A real node with a small schema, on which tests run read committed transactions beside other writers."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from tests.support.deadlines import scaled
from tests.support.nodes import eventually
from tests.support.row_locks import ask_manager, held_locks, waiters

SCHEMA = """
BEGIN;
CREATE TABLE item (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, n INTEGER DEFAULT 0);
CREATE TABLE line (id INTEGER PRIMARY KEY AUTOINCREMENT, item REFERENCES item (id) DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE part (id INTEGER PRIMARY KEY AUTOINCREMENT, line REFERENCES line ON DELETE CASCADE, n);
CREATE INDEX part_line ON part (line);
CREATE TABLE "Übung" (code TEXT PRIMARY KEY, twice AS (2 * n) UNIQUE, mail, nick COLLATE NOCASE UNIQUE, n, live);
CREATE UNIQUE INDEX by_mail ON "Übung" ((lower("mail")) DESC) WHERE "live";
CREATE TABLE pair (a, b, n, PRIMARY KEY (b, a)) WITHOUT ROWID;
CREATE TABLE keyless (n);
CREATE TABLE page (id INTEGER PRIMARY KEY AUTOINCREMENT, body);
CREATE VIRTUAL TABLE search USING fts5 (body);
CREATE TRIGGER searchable AFTER INSERT ON page BEGIN INSERT INTO search (rowid, body) VALUES (NEW.id, NEW.body); END;
CREATE TABLE label (item REFERENCES item (name) DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE unrelated (n);
INSERT INTO item (name) VALUES ('a'), ('b'), ('c');
INSERT INTO line (item) VALUES (1);
INSERT INTO part (line) VALUES (1);
INSERT INTO pair VALUES (1, 2, 0), (2, 1, 0);
INSERT INTO keyless VALUES (1), (2);
COMMIT;
"""
FIRST, SECOND = "UPDATE item SET n = n + 1 WHERE id = 1", "UPDATE item SET n = n + 1 WHERE id = 2"
JOINED = 'SELECT line.id FROM line INNER JOIN "item" T2 ON (line.item = T2.id) ORDER BY 1 ' + FOR_UPDATE
MANY = (
    "WITH RECURSIVE c(i) AS (SELECT 1 UNION SELECT i + 1 FROM c WHERE i < 1500) INSERT INTO item (n) SELECT i FROM c"
)


class Shop:
    def __init__(self, node, stack):
        self.node, self.stack = node, stack
        self.pool = stack.enter_context(ThreadPoolExecutor(4))
        self.plain = self.connect()
        self.plain.executescript(SCHEMA)

    def connect(self):
        connection = dbapi.Connection(self.node, timeout=scaled(5))
        self.stack.callback(connection.close)
        return connection

    def begin(self, *statements):
        """Return a transaction that has run the statements, and has then let another writer pass."""
        connection = self.connect()
        connection.read_committed = True
        for sql in ("BEGIN", *statements):
            connection.execute(sql).fetchall()
        self.rows("INSERT INTO unrelated VALUES (1)")
        return connection

    def rows(self, sql):
        return self.plain.execute(sql).fetchall()

    def holders(self):
        return ask_manager(self.node.backend(), held_locks)

    def revoke(self, connection):
        """Take a transaction's locks, as their expiry does."""
        ask_manager(self.node.backend(), lambda manager: manager.revoke(connection.transaction._locks.name))

    def await_end_or_wait(self, future):
        """Wait until a started call has ended, or waits for a row."""
        eventually(lambda: future.done() or ask_manager(self.node.backend(), waiters), "the call ends or waits")

    def start(self, function, *arguments):
        """Call a function in another thread, and return its future when it has ended or waits for a row."""

        def waiting():
            return ask_manager(self.node.backend(), waiters)

        before, future = waiting(), self.pool.submit(function, *arguments)
        eventually(lambda: future.done() or waiting() - before, "the call ends or waits")
        return future


under_the_lease = pytest.mark.parametrize("site", ["lease"], indirect=True)
