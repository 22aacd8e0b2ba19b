"""READ COMMITTED on a real node: which statements wait for which, and what a transaction commits afterwards."""

from __future__ import annotations

import itertools
import threading
from contextlib import closing, nullcontext, suppress
from unittest import mock

import apsw
import pytest

from django_raftsqlite import dbapi, metrics
from django_raftsqlite.backend.gateway.batches import sender
from django_raftsqlite.core.driver.locking.statements import LockingStatement
from django_raftsqlite.core.driver.read_committed import transaction, under_lease
from django_raftsqlite.core.driver.waiting import deadline, lease_client
from django_raftsqlite.core.exceptions import (
    IntegrityError,
    LeaseTimeout,
    NotSupportedError,
    TransactionConflict,
    Unavailable,
)
from django_raftsqlite.core.node.api import Ended
from django_raftsqlite.core.node.attach import wire
from django_raftsqlite.core.node.messages.locks import LockAnswer, Reply
from django_raftsqlite.core.node.rows import renewals
from django_raftsqlite.core.node.rows.lock_table import LockTable
from django_raftsqlite.core.sqlite import lock_modes
from django_raftsqlite.core.sqlite.dry_run import reread_rows, touched_rows
from django_raftsqlite.core.sqlite.dry_run.views import ViewPool
from django_raftsqlite.core.sqlite.file.copying import Layout
from django_raftsqlite.core.sqlite.replay.restoring import prepare
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE, FOR_UPDATE_NOWAIT, FOR_UPDATE_SKIP_LOCKED
from django_raftsqlite.core.sqlite.sql.selects import locking_options
from tests.support.deadlines import scaled
from tests.support.nodes import eventually
from tests.support.row_locks import ask_manager, ignored_locks, waiters
from tests.support.shortages import NO_THREAD, fails_once

from .shop import FIRST, JOINED, MANY, SECOND, under_the_lease


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["", "WITHOUT ROWID"])
@pytest.mark.parametrize(("end", "left"), [("RELEASE s", "Sale"), ("ROLLBACK TO s", "sale")])
@pytest.mark.parametrize("write", ["UPDATE tag SET name = 'Sale'", "REPLACE INTO tag VALUES ('Sale', 0)"])
def test_a_primary_key_may_change_to_an_equal_spelling(site, write, end, left, kind):
    site.rows(f"CREATE TABLE tag (name TEXT PRIMARY KEY COLLATE NOCASE, n) {kind}")
    site.rows("INSERT INTO tag VALUES ('sale', 0)")
    site.begin(FIRST, "SAVEPOINT s", write, end).commit()
    assert site.rows("SELECT * FROM tag") == [(left, 0)]


@pytest.mark.parametrize("collation", ["NOCASE", "RTRIM", "BINARY"])
@pytest.mark.parametrize(
    "writes",
    [
        ["DELETE FROM tag", "INSERT INTO tag VALUES ({other}, 1)"],
        ["UPDATE tag SET n = 5", "DELETE FROM tag", "INSERT INTO tag VALUES ({other}, 0)", "UPDATE tag SET n = 1"],
        [
            "DELETE FROM tag",
            "INSERT INTO tag VALUES ({other}, 2)",
            "DELETE FROM tag",
            "INSERT INTO tag VALUES ('a', 1)",
        ],
    ],
)
def test_a_row_may_be_recreated_with_another_spelling_of_its_key(site, collation, writes):
    site.rows(f"CREATE TABLE tag (name TEXT PRIMARY KEY COLLATE {collation}, n)")
    site.rows("INSERT INTO tag VALUES ('a', 0)")
    site.begin(*(sql.format(other="'a '" if collation == "RTRIM" else "'A'") for sql in writes)).commit()
    assert site.rows("SELECT n FROM tag") == [(1,)]


def person(**values):
    return f"INSERT INTO Übung ({', '.join(values)}) VALUES ({', '.join(map(repr, values.values()))})"


