"""Many writers at once, in virtual time: what each waiter costs, and that everybody gets through."""

import cProfile
import logging
from collections import Counter
from unittest import mock

import pytest

from django_raftsqlite.core.exceptions import LeaseTimeout, TransactionConflict
from django_raftsqlite.core.node import admission
from django_raftsqlite.core.node.rows.lock_queues import BLOCKING_SECONDS
from django_raftsqlite.core.sqlite.dry_run.views import VIEW_WAIT_SECONDS, View
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE, FOR_UPDATE_NOWAIT
from django_raftsqlite.management.text import render_overview

from . import checks
from .scripted import scripted
from .transactions import CREATE, FIRST, OTHER, SECOND, THIRD, alone, atomic, hold, keep_busy, results


def crowd(cluster, size, act, pause=0.0):
    visits = []
    for number in range(size):
        visits.append(cluster.begin(cluster.machines[number % 3], act, shares=True))
        cluster.let_pass(pause)
    return visits


def status(cluster):
    return cluster.do(cluster.first, lambda _: cluster.first.host.status()).result


def calls_for_each_writer(size, visitor, holder):
    """Count the package's function calls on all machines, from the arrival of a crowd until all are served."""
    with scripted() as cluster:
        results(cluster, *crowd(cluster, 3, alone(OTHER)))
        cluster.begin(cluster.second, holder(cluster))
        cluster.let_pass(0.05)
        # The simulation's own checks of the lock table call the package too.
        with mock.patch.object(checks, "check_locks", id), cProfile.Profile(builtins=False) as profile:
            balances = [result[-1] for result in results(cluster, *crowd(cluster, size, visitor(cluster)))]
        assert sorted(balances) == list(range(102, 102 + size))
    return sum(each.callcount for each in profile.getstats() if "django_raftsqlite" in each.code.co_filename) / size


@pytest.mark.parametrize(
    ("visitor", "mode"),
    [
        pytest.param(lambda cluster: atomic(cluster, FIRST), "", id="a row"),
        pytest.param(lambda cluster: atomic(cluster, CREATE, FIRST), "", id="an order, then a row"),
        pytest.param(lambda _: alone(FIRST), "", id="a direct write to a locked table"),
        pytest.param(lambda cluster: atomic(cluster, FIRST, mode="IMMEDIATE"), "IMMEDIATE", id="the write lock"),
    ],
)
def test_a_writer_among_100_costs_no_more_than_among_10(visitor, mode):
    def holder(cluster):
        return atomic(cluster, FIRST, 0.3, mode=mode)

    assert calls_for_each_writer(100, visitor, holder) < 1.1 * calls_for_each_writer(10, visitor, holder)


def test_in_an_overload_new_transactions_queue_before_they_take_locks():
    with scripted() as cluster:
        visits = [cluster.begin(cluster.second, atomic(cluster, *[CREATE] * 3), shares=True) for _ in range(60)]
        most = 0
        while not all(each.over for each in visits):
            cluster.let_pass(0.002)
            most = max(most, len(cluster.second.host._leader_client.row_locks.owners))
        assert admission.LIMIT <= most <= 2 * admission.LIMIT
        assert len({each for ids in results(cluster, *visits) for each in ids}) == 180


def test_a_crowd_that_waits_for_a_row_does_not_keep_other_transactions_of_its_process_out():
    with scripted() as cluster:
        hold(cluster, cluster.third, FIRST, 6.0)
        for _ in range(100):
            cluster.begin(cluster.second, atomic(cluster, FIRST), shares=True)
        cluster.let_pass(0.1)
        other = cluster.end(cluster.begin(cluster.second, atomic(cluster, SECOND), shares=True))
        assert other.result == [101] and other.seconds < 1


def test_slow_statements_do_not_keep_other_transactions_of_their_process_out():
    execute = View.execute

    def slowly(view, statement):
        cluster.world.sleep(10 if statement.sql == FIRST else 0)
        return execute(view, statement)

    with scripted() as cluster, mock.patch.object(View, "execute", slowly):
        for _ in range(3 * admission.LIMIT):
            cluster.begin(cluster.second, atomic(cluster, FIRST), shares=True)
        cluster.let_pass(2.0)
        other = cluster.end(cluster.begin(cluster.second, atomic(cluster, SECOND), shares=True))
        assert other.result == [101] and other.seconds < 2 * VIEW_WAIT_SECONDS


