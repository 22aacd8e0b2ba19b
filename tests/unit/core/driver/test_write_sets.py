"""A transaction makes the changes that plain SQLite makes, however its write set is merged and replayed."""

from __future__ import annotations

from contextlib import ExitStack, closing
from random import Random

import apsw
import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.driver import activity
from django_raftsqlite.core.driver.locking import merging, write_set
from django_raftsqlite.core.exceptions import IntegrityError
from django_raftsqlite.core.node.api import NodeConfig, Urgency
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.sqlite.dry_run import touched_rows
from django_raftsqlite.core.sqlite.lock_modes import WHOLE
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from tests.support.deadlines import scaled
from tests.support.row_locks import ask_manager, held_locks, prefer_the_lease
from tests.support.seeds import choose_seed

KEY = "id INTEGER PRIMARY KEY AUTOINCREMENT"
TABLES = {
    "plain": f"({KEY}, mine, a, b, rank)",
    "ranked": f"({KEY}, mine, a, b REFERENCES plain DEFERRABLE INITIALLY DEFERRED, rank UNIQUE)",
    "coded": "(id TEXT PRIMARY KEY, mine, a, b, rank UNIQUE)",
    "derived": f"({KEY}, mine, a, b, rank, twice AS (2 * rank) UNIQUE)",
    "conditional": f"({KEY}, mine, a, b, rank)",
    "clustered": "(id PRIMARY KEY, mine, a, b, rank) WITHOUT ROWID",
    "parent": f"({KEY}, mine, a, b, rank)",
    "child": f"({KEY}, mine, a, b, rank, parent REFERENCES parent ON DELETE CASCADE)",
    "logged": f"({KEY}, mine, a, b, rank)",
}
ROWS = 12
"""The job owns so many rows of each table at first, and the visitor one more."""


def schema():
    yield from (f"CREATE TABLE {name} {definition}" for name, definition in TABLES.items())
    yield "CREATE UNIQUE INDEX live ON conditional (rank / 2, id % 2) WHERE b IS NULL"
    yield "CREATE TABLE log (id PRIMARY KEY, changes)"
    yield (
        "CREATE TRIGGER logging AFTER UPDATE ON logged BEGIN"
        " INSERT INTO log VALUES (NEW.id, 1) ON CONFLICT DO UPDATE SET changes = changes + 1; END"
    )
    for name in TABLES:
        rows = [f"({n}, {n <= ROWS}, 0, NULL, {n if n <= ROWS else -1000})" for n in range(1, ROWS + 2)]
        yield f"INSERT INTO {name} (id, mine, a, b, rank) VALUES {', '.join(rows)}"
    yield "UPDATE child SET parent = id"


def run_of_statements(random, ids, tables):
    """Return some statements of one shape, as a loop would send them."""
    table, order = random.choice(tables), random.choice([sorted, list, lambda rows: sorted(rows)[::-1]])
    rows = order(random.choices(range(1, ROWS + 1), k=random.randint(1, 6)))
    insert = f"INSERT INTO {table} (id, mine, a, rank) VALUES (?, 1, ?, ?)"
    return random.choice(
        [
            [(f"UPDATE {table} SET a = a + ? WHERE id = ?", (random.randrange(2), row)) for row in rows],
            [
                (f"UPDATE {table} SET a = ?, b = ? WHERE id = ?", (row % 2, random.choice([None, 1]), row))
                for row in rows
            ],
            [(f"UPDATE {table} SET rank = rank + 1 WHERE id = ?", (row,)) for row in range(ROWS, rows[0], -1)],
            [(f"UPDATE {table} SET rank = ? WHERE id = ?", (random.randrange(2 * ROWS), row)) for row in rows],
            [(f"UPDATE {table} SET a = a + 1 WHERE mine AND a < ?", (row,)) for row in rows],
            [(f"UPDATE {table} SET rank = rank - 1 WHERE mine", ())],
            [(f"DELETE FROM {table} WHERE id = ? AND id <> 1", (row,)) for row in rows[:3]],
            [(f"DELETE FROM {table} WHERE mine AND id <> 1 AND a > ?", (rows[0],))],
            [(insert, (next(ids), row, random.randrange(9 * ROWS))) for row in rows],
            [(f"{insert} ON CONFLICT (id) DO UPDATE SET a = a + excluded.a", (row, row, None)) for row in rows],
            [(f"SELECT a FROM {table} WHERE id = ? {FOR_UPDATE}", (row,)) for row in rows],
        ]
    )