@pytest.mark.parametrize(
    ("held", "other", "outcome"),
    [
        (FIRST, FIRST, 1),
        ("UPDATE item SET n = n WHERE id = 1", FIRST, 1),
        (f"SELECT n FROM item WHERE id = 1 {FOR_UPDATE}", FIRST, 1),
        (JOINED, FIRST, 1),
        (f"SELECT DISTINCT n FROM item WHERE id = 1 {FOR_UPDATE}", SECOND, 1),
        (f"SELECT DISTINCT n FROM item {FOR_UPDATE}", "INSERT INTO line (item) VALUES (2)", 1),
        (MANY, "INSERT INTO item (id) VALUES (1000)", IntegrityError),
        ("DELETE FROM item WHERE id = 2", SECOND, 0),
        ("INSERT OR REPLACE INTO item (name) VALUES ('b')", SECOND, 0),
        ("DELETE FROM item WHERE id = 2", "INSERT INTO item (name) VALUES ('b')", 1),
        ("UPDATE item SET name = 'x' WHERE id = 2", "INSERT OR IGNORE INTO item (name) VALUES ('b')", 1),
        ("DELETE FROM item WHERE id = 2", "INSERT INTO item (name) VALUES ('b') ON CONFLICT DO NOTHING", 1),
        ("INSERT INTO item (name) VALUES ('x')", "UPDATE item SET name = 'x' WHERE id = 1", IntegrityError),
        ("DELETE FROM item WHERE id = 2", "INSERT INTO line (item) VALUES (2)", IntegrityError),
        ("DELETE FROM item WHERE id = 2", "INSERT INTO label VALUES ('b')", IntegrityError),
        ("UPDATE item SET name = 'x' WHERE id = 2", "INSERT INTO label VALUES ('b')", IntegrityError),
        (JOINED, "UPDATE item SET name = 'b' WHERE id = 1", IntegrityError),
        ("UPDATE part SET n = 1", "DELETE FROM line", 1),
        (person(code="a"), person(code="a"), IntegrityError),
        (person(code="a", nick="Al"), person(code="b", nick="aL"), IntegrityError),
        (person(code="a", n=1), person(code="b", n=1.0), IntegrityError),
        (person(code="a", mail="A@x", live=1), person(code="b", mail="a@X", live=1), IntegrityError),
        ("UPDATE pair SET n = 1 WHERE a = 1", "DELETE FROM pair WHERE n = 0 AND a = 1", 0),
        ("UPDATE pair SET n = n WHERE a = 1", "DELETE FROM pair WHERE a = 1", 1),
        ("INSERT INTO keyless VALUES (3)", "INSERT INTO keyless VALUES (4)", 1),
        ("UPDATE keyless SET n = CAST(x'ff' AS TEXT) WHERE n = 1", "DELETE FROM keyless WHERE n = 1", 0),
        (FIRST, "ALTER TABLE item ADD COLUMN more", -1),
    ],
)
def test_a_write_waits_for_the_holder_and_then_runs_on_the_new_state(site, held, other, outcome):
    holder = site.begin(held)
    waiter = site.start(site.connect().execute, other)
    assert not waiter.done()
    holder.commit()
    assert (type(waiter.exception()) if waiter.exception() else waiter.result().rowcount) == outcome
    eventually(lambda: not site.holders(), "no lock is left")


@pytest.mark.parametrize(
    ("held", "other"),
    [
        (FIRST, SECOND),
        (MANY, SECOND),
        (FIRST, "INSERT INTO line (item) VALUES (1)"),
        (FIRST, "INSERT OR IGNORE INTO item (name) VALUES ('b')"),
        (FIRST, "UPDATE item SET n = raftsqlite_time() WHERE id = 2"),
        (FIRST, "INSERT INTO label VALUES ('a')"),
        (JOINED, "INSERT OR IGNORE INTO item (id, name) VALUES (1, 'x')"),
        (FIRST, "VACUUM"),
        (f"SELECT n FROM item ORDER BY id DESC LIMIT 1 {FOR_UPDATE}", "INSERT INTO item (name) VALUES ('x')"),
        (JOINED + locking_options(['"line"'], no_key=False), FIRST),
        (JOINED + locking_options([], no_key=True), "INSERT INTO line (item) VALUES (1)"),
        (
            f"SELECT DISTINCT n FROM item {FOR_UPDATE}{locking_options([], no_key=True)}",
            "INSERT INTO label VALUES ('a')",
        ),
        ("INSERT INTO item (name) VALUES (NULL)", "INSERT INTO item (name) VALUES (NULL)"),
        ("INSERT INTO item (n) SELECT count(*) FROM item", "INSERT INTO item DEFAULT VALUES"),
        (person(code="a", mail="a", live=0), person(code="b", mail="a", live=1)),
        ("UPDATE pair SET n = 1 WHERE a = 1", "DELETE FROM pair WHERE a = 2"),
        ("UPDATE keyless SET n = 5 WHERE n = 1", "DELETE FROM keyless WHERE n = 2"),
        ("INSERT INTO page (body) VALUES ('one')", "INSERT INTO page (body) VALUES ('two')"),
    ],
)
def test_a_write_of_other_rows_passes(site, held, other):
    holder = site.begin(held)
    site.start(site.connect().execute, other).result(0)
    holder.commit()


@pytest.mark.parametrize(("value", "free"), [("n + 1", [(2,)]), ("n", [])])
def test_a_write_locks_a_whole_table_without_rowids_only_if_it_leaves_a_row_unchanged(site, value, free):
    site.begin(f"UPDATE pair SET n = {value} WHERE a = 1")
    assert site.begin().execute(f"SELECT a FROM pair {FOR_UPDATE_SKIP_LOCKED}").fetchall() == free


@pytest.mark.slow
@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE item SET n = n + 1",
        "UPDATE item SET n = (SELECT count(*) FROM item) WHERE id = 1",
        "DELETE FROM item WHERE id > 1",
        "DELETE FROM item WHERE name = 'later'",
        "INSERT INTO item (name) VALUES ('a'), ('x') ON CONFLICT (name) DO UPDATE SET n = 5",
        "INSERT OR IGNORE INTO item (name) VALUES ('a'), ('x'), ('b')",
    ],
)
def test_a_transaction_commits_the_changes_that_it_saw_and_leaves_later_rows_alone(site, sql):
    holder = site.begin(sql)
    seen = holder.execute("SELECT * FROM item").fetchall()
    seen += site.rows("INSERT INTO item (name) VALUES ('later') RETURNING *")
    assert holder.execute("SELECT * FROM item").fetchall() == seen
    holder.commit()
    assert site.rows("SELECT * FROM item") == seen