def test_a_crowd_is_served_in_order_of_arrival_and_its_waits_write_no_entry():
    with scripted() as cluster:
        hold(cluster, cluster.second, FIRST, 6.0)
        visits = crowd(cluster, 30, atomic(cluster, FIRST), 0.05)
        before = status(cluster)["applied_index"]
        cluster.let_pass(2.0)
        assert status(cluster)["applied_index"] == before
        assert results(cluster, *visits) == [[balance] for balance in range(102, 132)]


@pytest.mark.parametrize("holder_is_last", [False, True])
def test_a_deadlock_inside_a_crowd_ends_the_last_to_join_it_and_nobody_else(holder_is_last):
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, FIRST, 3.0 if holder_is_last else 0.5, SECOND)
        other = hold(cluster, cluster.third, SECOND, 1.0, FIRST)
        visits = crowd(cluster, 30, atomic(cluster, FIRST), 0.05)
        victim, survivor = (holder, other) if holder_is_last else (other, holder)
        assert isinstance(cluster.end(victim).result, TransactionConflict) and "deadlock" in str(victim.result)
        assert victim.seconds < (3.0 if holder_is_last else 1.0) + 1.5
        assert all(isinstance(each, list) for each in results(cluster, survivor, *visits))


def test_a_crowd_that_wants_the_first_free_row_does_not_queue_again_for_each_row():
    with scripted() as cluster:
        cluster.do(cluster.first, atomic(cluster, *[CREATE] * 41))
        take = "DELETE FROM created WHERE id = (SELECT min(id) FROM created) RETURNING id"
        hold(cluster, cluster.second, take, 2.0)
        visits = crowd(cluster, 40, atomic(cluster, take, 0.03), 0.03)
        before = status(cluster)["version"]
        assert results(cluster, *visits)[:30] == [[ticket] for ticket in range(2, 32)]
        assert status(cluster)["version"] - before < 2 * 40


def test_a_commit_does_not_queue_behind_a_crowd_of_serializable_transactions():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, FIRST, 0.5)
        for _ in range(20):
            cluster.begin(cluster.second, atomic(cluster, OTHER, 0.1, mode="DEFERRED"))
        assert cluster.end(holder).seconds < 0.8


def test_holders_that_return_again_and_again_do_not_starve_newcomers():
    with scripted() as cluster:
        jobs = [cluster.begin(cluster.second, atomic(cluster, *[CREATE, 0.06] * 40)) for _ in range(4)]
        cluster.let_pass(2.0)
        assert cluster.do(cluster.second, atomic(cluster, OTHER)).seconds < 0.5
        assert not any(job.over for job in jobs)


def test_single_statements_and_a_crowd_of_transactions_get_the_write_lock_alternately():
    with scripted() as cluster:
        results(cluster, *crowd(cluster, 3, alone(OTHER)))
        hold(cluster, cluster.third, FIRST, 5.0)  # so that each write to the table needs the write lock
        slow = atomic(cluster, SECOND, 0.1, mode="DEFERRED")
        transactions = [cluster.begin(cluster.second, slow, shares=True) for _ in range(10)]
        cluster.let_pass(0.05)
        statements = [cluster.begin(cluster.second, alone(SECOND), shares=True) for _ in range(5)]
        assert sorted(results(cluster, *statements)) == [[102], [104], [106], [108], [110]]
        assert max(results(cluster, *transactions)) == [115]


def test_a_writer_that_waits_longer_than_the_timeout_keeps_its_place_for_the_write_lock():
    with scripted(timeout=1.0) as cluster:
        cluster.begin(cluster.second, atomic(cluster, OTHER, 1.5, mode="IMMEDIATE"))
        cluster.let_pass(0.1)
        early = cluster.begin(cluster.second, atomic(cluster, FIRST))
        cluster.let_pass(0.7)
        assert results(cluster, early, cluster.begin(cluster.second, atomic(cluster, FIRST))) == [[101], [102]]


