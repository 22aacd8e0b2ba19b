"""The rules that keep row locks safe when leaders change, requests are resent, and processes stall."""

from __future__ import annotations

from unittest import mock

import pytest

from django_raftsqlite.backend.gateway.retried_ids import RetriedIds
from django_raftsqlite.core.driver.freshness import Freshness
from django_raftsqlite.core.exceptions import IntegrityError, TransactionConflict
from django_raftsqlite.core.node.cluster.leader_client import LeaderClient
from django_raftsqlite.core.node.rows import lock_table
from django_raftsqlite.core.node.rows.lock_manager import LockManager
from django_raftsqlite.core.sqlite import lock_modes
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from tests.support.row_locks import ignored_locks

from .scenario import for_lock_manager
from .scripted import scripted
from .simulation import run
from .transactions import COUNT, CREATE, FIRST, LOCK_FIRST, OTHER, SECOND, THIRD, alone, atomic, hold, results
from .world import Violation


def change_leader(cluster):
    """Let the other of ``first`` and ``third`` lead, while ``second`` is cut off."""
    elections = cluster.checks.elections
    cluster.leader().hand_over()
    cluster.wait(lambda: cluster.checks.elections > elections, 5.0, "another member leads")
    cluster.let_pass(0.6)


def test_a_transaction_that_has_only_locked_fails_if_its_leader_was_deposed():
    with scripted(timeout=20.0) as cluster:
        holder = hold(cluster, cluster.first, LOCK_FIRST, 3.0)
        cluster.silence(cluster.first)
        assert cluster.do(cluster.third, atomic(cluster, LOCK_FIRST, COUNT)).result == [100, 1]
        cluster.let_pass(3.0)
        cluster.network.heal()
        assert isinstance(cluster.end(holder).result, TransactionConflict)


@pytest.mark.parametrize("level", ["current", "local"])
def test_a_locking_read_by_id_on_a_deposed_leader_returns_no_outdated_row(level):
    with scripted(timeout=20.0) as cluster:
        seen = []

        def lock(connection):
            connection.read_committed, connection._executor._reads = True, lambda: Freshness(level)
            connection.execute("BEGIN")
            seen.extend(connection.execute(f"SELECT balance FROM account WHERE id = ? {FOR_UPDATE}", [0]))

        cluster.do(cluster.first, lock)
        cluster.silence(cluster.first)
        cluster.first.process.stalled_until = cluster.world.now + 3.0
        assert cluster.do(cluster.third, alone(FIRST)).result == [101]
        with mock.patch.object(LeaderClient, "on_view"):  # it has not noticed yet
            reader = cluster.begin(cluster.first, lock)
            cluster.let_pass(3.0)
        cluster.network.heal()
        cluster.end(reader)
        assert seen == [(100,), (101,)]


def test_apply_refuses_a_write_set_whose_row_the_lock_manager_gave_away():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, FIRST, 1.0)
        with ignored_locks():
            assert cluster.do(cluster.third, alone(FIRST)).result == [101]
        assert "another writer has changed one of its rows in account" in str(cluster.end(holder).result)


def test_the_simulation_notices_two_transactions_that_have_only_locked_one_row():
    with pytest.raises(Violation, match="both held"), scripted() as cluster, ignored_locks():
        results(cluster, *(hold(cluster, machine, LOCK_FIRST, 1.0) for machine in cluster.machines))


@pytest.mark.parametrize(
    ("owner", "name", "faulty", "violation"),
    [
        (lock_table, "conflicts", lambda _mode: 0, "both have key"),
        (lock_table, "_unindex", lambda *_: None, "keeps a lock"),
        (lock_table.LockTable, "release", lambda *_: None, "belong to nobody"),
        (LockManager, "_wake", lambda *_: None, "which is free"),
        (LockManager, "_wait_for", lambda *_: None, "exactly the unanswered requests"),
    ],
)
def test_the_simulation_notices_a_fault_of_the_lock_manager_at_once(owner, name, faulty, violation):
    with pytest.raises(Violation, match=violation), scripted() as cluster, mock.patch.object(owner, name, faulty):
        results(cluster, *(cluster.begin(machine, atomic(cluster, LOCK_FIRST, 0.2)) for machine in cluster.machines))