def program(random):
    ids, depth = iter(random.sample(range(100, 1000), 900)), 0
    tables = list(TABLES)[: random.choice([5, None])]  # writes to the others escalate to the write lease
    for _ in range(25):
        yield from run_of_statements(random, ids, tables)
        action = random.choice(["SAVEPOINT", "RELEASE", "ROLLBACK TO", None, None])
        if action == "SAVEPOINT":
            yield f"SAVEPOINT s{(depth := depth + 1)}", ()
        elif action and depth:
            name = random.randint(1, depth)
            depth = name - (action == "RELEASE")
            yield f"{action} s{name}", ()


def locked_tables(node):
    holders = ask_manager(node.backend(), held_locks).values()
    return {table for held in holders for table, keys in held.items() if WHOLE in keys}


def outcome(connection, sql, parameters):
    try:
        return connection.execute(sql, parameters).fetchall()
    except (IntegrityError, apsw.ConstraintError):
        return "refused"


@pytest.mark.slow
@pytest.mark.parametrize("case", range(12))
def test_random_writes_with_random_pauses_leave_the_rows_that_sqlite_leaves(tmp_path, monkeypatch, case):
    random = Random(f"{choose_seed()} {case}")
    monkeypatch.setattr("django_raftsqlite.core.node.watcher.POLL_SECONDS", 0.02)
    monkeypatch.setattr(write_set, "MERGE_AT", random.choice([1, 8, 500]))
    monkeypatch.setattr(merging, "MAX_ROWS", random.choice([2, 100]))
    monkeypatch.setattr(touched_rows, "LARGE_ROWS", random.choice([2, 1000]))
    if case % 4 < 2:
        monkeypatch.setattr(touched_rows, "MAX_LARGE_ROWS", 0)
    if case % 2:
        monkeypatch.setattr(activity, "JOB_WORK", 0)
        prefer_the_lease(monkeypatch)
    with ExitStack() as stack:
        node = ProcessNode(NodeConfig(tmp_path / "db.sqlite3", "localhost", ("localhost",), durable=False))
        stack.callback(node.close)
        job, visitor = (stack.enter_context(closing(dbapi.Connection(node, timeout=scaled(5)))) for _ in range(2))
        plain = stack.enter_context(closing(apsw.Connection(":memory:")))
        plain.pragma("foreign_keys", True)
        visitor.executescript(f"BEGIN; {'; '.join(schema())}; COMMIT")
        plain.execute("; ".join(schema()))
        if case % 3 == 0:
            visitor.execute("ANALYZE")
            plain.execute("ANALYZE")
        job.read_committed, visits, share = True, [], random.choice([0.05, 0.3])
        for sql, parameters in [("BEGIN", ()), *program(random)]:
            assert outcome(job, sql, parameters) == outcome(plain, sql, parameters), (sql, parameters)
            if random.random() < share:
                job.transaction.yield_lock(Urgency.NOW)  # also after a write with triggers
                locked = locked_tables(node)
                assert locked <= {"clustered"}, "only WITHOUT ROWID hides which row an UPDATE has left unchanged"
                table = random.choice(sorted(TABLES.keys() - locked))
                visits.append(f"UPDATE {table} SET a = a + 1 WHERE id = {ROWS + 1}")
                visitor.execute(visits[-1])
        job.commit()
        plain.execute("; ".join(["COMMIT", *visits]))
        for table in [*TABLES, "log"]:
            everything = f"SELECT * FROM {table} ORDER BY id"
            assert visitor.execute(everything).fetchall() == plain.execute(everything).fetchall()
        assert not ask_manager(node.backend(), held_locks)