def test_a_row_passes_to_everybody_although_brief_transactions_keep_coming():
    with scripted() as cluster:
        served = Counter()

        def buy(connection):
            while True:
                atomic(cluster, FIRST, 0.002, CREATE, 0.002)(connection)
                served[connection] += 1

        hold(cluster, cluster.second, FIRST, 0.5)
        crowd(cluster, 18, buy)
        cluster.let_pass(1.0)
        served.clear()
        cluster.wait(lambda: len(served) == 18, 1.0, "all are served again")


@pytest.mark.parametrize("mode", ["", "DEFERRED"])
def test_a_commit_ends_although_its_parents_are_never_free_at_once(mode):
    with scripted() as cluster:
        schema = "CREATE TABLE price (id INTEGER PRIMARY KEY, a REFERENCES account DEFERRABLE INITIALLY DEFERRED)"
        cluster.do(cluster.first, lambda connection: connection.execute(schema))
        for number in (0, 1, 2, 0, 1, 2):
            lock = f"SELECT id FROM account WHERE id = {number} {FOR_UPDATE}"
            keep_busy(cluster, cluster.machines[number], atomic(cluster, lock, 0.4))
            cluster.let_pass(0.13)
        job = cluster.begin(cluster.second, atomic(cluster, "INSERT INTO price (a) VALUES (0), (1), (2)", mode=mode))
        cluster.wait(lambda: job.over, 6.0, "the job has committed")
        assert job.result == []


def migration(cluster):
    return cluster.begin(cluster.first, atomic(cluster, "CREATE TABLE coupon (code)", mode="IMMEDIATE"))


def test_a_migration_that_waits_for_a_job_lets_visitors_pass_and_names_the_job(monkeypatch):
    warned = []
    monkeypatch.setattr(logging.getLogger("django_raftsqlite.statements"), "warning", lambda *a: warned.append(a))
    with scripted() as cluster:
        job = hold(cluster, cluster.second, FIRST, 8.0)
        (name,), migrating = cluster.first.row_locks, migration(cluster)
        cluster.let_pass(0.1)
        waits = [cluster.do(cluster.third, atomic(cluster, THIRD, 0.3)).seconds - 0.3 for _ in range(15)]
        assert waits[0] < BLOCKING_SECONDS + 0.1 and max(waits[1:]) < 0.1
        assert not migrating.over and f"waits for transaction {name}" in warned[0][0] % warned[0][1:]
        assert results(cluster, job, migrating) == [[101], []]


@pytest.mark.parametrize("seconds", [0.5, 2.5])
def test_visitors_whose_locks_overlap_do_not_starve_a_migration(seconds):
    with scripted() as cluster:
        for machine, sql in zip(cluster.machines, (FIRST, SECOND, THIRD), strict=True):
            keep_busy(cluster, machine, atomic(cluster, sql, seconds))
            cluster.let_pass(seconds / 3)
        migrating = cluster.end(migration(cluster))
        assert migrating.result == [] and migrating.seconds < 2 * seconds + 0.5


@pytest.mark.parametrize(("pause", "outwaits"), [(0.0, False), (0.012, True)])
def test_only_a_transaction_that_has_worked_for_the_timeout_waits_without_a_limit(pause, outwaits):
    with scripted(timeout=1.0, apply_timeout=2.0) as cluster:
        hold(cluster, cluster.second, FIRST, 8.0)
        hold(cluster, cluster.second, SECOND, 2.0)  # waiting is no work
        result = cluster.do(cluster.third, atomic(cluster, SECOND, *[CREATE, pause] * 100, FIRST)).result
        assert result[-1] == 102 if outwaits else isinstance(result, LeaseTimeout)


def test_the_status_names_the_table_and_the_transaction_for_which_most_writers_wait():
    with scripted() as cluster:
        hold(cluster, cluster.second, FIRST, 5.0)
        (name,) = cluster.first.row_locks
        hold(cluster, cluster.third, SECOND, 5.0)
        crowd(cluster, 25, atomic(cluster, FIRST))
        crowd(cluster, 2, atomic(cluster, SECOND))
        cluster.let_pass(1.5)
        shown = render_overview({"default": status(cluster)}, 0)
        assert f"25 of 27 waiting writers wait for transaction {name}, on the table account" in shown