def test_a_commit_that_is_resent_after_its_locks_were_freed_succeeds_once():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, FIRST, 0.5)
        assert cluster.world.run(cluster.world.now + 1.0, lambda: not cluster.first.row_locks)
        cluster.second.guests[0].stalled_until = cluster.world.now + 2.0
        cluster.second.kill()
        cluster.second.boot()
        assert results(cluster, holder, cluster.begin(cluster.third, alone(FIRST))) == [[101], [102]]


def test_nobody_gets_a_row_lock_while_another_transaction_has_the_write_lease():
    with scripted() as cluster:
        serializable = cluster.begin(cluster.second, atomic(cluster, FIRST, 0.5, mode="IMMEDIATE"))
        cluster.let_pass(0.1)
        assert results(cluster, serializable, cluster.begin(cluster.third, atomic(cluster, FIRST))) == [[101], [102]]


def test_a_grant_is_void_if_the_commit_that_freed_the_row_is_replaced():
    with scripted(timeout=20.0) as cluster:

        def registered(connection):
            alone(OTHER)(connection)
            return atomic(cluster, FIRST, 0.8)(connection)

        holder = cluster.begin(cluster.first, registered)
        cluster.let_pass(0.1)
        waiter = cluster.begin(cluster.first, atomic(cluster, FIRST, 0.1))
        cluster.let_pass(0.6)
        cluster.silence(cluster.first)
        cluster.wait(lambda: cluster.checks.elections > 1, 5.0, "another member leads")
        cluster.let_pass(0.1)
        cluster.network.heal()
        assert results(cluster, holder, waiter) == [[101], [102]]


def test_locks_that_have_expired_stay_lost_under_the_next_leader():
    with scripted(timeout=20.0) as cluster:
        holder = hold(cluster, cluster.second, LOCK_FIRST, SECOND, 9.0)
        cluster.silence(cluster.second)
        assert cluster.do(cluster.third, atomic(cluster, LOCK_FIRST, 0.1)).result == [100]
        change_leader(cluster)
        cluster.second.kill()  # so that the old leader's notice never arrives
        cluster.network.heal()
        cluster.second.boot()
        assert "expired" in str(cluster.end(holder).result)


def report_late(changes, other):
    """Return the result of a transaction that was cut off while the leader changed, and ``other`` ran."""
    with scripted(timeout=20.0) as cluster:
        holder = hold(cluster, cluster.second, LOCK_FIRST, SECOND, 12.0)
        cluster.silence(cluster.second)
        cluster.let_pass(2.0)
        change_leader(cluster)
        cluster.let_pass(4.0)  # until the hint has expired
        assert isinstance(cluster.do(cluster.third, other(cluster)).result, list)
        for _ in range(changes - 1):
            change_leader(cluster)
        cluster.network.heal()
        return cluster.end(holder).result


def test_a_late_report_is_accepted_if_nobody_has_had_its_rows():
    assert report_late(1, lambda cluster: atomic(cluster, THIRD)) == [100, 101]


def test_a_late_report_is_refused_if_another_writer_may_have_had_its_rows():
    for other in (
        lambda cluster: atomic(cluster, LOCK_FIRST, 0.1),
        lambda cluster: atomic(cluster, LOCK_FIRST, COUNT, mode="IMMEDIATE"),
        lambda _: alone("UPDATE account SET balance = balance WHERE id = 0 RETURNING 1"),
    ):
        assert isinstance(report_late(1, other), TransactionConflict)


def test_a_report_is_refused_if_it_has_missed_a_leader():
    assert isinstance(report_late(2, lambda cluster: atomic(cluster, LOCK_FIRST, 0.1)), TransactionConflict)


