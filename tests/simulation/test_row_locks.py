"""Row locks on three machines, in virtual time: who waits, for how long, and what a failure changes."""

from __future__ import annotations

import re

import pytest

from django_raftsqlite.core.exceptions import LeaseTimeout, TransactionConflict, Unavailable
from django_raftsqlite.core.node.api import Ended
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE, FOR_UPDATE_NOWAIT

from .scripted import scripted
from .transactions import (
    ADD,
    COUNT,
    CREATE,
    FIRST,
    LOCK_FIRST,
    OTHER,
    SECOND,
    THIRD,
    alone,
    atomic,
    hold,
    keep_busy,
    results,
)


def test_a_transaction_writes_one_entry():
    with scripted() as cluster:

        def count_entries(connection):
            alone(OTHER)(connection)  # registers the process
            before = cluster.checks.last_committed
            atomic(cluster, LOCK_FIRST, 0.4, FIRST, 0.4, CREATE)(connection)
            cluster.world.sleep(4.0)
            return cluster.checks.last_committed - before

        assert cluster.do(cluster.second, count_entries).result == 1


def test_writers_of_a_locked_row_are_served_in_order_and_others_pass():
    with scripted() as cluster:
        visits = [hold(cluster, cluster.second, FIRST, 2.0)]
        kinds = [atomic(cluster, FIRST, 0.05), alone(FIRST), atomic(cluster, FIRST, mode="DEFERRED"), alone(FIRST)]
        for number, act in enumerate(kinds * 2):
            visits.append(cluster.begin(cluster.machines[number % 3], act))
            cluster.let_pass(0.1)
        assert cluster.do(cluster.third, atomic(cluster, SECOND)).seconds < 0.1
        assert results(cluster, *visits) == [[balance] for balance in range(101, 110)]
        assert max(visit.seconds for visit in visits) < 2.3
        cluster.let_pass(0.1)
        assert not any(machine.row_locks for machine in cluster.machines)


@pytest.mark.parametrize("size", [2, 3])
def test_a_deadlock_ends_one_transaction_within_two_seconds_and_names_all(size):
    with scripted() as cluster:
        visits = [
            cluster.begin(machine, atomic(cluster, ADD.format(number), 0.3, ADD.format((number + 1) % size)))
            for number, machine in enumerate(cluster.machines[:size])
        ]
        (error,) = (each for each in results(cluster, *visits) if each != [101, 101] and each != [101, 102])
        assert isinstance(error, TransactionConflict) and "deadlock" in str(error)
        assert len(set(re.findall(r"transaction (\w{8}) \(", str(error)))) == size
        assert max(visit.seconds for visit in visits) < 2.3


def test_a_transaction_between_two_immediate_ones_is_no_deadlock():
    with scripted() as cluster:
        visits, immediate = [hold(cluster, cluster.second, FIRST, 1.0)], atomic(cluster, FIRST, mode="IMMEDIATE")
        for act in (atomic(cluster, FIRST, 0.1, mode="IMMEDIATE"), atomic(cluster, SECOND, COUNT), immediate):
            visits.append(cluster.begin(cluster.third, act))
            cluster.let_pass(0.1)
        first, second, between, last = results(cluster, *visits)
        assert (first, between, sorted(second + last)) == ([101], [101, 1], [102, 103])


@pytest.mark.parametrize("busy", [False, True], ids=["idle", "busy"])
@pytest.mark.parametrize("victim", ["process", "follower", "leader", "silent leader"])
def test_the_rows_of_a_killed_holder_are_free_within_five_seconds(victim, busy):
    with scripted() as cluster:
        machine = cluster.first if "leader" in victim else cluster.second
        hold(cluster, machine, FIRST, 100.0)
        if busy:
            keep_busy(cluster, cluster.third, atomic(cluster, OTHER, 0.1))
        cluster.let_pass(0.75)  # just after a renewal
        if victim == "silent leader":
            cluster.silence(machine)
        machine.kill_guest(machine.guests[0])
        if victim != "process":
            machine.kill()
        waiter = cluster.do(cluster.third, alone(FIRST))
        assert waiter.result == [101] and 2.0 < waiter.seconds < 5.0


def test_the_rows_of_a_killed_holder_become_free_although_nobody_waits():
    with scripted() as cluster:
        hold(cluster, cluster.second, FIRST, 100.0)
        cluster.second.kill(power=True)
        cluster.wait(lambda: not cluster.first.row_locks, 5.0, "the rows are free")


