"""Reads at the level "current" miss no write and send no message, and no holder of a lease hurts the cluster."""

from __future__ import annotations

from collections import Counter
from contextlib import contextmanager, suppress
from math import inf
from unittest import mock

import pytest

from django_raftsqlite.core.driver.freshness import Freshness
from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.node.cluster.leader import Leader

from .machine import FASTEST, SLOWEST
from .scripted import scripted

NO_WAIT = 0.03
"""The seconds that a write takes at most on the simulated network, if it waits for no lease."""


class Reader:
    """A guest that reads every 5 ms. ``missed`` counts the reads that lacked an acknowledged write."""

    def __init__(self, cluster, machine, level="current"):
        self._cluster, self._level = cluster, level
        self.missed, self.stopped = 0, False
        self.process = cluster.guest(machine)
        cluster.begin(machine, self._run, self.process)

    def _run(self, connection):
        self._notes = connection.node._backends._notes
        connection._executor._reads = lambda: Freshness(self._level)
        while not self.stopped:
            written = self._cluster.written
            with suppress(Unavailable):
                self.missed += connection.execute("SELECT count(*) FROM created").fetchone()[0] < written
            self._cluster.world.sleep(0.005)

    def leased_share(self, act):
        """Return the share of the reads during ``act()`` that the lease answered."""
        before = Counter(self._notes)
        act()
        reads = self._notes - before
        return reads["current_by_lease"] / max(reads.total(), 1)

    def holds_lease(self):
        return self.leased_share(lambda: self._cluster.let_pass(0.5)) == 1


@contextmanager
def reading(where="third", *, before=lambda _cluster: None, **settings):
    """Yield a cluster with a reader under a lease on one machine, and check that the reader misses no write."""
    with scripted(leases=True, **settings) as cluster:
        cluster.written = 0
        for machine in cluster.machines:
            machine.lease_rate = machine.process.lease_rate = 1.0
        before(cluster)
        reader = Reader(cluster, getattr(cluster, where))
        cluster.let_pass(0.3)
        yield cluster, reader
        cluster.let_pass(0.3)
        assert not reader.missed


def write(cluster, machine, *, seconds=0.0):
    """Start a thread that writes once, or for some seconds. Its result lists the duration of each write."""

    def act(connection):
        world, took, end = cluster.world, [], cluster.world.now + seconds
        while not took or world.now < end:
            began = world.now
            connection.execute("INSERT INTO created (name) VALUES ('x')")
            cluster.written += 1
            took.append(world.now - began)
            world.sleep(0.01)
        return took

    return cluster.begin(machine, act)


def durations(cluster, machine, seconds):
    return cluster.end(write(cluster, machine, seconds=seconds)).result


def hand_over(cluster):
    driver = cluster.first.host._driver
    driver.call(driver.transfer, cluster.second.address)
    while not cluster.second.replica.is_leader:
        cluster.let_pass(0.0005)


def delays(machine):
    return machine.host._measures.metrics.read_lease_wait


@pytest.mark.parametrize("where", ["first", "third"])
def test_reads_ask_nobody_and_the_lease_lapses_when_they_end(where):
    with reading(where) as (cluster, reader):
        assert reader.holds_lease()
        reader.stopped = True
        cluster.let_pass(0.5)
        with mock.patch.object(Leader, "on_barrier") as asked:
            cluster.let_pass(0.2)
        assert not asked.called
        cluster.silence(cluster.third)
        assert max(durations(cluster, cluster.first, 0.1)) < NO_WAIT


def test_a_cluster_that_reads_at_other_levels_has_no_leases():
    with scripted() as cluster:
        cluster.written = 0
        Reader(cluster, cluster.third, "leader")
        cluster.let_pass(0.3)
        cluster.silence(cluster.third)
        hand_over(cluster)
        cluster.wait(lambda: cluster.second.replica.view.established, NO_WAIT, "the new leader commits")
        assert not any(machine.members.read_lease_ms for machine in cluster.machines)
        assert not list(cluster.folder.rglob("read-lease"))


def test_a_holder_that_is_cut_off_misses_no_write_and_delays_one():
    with reading() as (cluster, reader):
        assert reader.holds_lease()
        cluster.silence(cluster.third)
        *others, longest = sorted(durations(cluster, cluster.first, 1.5))
        assert max(others) < NO_WAIT < longest <= 0.3
        assert delays(cluster.first).sum == pytest.approx(longest, abs=NO_WAIT)


def test_a_holder_with_the_slowest_clock_misses_no_write():
    def set_rates(cluster):
        cluster.first.process.lease_rate = FASTEST
        cluster.third.process.lease_rate = cluster.third.lease_rate = SLOWEST

    with reading(before=set_rates) as (cluster, reader):
        assert reader.holds_lease()
        cluster.silence(cluster.third)
        durations(cluster, cluster.first, 0.3)