def test_rows_stay_held_over_two_changes_of_leader_in_a_row():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, LOCK_FIRST, 4.0, FIRST)
        waiter = cluster.begin(cluster.third, alone(FIRST))
        for _ in range(2):
            change_leader(cluster)
            cluster.do(cluster.third, alone(OTHER))
        assert results(cluster, holder, waiter) == [[100, 101], [102]]


def test_a_new_leader_continues_after_the_ids_of_open_transactions():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, CREATE, 5.0)
        change_leader(cluster)
        others = [cluster.do(cluster.third, act).result for act in (atomic(cluster, CREATE), alone(CREATE))]
        assert not holder.over and results(cluster, holder) + others == [[1], [2], [3]]


def test_retry_refuses_a_rolled_back_id_that_the_next_leader_has_given_to_an_open_transaction():
    with scripted() as cluster:

        def attempts(connection):
            ids, connection.read_committed = RetriedIds(), True
            connection.execute("BEGIN")
            ids.check(connection, CREATE, ())
            assert alone(CREATE)(connection) == [1]
            connection.rollback()
            ids.attempt_failed()
            cluster.world.sleep(2.0)
            ids.check(connection, "UPDATE created SET name = 'mine' WHERE id = ?", (1,))

        retried = cluster.begin(cluster.second, attempts)
        cluster.let_pass(0.3)
        change_leader(cluster)
        assert cluster.do(cluster.third, atomic(cluster, CREATE, 3.0)).result == [1]
        assert "another row has got that id" in str(cluster.end(retried).result)


def test_a_statement_sees_its_rows_last_write_although_the_leader_has_forgotten_the_row():
    with scripted() as cluster, mock.patch.object(lock_table, "REMEMBERED_KEYS", 0):

        def ask_late(connection):
            ask = connection.node.lock_rows
            connection.node.lock_rows = lambda *a, **options: (cluster.world.sleep(0.5), ask(*a, **options))[1]
            return atomic(cluster, FIRST)(connection)

        late = cluster.begin(cluster.second, ask_late)
        cluster.let_pass(0.1)
        assert results(cluster, cluster.begin(cluster.third, atomic(cluster, FIRST)), late) == [[101], [102]]


@pytest.mark.parametrize(
    ("before", "sql", "rows"),
    [
        (FIRST, "UPDATE account SET balance = balance + 1 WHERE id = ?", [(0, 102)]),
        (FIRST, f"SELECT id, balance FROM account WHERE id = ? {FOR_UPDATE}", [(0, 101)]),
        (SECOND, "UPDATE account SET balance = (SELECT max(balance) FROM account) WHERE id = ?", [(0, 101)]),
        ("DELETE FROM account WHERE id = 0", "INSERT INTO account VALUES (?, 5)", [(0, 5)]),
        ("INSERT INTO created VALUES (0, 'new')", f"SELECT name FROM created WHERE id = ? {FOR_UPDATE}", [("new",)]),
        ("INSERT INTO counter VALUES (1, 0, '')", f"SELECT k FROM counter WHERE n = ? {FOR_UPDATE}", [(0,), (1,)]),
    ],
)
def test_a_locking_statement_on_a_lagging_node_sees_every_acknowledged_write(before, sql, rows):
    def act(connection):
        connection.read_committed = True
        connection.execute("BEGIN")
        return (
            connection.execute(sql, (0,)).fetchall() or connection.execute("SELECT * FROM account LIMIT 1").fetchall()
        )

    with scripted() as cluster, mock.patch.object(cluster.third, "apply_seconds", lambda: 0.3):
        cluster.do(cluster.first, atomic(cluster, before))
        assert cluster.do(cluster.third, act).result == rows