def test_an_update_that_shifts_unique_values_is_repeated_in_its_own_order(site):
    site.rows("INSERT INTO Übung (code, nick) VALUES ('c', 3), ('b', 2), ('a', 1)")
    site.begin("UPDATE Übung SET nick = nick - 1 WHERE code BETWEEN 'a' AND 'c'").commit()
    assert site.rows("SELECT nick FROM Übung ORDER BY code") == [(0,), (1,), (2,)]


def test_a_reference_waits_for_the_deletion_of_many_rows(site):
    site.rows(MANY)
    holder = site.begin("DELETE FROM item WHERE id > 1")
    waiter = site.start(site.connect().execute, "INSERT INTO line (item) VALUES (2)")
    holder.commit()
    assert isinstance(waiter.exception(), IntegrityError)


@pytest.mark.parametrize(("reason", "waited"), [("too slow", True), ("too slow", False), ("no quorum", True)])
def test_the_wait_for_the_write_lock_outlasts_the_timeout_unless_the_cluster_is_down(site, reason, waited):
    holder, error = site.begin(FIRST), Unavailable("the write was not sent", reason)
    error.long_outage = not waited
    answers, commit = [wire.decode_error(wire.encode_error(error)), mock.DEFAULT], site.node.commit_write_set
    with mock.patch.object(site.node, "commit_write_set", wraps=commit, side_effect=answers), suppress(Unavailable):
        holder.commit()
    assert site.rows("SELECT n FROM item WHERE id = 1") == [(reason == "too slow" and waited,)]


@under_the_lease
def test_a_write_lock_that_came_after_the_timeout_can_be_lost_without_a_conflict(site, monkeypatch):
    holder, begin = site.begin(FIRST), site.node.begin

    def late_and_lost(*arguments, **options):
        monkeypatch.setattr(site.node, "begin", begin)
        for module in (transaction, under_lease, lease_client, deadline):
            monkeypatch.setattr(module, "monotonic", lambda: late)
        session = begin(*arguments, **options)
        session.rollback()
        return session

    late = transaction.monotonic() + scaled(5) + 0.9
    monkeypatch.setattr(site.node, "begin", late_and_lost)
    holder.execute(SECOND)
    holder.commit()
    assert site.rows("SELECT n FROM item WHERE id = 1") == [(1,)]


def test_keep_turn_keeps_the_savepoints_and_hooks_of_a_transaction_that_has_not_written(site):
    connection, ended = site.begin("SELECT 1 FROM item", "SAVEPOINT s"), []
    begun = connection.transaction
    begun.at_end.append(lambda: ended.append(True))
    connection.keep_turn()
    for sql in (FIRST, "ROLLBACK TO s", SECOND, "COMMIT"):
        connection.execute(sql)
    assert site.rows("SELECT n FROM item ORDER BY id") == [(0,), (1,), (0,)] and ended and begun.committed


@pytest.mark.parametrize("first", [FIRST, MANY], ids=["one row", "many rows"])
def test_nobody_changes_what_is_read_after_a_late_keep_turn(site, first):
    holder, job = site.begin(SECOND), site.begin()
    job.execute(first).fetchall()
    job.keep_turn()
    reading = site.start(job.execute, "SELECT n FROM item WHERE id = 2")
    committing = site.pool.submit(holder.commit)
    job.execute("UPDATE item SET n = ? + 1 WHERE id = 2", reading.result().fetchone())
    job.commit()
    committing.result()
    assert site.rows("SELECT n FROM item WHERE id = 2") == [(2,)]


def test_each_read_sees_the_newest_rows_and_causes_no_conflict(site):
    reader = site.begin()
    for expected in range(3):
        assert reader.execute("SELECT n FROM item WHERE id = 2").fetchall() == [(expected,)]
        site.rows(SECOND)
        reader.execute(FIRST)
    reader.commit()


def test_nowait_fails_and_skip_locked_skips_only_for_locked_rows(site):
    holder, other = site.begin(FIRST), site.begin()
    with pytest.raises(LeaseTimeout, match=r"NOWAIT.*UPDATE item"):
        other.execute(f"SELECT * FROM item {FOR_UPDATE_NOWAIT}")
    assert other.execute(f"SELECT name FROM item WHERE id = 2 {FOR_UPDATE_NOWAIT}").fetchall() == [("b",)]
    take = f"SELECT name FROM item WHERE n = ? OR n = 9 ORDER BY id LIMIT 1 {FOR_UPDATE_SKIP_LOCKED}"
    assert [site.begin().execute(take, (0,)).fetchall() for _ in range(2)] == [[("c",)], []]
    holder.commit()
    other.commit()


def test_a_rollback_to_a_savepoint_frees_its_rows_and_keeps_the_others(site):
    holder = site.begin("SAVEPOINT a", FIRST, "SAVEPOINT b", SECOND)
    first, second = (site.start(site.connect().execute, sql) for sql in (FIRST, SECOND))
    holder.execute("ROLLBACK TO b")
    assert second.result().rowcount == 1 and not first.done()
    holder.execute("RELEASE a")
    holder.commit()
    first.result()
    assert site.rows("SELECT n FROM item ORDER BY id") == [(2,), (1,), (0,)]


def test_a_failed_statement_leaves_no_rows(site):
    holder = site.begin(FIRST)
    with pytest.raises(IntegrityError):
        holder.execute("INSERT INTO item (name) VALUES ('x'), ('a')")
    holder.commit()
    assert site.rows("SELECT count(*), sum(n) FROM item") == [(3, 1)]


