"""Who keeps the write lease and who loses it, and for how long the others wait, in virtual time."""

from __future__ import annotations

from unittest import mock

import pytest

from django_raftsqlite.core.exceptions import LeaseTimeout, TransactionConflict, Unavailable
from django_raftsqlite.core.node.cluster.responsiveness import Responsiveness
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE

from .network import Transport
from .scripted import scripted

INSERT = "INSERT INTO created (name) VALUES (?) RETURNING id"
LOCK = f"SELECT n FROM counter {FOR_UPDATE}"
ASK_FOR_A_LOCK = {
    "immediate": ("BEGIN IMMEDIATE", INSERT),
    "for update, then a write": ("BEGIN", LOCK, INSERT),
    "a write, then for update": ("BEGIN", INSERT, LOCK),
}


def insert(connection, size=1):
    connection.execute(INSERT, ("x" * size,))
    return "done"


def transaction(cluster, statements=("BEGIN", INSERT), pause=0.0, size=1):
    def act(connection):
        for sql in statements:
            connection.execute(sql, ("x" * size,) if sql == INSERT else ())
        cluster.world.sleep(pause)
        connection.commit()
        return "done"

    return act


def holder_and_waiter(cluster, statements, pause, *, attached=False):
    process = cluster.guest(cluster.second) if attached else None
    holder = cluster.begin(cluster.second, transaction(cluster, statements, pause), process)
    cluster.let_pass(0.3)
    return holder, cluster.do(cluster.third, insert)


@pytest.mark.parametrize("attached", [False, True])
@pytest.mark.parametrize("how", ASK_FOR_A_LOCK)
def test_a_transaction_that_asked_for_a_lock_keeps_it_and_waiters_time_out(how, attached):
    with scripted(timeout=2.0) as cluster:
        holder, waiter = holder_and_waiter(cluster, ASK_FOR_A_LOCK[how], pause=3.0, attached=attached)
        assert isinstance(waiter.result, LeaseTimeout)
        assert cluster.end(holder).result == "done"


def test_a_lock_ends_after_timeout_plus_apply_timeout():
    with scripted() as cluster:
        holder = cluster.begin(cluster.second, transaction(cluster, ASK_FOR_A_LOCK["immediate"], pause=75.0))
        cluster.let_pass(55.0)  # the clocks of the machines differ a little
        assert isinstance(cluster.do(cluster.third, insert).result, LeaseTimeout)
        cluster.let_pass(8.0)
        assert cluster.do(cluster.third, insert).result == "done"
        assert cluster.end(holder).result == "done", "it has yielded, and kept its id"


@pytest.mark.parametrize(("statements", "fixed"), [(("BEGIN", INSERT), False), (ASK_FOR_A_LOCK["immediate"], True)])
def test_lease_timeout_applies_without_a_lock_and_if_the_settings_name_it(statements, fixed):
    with scripted(fixed_lease_timeout=fixed) as cluster:
        holder, waiter = holder_and_waiter(cluster, statements, pause=3.0)
        assert waiter.result == "done" and waiter.seconds < 1.0
        assert cluster.end(holder).result == "done", "it has yielded, and kept its id"


def test_a_lock_outlives_a_connection_that_is_reset():
    with scripted() as cluster:
        holder = cluster.begin(cluster.second, transaction(cluster, ASK_FOR_A_LOCK["immediate"], pause=3.0))
        cluster.let_pass(0.3)
        waiter = cluster.begin(cluster.third, insert)
        cluster.let_pass(1.0)
        cluster.network.reset(cluster.first.address, cluster.second.address)
        assert cluster.end(holder).result == cluster.end(waiter).result == "done"


@pytest.mark.parametrize("seed", range(3))
def test_a_silent_holder_stops_writes_for_no_longer_than_a_silent_leader(seed):
    with scripted(seed) as cluster:
        cluster.silence(cluster.first)
        without_leader = cluster.do(cluster.third, insert)
    with scripted(seed) as cluster:
        cluster.begin(cluster.second, transaction(cluster, ASK_FOR_A_LOCK["immediate"], pause=3.0))
        cluster.let_pass(0.3)
        cluster.silence(cluster.second)
        without_holder = cluster.do(cluster.third, insert)
    assert without_holder.result == without_leader.result == "done"
    assert without_holder.seconds <= without_leader.seconds


def test_a_follower_that_had_no_transaction_for_a_second_is_lost_without_a_pause():
    with scripted() as cluster:
        cluster.do(cluster.second, transaction(cluster))
        cluster.let_pass(1.0)
        cluster.silence(cluster.second)
        assert cluster.do(cluster.third, insert).seconds < 0.1


def slowest_write_beside_a_congested_follower():
    with scripted() as cluster:

        def write_then_transaction(connection):
            insert(connection)
            cluster.world.sleep(1.0)
            return transaction(cluster)(connection)

        slow = cluster.begin(cluster.second, write_then_transaction)
        cluster.let_pass(0.2)
        cluster.network.rates[cluster.first.address, cluster.second.address] = 20_000
        cluster.do(cluster.first, lambda connection: [insert(connection, 2000) for _ in range(100)])
        slowest = 0.0
        while not slow.over:
            slowest = max(slowest, cluster.do(cluster.first, insert).seconds)
            cluster.let_pass(0.1)
        assert isinstance(slow.result, Unavailable)
        return slowest


def test_a_follower_that_is_behind_is_not_given_the_lease():
    assert slowest_write_beside_a_congested_follower() < 0.1


def test_a_follower_whose_grant_does_not_arrive_loses_the_lease_like_a_silent_one():
    with mock.patch.object(Responsiveness, "lags", lambda *_: False):
        assert 0.5 < slowest_write_beside_a_congested_follower() < 1.0


def test_a_follower_that_always_lags_a_little_still_gets_the_write_lock():
    with scripted() as cluster:
        for other in (cluster.first, cluster.third):
            cluster.begin(
                other, lambda connection: [(insert(connection), cluster.world.sleep(0.02)) for _ in range(200)]
            )
        cluster.network.extra_delays[cluster.first.address, cluster.second.address] = 0.3
        assert cluster.do(cluster.second, transaction(cluster)).result == "done"


def commit_on_a_slow_link():
    with scripted() as cluster:
        cluster.network.rates[cluster.second.address, cluster.first.address] = 100_000
        holder = cluster.begin(cluster.second, transaction(cluster, pause=0.5, size=200_000))
        cluster.let_pass(0.3)
        waiter = cluster.do(cluster.third, insert)
        return [cluster.end(holder).result, waiter.result]


def test_a_commit_that_is_still_arriving_keeps_the_lease():
    assert commit_on_a_slow_link() == ["done", "done"]
    with mock.patch.object(Transport, "receiving", lambda *_: float("inf")):
        assert isinstance(commit_on_a_slow_link()[0], TransactionConflict)
