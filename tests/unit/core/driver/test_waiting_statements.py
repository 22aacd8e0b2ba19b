"""A statement that has waited works on the rows that it found at its start, and a COMMIT waits for one parent."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.driver.locking.statements import LockingStatement
from django_raftsqlite.core.exceptions import IntegrityError
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE, FOR_UPDATE_SKIP_LOCKED

from .shop import FIRST, MANY, SECOND

ARRIVES = "INSERT INTO item (name) VALUES ('late')"
LOCKS_THE_NEW_ROW = "UPDATE item SET n = n WHERE name = 'late'"


def after_a_wait(site, sql, *, held=SECOND, meanwhile=(ARRIVES,), then=(LOCKS_THE_NEW_ROW,), begins=True):
    """Return the cursor of a statement that has waited for ``held``. Other transactions commit, and ``then`` lock."""
    holder, waiter = site.begin(held), site.begin()
    if not begins:
        waiter.commit()
    running = site.start(waiter.execute, sql)
    assert not running.done()
    site.begin(*meanwhile).commit()
    site.begin(*then)
    holder.commit()
    cursor = running.result()
    waiter.commit()
    return cursor


@pytest.mark.parametrize("begins", [True, False], ids=["in a transaction", "alone"])
@pytest.mark.parametrize(
    ("sql", "changed"),
    [
        ("UPDATE item SET n = 7", [1, 2, 3]),
        ("UPDATE item SET n = 7 WHERE n = 0", [1, 3]),
        ("UPDATE item AS i SET n = 7 WHERE n = 1 OR i.n = 0 -- all\nRETURNING id;", [1, 2, 3]),
        ("UPDATE item SET n = 7 WHERE id IN (SELECT id FROM item WHERE n = 0)", [1, 3]),
        ("UPDATE item SET n = 7 WHERE n = 0 AND EXISTS (SELECT 1 FROM line LIMIT 1)", [1, 3]),
        ("UPDATE item SET n = (SELECT 7 LIMIT 1) WHERE n = 0", [1, 3]),
        ("UPDATE item SET n = 7 FROM line WHERE n = 0", [1, 3]),
        ("WITH seven (value) AS (VALUES (7)) UPDATE item SET n = (SELECT value FROM seven)", [1, 2, 3]),
        ("UPDATE item SET n = 7 WHERE id IN (SELECT id FROM item ORDER BY id DESC LIMIT 2)", [2, 3]),
        ("UPDATE item SET n = 7 WHERE (n < 5 AND (item.id IN (SELECT id FROM item ORDER BY -id LIMIT 2)))", [2, 3]),
        ("UPDATE item SET n = 7 WHERE id = (SELECT id FROM item ORDER BY id DESC LIMIT 1 OFFSET 1)", [2]),
        ("UPDATE item SET n = 7 WHERE id = (SELECT max(id) FROM item WHERE id <> 3)", [2]),
        ('UPDATE item SET n = 7 WHERE id IN (SELECT MAX(U0."id") AS "last" FROM item U0 WHERE id <> 3)', [2]),
        ("UPDATE item SET n = 7 WHERE NOT (id IN (SELECT id FROM item ORDER BY id DESC LIMIT 1))", [1, 2]),
        ("UPDATE item SET n = iif(name = 'late', abs(-1 << 63), 7)", [1, 2, 3]),
    ],
)
@pytest.mark.slow
def test_a_write_leaves_the_rows_that_arrived_during_its_wait(site, sql, changed, begins):
    assert after_a_wait(site, sql, begins=begins).rowcount == len(changed)
    assert site.rows("SELECT id FROM item WHERE n = 7") == [(each,) for each in changed]


@pytest.mark.parametrize(
    ("table", "held", "arrives"),
    [
        ("item", SECOND, ARRIVES),
        ("pair", "UPDATE pair SET n = 1 WHERE a = 2", "INSERT INTO pair VALUES ('it''s', x'00', 0)"),
        ("keyless", "UPDATE keyless SET n = 5 WHERE n = 2", "INSERT INTO keyless VALUES (3)"),
        ("page", f"SELECT 1 FROM page {FOR_UPDATE}", "INSERT INTO page (body) VALUES ('late')"),
    ],
)
def test_a_deletion_leaves_the_rows_that_arrived_whatever_their_key(site, table, held, arrives):
    site.rows("INSERT INTO page (body) VALUES ('old')")
    site.rows("DELETE FROM line")
    after_a_wait(site, f"DELETE FROM {table}", held=held, meanwhile=[arrives], then=())
    assert site.rows(f"SELECT count(*) FROM {table}") == [(1,)]


def test_a_write_that_has_waited_for_a_collision_leaves_the_rows_that_arrived(site):
    sql = "UPDATE item SET name = iif(id = 1, 'b', name), n = 7 WHERE id <> 2"
    after_a_wait(site, sql, held="DELETE FROM item WHERE id = 2")
    assert site.rows("SELECT name, n FROM item") == [("b", 7), ("c", 7), ("late", 0)]


@pytest.mark.parametrize(
    "picked", ["IN (SELECT id FROM item WHERE n = 0 ORDER BY id LIMIT 1)", "= (SELECT min(id) FROM item WHERE n = 0)"]
)
def test_a_write_picks_another_row_if_its_own_is_gone(site, picked):
    assert after_a_wait(site, f"UPDATE item SET n = 7 WHERE id {picked} RETURNING id", held=FIRST).fetchall() == [
        (2,)
    ]


@pytest.mark.parametrize(
    "condition",
    [
        "n IN (SELECT n FROM item ORDER BY n LIMIT 1)",
        "n IN (SELECT min(n) FROM item)",
        "n = 0 OR id IN (SELECT id FROM item ORDER BY id LIMIT 1)",
        "id > 0 AND (id IN (SELECT id FROM item ORDER BY id LIMIT 1)) OR n = 0",
        "n IN (SELECT U0.id - 1 FROM item U0 WHERE U0.id IN (SELECT id FROM item ORDER BY id LIMIT 1))",
        "id = (SELECT U0.id FROM item U0 ORDER BY U0.id = item.id + item.n DESC LIMIT 1)",
        "n = 0 AND id IN (SELECT id FROM item ORDER BY id DESC LIMIT 1 + 2)",
    ],
)
def test_a_write_with_a_slice_leaves_a_row_that_no_longer_matches(site, condition):
    after_a_wait(site, f"UPDATE item SET n = 7 WHERE {condition}", then=())
    assert site.rows("SELECT n FROM item WHERE id IN (2, 3)") == [(1,), (7,)]


@pytest.mark.parametrize(
    ("rest", "found"),
    [
        ("ORDER BY id", [1, 2, 3]),
        ("WHERE n = 0 ORDER BY id", [1, 3]),
        ("WHERE n = 0 ORDER BY id LIMIT 21", [1, 3]),
        ("ORDER BY id DESC LIMIT 2", [3, 2]),
        ("ORDER BY id DESC LIMIT 1 OFFSET 1", [2]),
        ("ORDER BY id DESC LIMIT -1 OFFSET 1", [2, 1]),
        ("WHERE n = 0 ORDER BY id LIMIT 2", [1, 3]),
        ("WHERE n = 0 AND id > 1 ORDER BY id LIMIT 1", [3]),
    ],
)
def test_a_locking_read_takes_other_rows_only_to_fill_its_limit(site, rest, found):
    assert after_a_wait(site, f"SELECT id FROM item {rest} {FOR_UPDATE}").fetchall() == [(each,) for each in found]


def test_the_rows_that_fill_a_limit_displace_none_that_still_match(site):
    sql = f"SELECT id FROM item WHERE n = 0 ORDER BY id DESC LIMIT 2 {FOR_UPDATE}"
    arriving = ["INSERT INTO item (n) VALUES (0), (0), (0)"]
    assert after_a_wait(site, sql, meanwhile=arriving, then=()).fetchall() == [(6,), (3,)]


def test_a_limit_is_not_filled_from_ever_newer_rows(site):
    site.rows("UPDATE item SET n = 1 WHERE id < 3")
    holder = site.begin("UPDATE item SET n = 1 WHERE id = 3")
    first = site.start(site.begin().execute, f"SELECT id FROM item WHERE n = 0 ORDER BY id LIMIT 1 {FOR_UPDATE}")
    for _ in range(3):
        ((new,),) = site.rows("INSERT INTO item (n) VALUES (0) RETURNING id")
        earlier, holder = holder, site.begin(f"UPDATE item SET n = 1 WHERE id = {new}")
        earlier.commit()
        site.await_end_or_wait(first)
    assert first.result(0).fetchall() == []


@pytest.mark.parametrize(
    ("sources", "found"),
    [
        ('line INNER JOIN "item" ON (line.item = "item"."id")', [(1, 2)]),
        ("line LEFT OUTER JOIN item ON (item.id = line.item)", [(1, 2)]),
    ],
)
def test_a_joined_row_follows_the_locked_one(site, sources, found):
    sql = f"SELECT line.id, item.id FROM {sources} {FOR_UPDATE}"
    arriving = ["INSERT INTO line (item) VALUES (3)"]
    assert after_a_wait(site, sql, held="UPDATE line SET item = 2", meanwhile=arriving, then=()).fetchall() == found


def test_a_locking_read_leaves_the_children_that_arrived(site):
    sql = f"SELECT part.id FROM line INNER JOIN part ON (line.id = part.line) {FOR_UPDATE}"
    site.plain.executescript("PRAGMA foreign_keys = 0; UPDATE part SET line = 9; INSERT INTO part (line) VALUES (1)")
    holder = site.begin("UPDATE line SET item = 2")
    waiter = site.start(site.begin().execute, sql)
    site.rows("UPDATE part SET line = 1 WHERE id = 1 AND (SELECT 1)")
    holder.commit()
    assert waiter.result().fetchall() == [(2,)]


@pytest.mark.parametrize("site", ["views"], indirect=True)
@pytest.mark.parametrize("rest", ["", "LIMIT 100"])
def test_skip_locked_ends_although_each_scan_meets_a_new_locked_row(site, monkeypatch, rest):
    site.begin(SECOND)
    worker, ask, arrivals = site.begin(), site.node.lock_rows, []

    def after_an_arrival(call, *arguments, **options):
        if call.groups:
            ((new,),) = site.rows("INSERT INTO item (n) VALUES (0) RETURNING id")
            arrivals.append(site.pool.submit(site.begin, f"UPDATE item SET n = 0 WHERE id = {new}").result())
        return ask(call, *arguments, **options)

    monkeypatch.setattr(site.node, "lock_rows", after_an_arrival)
    rows = worker.execute(f"SELECT id FROM item ORDER BY id {rest} {FOR_UPDATE_SKIP_LOCKED}").fetchall()
    assert rows == [(1,), (3,)] and len(arrivals) == 1


@pytest.mark.parametrize("read_committed", [True, False])
@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
def test_a_commit_holds_no_parent_while_it_waits_for_another(site, order, read_committed):
    refers = "REFERENCES item DEFERRABLE INITIALLY DEFERRED"
    site.rows(f"CREATE TABLE link (a {refers}, b {refers})")
    first, second = (f"SELECT n FROM item WHERE id = {each} {FOR_UPDATE}" for each in order)
    holder, child = site.begin(first), site.begin() if read_committed else site.connect()
    for sql in ["BEGIN"] * (not read_committed) + ["INSERT INTO link VALUES (1, 2)"]:
        child.execute(sql)
    commit = site.start(child.commit)
    site.start(holder.execute, second).result(0)
    assert not commit.done()
    holder.commit()
    commit.result()


def test_a_commit_fails_if_one_parent_is_deleted_while_it_waits_for_another(site):
    holder = site.begin(f"SELECT n FROM item WHERE id = 3 {FOR_UPDATE}")
    commit = site.start(site.begin("INSERT INTO line (item) VALUES (2), (3)").commit)
    site.rows("DELETE FROM item WHERE id = 2")
    holder.commit()
    assert isinstance(commit.exception(), IntegrityError)


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT n FROM item WHERE id = ?",
        "UPDATE line SET item = 2 WHERE item = ?",
        "INSERT INTO line (item) VALUES (?) RETURNING id",
    ],
)
def test_a_statement_that_waits_for_nothing_runs_once(site, monkeypatch, sql):
    connection, runs, run = site.begin(FIRST), [], LockingStatement.run
    site.begin("INSERT INTO line (item) VALUES (3)")
    monkeypatch.setattr(LockingStatement, "run", lambda *arguments: runs.append(run(*arguments)))
    connection.execute(sql, (1,)).fetchall()
    assert len(runs) == 1


def test_a_reference_waits_for_the_change_of_a_key_that_an_index_makes_unique(site):
    site.plain.executescript("""CREATE TABLE coded (code); CREATE UNIQUE INDEX by_code ON coded (code);
        CREATE TABLE referring (code REFERENCES coded (code) DEFERRABLE INITIALLY DEFERRED);
        INSERT INTO coded VALUES ('a')""")
    holder = site.begin("UPDATE coded SET code = 'b'")
    committing = site.start(site.begin("INSERT INTO referring VALUES ('a')").commit)
    holder.commit()
    with pytest.raises(IntegrityError):
        committing.result()


def test_a_large_write_does_not_run_again_after_each_of_its_waits(site, monkeypatch):
    site.rows(MANY)
    holders = [site.begin(f"UPDATE item SET n = -1 WHERE id = {row}") for row in (1, 500, 1000, 1500)]
    writer, runs, run = site.begin(), [], LockingStatement.run
    monkeypatch.setattr(LockingStatement, "run", lambda *arguments: runs.append(run(*arguments)))
    running = site.start(writer.execute, "UPDATE item SET n = n + 1")
    for holder in holders:
        site.await_end_or_wait(running)
        holder.commit()
    assert running.result().rowcount == 1503
    assert len(runs) == 2