def test_a_parent_that_was_deleted_before_the_commit_is_an_integrity_error(site):
    child = site.begin("INSERT INTO line (item) VALUES (2)")
    site.rows("DELETE FROM item WHERE id = 2")
    with pytest.raises(IntegrityError):
        child.commit()


def test_a_waiter_keeps_the_rows_before_the_one_that_it_waits_for(site):
    holder, both = site.begin(SECOND), site.begin()
    waiter = site.start(both.execute, f"SELECT n FROM item ORDER BY id {FOR_UPDATE}")
    late = site.start(site.connect().execute, FIRST)
    holder.commit()
    assert waiter.result().fetchall() == [(0,), (1,), (0,)] and not late.done()
    both.commit()
    late.result()


def test_an_insert_that_ignores_conflicts_keeps_only_the_values_before_the_one_that_it_waits_for(site):
    holder, waiter = site.begin("DELETE FROM item WHERE id = 2"), site.begin()
    waiting = site.start(waiter.execute, "INSERT OR IGNORE INTO item (name) VALUES ('x'), ('b'), ('y')")
    site.start(site.connect().execute, "INSERT INTO item (name) VALUES ('y')").result(0)
    late = site.start(site.connect().execute, "INSERT INTO item (name) VALUES ('x')")
    holder.commit()
    assert waiting.result().rowcount == 2
    waiter.commit()
    assert isinstance(late.exception(), IntegrityError)


def test_a_commit_that_waits_for_a_parent_is_not_overtaken(site):
    select = f"SELECT n FROM item WHERE id = 2 {FOR_UPDATE}"
    holder, child, later = site.begin(select), site.begin("INSERT INTO line (item) VALUES (2)"), site.begin()
    calls = [site.start(child.commit), site.start(later.execute, select)]
    assert len(ask_manager(site.node.backend(), waiters)) == 2
    holder.commit()
    assert [call.exception() for call in calls] == [None, None]


def test_a_commit_that_waits_for_a_parent_overtakes_no_earlier_waiter(site):
    holder = site.begin(f"SELECT n FROM item WHERE id = 2 {FOR_UPDATE}")
    deleter, child = site.begin(), site.begin("INSERT INTO line (item) VALUES (2)")
    deletion, commit = site.start(deleter.execute, "DELETE FROM item WHERE id = 2"), site.start(child.commit)
    assert len(ask_manager(site.node.backend(), waiters)) == 2
    holder.commit()
    deletion.result(scaled(5))
    deleter.commit()
    assert isinstance(commit.exception(), IntegrityError)


def test_a_rollback_to_a_savepoint_frees_the_rows_that_a_statement_held_while_it_waited(site):
    holder, undoer = site.begin(SECOND), site.begin("SAVEPOINT s")
    update = site.start(undoer.execute, "UPDATE item SET n = 5 WHERE id > 0")
    holder.commit()
    update.result(scaled(5))
    undoer.execute("ROLLBACK TO s")
    assert not site.holders()


def test_a_single_write_keeps_its_row_while_it_waits_for_a_parent(site):
    holder = site.begin(f"SELECT n FROM item WHERE id = 2 {FOR_UPDATE}")
    calls = [site.start(site.connect().execute, f"UPDATE line SET item = {item}") for item in (2, 3)]
    holder.commit()
    assert [call.exception() for call in calls] == [None, None]
    assert site.rows("SELECT item FROM line") == [(3,)]


@pytest.mark.parametrize(
    ("later", "waits"),
    [
        (["DELETE FROM line WHERE item = 2"], False),
        (["UPDATE line SET item = 3 WHERE item = 2"], False),
        (["UPDATE line SET id = 9 WHERE item = 2"], True),
        (["SAVEPOINT s", "DELETE FROM line WHERE item = 2", "ROLLBACK TO s"], True),
    ],
)
def test_a_commit_waits_only_for_the_parents_to_which_it_still_refers(site, later, waits):
    holder = site.begin("DELETE FROM item WHERE id = 2")
    committing = site.start(site.begin("INSERT INTO line (item) VALUES (2)", *later).commit)
    assert committing.done() != waits
    holder.rollback()
    assert committing.exception() is None


@pytest.mark.slow
def test_a_thread_that_waits_for_its_own_other_connection_is_in_a_deadlock(site):
    holder, other = site.begin(FIRST), site.begin()
    with pytest.raises(TransactionConflict, match="deadlock detected") as raised:
        other.execute(FIRST)
    assert holder.transaction.activity.id in str(raised.value) and other.transaction.activity.id in str(raised.value)
    holder.commit()


def test_an_immediate_transaction_waits_for_all_holders_and_new_ones_wait_behind_it(site):
    holder, late, immediate = site.begin(FIRST), site.begin(), site.connect()
    immediate.execute("BEGIN IMMEDIATE")
    read = site.start(immediate.execute, "SELECT sum(n) FROM item")
    write = site.start(late.execute, SECOND)
    holder.execute(SECOND)
    holder.commit()
    assert read.result().fetchall() == [(2,)] and not write.done()
    immediate.commit()
    write.result()


