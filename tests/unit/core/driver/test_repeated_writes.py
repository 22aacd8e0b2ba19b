"""A write that runs again before its COMMIT leaves the rows and ids that the application saw."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from django_raftsqlite.core.driver.serializable import SerializableTransaction
from django_raftsqlite.core.exceptions import TransactionConflict
from django_raftsqlite.core.node.api import Urgency

from .shop import FIRST


@pytest.mark.parametrize(("clause", "verb"), [("", "REPLACE"), ("ON CONFLICT REPLACE", "INSERT")])
@pytest.mark.parametrize("others_commit", [False, True])
def test_a_replaced_row_takes_its_children_with_it(site, clause, verb, others_commit):
    site.plain.executescript(
        f"""CREATE TABLE box (id INTEGER PRIMARY KEY {clause}, n); INSERT INTO box VALUES (1, 0);
        CREATE TABLE toy (box REFERENCES box ON DELETE CASCADE); INSERT INTO toy VALUES (1)"""
    )
    db = site.begin(f"{verb} INTO box VALUES (1, 5)")
    db.transaction.yield_lock(Urgency.NOW)
    if others_commit:
        site.rows(FIRST)
    db.commit()
    assert site.rows("SELECT n, (SELECT count(*) FROM toy) FROM box") == [(5, 0)]


def test_replaced_rows_may_swap_their_unique_values(site):
    site.begin("REPLACE INTO item (id, name) VALUES (1, 'b'), (2, 'a')").commit()
    assert site.rows("SELECT name FROM item ORDER BY id") == [("b",), ("a",), ("c",)]


@pytest.mark.parametrize("is_seen", [False, True])
def test_another_row_of_a_virtual_table_never_gets_a_rowid_that_a_committed_transaction_saw(site, is_seen):
    db = site.begin()
    cursor = db.execute("INSERT INTO search (body) VALUES ('mine')")
    assert not is_seen or cursor.lastrowid == 1
    site.rows("INSERT INTO search (body) VALUES ('theirs')")
    with pytest.raises(TransactionConflict) if is_seen else nullcontext():
        db.commit()
    assert site.rows("SELECT body FROM search WHERE rowid = 2") == ([] if is_seen else [("mine",)])
    assert is_seen or cursor.lastrowid == 2


def test_a_repeated_insert_without_a_rowid_is_not_judged_by_an_earlier_one(site):
    site.rows("CREATE TRIGGER noted AFTER INSERT ON pair BEGIN SELECT 1; END")
    db = site.begin("INSERT INTO item (name) VALUES ('d'), ('e')", "SAVEPOINT s", "INSERT INTO keyless VALUES (9)")
    db.execute("ROLLBACK TO s")
    assert db.execute("INSERT INTO pair VALUES (5, 5, 0)").lastrowid is not None
    site.rows(FIRST)
    db.commit()


def test_a_single_insert_that_others_have_passed_tells_its_final_id(site, monkeypatch):
    commit = SerializableTransaction.commit

    def stalled(transaction):
        monkeypatch.setattr(SerializableTransaction, "commit", commit)
        transaction.yield_lock(Urgency.NOW)
        site.rows("INSERT INTO page (body) VALUES ('theirs')")
        commit(transaction)

    monkeypatch.setattr(SerializableTransaction, "commit", stalled)
    rowid = site.connect().execute("INSERT INTO page (body) VALUES ('mine')").lastrowid
    assert site.rows(f"SELECT body FROM page WHERE id = {rowid}") == [("mine",)]


def test_a_column_named_oid_makes_no_insert_wait(site):
    site.rows('CREATE TABLE device (id INTEGER PRIMARY KEY AUTOINCREMENT, "oid")')
    first = site.begin("""INSERT INTO "device" ("oid") VALUES ('1.3')""")
    assert site.start(site.rows, """INSERT INTO "device" ("oid") VALUES ('1.4')""").done()
    first.commit()
    assert site.rows("SELECT * FROM device") == [(1, "1.3"), (2, "1.4")]


def test_a_write_that_has_waited_may_end_in_any_text(site):
    holder = site.begin(FIRST)
    waiting = site.start(site.begin().execute, "UPDATE item SET n = 7 WHERE name <> 'Straße';")
    holder.execute("INSERT INTO item (name) VALUES ('d')")
    holder.commit()
    assert waiting.result().rowcount == 3