def test_a_new_leader_waits_for_a_holder_that_it_cannot_reach():
    with reading(log_entries=5) as (cluster, reader):
        durations(cluster, cluster.first, 1.5)
        assert cluster.second.log.first_index > cluster.second.members.index, "the length outlives its entry"
        assert reader.holds_lease()
        cluster.silence(cluster.third)
        # Otherwise the new leader would wait for the silent member's writes, and for longer than for its lease.
        cluster.network.cut(cluster.second.address, cluster.third.address)
        hand_over(cluster)
        assert max(durations(cluster, cluster.second, 0.3)) <= 0.3


def test_a_holder_that_has_answered_a_new_leader_has_no_lease():
    with reading() as (cluster, reader):
        while not cluster.third.replica.read_lease.requested:
            cluster.let_pass(0.0005)
        cluster.let_pass(0.01)
        reader.process.stalled_until = cluster.world.now + 0.05  # so that it gets no lease from the new leader
        hand_over(cluster)
        cluster.let_pass(0.015)
        assert cluster.second.replica.view.established
        cluster.silence(cluster.third)
        durations(cluster, cluster.second, 0.2)


def test_a_grant_that_arrives_late_gives_no_lease():
    with reading() as (cluster, _):
        third = cluster.third
        while not third.replica.read_lease.requested:
            cluster.let_pass(0.0001)
        third.process.stalled_until = cluster.world.now + 0.35
        cluster.let_pass(0.01)
        cluster.silence(third)
        # The guest must not be waiting for its host when the host goes on.
        third.guests[0].stalled_until = third.process.stalled_until + 0.01
        durations(cluster, cluster.first, 0.5)


def test_a_new_host_ends_the_lease_of_the_dead_one():
    with reading() as (cluster, _):
        for _ in range(3):
            cluster.third.kill()
            cluster.third.boot()
            durations(cluster, cluster.first, 0.2)
            cluster.let_pass(0.8)


def test_a_leader_that_removes_itself_ends_its_lease_before_the_removal_is_committed():
    with reading("first") as (cluster, _):
        cluster.changes.remove(cluster.first)
        while cluster.first.address in cluster.first.members:
            assert cluster.first.replica.read_lease.until > -inf
            cluster.let_pass(0.0005)
        assert cluster.first.replica.read_lease.until == -inf


def test_a_holder_that_is_removed_misses_no_write():
    with reading() as (cluster, _):
        cluster.changes.remove(cluster.third)
        assert max(durations(cluster, cluster.first, 0.5)) <= 0.3
        assert cluster.third.address not in cluster.first.members


def test_a_host_that_stops_cleanly_delays_nobody():
    with reading() as (cluster, reader):
        writes = write(cluster, cluster.first, seconds=0.5)
        cluster.third.host._driver.call(cluster.third.host._health.stop, "it exits")
        cluster.let_pass(0.005)
        cluster.third.kill()
        reader.stopped = True
        assert max(cluster.end(writes).result) < NO_WAIT


@pytest.mark.parametrize("trouble", ["suspect", "stuck"])
def test_a_node_that_cannot_trust_or_update_its_file_has_no_lease(trouble):
    with reading() as (cluster, _):
        host = cluster.third.host
        if trouble == "suspect":
            cluster.third.touched = "touched"
            cluster.world.spawn(cluster.third.process, lambda: host.distrust("a test says so"), "distrust")
        else:
            cluster.third.hindered = True
            durations(cluster, cluster.first, 0.0)
        cluster.let_pass(0.01)
        assert cluster.third.replica.read_lease.until == -inf


def test_writes_resume_within_half_a_second_after_the_leader_is_killed():
    pauses = []
    with reading() as (cluster, reader):
        reader.stopped = True
        for _ in range(10):
            leader = cluster.leader()
            leader.kill()
            pauses += durations(cluster, next(each for each in cluster.machines if each.up), 0.0)
            leader.boot()
            cluster.wait(cluster.settled, 5.0, "the old leader is back")
    assert min(pauses) > 0.2 and sorted(pauses)[8] <= 0.5


def test_a_distant_member_gets_no_lease():
    def move_away(cluster):
        for other in (cluster.first, cluster.second):
            cluster.network.extra_delays[other.address, cluster.third.address] = 0.03
        cluster.network.reset(cluster.first.address, cluster.third.address)
        durations(cluster, cluster.first, 0.5)

    with reading(before=move_away) as (cluster, reader):
        assert reader.leased_share(lambda: durations(cluster, cluster.first, 1.0)) == 0
        assert not delays(cluster.first).sum


def test_a_holder_with_a_slow_disk_loses_its_lease_until_the_disk_recovers():
    with reading() as (cluster, reader):
        with mock.patch.object(cluster.third, "sync_seconds", lambda: 0.15):
            durations(cluster, cluster.first, 0.6)
            assert max(durations(cluster, cluster.first, 3.0)) < NO_WAIT
        durations(cluster, cluster.first, 0.5)
        assert reader.holds_lease()


def test_a_holder_that_stalls_again_and_again_is_barred_for_longer_each_time():
    with reading() as (cluster, _):
        writes = write(cluster, cluster.first, seconds=6.0)
        while not writes.over:
            cluster.third.process.stalled_until = cluster.world.now + 0.1
            cluster.let_pass(0.3)
        # Without the bar, writes would wait for a third of the time.
        assert delays(cluster.first).sum < 1.0