@pytest.mark.parametrize("before", [0, 1], ids=["before its write", "after its write"])
@under_the_lease
def test_a_revalidation_never_puts_a_transaction_with_locks_behind_one_that_waits_for_a_table(site, before):
    site.rows("CREATE VIEW offer AS SELECT * FROM item")
    holder, early = site.begin(FIRST), site.begin()
    waiter = site.start(site.begin().execute, f"SELECT sum(n) FROM offer {FOR_UPDATE}")
    early.execute(f"SELECT n FROM keyless {FOR_UPDATE}").fetchall()
    with early.transaction._mutex:  # which keeps the transaction from yielding
        early.execute(f"SELECT n FROM keyless {FOR_UPDATE}").fetchall()
        for number in range(2):
            if number == before:
                early.transaction.session.rollback()
            early.execute(SECOND)
        early.commit()
    holder.commit()
    assert waiter.result().fetchall() == [(3,)]


def test_a_serializable_transaction_that_waits_keeps_its_ids(site):
    holder, other = site.begin(FIRST), site.connect()
    other.execute("BEGIN")
    assert other.execute("INSERT INTO line (item) VALUES (2) RETURNING id").fetchall() == [(2,)]
    waiter = site.start(other.execute, FIRST)
    assert site.rows("INSERT INTO line (item) VALUES (3) RETURNING id") == [(3,)]
    holder.commit()
    waiter.result()
    other.commit()


def test_queued_batches_wait_in_their_order(site):
    holder, queue = site.begin(FIRST), sender(site.node, scaled(5))
    writes = ["UPDATE item SET n = n * 10 WHERE id = 1", "UPDATE item SET n = n + 2"]
    sent = site.start(lambda: [each.result() for each in [queue.send([(sql, ())]) for sql in writes]])
    assert site.rows("SELECT sum(n) FROM item") == [(0,)]
    holder.commit()
    sent.result()
    assert site.rows("SELECT n FROM item WHERE id = 1") == [(12,)]


@under_the_lease
@pytest.mark.parametrize(
    ("before", "conflicts"),
    [
        ("SELECT 1 FROM item", False),
        (FIRST, False),
        (f"SELECT 1 FROM item WHERE id = 2 {FOR_UPDATE}", True),
        ("UPDATE item SET name = 'x' WHERE id = 2", True),
    ],
)
def test_a_lost_lease_is_a_conflict_if_another_writer_has_had_a_row_that_was_locked_under_it(site, before, conflicts):
    holder = site.begin(FIRST)
    with holder.transaction._mutex:  # which keeps the transaction from yielding
        holder.execute(before).fetchall()
        holder.execute("SELECT n FROM item").fetchall()
        holder.transaction.session.rollback()
        site.rows(SECOND)
        with pytest.raises(TransactionConflict) if conflicts else nullcontext():
            holder.commit()


@under_the_lease
def test_a_lost_turn_does_not_repeat_a_locking_read_of_granted_rows(site):
    select = f"SELECT id FROM item WHERE id = 1 OR n = 1 {FOR_UPDATE}"
    holder = site.begin(select)
    with holder.transaction._mutex:
        holder.execute(select).fetchall()
        holder.transaction.session.rollback()
        site.begin(SECOND).commit()
        site.begin("UPDATE item SET name = 'locked' WHERE id = 2")
        holder.commit()


def test_a_transaction_that_has_lost_its_locks_conflicts_even_if_its_rows_are_unchanged(site):
    holder = site.begin(f"SELECT n FROM item WHERE id = 1 {FOR_UPDATE}")
    site.revoke(holder)
    with pytest.raises(TransactionConflict, match="row locks expired"):
        holder.commit()


@pytest.mark.parametrize("sql", [FIRST, "UPDATE item SET n = n", f"SELECT id FROM item {FOR_UPDATE}"])
def test_a_write_that_ignores_a_lock_makes_the_holder_conflict(site, sql):
    holder = site.begin(sql)
    with ignored_locks():
        site.rows(FIRST)
    with pytest.raises(TransactionConflict):
        holder.commit()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "left"),
    [
        ("DELETE FROM keyless", []),
        ("UPDATE keyless SET n = n + 1", [(2,), (3,)]),
        ("UPDATE keyless SET n = CAST(x'ff' AS TEXT)", [(0,), (0,)]),
        ("INSERT INTO keyless SELECT n + 2 FROM keyless", [(1,), (2,), (3,), (4,)]),
    ],
)
@pytest.mark.parametrize("most", [0, 10_000])
def test_a_transaction_with_changes_too_large_to_record_lets_others_pass_and_waits_for_a_row(
    site, monkeypatch, sql, left, most
):
    monkeypatch.setattr(touched_rows, "MAX_MEMORY_BYTES", 0)
    monkeypatch.setattr(touched_rows, "MAX_LARGE_BYTES", most)
    monkeypatch.setattr(reread_rows, "MAX_VALUE_BYTES", most)
    holder, large = site.begin(FIRST), site.begin(sql)
    waiter = site.start(large.execute, FIRST)
    assert not waiter.done()
    holder.commit()
    waiter.result()
    large.commit()
    assert site.rows("SELECT n + 0 FROM keyless") == left


