"""When an idle serializable transaction yields, and what becomes of its ids and its answers."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.driver import script
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, TransactionConflict
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE

SCHEMA = """
CREATE TABLE "Item" (id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, name TEXT UNIQUE, n INTEGER DEFAULT 7);
CREATE TABLE bare (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE replacing (id INTEGER PRIMARY KEY ON CONFLICT REPLACE AUTOINCREMENT, name TEXT);
CREATE TABLE named (code TEXT PRIMARY KEY, n INTEGER DEFAULT 7);
CREATE TABLE audit (item INTEGER);
CREATE TRIGGER audited AFTER INSERT ON "Item" BEGIN INSERT INTO audit VALUES (NEW.id); END;
"""
CREATE = 'INSERT INTO "Item" ("name") VALUES (?) RETURNING "Item"."id"'


@pytest.fixture
def first(connect):
    connection = connect()
    connection.executescript(SCHEMA)
    connection.execute("BEGIN")
    return connection


@pytest.fixture
def second(connect):
    return connect(timeout=0.0)


def rows(connection, sql, *parameters):
    return connection.execute(sql, parameters).fetchall()


def yields(node):
    node.watcher.others_wait()
    return not node.leased


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        (CREATE, ("a",)),
        ("INSERT OR IGNORE INTO Item (name) VALUES ('a') RETURNING id", ()),
        ("INSERT INTO Item (name) VALUES ('a') ON CONFLICT (name) DO UPDATE SET n = 1 RETURNING id", ()),
        ("INSERT INTO Item (name) VALUES ('a') RETURNING *", ()),
        ("INSERT INTO Item (name) VALUES ('a') RETURNING id + 1", ()),
        ("INSERT INTO Item (name) VALUES ('a') RETURNING rowid", ()),
        ("INSERT OR IGNORE INTO Item (name) VALUES ('a'), ('b')", ()),
        ("insert into item(name,n)values(?,(1+2)),(lower('),(B'),max(1,2)) returning n, ID;", ("a",)),
        ('INSERT INTO "Item" ("id") VALUES (NULL), (NULL) RETURNING "Item"."id", "Item"."n"', ()),
        ("INSERT INTO Item /* (name) */ ([name], `id`) -- VALUES (1)\n VALUES (?, null) RETURNING id", ("a",)),
    ],
)
def test_the_ids_that_a_transaction_has_seen_stay_its_own(node, first, second, sql, parameters):
    rows(first, sql, *parameters)
    seen = rows(first, "SELECT * FROM Item WHERE name IS NOT 'other'")
    assert yields(node)
    ((other,),) = rows(second, CREATE, "other")
    first.commit()
    assert other == len(seen) + 1
    assert rows(second, "SELECT * FROM Item WHERE name IS NOT 'other'") == seen
    assert rows(second, "SELECT item FROM audit ORDER BY 1") == rows(second, "SELECT id FROM Item ORDER BY 1")


def test_a_transaction_yields_again_and_again(node, first, second):
    mine = []
    for number in range(3):
        mine += rows(first, CREATE, f"mine {number}")
        assert yields(node)
        rows(second, CREATE, f"other {number}")
    first.commit()
    assert mine == rows(second, "SELECT id FROM Item WHERE name LIKE 'mine%' ORDER BY id") == [(1,), (3,), (5,)]
    assert rows(second, "SELECT * FROM sqlite_sequence") == [("Item", 6)]


@pytest.mark.parametrize("undo", ["ROLLBACK TO s", "DELETE FROM Item WHERE name = 'undone'"])
def test_the_id_of_a_row_that_was_undone_is_reserved_too(node, first, second, undo):
    first.execute("SAVEPOINT s")
    rows(first, CREATE, "undone")
    first.execute(undo)
    assert yields(node)
    assert rows(second, CREATE, "other") == [(2,)]
    first.commit()
    assert rows(second, "SELECT name FROM Item") == [("other",)]


def test_a_rollback_leaves_a_gap_and_nothing_else(node, first, second):
    rows(first, CREATE, "mine")
    assert yields(node)
    first.rollback()
    assert rows(second, CREATE, "other") == rows(second, "SELECT item FROM audit") == [(2,)]
    assert not node.watcher.watched


def test_an_insert_that_returns_no_id_takes_a_new_one_in_the_order_of_commits(node, first, second):
    first.execute("INSERT INTO Item (name) VALUES ('mine')")
    assert yields(node)
    rows(second, CREATE, "other")
    first.commit()
    assert rows(second, "SELECT name FROM Item ORDER BY id") == [("other",), ("mine",)]


@pytest.mark.parametrize(
    "later",
    [
        "SELECT name FROM Item WHERE name = 'mine' ORDER BY id",
        "SELECT id, name FROM Item WHERE name = 'old'",
        "SELECT count(*) FROM Item WHERE name = 'mine'",
        "INSERT INTO Item (name) VALUES ('next') RETURNING id",
    ],
)
def test_ids_stay_in_the_order_of_commits_unless_a_later_statement_returns_them(node, first, second, later):
    rows(second, CREATE, "old")
    first.execute("INSERT INTO Item (name) VALUES ('mine')")
    assert rows(first, later)
    assert yields(node)
    ((other,),) = rows(second, CREATE, "other")
    first.commit()
    assert rows(second, "SELECT name FROM Item WHERE id > ?", other) == [("mine",)]


def test_an_id_that_was_read_as_text_conflicts_and_is_known_to_retry(node, first, second):
    first.execute("INSERT INTO Item (name) VALUES ('mine')")
    assert rows(first, "SELECT 'item ' || id FROM Item WHERE name = 'mine'") == [("item 1",)]
    assert [ids.last for ids in first.transaction.new_rows.given()] == [1]
    assert yields(node)
    rows(second, CREATE, "other")
    with pytest.raises(TransactionConflict):
        first.commit()


def test_an_id_that_was_read_is_kept_after_an_earlier_revalidation_and_a_savepoint(node, first, second):
    first.execute("SAVEPOINT s")
    for name in "abc":
        first.execute("INSERT INTO Item (name) VALUES (?)", (name,))
    first.execute("ROLLBACK TO s")
    first.execute("INSERT INTO Item (name) VALUES ('mine')")
    assert yields(node)
    rows(second, CREATE, "one")
    mine = rows(first, "SELECT id FROM Item WHERE name = 'mine'")
    assert yields(node)
    rows(second, CREATE, "two")
    first.commit()
    assert rows(second, "SELECT id FROM Item WHERE name = 'mine'") == mine == [(2,)]


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("INSERT INTO Item (name, id) VALUES (?, ?), ('b', -5) RETURNING id", ("a", 10**12)),
        ("INSERT INTO bare (id) VALUES (?) RETURNING id", (9,)),
        ("INSERT INTO Item (name) VALUES ('a') RETURNING n", ()),
        ("INSERT INTO named (code) VALUES ('a') RETURNING code, n", ()),
        ("UPDATE named SET n = n + 1 RETURNING n", ()),
    ],
)
def test_without_a_new_id_nothing_is_reserved(node, first, sql, parameters):
    rows(first, sql, *parameters)
    before = node.base
    assert yields(node) and node.base == before
    first.commit()


@pytest.mark.parametrize(
    ("sql", "parameters"),
    [
        ("INSERT OR REPLACE INTO Item (name) VALUES ('a') RETURNING id", ()),
        ("INSERT INTO Item (name) VALUES ('a') ON CONFLICT (id) DO UPDATE SET n = 1 RETURNING id", ()),
        ("INSERT INTO Item (name) VALUES ('a') ON CONFLICT DO UPDATE SET n = 1 RETURNING id", ()),
        ("INSERT INTO Item (name) SELECT 'a' RETURNING id", ()),
        ("INSERT INTO Item DEFAULT VALUES RETURNING id", ()),
        ("INSERT INTO Item (id) VALUES (?) RETURNING id", (None,)),
        ("INSERT INTO Item (id) VALUES (NULL), (7) RETURNING id", ()),
        ("INSERT INTO Item (name) VALUES (:name) RETURNING id", {"name": "a"}),
        ("INSERT INTO Item (id, name) VALUES (?2, ?1) RETURNING id", ("a", None)),
        ("INSERT INTO bare (name) VALUES ('a') RETURNING id", ()),
        ("INSERT INTO replacing (name) VALUES ('a') RETURNING id", ()),
        ("CREATE INDEX by_n ON Item (n)", ()),
        (f"SELECT * FROM Item {FOR_UPDATE}", ()),
    ],
)
def test_a_transaction_keeps_the_write_lock_for_an_id_that_cannot_be_kept_a_schema_change_or_a_lock(
    node, first, sql, parameters
):
    rows(first, CREATE, "pinned")
    first.execute(sql, parameters).fetchall()
    assert not yields(node)
    first.commit()


def test_a_transaction_that_cannot_be_run_again_keeps_the_write_lock(node, first, monkeypatch):
    monkeypatch.setattr(script, "LIMIT", 2000)
    rows(first, CREATE, "x" * 3000)
    assert not yields(node)
    first.commit()


def test_an_immediate_transaction_yields_only_when_its_time_is_over_and_keeps_its_ids(node, first, second):
    first.rollback()
    first.execute("BEGIN IMMEDIATE")
    rows(first, CREATE, "mine")
    assert not yields(node)
    node.watcher.others_wait(for_long=True)
    rows(second, CREATE, "other")
    first.commit()
    assert rows(second, "SELECT id, name FROM Item ORDER BY id") == [(1, "mine"), (2, "other")]


@pytest.mark.parametrize("form", ["INSERT OR IGNORE {}", "INSERT {} ON CONFLICT (name) DO UPDATE SET n = 1"])
def test_new_rows_keep_their_ids_when_other_rows_of_the_insert_exist(node, first, second, form):
    second.execute("INSERT INTO Item (name) VALUES ('b'), ('d')")
    first.execute(form.format("INTO Item (name) VALUES ('a'), ('b'), ('c'), ('d')"))
    seen = rows(first, "SELECT * FROM Item WHERE name < 'e'")
    assert yields(node)
    rows(second, CREATE, "other")
    first.commit()
    assert rows(second, "SELECT * FROM Item WHERE name < 'e'") == seen


def test_an_id_that_was_read_as_lastrowid_is_reserved(node, first, second):
    assert first.execute("INSERT INTO Item (name) VALUES ('mine')").lastrowid == 1
    assert yields(node)
    assert rows(second, CREATE, "other") == [(2,)]
    first.commit()


def test_a_changed_answer_is_a_conflict_and_a_blind_update_is_not(node, first, second):
    first.rollback()
    second.execute("INSERT INTO named VALUES ('a', 0)")
    for reads in (False, True):
        first.execute("BEGIN")
        first.execute("UPDATE named SET n = n + 1")
        if reads:
            rows(first, "SELECT n FROM named")
        assert yields(node)
        second.execute("UPDATE named SET n = n + 10")
        if reads:
            with pytest.raises(TransactionConflict, match="SELECT n FROM named"):
                first.commit()
        else:
            first.commit()
    assert rows(second, "SELECT n FROM named") == [(21,)]


def test_a_reservation_that_is_lost_is_a_conflict_and_overwrites_nothing(node, first, second):
    rows(first, CREATE, "mine")
    assert yields(node)
    second.execute("DELETE FROM sqlite_sequence")  # as a table rebuild does
    assert rows(second, CREATE, "other") == [(1,)]
    with pytest.raises(TransactionConflict):
        first.commit()
    assert rows(second, "SELECT id, name FROM Item") == [(1, "other")]


def test_a_transaction_that_ends_without_a_write_checks_its_reads_after_a_failed_reservation(node, first):
    first.execute("SAVEPOINT s")
    rows(first, CREATE, "undone")
    first.execute("ROLLBACK TO s")
    assert rows(first, "SELECT * FROM named") == []
    node.foreign("INSERT INTO named VALUES ('a', 0)", moved=True)
    assert yields(node)
    with pytest.raises(TransactionConflict, match="FROM named"):
        first.commit()


def test_a_reservation_is_not_the_applications_commit_and_its_errors_are_not_raised(node, connect, second):
    commits = []
    second.executescript(SCHEMA)
    first = connect(committed=lambda: commits.append(1))
    for error in (None, CommitOutcomeUnknown("no answer")):
        first.execute("BEGIN")
        rows(first, CREATE, str(error))
        node.fail_next = error
        assert yields(node) and not commits
        first.commit()
        assert commits.pop()