def test_a_live_holder_is_awaited_for_timeout_plus_apply_timeout():
    with scripted(timeout=2.0, apply_timeout=6.0) as cluster:
        holder = hold(cluster, cluster.second, FIRST, 10.0)
        early = [cluster.begin(cluster.third, act) for act in (alone(FIRST), atomic(cluster, FIRST))]
        cluster.let_pass(3.0)
        assert results(cluster, holder, cluster.begin(cluster.first, alone(FIRST))) == [[101], [102]]
        for waiter in early:
            assert isinstance(waiter.result, LeaseTimeout) and waiter.seconds == pytest.approx(8.0, abs=0.6)


def test_rows_stay_held_while_slow_transactions_delay_the_renewals():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, FIRST, 12.0)
        for machine in (cluster.first, cluster.third):
            keep_busy(
                cluster, machine, atomic(cluster, f"SELECT n FROM counter {FOR_UPDATE}", 1.55, COUNT, mode="DEFERRED")
            )
        assert results(cluster, holder) == [[101]]


@pytest.mark.parametrize("on_view", [True, False], ids=["on a view", "under the lease"])
@pytest.mark.parametrize(
    ("change", "where"),
    [(change, "second") for change in ("kill", "silence", "hand_over")]
    + [("hand_over", "first"), ("replace_host", "first")],
)
def test_rows_stay_held_over_a_change_of_leader(change, where, on_view):
    with scripted() as cluster:
        holder = hold(cluster, getattr(cluster, where), LOCK_FIRST, 6.0, FIRST, on_view=on_view)
        if change == "silence":
            cluster.silence(cluster.first)
        else:
            getattr(cluster.first, change)()
        waiter = cluster.begin(cluster.third, alone(FIRST))
        assert results(cluster, holder, waiter) == [[100, 101], [102]]
        assert cluster.checks.elections > 1


def test_rows_stay_held_through_an_outage_of_the_whole_cluster():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, FIRST, 10.0)
        for machine in cluster.machines:
            machine.kill()
        cluster.let_pass(5.0)
        for machine in cluster.machines:
            machine.boot()
        assert results(cluster, holder, cluster.begin(cluster.third, alone(FIRST))) == [[101], [102]]


def test_a_holder_that_has_lost_its_row_never_commits_a_number_that_another_got():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, "UPDATE counter SET n = n + 1", "SELECT n FROM counter", 1.0)
        cluster.second.guests[0].stalled_until = cluster.world.now + 6.0
        assert cluster.do(cluster.third, alone(COUNT)).result == [1]
        assert isinstance(cluster.end(holder).result, TransactionConflict)


@pytest.mark.parametrize("on_view", [True, False], ids=["on a view", "under the lease"])
def test_rows_stay_held_through_a_stall_of_three_seconds(on_view):
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, LOCK_FIRST, 4.0, FIRST, on_view=on_view)
        cluster.let_pass(0.45 if on_view else 0.0)  # just before the first renewal
        cluster.second.guests[0].stalled_until = cluster.world.now + 3.0
        waiter = cluster.begin(cluster.third, alone(FIRST))
        keep_busy(cluster, cluster.first, alone(OTHER))
        assert results(cluster, holder, waiter) == [[100, 101], [102]]


@pytest.mark.parametrize(("other", "survives"), [(SECOND, True), (FIRST, False)])
def test_under_gevent_a_long_statement_costs_the_locks_only_if_somebody_wants_them(monkeypatch, other, survives):
    monkeypatch.setattr("django_raftsqlite.core.driver.activity.who_replaced_threads", lambda: "gevent")
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, FIRST, 1.0, THIRD)
        cluster.second.guests[0].stalled_until = cluster.world.now + 10.0
        assert cluster.do(cluster.third, alone(other)).seconds < 5.0
        assert isinstance(cluster.end(holder).result, list if survives else TransactionConflict)


def test_a_process_that_stalls_delays_only_those_who_want_its_rows():
    with scripted() as cluster:
        hold(cluster, cluster.second, FIRST, CREATE, 6.0)
        cluster.second.guests[0].stalled_until = cluster.world.now + 60.0
        for act in (alone(SECOND), alone(CREATE), atomic(cluster, SECOND, CREATE)):
            assert cluster.do(cluster.third, act).seconds < 0.1


def test_a_process_that_stalls_with_the_write_lock_holds_other_writers_up_for_less_than_their_timeout():
    with scripted() as cluster:
        hold(cluster, cluster.second, LOCK_FIRST, 6.0, on_view=False)
        cluster.second.guests[0].stalled_until = cluster.world.now + 60.0
        writer = cluster.do(cluster.third, alone(SECOND))
        assert writer.result == [101] and writer.seconds < 4.0