@pytest.mark.parametrize(
    "sql",
    [
        "UPDATE keyless SET n = (SELECT n FROM item WHERE id = 1)",
        "DELETE FROM keyless WHERE n = (SELECT n + 1 FROM item WHERE id = 1)",
    ],
)
def test_changes_too_large_to_record_are_never_committed_with_other_rows_or_values(site, monkeypatch, sql):
    monkeypatch.setattr(touched_rows, "MAX_MEMORY_BYTES", 0)
    monkeypatch.setattr(touched_rows, "MAX_LARGE_BYTES", 0)
    monkeypatch.setattr(lock_modes, "MAX_ROWS", 0)
    large = site.begin(sql)
    site.rows(FIRST)
    with pytest.raises(TransactionConflict):
        large.commit()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "other"),
    [
        ("offer", FIRST),
        ("best_offer", FIRST),
        ("line JOIN offer ON line.item = offer.id", FIRST),
        ("(SELECT * FROM main.offer)", FIRST),
        ("offer, json_each('[1]')", FIRST),
        ("shared", "UPDATE keyless SET n = 7"),
    ],
)
def test_a_locking_read_locks_the_tables_behind_its_views_and_no_others(site, source, other):
    site.plain.executescript(
        """CREATE VIEW offer AS SELECT id, n AS page FROM item; CREATE VIEW best_offer AS SELECT max(page) FROM offer;
        CREATE VIEW shared AS SELECT a FROM pair JOIN keyless USING (n)"""
    )
    holder = site.begin(f"SELECT 'unrelated' FROM {source} {FOR_UPDATE}")
    site.start(site.connect().execute, "INSERT INTO page (body) VALUES (1)").result(0)
    waiter = site.start(site.connect().execute, other)
    assert not waiter.done()
    holder.commit()
    waiter.result()


@pytest.mark.parametrize("source", ["search", "found", "item JOIN search ON search.rowid = id", "sqlite_schema"])
def test_a_locking_read_of_a_table_that_cannot_be_locked_is_refused(site, source):
    site.rows("CREATE VIEW found AS SELECT * FROM search")
    with pytest.raises(NotSupportedError, match=r"cannot lock (search|sqlite_schema)"):
        site.begin(f"SELECT 1 FROM {source} {FOR_UPDATE}")


@pytest.mark.slow
@pytest.mark.parametrize(
    "sql",
    [
        "DELETE FROM ignored_word WHERE id = 2 AND conflict IS NOT 'nothing'",
        "UPDATE ignored_word SET conflict = 'INSERT OR IGNORE' WHERE id = 2 OR ignore",
        "INSERT INTO ignored_word (id, conflict) VALUES (2, '?') ON CONFLICT DO UPDATE SET ignore = '?' WHERE true",
        "INSERT INTO ignored_word (id) SELECT 2 FROM item JOIN ignored_word ON conflict ON CONFLICT DO NOTHING",
        f"SELECT '{FOR_UPDATE}' FROM ignored_word",
    ],
)
def test_names_and_strings_that_look_like_keywords_make_nobody_wait(site, sql):
    site.rows("CREATE TABLE ignored_word (id INTEGER PRIMARY KEY, conflict DEFAULT 1, ignore)")
    site.rows("INSERT INTO ignored_word (id) VALUES (1), (2)")
    holder, other = site.begin("UPDATE ignored_word SET ignore = 0 WHERE id = 1"), site.begin()
    site.start(other.execute, sql).result(0)
    site.rows(FIRST)
    other.commit()
    holder.commit()


def test_an_insert_that_the_table_makes_ignore_a_deleted_row_waits_for_it(site):
    site.plain.executescript("CREATE TABLE word (text UNIQUE ON CONFLICT IGNORE); INSERT INTO word VALUES ('a')")
    holder = site.begin("DELETE FROM word")
    waiter = site.start(site.connect().execute, "INSERT INTO word VALUES ('a')")
    holder.commit()
    assert waiter.result().rowcount == 1


@pytest.mark.parametrize(
    ("rest", "found"),
    [
        ("ORDER BY item.id", [2, 3]),
        ("ORDER BY item.id LIMIT 1", [2]),
        ("ORDER BY item.id LIMIT 1 OFFSET 1", [3]),
        ("ORDER BY item.id LIMIT -1 OFFSET 1", [3]),
        ("ORDER BY item.id LIMIT 0", []),
        ("ORDER BY item.id LIMIT 0 + 1", [2]),
        ("LEFT JOIN line ON line.item = item.id ORDER BY item.id LIMIT 2", [2, 3]),
    ],
)
def test_skip_locked_fills_its_slice_with_free_rows(site, rest, found):
    site.rows("INSERT INTO line (item) VALUES " + ", ".join(["(1)"] * 50))
    site.begin(FIRST)
    rows = site.begin().execute(f"SELECT item.id FROM item {rest} {FOR_UPDATE_SKIP_LOCKED}")
    assert [number for (number,) in rows] == found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("held", "found"),
    [
        (FIRST, [(2,)]),
        ("UPDATE keyless SET n = 0", [(1,)]),
        (MANY, [(1,)]),
        (f"SELECT DISTINCT n FROM item {FOR_UPDATE}", []),
    ],
)
def test_skip_locked_tests_only_a_few_rows_of_a_long_queue(site, monkeypatch, held, found):
    site.rows(MANY)
    site.begin(held)
    worker, tested, blockers = site.begin(), [], LockTable.blockers
    monkeypatch.setattr(LockTable, "blockers", lambda *request: tested.append(request) or blockers(*request))
    assert worker.execute(f"SELECT id FROM item ORDER BY n, id LIMIT 1 {FOR_UPDATE_SKIP_LOCKED}").fetchall() == found
    assert len(tested) <= 2 * 17, "of 1,500 rows, it may try the wanted one and 16 spare ones twice"


