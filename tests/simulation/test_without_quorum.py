"""How long calls wait on a member that has no leader, in virtual time."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, Unavailable
from django_raftsqlite.core.sqlite.replay.locks import LockAction, LockRequest

from .scripted import scripted

TIMEOUT = 5.0


def insert(on):
    on.execute("INSERT INTO created (name) VALUES ('x')")


def count(on):
    return on.execute("SELECT count(*) FROM created").fetchone()[0]


NEED_THE_LEADER = [
    insert,
    lambda on: on.node.begin({}, reason="a transaction", timeout=TIMEOUT),
    lambda on: on.node.read_barrier(timeout=TIMEOUT),
    lambda on: on.node.limit_staleness(1.0, timeout=TIMEOUT),
    lambda on: on.node.request_lock(LockRequest(LockAction.TRY, "name", bytes(16), 30_000, "me"), timeout=TIMEOUT),
]


def cut_off(cluster, machine, seconds):
    cluster.silence(machine)
    cluster.let_pass(seconds)
    return machine


def after_registering(cluster, machine, act, meanwhile):
    """Return the visit of a process that has written before ``meanwhile()``, and calls ``act`` after it."""
    state = {}

    def run(on):
        insert(on)
        state["written"] = True
        while "go" not in state:
            cluster.world.sleep(0.05)
        state["began"] = cluster.world.now
        try:
            return act(on)
        finally:
            state["seconds"] = cluster.world.now - state["began"]

    visit = cluster.begin(machine, run)
    cluster.wait(lambda: "written" in state, 10.0, "the first write")
    meanwhile()
    state["go"] = True
    cluster.end(visit)
    visit.seconds = state["seconds"]
    return visit


@pytest.mark.parametrize("who", ["first", "second"])
def test_after_timeout_without_a_quorum_calls_fail_at_once_and_local_reads_continue(who):
    with scripted(timeout=TIMEOUT) as cluster:
        machine = getattr(cluster, who)
        visits = [after_registering(cluster, machine, insert, lambda: cut_off(cluster, machine, 8.0))]
        for process in (machine.process, cluster.guest(machine)):
            visits += [cluster.end(cluster.begin(machine, act, process)) for act in NEED_THE_LEADER]
        for visit in visits:
            assert isinstance(visit.result, Unavailable) and visit.result.reason == "no quorum"
            assert visit.seconds < 0.05
        assert cluster.do(machine, count).result == 1
        assert cluster.do(machine, lambda _on: machine.host.status()["ready"]).result

        cluster.network.heal()
        cluster.wait(lambda: machine.host.view.connected, 30.0, "it reaches a quorum")
        assert cluster.do(machine, insert).result is None
        assert cluster.do(cluster.third, lambda on: (on.node.read_barrier(timeout=TIMEOUT), count(on))[1]).result == 2


def test_a_write_waits_through_an_election():
    with scripted(timeout=TIMEOUT) as cluster:
        cluster.first.kill()
        assert cluster.do(cluster.second, insert).result is None


def test_a_write_waits_for_the_election_that_ends_a_long_outage():
    with scripted(timeout=TIMEOUT) as cluster:
        cluster.first.kill()
        cluster.third.kill()
        cluster.let_pass(20.0)
        cluster.third.boot()
        cluster.wait(lambda: cluster.second.host.view.connected, 30.0, "a quorum is back", every=0.001)
        assert cluster.leader() is None
        assert cluster.do(cluster.second, insert).result is None


def test_a_write_that_was_sent_is_never_reported_as_not_executed():
    with scripted(timeout=TIMEOUT) as cluster:
        first, second = cluster.first, cluster.second

        def deafen():
            for other in (first, cluster.third):
                cluster.network.block(other.address, second.address)

        visit = after_registering(cluster, second, insert, deafen)
        assert isinstance(visit.result, CommitOutcomeUnknown) and visit.seconds >= TIMEOUT
        assert cluster.do(first, count).result == 2


def test_a_caller_with_a_longer_timeout_keeps_waiting():
    with scripted(timeout=TIMEOUT) as cluster:
        machine = cut_off(cluster, cluster.second, 10.0)
        visit = cluster.begin(machine, lambda on: on.node.read_barrier(timeout=60.0))
        cluster.let_pass(10.0)
        cluster.network.heal()
        assert cluster.end(visit).result is None


def test_a_member_that_starts_without_a_quorum_waits_for_one_before_it_fails_at_once():
    with scripted(timeout=TIMEOUT) as cluster:
        cluster.second.kill()
        cluster.silence(cluster.second)
        cluster.second.boot()
        first, second = (cluster.do(cluster.second, insert) for _ in range(2))
        assert isinstance(first.result, Unavailable) and first.seconds > TIMEOUT + 1.5
        assert isinstance(second.result, Unavailable) and second.seconds < 0.05


def test_the_cache_hears_of_a_silent_leader_within_an_election_timeout():
    with scripted(timeout=TIMEOUT) as cluster:
        machine = cluster.second
        answers = [cluster.do(machine, lambda _on: machine.host.availability()).result]
        for seconds in (0.45, 3.0):
            cut_off(cluster, machine, seconds)
            answers.append(cluster.do(machine, lambda _on: machine.host.availability()).result)
        assert answers == ["leader", "election", "down"]
