"""A current read does not wait for a write that nobody can have seen, and misses none that anybody has seen."""

from __future__ import annotations

from contextlib import contextmanager
from unittest import mock

import pytest

from django_raftsqlite.core.driver.freshness import Freshness
from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.status import Demands, obstacles

from .scenario import Fault
from .scripted import scripted

INSERT = "INSERT INTO created (name) VALUES ('x')"
LONG = 2.0
NO_WAIT = 0.1


def count(connection, level="current"):
    connection._executor._reads = lambda: Freshness(level)
    return connection.execute("SELECT count(*) FROM created").fetchone()[0]


def shown(cluster, machine):
    return cluster.do(machine, lambda connection: count(connection, "local")).result


@contextmanager
def serving(**settings):
    """Yield a cluster that has served a current read on each machine."""
    with scripted(leases=True, **settings) as cluster:
        for machine in cluster.there:
            cluster.do(machine, count)
        cluster.let_pass(0.2)
        yield cluster


def begin_long_write(cluster, *, quick=None, before_commit=0.0, after_commit=0.0, slow=LONG):
    """Start an INSERT that takes long on all machines but ``quick``, and wait until the cluster has committed it."""

    def write(connection):
        connection.execute("DELETE FROM created")  # registers the process
        index = cluster.checks.last_committed + 1
        for machine in cluster.machines:
            machine.long_entries[index] = (before_commit, after_commit) if machine is quick else (slow, 0.0)
        connection.execute(INSERT)

    visit = cluster.begin(cluster.first, write)
    cluster.let_pass(0.2)
    return visit


def add_learner(cluster):
    cluster.changes.join(Fault(0.0, "join", 0))
    cluster.let_pass(1.0)
    assert cluster.machines[-1].address in cluster.first.members
    return cluster.machines[-1]


@pytest.mark.parametrize("block", ["autocommit", "serializable", "read committed"])
def test_no_page_waits_for_a_long_write_in_any_process(block):
    def page(connection):
        connection._executor.read_committed = block == "read committed"
        if block != "autocommit":
            connection.execute("BEGIN")
        counts = {count(connection) for _ in range(10)}
        connection.commit()
        return counts

    with serving() as cluster:
        write = begin_long_write(cluster)
        places = [(each, process) for each in cluster.machines for process in (None, cluster.guest(each))]
        for visit in [cluster.begin(machine, page, process) for machine, process in places]:
            assert cluster.end(visit).result == {0} and visit.seconds < 3 * NO_WAIT
        cluster.end(write)
        assert [cluster.do(machine, count).result for machine in cluster.machines] == [1, 1, 1]


def test_no_page_waits_because_one_member_applies_a_long_write_faster():
    with serving() as cluster:
        write = begin_long_write(cluster, quick=cluster.third, before_commit=0.6 * LONG)
        cluster.let_pass(0.6 * LONG)
        visit = cluster.do(cluster.second, count)
        assert visit.result == 0 and visit.seconds < NO_WAIT
        assert cluster.end(write).seconds < LONG + 2 * NO_WAIT
        cluster.let_pass(NO_WAIT)
        assert [shown(cluster, machine) for machine in cluster.machines] == [1, 1, 1]


def test_slower_members_at_most_double_the_time_of_a_long_write():
    with serving() as cluster:
        write = begin_long_write(cluster, quick=cluster.first, before_commit=1.0, slow=10.0)
        assert cluster.end(write).seconds == pytest.approx(2.0, abs=2 * NO_WAIT)


def test_a_read_waits_for_a_write_that_one_distant_member_has_shown():
    with serving() as cluster:
        cluster.network.extra_delays[cluster.third.address, cluster.second.address] = 0.03
        begin_long_write(cluster, quick=cluster.third)
        assert shown(cluster, cluster.third) == cluster.do(cluster.second, count).result == 1


def test_a_read_waits_for_a_write_whose_commit_has_not_returned():
    with serving() as cluster:
        begin_long_write(cluster, quick=cluster.third, after_commit=LONG)
        assert shown(cluster, cluster.third) == cluster.do(cluster.second, count).result == 1


def test_a_read_waits_for_a_write_that_a_member_showed_before_it_lost_power():
    with serving() as cluster:
        third = cluster.third
        begin_long_write(cluster, quick=third)
        assert shown(cluster, third) == 1
        third.long_entries = cluster.first.long_entries
        with mock.patch("tests.simulation.disk.SURVIVING", ["nothing"]):
            third.kill(power=True)
        third.boot()
        cluster.let_pass(0.5)
        assert third.host._applied.index < min(third.long_entries), "the file has lost the write"
        assert cluster.do(cluster.second, count).result == 1