@pytest.mark.parametrize("where", ["first", "second"], ids=["leader", "follower"])
@pytest.mark.parametrize("fault", ["killed", "stalled"])
@pytest.mark.parametrize("on_view", [True, False], ids=["on a view", "under the lease"])
def test_rows_outlive_their_host_once_the_transaction_has_been_idle_for_half_a_second(where, fault, on_view):
    with scripted() as cluster:
        machine = getattr(cluster, where)
        holder = hold(cluster, machine, LOCK_FIRST, 6.0, FIRST, on_view=on_view)
        cluster.let_pass(0.45)
        waiter = cluster.begin(cluster.third, atomic(cluster, 0.01, FIRST))
        if fault == "killed":
            machine.kill()
            cluster.let_pass(1.0)
            machine.boot()
        else:
            machine.process.stalled_until = cluster.world.now + 3.0
        assert results(cluster, holder, waiter) == [[100, 101], [102]]


@pytest.mark.parametrize("on_view", [True, False], ids=["lock kept", "lock lost"])
def test_a_changed_read_fails_a_transaction_only_if_its_lock_was_lost(on_view):
    with scripted() as cluster:
        steps = LOCK_FIRST, 0.3, "SELECT n FROM counter", 3.0, FIRST
        holder = hold(cluster, cluster.second, *steps, on_view=on_view)
        cluster.let_pass(0.3)
        cluster.second.kill()
        cluster.do(cluster.third, alone(COUNT) if on_view else atomic(cluster, LOCK_FIRST, COUNT))
        cluster.second.boot()
        result = cluster.end(holder).result
        assert result == [100, 0, 101] if on_view else isinstance(result, TransactionConflict)


@pytest.mark.parametrize(("away", "outlasts"), [(4.5, True), (11.0, False)])
def test_a_waiter_outlasts_a_change_of_its_host_until_its_deadline(away, outlasts):
    with scripted(timeout=5.0, apply_timeout=5.0) as cluster:
        hold(cluster, cluster.second, FIRST, 9.0)
        waiter = cluster.begin(cluster.third, atomic(cluster, FIRST), cluster.guest(cluster.third))
        cluster.let_pass(1.0)
        cluster.third.kill()
        cluster.let_pass(away)
        cluster.third.boot()
        result = cluster.end(waiter).result
        assert result == [102] if outlasts else isinstance(result, Unavailable)


def exclusive(cluster, *steps):
    """Return the transaction of a library that asks for EXCLUSIVE at READ COMMITTED."""

    def act(connection):
        connection.relax_immediate()
        return atomic(cluster, *steps, mode="EXCLUSIVE", read_committed=True)(connection)

    return act


def test_a_librarys_exclusive_transaction_waits_only_for_its_rows():
    with scripted() as cluster:
        holder = hold(cluster, cluster.second, FIRST, 3.0)
        waiter = cluster.begin(cluster.third, exclusive(cluster, LOCK_FIRST, FIRST))
        cluster.let_pass(0.1)
        for act in (exclusive(cluster, SECOND), atomic(cluster, THIRD)):
            assert cluster.do(cluster.first, act).seconds < 0.1
        assert results(cluster, holder, waiter) == [[101], [101, 102]]


def test_a_librarys_idle_exclusive_transaction_lets_others_pass_and_keeps_its_rows_and_ids():
    with scripted() as cluster:
        creates = [CREATE, "INSERT INTO created (name) SELECT 2"]
        holder = cluster.begin(cluster.second, exclusive(cluster, LOCK_FIRST, *creates, 4.0, FIRST))
        cluster.let_pass(0.1)
        assert cluster.do(cluster.first, alone(SECOND)).seconds < 1.1
        others = [cluster.begin(cluster.third, alone(sql)) for sql in (FIRST, CREATE.replace("(1)", "(3)"))]
        assert results(cluster, holder, *others) == [[100, 1, 101], [102], [3]]


@pytest.mark.parametrize(("pause", "conflicts"), [(0.8, False), (2.0, True)])
def test_a_librarys_exclusive_transaction_never_commits_on_an_outdated_read(pause, conflicts):
    with scripted() as cluster:
        library = cluster.begin(cluster.second, exclusive(cluster, "SELECT n FROM counter", pause, FIRST))
        cluster.let_pass(0.1)
        cluster.do(cluster.third, alone(COUNT))
        assert isinstance(cluster.end(library).result, TransactionConflict) == conflicts