def test_the_status_shows_who_waits_for_whom_and_an_operator_can_end_the_holder(site):
    holder = site.begin(FIRST)
    waiter, name = site.start(site.connect().execute, FIRST), holder.transaction.activity.id
    expected = {"idle, with row locks", f"waiting for a row of {name} (row 1 of item)"}
    eventually(lambda: {each["state"] for each in site.node.status()["transactions"]} == expected, "both are listed")
    assert site.node.status()["locks"] == []
    (metric,) = (each for each in metrics.FIGURES if each.name == "row_lock_waiters")
    assert metric.read(metrics.Sample(site.node.status(), None)) == [(("item",), 1)]
    site.node.backend().end_transaction(name, "a test", timeout=scaled(5))
    assert waiter.result().rowcount == 1
    with pytest.raises(Ended):
        holder.commit()


def test_a_waiter_without_a_thread_for_its_renewals_tries_again(site):
    holder = site.begin(FIRST)
    with fails_once(site.node.renewals, "add", NO_THREAD):
        waiter = site.start(site.connect().execute, FIRST)
    holder.commit()
    waiter.result(scaled(10))
    assert site.rows("SELECT n FROM item WHERE id = 1") == [(2,)]


@pytest.mark.parametrize("error", [MemoryError(), NO_THREAD], ids=repr)
def test_row_locks_are_renewed_again_after_a_shortage(site, monkeypatch, error):
    monkeypatch.setattr(renewals, "ROW_LOCK_RENEW_SECONDS", 0.05)
    holder = site.begin(FIRST)
    for _ in range(2):
        with fails_once(site.node.renewals, "_poll", error, thread="raftsqlite-row-locks"):
            assert site.holders()
    holder.commit()


def test_many_small_writes_never_add_up_to_a_lock_on_the_table(site, monkeypatch):
    monkeypatch.setattr(lock_modes, "MAX_ROWS", 1)
    holder = site.begin(FIRST, SECOND)
    site.rows("INSERT INTO line (item) VALUES (3)")
    assert site.start(site.connect().execute, "UPDATE item SET n = 5 WHERE id = 3").done()
    holder.commit()
    assert site.rows("SELECT n FROM item") == [(1,), (1,), (5,)]


def test_a_restore_frees_all_rows_without_a_further_write(site, tmp_path):
    site.begin(FIRST)
    prepare(site.node.config.name, tmp_path / "prepared", Layout(4096, "UTF-8"), ())
    site.node.restore(tmp_path / "prepared", timeout=scaled(10))
    eventually(lambda: not site.holders(), "the rows are free")


def test_a_standalone_node_frees_all_rows_when_it_adopts_another_programs_write(site):
    holder = site.begin(FIRST)
    with closing(apsw.Connection(str(site.node.config.name))) as program:
        program.set_busy_timeout(5000)
        program.execute("UPDATE item SET n = 7")
        eventually(lambda: not site.holders(), "the rows are free")
    with pytest.raises(TransactionConflict):
        holder.commit()


@pytest.mark.parametrize("site", ["views"], indirect=True)
def test_a_waiter_for_a_freed_unique_value_does_not_wait_for_the_rows_next_writer(site, monkeypatch):
    wakes, run = threading.Event(), LockingStatement.run

    def run_late(statement, execute):
        assert not (renaming.transaction is None and "'a'" in statement.statement.sql) or wakes.wait(scaled(5))
        run(statement, execute)

    renaming = site.begin("UPDATE item SET name = 'x' WHERE id = 1")
    monkeypatch.setattr(LockingStatement, "run", run_late)
    waiter = site.start(site.begin().execute, "INSERT INTO item (name) VALUES ('a')")
    renaming.commit()
    site.begin(FIRST)
    wakes.set()
    assert waiter.result().rowcount == 1


@pytest.mark.parametrize("site", ["views"], indirect=True)
def test_a_write_set_is_not_sent_without_the_lock_of_a_read_that_names_no_rows(site):
    holder = site.begin(FIRST, f"SELECT DISTINCT n FROM keyless {FOR_UPDATE}")
    holder.transaction._locks.reduce(1)
    with pytest.raises(TransactionConflict, match="lost its lock on the table keyless"):
        holder.commit()


def test_an_insert_keeps_no_lock_on_an_id_that_another_row_has_taken_meanwhile(site, monkeypatch):
    insert, lock_with_ids = "INSERT INTO part (n) VALUES (1)", LockingStatement.lock_with_ids

    def overtaken(*arguments):
        if not site.rows("SELECT 1 FROM part WHERE n = 2"):
            site.rows("INSERT INTO part (n) VALUES (2)")
        return lock_with_ids(*arguments)

    site.begin(insert).commit()
    monkeypatch.setattr(LockingStatement, "lock_with_ids", overtaken)
    site.begin(insert)
    site.rows("INSERT INTO part (n) VALUES (2)")
    assert site.begin().execute(f"SELECT id FROM part WHERE n = 2 {FOR_UPDATE_NOWAIT}").fetchall()