def test_a_crowd_passes_a_row_that_was_deleted_during_its_wait():
    with scripted() as cluster:
        hold(cluster, cluster.second, "DELETE FROM account WHERE id = 0", 1.0)
        crowd = [cluster.begin(cluster.third, atomic(cluster, FIRST, 3.0)) for _ in range(12)]
        assert results(cluster, *crowd) == [[]] * 12 and max(each.seconds for each in crowd) < 5


def test_a_statement_whose_row_was_deleted_does_not_wait_for_that_rows_new_unique_value():
    with scripted(shop=True) as cluster:
        cluster.do(cluster.first, atomic(cluster, "INSERT INTO tag VALUES (1, 'old')"))
        hold(cluster, cluster.second, "INSERT INTO tag VALUES (2, 'new')", 4.0)
        hold(cluster, cluster.second, "DELETE FROM tag", 0.5)
        renamed = cluster.do(cluster.third, atomic(cluster, "UPDATE tag SET name = 'new' WHERE id = 1 RETURNING id"))
        assert renamed.result == [] and renamed.seconds < 1


def test_a_statement_that_fills_its_limit_with_an_earlier_row_still_locks_in_order():
    rich = f"SELECT id FROM account WHERE balance > 100 ORDER BY id LIMIT 2 {FOR_UPDATE}"
    with scripted() as cluster:
        cluster.do(cluster.first, atomic(cluster, SECOND, THIRD))
        hold(cluster, cluster.second, "UPDATE account SET balance = iif(id = 2, 0, 200) WHERE id < 3", 1.0)
        first = cluster.begin(cluster.third, atomic(cluster, FIRST, 0.5, SECOND))
        assert results(cluster, first, cluster.begin(cluster.first, atomic(cluster, rich))) == [[201, 201], [0, 1]]


def test_a_statement_that_has_waited_for_a_whole_table_does_not_wait_for_a_row_that_no_longer_matches():
    with scripted() as cluster:
        with mock.patch.object(lock_modes, "MAX_ROWS", 1):
            cluster.begin(cluster.second, atomic(cluster, "UPDATE account SET balance = 200 WHERE id < 2", 2.0))
            cluster.let_pass(0.2)
        cluster.begin(cluster.first, atomic(cluster, SECOND, 5.0))
        cluster.let_pass(0.2)
        poor = f"SELECT id FROM account WHERE balance = 100 AND id < 2 ORDER BY id {FOR_UPDATE}"
        found = cluster.do(cluster.third, atomic(cluster, poor))
        assert found.result == [] and found.seconds < 3


def test_an_insert_that_collides_with_a_busy_row_fails_after_a_few_of_its_writers():
    with scripted() as cluster:
        for machine in (cluster.first, cluster.second):
            cluster.begin(machine, lambda connection: [atomic(cluster, FIRST, 0.2)(connection) for _ in range(20)])
        cluster.let_pass(0.5)
        inserted = cluster.do(cluster.third, atomic(cluster, "INSERT INTO account VALUES (0, 5)"))
        assert isinstance(inserted.result, IntegrityError) and inserted.seconds < 2.5


@pytest.mark.parametrize("seed", [2, 22, 49, 101, 2714, 3540])
def test_a_resent_commit_of_the_write_leases_holder_costs_nobody_a_row_lock(seed):
    assert run(for_lock_manager(seed)).violation is None


def test_the_report_of_a_transaction_that_has_committed_meanwhile_costs_nobody_a_row_lock():
    assert run(for_lock_manager(50056)).violation is None


def test_a_transaction_whose_locked_parent_was_deleted_gets_a_conflict_and_no_integrity_error():
    assert run(for_lock_manager(3127)).violation is None


@pytest.mark.parametrize("seed", [1766, 51283], ids=["a row", "all tables"])
def test_the_write_leases_holder_learns_of_a_waiter_that_gets_the_last_freed_lock(seed):
    assert run(for_lock_manager(seed)).violation is None


def test_a_transaction_that_has_read_after_losing_its_locks_does_not_commit():
    assert run(for_lock_manager(51374)).violation is None
