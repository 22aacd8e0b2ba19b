"""Transactions that idle with the write lock, on several machines, in virtual time."""

from __future__ import annotations

from unittest import mock

import pytest

from django_raftsqlite.core.driver.script import Script
from django_raftsqlite.core.driver.serializable import SerializableTransaction
from django_raftsqlite.core.exceptions import TransactionConflict
from django_raftsqlite.core.node.api import Ended
from django_raftsqlite.core.sqlite.dry_run.commands import Replay
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from tests.support.row_locks import prefer_the_lease

from .scripted import scripted

CREATE = "INSERT INTO created (name) VALUES (?) RETURNING id"
LEASE_TIMEOUT = 0.05


def checkout(cluster, name, pause=2.0):
    def act(connection):
        connection.execute("BEGIN")
        ((given,),) = connection.execute(CREATE, (name,)).fetchall()
        cluster.world.sleep(pause)
        connection.execute("UPDATE counter SET n = n + 1")
        connection.commit()
        return given, name

    return act


def create(connection):
    return connection.execute(CREATE, ("single",)).fetchone()[0]


def checkouts_everywhere():
    with scripted(lease_timeout=LEASE_TIMEOUT) as cluster:
        places = [(machine, guest) for machine in cluster.machines for guest in (None, None, cluster.guest(machine))]
        visits = [
            cluster.begin(machine, checkout(cluster, f"order {number}"), guest)
            for number, (machine, guest) in enumerate(places)
        ]
        cluster.let_pass(1.0)
        single = cluster.do(cluster.second, create)
        for visit in visits:
            cluster.end(visit)
        cluster.wait(cluster.settled, 5.0, "all have applied everything")
        stored = cluster.do(cluster.first, lambda on: on.execute("SELECT id, name FROM created").fetchall()).result
        return visits, single, stored


def test_transactions_wait_side_by_side_on_all_machines_and_keep_their_ids():
    visits, single, stored = checkouts_everywhere()
    assert sorted([*(visit.result for visit in visits), (single.result, "single")]) == stored
    assert max(visit.seconds for visit in visits) < 2.6 and single.seconds < 0.1


def test_without_the_reservation_they_conflict():
    with mock.patch.object(SerializableTransaction, "_commit_instead", lambda *_: True):
        visits, _, _ = checkouts_everywhere()
    assert any(isinstance(visit.result, TransactionConflict) for visit in visits)


def test_without_waiters_nothing_is_reserved_or_run_again():
    with scripted(lease_timeout=LEASE_TIMEOUT) as cluster, mock.patch.object(Script, "check") as check:
        before = cluster.first.host._applier.state.base.version
        assert cluster.do(cluster.first, checkout(cluster, "alone")).result == (1, "alone")
        assert cluster.first.host._applier.state.base.version == before + 1 and not check.called


@pytest.mark.parametrize("victim", ["first", "second"])
def test_a_transaction_that_has_yielded_keeps_its_ids_when_the_leader_or_its_host_dies(victim):
    with scripted(lease_timeout=LEASE_TIMEOUT) as cluster:
        holder = cluster.begin(cluster.second, checkout(cluster, "holder", 3.0), cluster.guest(cluster.second))
        cluster.let_pass(0.2)
        cluster.do(cluster.third, create)
        getattr(cluster, victim).kill()
        getattr(cluster, victim).boot()
        assert cluster.do(cluster.third, create).result == 3
        assert cluster.end(holder).result == (1, "holder")


def test_an_operator_can_end_a_transaction_that_has_yielded():
    with scripted(lease_timeout=LEASE_TIMEOUT) as cluster:
        holder = cluster.begin(cluster.first, checkout(cluster, "holder"))
        cluster.let_pass(0.2)
        host = cluster.first.host
        ((name, *_),) = host._transactions.to_report()
        cluster.do(cluster.third, create)
        assert (
            "was ended" in cluster.do(cluster.first, lambda _: host.end_transaction(name, "test", timeout=1)).result
        )
        assert isinstance(cluster.end(holder).result, Ended)


def statements_run(count):
    """Return how many statements the host runs for a transaction that pauses after each, while others always wait."""
    with scripted(timeout=600.0) as cluster:
        execute, ran = SpeculativeConnection.execute, [0]

        def slow(speculative, statement):
            if writes := len(statement.encoded) if isinstance(statement, Replay) else "account" in statement.sql:
                ran[0] += writes
                cluster.world.sleep(0.001 * writes)
            return execute(speculative, statement)

        def long(connection):
            connection.read_committed = True
            connection.execute("BEGIN")
            for _ in range(count):
                connection.execute("UPDATE account SET balance = balance + 1 WHERE id = 0")
                cluster.world.sleep(0.06)
            connection.commit()
            return "done"

        def keep_writing(connection):
            while not holder.over:
                create(connection)
                cluster.world.sleep(0.03)

        with mock.patch.object(SpeculativeConnection, "execute", slow):
            holder = cluster.begin(cluster.first, long)
            cluster.end(cluster.begin(cluster.second, keep_writing))
        assert holder.result == "done"
        return ran[0]


@pytest.mark.parametrize("count", [60, 240])
def test_replays_take_at_most_half_as_long_as_the_pauses(count, monkeypatch):
    prefer_the_lease(monkeypatch)
    replayed = statements_run(count) - count
    assert count < replayed <= count * 0.06 / 2 / 0.001


def test_a_transaction_with_many_short_waits_starves_nobody():
    with scripted(timeout=5.0, lease_timeout=1.0) as cluster:

        def remind(connection):
            connection.execute("BEGIN")
            for _ in range(400):
                connection.execute("UPDATE counter SET n = n + 1")
                cluster.world.sleep(0.02)
            connection.commit()
            return "done"

        holder = cluster.begin(cluster.first, remind)
        while not holder.over:
            other = cluster.do(cluster.second, create)
            assert isinstance(other.result, int) and other.seconds < 2.3
        assert holder.result == "done"
