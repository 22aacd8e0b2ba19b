"""Members that are slow, far away or busy are not taken for dead, in virtual time."""

from __future__ import annotations

from itertools import permutations
from unittest import mock

import pytest

from django_raftsqlite.backend.gateway import locks
from django_raftsqlite.core.exceptions import LockTimeout, Unavailable
from django_raftsqlite.core.raft.member.replica import Replica

from .primitives import Threads
from .scripted import scripted

INSERT = "INSERT INTO created (name) VALUES (?)"
SHARED_UPLINK = 5_000_000 / 8 / 2
"""Bytes a second for each of two peers that share 5 Mbit/s."""


def insert(connection):
    connection.execute(INSERT, ("x",))
    return "done"


def write_four_megabytes(connection):
    connection.execute("BEGIN")
    for _ in range(80):
        connection.execute(INSERT, ("x" * 50_000,))
    connection.commit()
    return "done"


def slow_down(cluster):
    for source, target in permutations(cluster.machines, 2):
        cluster.network.rates[source.address, target.address] = SHARED_UPLINK


def terms(cluster):
    return {machine.replica.term for machine in cluster.machines}


@pytest.mark.parametrize(("author", "third_is_up"), [("first", True), ("second", True), ("second", False)])
def test_a_large_transaction_on_slow_links_causes_no_election(author, third_is_up):
    with scripted() as cluster:
        before = terms(cluster)
        slow_down(cluster)
        if not third_is_up:
            cluster.silence(cluster.third)
        assert cluster.do(getattr(cluster, author), write_four_megabytes).result == "done"
        assert terms(cluster) == before and cluster.first.replica.is_leader


def test_a_large_transaction_causes_an_election_if_only_whole_messages_count():
    with mock.patch.object(Replica, "_count_bytes"), scripted() as cluster:
        before = terms(cluster)
        slow_down(cluster)
        cluster.begin(cluster.first, write_four_megabytes)
        cluster.wait(lambda: terms(cluster) != before, 10.0, "an election")


@pytest.mark.parametrize("silent", ["first", "second and third"])
def test_silence_in_the_middle_of_a_message_ends_a_leadership(silent):
    with scripted() as cluster:
        slow_down(cluster)
        cluster.begin(cluster.first, write_four_megabytes)
        cluster.let_pass(1.0)
        for follower in (cluster.second, cluster.third):
            link = cluster.first.address, follower.address
            cluster.network.block(*(link if silent == "first" else reversed(link)))
        cluster.wait(lambda: not cluster.first.replica.is_leader, 2.2, "the leader steps down")


def test_the_bytes_of_a_leader_that_has_stepped_down_delay_no_election():
    with scripted() as cluster:
        cluster.silence(cluster.third)
        follower, term = cluster.second.replica, cluster.first.replica.term
        follower._receiving = lambda _peer: 0.0  # as if a copy of the database kept arriving
        cluster.first.process.loop.call_soon(cluster.first.replica._raft.resign)
        cluster.wait(lambda: follower.term > term and follower.leader is not None, 3.0, "a new leader")


def test_other_writes_wait_for_a_large_transaction_on_slow_links():
    with scripted() as cluster:
        slow_down(cluster)
        large = cluster.begin(cluster.second, write_four_megabytes)
        cluster.let_pass(1.0)
        others = [cluster.begin(machine, insert) for machine in cluster.machines]
        assert [cluster.end(visit).result for visit in (large, *others)] == ["done"] * 4
        assert large.seconds > 2 * cluster.scenario.timeout


def move_away(cluster, machine, round_trip):
    for other in cluster.machines:
        cluster.network.extra_delays[machine.address, other.address] = round_trip / 2
        cluster.network.extra_delays[other.address, machine.address] = round_trip / 2
    cluster.let_pass(20.0)  # until the earlier round trips are forgotten


@pytest.mark.parametrize("round_trip", [0.5, 1.5])
def test_a_distant_member_confirms_a_read_within_the_short_timeout_of_the_cache(round_trip):
    with scripted() as cluster:
        move_away(cluster, cluster.third, round_trip)
        assert cluster.do(cluster.third, lambda connection: connection.node.read_barrier(timeout=0.2)).result is None


def test_a_distant_member_makes_no_other_member_wait_longer_for_a_silent_leader():
    with scripted() as cluster:
        move_away(cluster, cluster.third, 1.0)
        cluster.silence(cluster.first)
        visit = cluster.do(cluster.second, lambda connection: connection.node.read_barrier(timeout=0.2))
        assert isinstance(visit.result, Unavailable) and visit.seconds < 0.3


# Locks

LEASE = 10.0


@pytest.fixture
def cluster():
    """A cluster in which the threads that renew locks run in virtual time, too."""
    with scripted() as made:
        threads = Threads(made.world)
        clocks = dict.fromkeys(("monotonic", "boottime"), threads.time.monotonic)
        with mock.patch.multiple(locks, threading=threads.threading, Event=threads.threading.Event, **clocks):
            yield made


def apply_next_entry_slowly(machine, seconds):
    durations = iter([seconds])
    machine.apply_seconds = lambda: next(durations, 0.0)


def create_index(connection):
    connection.execute("CREATE INDEX by_name ON created (name)")


def keep_writing(cluster, seconds):
    for _ in range(seconds):
        cluster.begin(cluster.third, insert)
        cluster.let_pass(1.0)


def take(connection, wait=0.0):
    return locks.take(connection.node, "migrate", lease=LEASE, wait=wait)


@pytest.mark.parametrize(("slow", "attached"), [(("first", "second", "third"), True), (("second",), False)])
def test_a_lock_outlives_a_long_statement_under_writes(cluster, slow, attached):
    def migrate(connection):
        held = take(connection)
        for name in slow:
            apply_next_entry_slowly(getattr(cluster, name), 2.5 * LEASE)
        create_index(connection)
        held.check()
        return "held"

    visit = cluster.begin(cluster.second, migrate, cluster.guest(cluster.second) if attached else None)
    keep_writing(cluster, 26)
    assert cluster.end(visit).result == "held" and visit.seconds > 2 * LEASE


def test_a_lock_that_is_granted_behind_a_long_statement_is_held(cluster):
    def take_and_check(connection):
        insert(connection)
        apply_next_entry_slowly(cluster.second, 20.0)
        cluster.begin(cluster.first, create_index)
        cluster.world.sleep(0.5)
        take(connection).check()
        return "held"

    visit = cluster.begin(cluster.second, take_and_check)
    keep_writing(cluster, 22)
    assert cluster.end(visit).result == "held" and visit.seconds > 18.0


def test_the_lock_of_a_holder_that_dies_during_a_long_statement_ends(cluster):
    guest = cluster.guest(cluster.second)
    cluster.end(cluster.begin(cluster.second, take, guest))
    apply_next_entry_slowly(cluster.second, 55.0)
    cluster.begin(cluster.first, create_index)
    keep_writing(cluster, 12)
    assert isinstance(cluster.do(cluster.first, take).result, LockTimeout)
    cluster.second.kill_guest(guest)
    keep_writing(cluster, 12)
    assert isinstance(cluster.do(cluster.first, take).result, locks.Held)


def test_a_node_whose_loop_is_too_slow_for_a_status_counts_as_unavailable():
    with scripted() as cluster, mock.patch.object(cluster.second.host, "_call_on_loop", return_value=None):
        error = cluster.do(cluster.second, lambda connection: connection.node.status()).result
        assert isinstance(error, Unavailable) and error.reason == "too slow"