def test_the_status_adds_up_all_members_turns_of_the_last_minute():
    with scripted() as cluster:
        cluster.do(cluster.second, atomic(cluster, FIRST, 6.0, mode="IMMEDIATE"))
        holder = cluster.begin(cluster.third, atomic(cluster, FIRST, 3.0, mode="IMMEDIATE"))
        cluster.let_pass(0.1)
        crowd(cluster, 3, atomic(cluster, SECOND))
        cluster.let_pass(1.5)
        awaited = status(cluster)["write_lock"]["most_awaited"]
        assert awaited["table"] == "account" and awaited["transaction"] and awaited["waiting"] == 3
        cluster.end(holder)
        cluster.let_pass(1.0)
        assert status(cluster)["write_lock"]["held"] == pytest.approx(9 / 60, abs=0.01)
        cluster.let_pass(61.0)
        assert status(cluster)["write_lock"] == {"held": 0.0, "waiting": 0, "most_awaited": None}


@pytest.mark.parametrize(("locking", "limit"), [(FIRST, 2.5), (f"SELECT 1 FROM account {FOR_UPDATE_NOWAIT}", 0.5)])
def test_the_wait_for_admission_counts_against_the_statements_deadline(locking, limit):
    execute = View.execute

    def slowly(view, statement):
        cluster.world.sleep(20 if statement.sql == SECOND else 0)
        return execute(view, statement)

    def hurry(connection):
        connection.timeout = 0.5
        return atomic(cluster, locking)(connection)

    with scripted(timeout=1.0, apply_timeout=2.0) as cluster, mock.patch.object(View, "execute", slowly):
        for _ in range(25 * admission.LIMIT):
            cluster.begin(cluster.second, atomic(cluster, SECOND), shares=True)
        cluster.let_pass(0.1)
        last = cluster.end(cluster.begin(cluster.second, hurry, shares=True))
        assert isinstance(last.result, LeaseTimeout) and "in a queue of" in str(last.result)
        assert last.seconds == pytest.approx(limit, abs=0.3)


def test_a_statement_that_has_to_start_over_again_and_again_ends_at_its_deadline():
    def pay(connection):
        (new,) = alone(CREATE)(connection)
        atomic(cluster, f"SELECT id FROM created WHERE id = {new} {FOR_UPDATE}", 0.6)(connection)

    with scripted(timeout=1.0, apply_timeout=2.0) as cluster:
        for _ in range(3):
            keep_busy(cluster, cluster.first, pay)
            cluster.let_pass(0.2)
        newest = "DELETE FROM created WHERE id + 1 > (SELECT max(id) FROM created) RETURNING id"
        chaser = cluster.begin(cluster.second, atomic(cluster, newest))
        cluster.wait(lambda: chaser.over, 4.0, "the statement has ended")
        assert isinstance(chaser.result, LeaseTimeout)


@pytest.mark.parametrize("size", [1, 12])
def test_a_statement_that_moves_on_to_an_earlier_row_causes_no_deadlock_however_many_wait(size):
    richest = f"SELECT id FROM account WHERE balance > 100 ORDER BY id LIMIT 1 {FOR_UPDATE}"
    with scripted() as cluster:
        cluster.do(cluster.first, atomic(cluster, SECOND))
        hold(cluster, cluster.second, "UPDATE account SET balance = iif(id = 0, 200, 0) WHERE id < 2", 1.0)
        mover = cluster.begin(cluster.first, atomic(cluster, richest))
        cluster.let_pass(0.1)
        ordered = cluster.begin(cluster.third, atomic(cluster, FIRST, 0.3, SECOND))
        others = crowd(cluster, size, atomic(cluster, SECOND))
        assert all(isinstance(each, list) for each in results(cluster, ordered, *others))
        assert cluster.end(mover).result == [0] and ordered.seconds < 1.6


def test_a_rollback_to_a_savepoint_frees_a_row_that_was_kept_for_its_crowd():
    first_rich = f"SELECT id FROM account WHERE balance = 100 ORDER BY id LIMIT 1 {FOR_UPDATE}"
    with scripted() as cluster:
        hold(cluster, cluster.second, FIRST, 1.0)
        mover = cluster.begin(cluster.first, atomic(cluster, "SAVEPOINT s", first_rich, 1.0, "ROLLBACK TO s", 5.0))
        cluster.let_pass(0.1)
        others = crowd(cluster, 12, atomic(cluster, FIRST))
        cluster.let_pass(1.5)
        assert not any(each.over for each in others)
        assert max(results(cluster, *others)) == [113] and not mover.over