@pytest.mark.parametrize("learner_is", ["a member", "added meanwhile", "removed meanwhile", "silent", "wiped"])
def test_a_read_waits_for_a_write_that_only_a_learner_has_shown(learner_is):
    with serving(spares=1) as cluster:
        learner = cluster.machines[-1]
        if learner_is != "added meanwhile":
            add_learner(cluster)
        begin_long_write(cluster, quick=learner)
        if learner_is == "added meanwhile":
            add_learner(cluster)
        assert shown(cluster, learner) == 1
        if learner_is == "removed meanwhile":
            cluster.changes.remove(learner)
        elif learner_is == "silent":
            cluster.silence(learner)
        elif learner_is == "wiped":
            learner.wipe()
            learner.long_entries = cluster.first.long_entries
            learner.boot()
        cluster.let_pass(0.3)
        assert (shown(cluster, cluster.second), cluster.do(cluster.second, count).result) == (0, 1)


def test_a_read_uses_no_answer_that_was_given_before_it_began():
    with serving() as cluster:
        begin_long_write(cluster, quick=cluster.third, before_commit=0.45)
        cluster.network.extra_delays[cluster.third.address, cluster.second.address] = 0.6
        earlier = cluster.begin(cluster.second, count)
        cluster.let_pass(0.45)
        assert shown(cluster, cluster.third) == 1 and not earlier.over
        assert (cluster.do(cluster.second, count).result, earlier.result) == (1, 0)


def test_a_connection_that_saw_a_pending_commit_does_not_read_past_it_after_a_timeout():
    def commit(connection):
        connection.execute("BEGIN")
        connection.execute(INSERT)
        for machine in cluster.machines:
            machine.hindered = True
        connection.commit()

    def read_afterwards(connection):
        connection.execute("DELETE FROM created")
        cluster.begin(cluster.second, commit)
        while not cluster.second.host._arbiter._committing:
            cluster.world.sleep(0.001)
        connection.execute("BEGIN")
        assert connection.execute("DELETE FROM created").rowcount == 1
        connection.rollback()
        assert count(connection, "local") == 0
        for _ in range(2):
            with pytest.raises(Unavailable):
                count(connection)

    with serving(timeout=1.0) as cluster:
        cluster.network.delay = (0.03, 0.04)
        assert cluster.do(cluster.second, read_afterwards).result is None
        assert cluster.do(cluster.second, count).result == 0


def not_ready(cluster, **demands):
    statuses = [cluster.do(each, lambda connection: connection.node.status()).result for each in cluster.there]
    found = {
        each: obstacles(status, Demands(**demands)) for each, status in zip(cluster.there, statuses, strict=True)
    }
    return {machine: reasons for machine, reasons in found.items() if reasons}


def test_stuck_members_serve_reads_until_one_gets_ahead():
    with serving() as cluster, mock.patch("django_raftsqlite.core.node.status.report.COPY_AFTER_SECONDS", 300):
        for machine in cluster.machines:
            machine.hindered = True
        cluster.begin(cluster.first, lambda connection: connection.execute(INSERT))
        cluster.let_pass(1.5)
        assert [cluster.do(machine, count).result for machine in cluster.machines] == [0, 0, 0]
        assert not not_ready(cluster, only_reads=True) and len(not_ready(cluster)) == 3
        cluster.third.hindered = False
        cluster.third.host._applier.try_again()
        cluster.let_pass(1.0)
        refused = cluster.do(cluster.second, count)
        assert refused.result.reason == "stuck" and refused.seconds < NO_WAIT
        assert not_ready(cluster, only_reads=True).keys() == {cluster.first, cluster.second}


def test_the_only_member_reads_without_its_host_until_it_gains_another():
    def read(connection):
        host = cluster.first.process
        count(connection)
        host.stalled_until = cluster.world.now + 1.0
        cluster.world.sleep(0.5)
        assert count(connection) == 0 and cluster.world.now < host.stalled_until
        while not written:
            cluster.world.sleep(0.01)
        return count(connection)

    with serving(nodes=1, spares=1) as cluster:
        written = 0
        reader = cluster.begin(cluster.first, read, cluster.guest(cluster.first))
        cluster.let_pass(1.1)
        learner = add_learner(cluster)
        begin_long_write(cluster, quick=learner)
        written = shown(cluster, learner)
        assert cluster.end(reader).result == 1


def test_a_machine_with_slow_reads_is_not_ready_until_it_recovers():
    def repeat(act):
        def run(connection):
            while True:
                act(connection)
                cluster.world.sleep(0.2)

        return run

    def watch(seconds):
        seen = {}
        for _ in range(2 * seconds):
            cluster.let_pass(0.5)
            seen |= not_ready(cluster, leader=True)
        return seen

    with serving() as cluster:
        cluster.begin(cluster.first, repeat(lambda connection: connection.execute(INSERT)))
        for machine in cluster.machines:
            cluster.begin(machine, repeat(count))
        with mock.patch.object(cluster.third, "sync_seconds", lambda: 0.2):
            assert watch(7) == {cluster.third: ["slow reads"]} and not not_ready(cluster)
        watch(4)
        assert not watch(1)