ROWID_OF_MINE = "SELECT rowid FROM tag WHERE name = 'mine'"


@pytest.mark.parametrize("is_rival", [False, True])
def test_a_returned_rowid_beside_the_primary_key_is_kept_or_the_transaction_conflicts(site, is_rival):
    site.rows("CREATE TABLE tag (name TEXT PRIMARY KEY)")
    holder = site.begin()
    returned = holder.execute("INSERT INTO tag VALUES ('mine') RETURNING rowid").fetchall()
    with pytest.raises(TransactionConflict) if is_rival else nullcontext():
        site.rows(f"INSERT INTO {'tag' if is_rival else 'unrelated'} VALUES ('foreign')")
        holder.commit()
    assert site.rows(ROWID_OF_MINE) == ([] if is_rival else returned)


@pytest.mark.parametrize("name", ["rowid", "_ROWID_", "oid"])
def test_a_given_rowid_beside_the_primary_key_is_stored(site, name):
    site.rows("CREATE TABLE tag (name TEXT PRIMARY KEY)")
    site.begin(f"INSERT INTO tag ({name}, name) VALUES (7, 'mine')").commit()
    assert site.rows(ROWID_OF_MINE) == [(7,)]


@pytest.mark.parametrize("is_autocommit", [False, True])
@pytest.mark.parametrize(
    "ask", [None, "SELECT last_insert_rowid()", "INSERT INTO keyless VALUES (last_insert_rowid())"]
)
def test_asking_for_a_rowid_that_may_change_is_refused(site, ask, is_autocommit):
    site.plain.executescript("CREATE TABLE tag (name TEXT PRIMARY KEY); INSERT INTO tag VALUES ('locked')")
    site.begin("DELETE FROM tag")
    holder = site.begin()
    if is_autocommit:
        holder.commit()
    assert holder.execute("INSERT INTO item (n) VALUES (1)").lastrowid
    cursor = holder.execute("INSERT INTO tag VALUES ('mine')")
    assert holder.execute("SELECT changes()").fetchall() == [(1,)]
    with pytest.raises(dbapi.NotSupportedError, match="RETURNING rowid"):
        assert holder.execute(ask) if ask else cursor.lastrowid


@pytest.mark.parametrize(
    "schema",
    [
        "CREATE TABLE note (n, tag DEFAULT (last_insert_rowid()))",
        "CREATE TABLE note (n); CREATE TRIGGER noted BEFORE INSERT ON note"
        " BEGIN INSERT INTO keyless VALUES (LAST_INSERT_ROWID()); END",
    ],
)
def test_a_default_or_trigger_that_asks_for_a_rowid_that_may_change_is_refused(site, schema):
    site.plain.executescript(f"CREATE TABLE tag (name TEXT PRIMARY KEY); {schema}")
    holder = site.begin("INSERT INTO item (n) VALUES (1)")
    holder.execute("INSERT INTO tag VALUES ('mine')")
    holder.execute("UPDATE item SET n = 2")  # this does not ask
    with pytest.raises(dbapi.NotSupportedError, match="only the write itself may call it"):
        holder.execute("INSERT INTO note (n) VALUES (1)")


def test_a_waiter_for_a_freed_unique_value_does_not_queue_behind_a_waiter_for_the_row(site):
    site.rows("""INSERT INTO "Übung" (code, mail, live) VALUES ('old', 'ann', 1)""")
    freeing = site.begin('UPDATE "Übung" SET mail = NULL')
    writer = site.start(site.begin().execute, """UPDATE "Übung" SET n = 1 WHERE code = 'old'""")
    waiter = site.start(site.begin().execute, """INSERT INTO "Übung" (code, mail, live) VALUES ('new', 'ANN', 1)""")
    freeing.commit()
    assert (writer.result().rowcount, waiter.result().rowcount) == (1, 1)


@pytest.mark.parametrize("is_lost", [True, False], ids=["its locks", "locks that it has given up"])
@pytest.mark.parametrize("sql", [f"SELECT n FROM item WHERE id = 2 {FOR_UPDATE}", "INSERT INTO item (n) VALUES (1)"])
def test_wherever_the_loss_of_locks_interrupts_a_view_the_transaction_can_be_retried(site, monkeypatch, sql, is_lost):
    """The thread that renews the locks learns of their loss at any moment, as after the process was stopped."""
    borrow = ViewPool.borrow
    for step in itertools.count():
        monkeypatch.setattr(ViewPool, "borrow", borrow)
        db, started, views = site.begin(FIRST), itertools.count(), []
        locks = db.transaction._locks

        def lose_at_step(_event, step=step, started=started, locks=locks, views=views):
            if next(started) == step:
                locks.lost = LockAnswer(Reply.LOST, text="its locks have expired") if is_lost else None
                views[-1].interrupt()

        def traced(*arguments, lose_at_step=lose_at_step, views=views):
            view = borrow(*arguments)
            views.append(view.private.connection)
            views[-1].trace_v2(apsw.SQLITE_TRACE_STMT, lose_at_step, id="test")
            return view

        monkeypatch.setattr(ViewPool, "borrow", traced)
        with suppress(TransactionConflict):
            db.execute(sql).fetchall()
        for view in views:
            with suppress(apsw.ConnectionClosedError):
                view.trace_v2(0, None, id="test")
        db.close()
        if next(started) <= step:
            break
    assert step or not views