def test_a_restore_frees_all_rows():
    with scripted(restores=True) as cluster:
        holder = hold(cluster, cluster.second, FIRST, 3.0)
        cluster.restores.back_up(cluster.first)
        cluster.wait(lambda: cluster.restores.backups, 1.0, "the backup is taken")
        waiter = cluster.begin(cluster.third, alone(FIRST))
        cluster.let_pass(0.2)
        cluster.restores.restore(cluster.first, 0.0)
        assert results(cluster, waiter) == [[101]] and waiter.seconds < 1.0
        assert "restored" in str(cluster.end(holder).result) and not cluster.first.row_locks


@pytest.mark.parametrize("ended", [0, 1], ids=["holder", "waiter"])
def test_an_operator_frees_the_rows_of_a_transaction_by_ending_it(ended):
    with scripted() as cluster:
        visits = [hold(cluster, cluster.second, FIRST, THIRD, 4.0), hold(cluster, cluster.third, SECOND, THIRD)]
        cluster.let_pass(0.6)
        locks, host = cluster.first.row_locks, cluster.first.host
        names = list(locks)
        assert (
            f"waiting for a row of {names[0]} (row 2 of account)" in cluster.third.host._transactions.to_report()[0]
        )
        assert (
            "was ended"
            in cluster.do(cluster.first, lambda _: host.end_transaction(names[ended], "test", timeout=1)).result
        )
        writer = cluster.do(cluster.first, alone(ADD.format(ended)))
        assert writer.result == [101] and writer.seconds < 1.0
        found = results(cluster, *visits)
        assert isinstance(found.pop(ended), Ended) and found == [[101, 101]]


def test_a_member_that_catches_up_by_snapshot_respects_the_locks():
    with scripted(log_entries=5) as cluster:
        cluster.third.kill()
        holder = hold(cluster, cluster.second, FIRST, 7.0)
        cluster.do(cluster.first, lambda connection: [alone(COUNT)(connection) for _ in range(30)])
        cluster.let_pass(2.0)
        cluster.third.boot()
        cluster.wait(lambda: cluster.checks.snapshots, 4.0, "the member takes a copy")
        assert results(cluster, holder, cluster.begin(cluster.third, alone(FIRST))) == [[101], [102]]


def test_a_long_job_lets_others_pass_during_an_upgrade_and_commits_after_it():
    with scripted(upgrade=True) as cluster:
        cluster.second.restart_upgraded()
        cluster.let_pass(3.0)
        job = cluster.begin(cluster.second, atomic(cluster, *[CREATE, 0.5] * 30), cluster.guest(cluster.second))
        cluster.let_pass(4.0)
        for machine in (cluster.third, cluster.first):
            assert cluster.do(machine, alone(CREATE)).seconds < 0.5
            machine.restart_upgraded()
            cluster.let_pass(4.0)
        assert cluster.do(cluster.third, atomic(cluster, CREATE)).seconds < 0.5 and not job.over
        assert len(cluster.end(job).result) == 30


def test_nowait_gives_up_after_timeout_if_another_transaction_keeps_the_write_lease():
    with scripted(timeout=1.0) as cluster:
        cluster.begin(cluster.second, atomic(cluster, FIRST, 3.0, mode="IMMEDIATE"))
        cluster.let_pass(0.1)
        visit = cluster.do(cluster.third, atomic(cluster, f"SELECT balance FROM account {FOR_UPDATE_NOWAIT}"))
        assert isinstance(visit.result, LeaseTimeout) and 0.9 < visit.seconds < 1.5
        assert re.match(r"database is locked \(NOWAIT\).*UPDATE account", str(visit.result))


def test_an_insert_keeps_its_own_primary_key_while_it_waits_for_the_row_that_it_refers_to():
    table = "CREATE TABLE voucher (code TEXT PRIMARY KEY, owner REFERENCES account DEFERRABLE INITIALLY DEFERRED)"
    insert = "INSERT INTO voucher VALUES ('a', {}) ON CONFLICT DO UPDATE SET code = code RETURNING owner"
    with scripted() as cluster:
        cluster.do(cluster.first, atomic(cluster, table))
        holder = hold(cluster, cluster.second, LOCK_FIRST, 1.0)
        waiter = cluster.begin(cluster.third, alone(insert.format(0)))
        cluster.let_pass(0.3)
        later = cluster.begin(cluster.first, alone(insert.format(1)))
        assert results(cluster, holder, waiter, later)[1:] == [[0], [0]]
