"""What a transaction was told stays true on three machines: its ids, and the row that made its INSERT fail."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.exceptions import IntegrityError, LockLost, TransactionConflict
from django_raftsqlite.core.sqlite.entry import Fence

from .scripted import scripted
from .transactions import FIRST, OTHER, alone, atomic, hold, results

CREATE = "INSERT INTO created (name) VALUES ('') RETURNING id"
MODES = ("DEFERRED", "IMMEDIATE", "")


def create_twice(cluster, mode, event, pause=2.0):
    """Return the results of a transaction that creates a row and pauses, and of a write after ``event``."""
    guest = cluster.guest(cluster.second)
    holder = cluster.begin(cluster.second, atomic(cluster, CREATE, pause, mode=mode), guest)
    cluster.let_pass(0.3)
    event(guest)
    cluster.let_pass(0.3)
    return results(cluster, holder, cluster.begin(cluster.third, alone(CREATE)))


def test_a_pause_beyond_lease_timeout_costs_no_id():
    with scripted(fixed_lease_timeout=True) as cluster:
        for number, mode in enumerate(MODES):
            assert create_twice(cluster, mode, lambda _: None, 3.0) == [[2 * number + 1], [2 * number + 2]]


def test_a_host_that_exits_in_good_order_costs_no_id():
    with scripted() as cluster:
        for number, mode in enumerate(MODES):
            found = create_twice(cluster, mode, lambda _: cluster.second.replace_host())
            assert found == [[2 * number + 1], [2 * number + 2]]


def test_a_new_leader_costs_no_id_although_others_have_row_locks():
    with scripted(lease_timeout=2.0) as cluster:
        locker = hold(cluster, cluster.third, FIRST, 6.0)
        holder = cluster.begin(cluster.second, atomic(cluster, CREATE, 4.0, mode="DEFERRED"))
        cluster.let_pass(0.3)
        elections = cluster.checks.elections
        cluster.first.hand_over()
        cluster.wait(lambda: cluster.checks.elections > elections, 5.0, "another member leads")
        other = cluster.begin(cluster.third, alone(CREATE))
        assert results(cluster, holder, other, locker) == [[1], [2], [101]]


def test_a_host_does_not_exit_while_a_reservation_is_under_way():
    with scripted() as cluster:
        holder = cluster.begin(
            cluster.second, atomic(cluster, CREATE, 2.0, on_view=False), cluster.guest(cluster.second)
        )
        cluster.let_pass(0.3)
        other, host = cluster.begin(cluster.third, alone(CREATE)), cluster.second.host
        assert cluster.world.run(cluster.world.now + 1.0, lambda: host._lease_queue.holder is None)
        cluster.second.replace_host()
        assert cluster.world.run(cluster.world.now + 1.0, lambda: cluster.second.host is not host)
        assert cluster.first.row_locks
        assert results(cluster, holder, other) == [[1], [2]]


@pytest.mark.parametrize("failure", ["crash", "freeze"])
def test_a_transaction_conflicts_if_a_failure_has_cost_its_id(failure):
    with scripted(fixed_lease_timeout=True) as cluster:

        def fail(guest):
            if failure == "freeze":
                guest.stalled_until = cluster.world.now + 4.0  # row locks survive three seconds
            else:
                cluster.second.kill()
                cluster.second.boot()

        for number, mode in enumerate(MODES[:-1], 1):
            holder, other = create_twice(cluster, mode, fail)
            assert isinstance(holder, TransactionConflict) and other == [number]
        holder, other = create_twice(cluster, "", fail)  # the leader knows the id of a read committed transaction
        assert other == [4] and (holder == [3] if failure == "crash" else isinstance(holder, TransactionConflict))


def race(loser):
    """Return what ``loser`` reads after a transaction that ran while another's COMMIT was under way."""
    with scripted() as cluster:
        cluster.network.delay = (0.03, 0.04)

        def read_afterwards(connection):
            alone(CREATE)(connection)
            cluster.begin(cluster.second, atomic(cluster, "INSERT INTO only VALUES ('new')", mode="DEFERRED"))
            while not cluster.second.host._arbiter._committing:
                cluster.world.sleep(0.001)
            connection.execute("BEGIN")
            loser(connection)
            connection.rollback()
            return connection.execute("SELECT name FROM only WHERE name = 'new'").fetchall()

        return cluster.do(cluster.second, read_afterwards).result


def test_a_read_finds_the_row_that_made_an_insert_fail():
    def insert(connection):
        with pytest.raises(IntegrityError):
            connection.execute("INSERT INTO only VALUES ('new')")

    assert race(insert) == [("new",)]


def test_a_read_finds_the_row_that_a_transaction_saw_before_its_rollback():
    def delete(connection):
        assert connection.execute("DELETE FROM only WHERE name = 'new'").rowcount == 1

    assert race(delete) == [("new",)]


def test_no_transaction_builds_on_a_commit_whose_lock_was_lost():
    with scripted() as cluster:

        def without_its_lock(connection):
            connection.fences = [Fence("lost", 1)]
            atomic(cluster, CREATE, 0.2, mode="IMMEDIATE")(connection)

        def next_in_line(connection):
            alone(OTHER)(connection)  # registers the process
            return atomic(cluster, 0.2, CREATE)(connection)

        waiting = cluster.begin(cluster.second, next_in_line)
        cluster.let_pass(0.1)
        error, created = results(cluster, cluster.begin(cluster.second, without_its_lock), waiting)
        assert isinstance(error, LockLost) and created == [1]
