"""A busy job beside visitors on three machines, in virtual time: how long they wait, and how long it may."""

from __future__ import annotations

from contextlib import contextmanager
from unittest import mock

import pytest

from django_raftsqlite.core.driver import activity
from django_raftsqlite.core.driver.locking import pace
from django_raftsqlite.core.driver.locking.write_set import WriteSet
from django_raftsqlite.core.exceptions import HostLost, TransactionConflict, Unavailable
from django_raftsqlite.core.sqlite.dry_run.views import View

from .scripted import scripted
from .transactions import CREATE, FIRST, OTHER, THIRD, alone, atomic, hold, keep_busy, keep_the_write_lock

RETURN_SECONDS = 0.2
CYCLE_SECONDS = 1.1
"""The time from one pause to the next: the return, and 0.9 s of work to pay for it. Two waits take twice that."""


@contextmanager
def with_slow_returns(*, spares_inserts=False, **settings):
    """Yield a cluster on which a transaction with a few rows is large, and takes a while to return.

    Unless it ``spares_inserts``, an INSERT needs the replay, as any other statement does.
    """
    replay = WriteSet.replay

    def slowly(write_set, *arguments, **options):
        replay(write_set, *arguments, **options)
        cluster.world.sleep(RETURN_SECONDS if write_set.size > 80 else 0.0)

    with (
        mock.patch.object(activity, "JOB_WORK", 50),
        mock.patch.object(WriteSet, "replay", slowly),
        mock.patch.object(View, "inserts_alone", View.inserts_alone if spares_inserts else lambda *_: False),
        scripted(**settings) as cluster,
    ):
        yield cluster


def job(cluster, rows, *last):
    """Start a transaction that saves a row every 10 ms, and so is never idle for long enough to be asked."""
    steps = [CREATE] * 6 + [0.6, *[CREATE, 0.01] * rows, *last]
    started = cluster.begin(cluster.second, atomic(cluster, *steps), cluster.guest(cluster.second))
    cluster.let_pass(1.5)
    return started


def test_a_request_with_several_writes_waits_for_a_job_only_once():
    with with_slow_returns() as cluster:
        saving = job(cluster, 600)

        def log_in(connection):
            for act in (alone(FIRST), atomic(cluster, THIRD, 0.01, OTHER, 0.01), alone(FIRST)):
                act(connection)

        for machine in (cluster.first, cluster.second, cluster.third):
            assert cluster.do(machine, log_in).seconds < CYCLE_SECONDS + RETURN_SECONDS
            cluster.let_pass(0.1)
        assert not saving.over and len(cluster.end(saving).result) == 606


def test_nobody_waits_for_an_import_that_leaves_pauses():
    with with_slow_returns(spares_inserts=True) as cluster:
        saving = job(cluster, 300)
        while not saving.over:
            assert cluster.do(cluster.third, alone(FIRST)).seconds < 0.1
        assert len(saving.result) == 306


def test_a_writer_that_waits_for_a_job_does_not_also_wait_for_its_commit():
    with with_slow_returns() as cluster, mock.patch.object(pace.JobPace, "is_due", False):
        saving = job(cluster, 300)
        while not cluster.do(cluster.third, alone(FIRST)).seconds > 1:  # until the job has taken the write lease
            assert not saving.over
        assert not saving.over and len(cluster.end(saving).result) == 306


@pytest.mark.parametrize(("away", "survives"), [(1.0, True), (4.5, False), (8.0, False)])
def test_a_job_survives_only_a_quick_restart_of_its_node(away, survives):
    with with_slow_returns() as cluster:
        saving = job(cluster, 100, FIRST)
        cluster.second.kill()
        cluster.let_pass(away)
        cluster.second.boot()
        result = cluster.end(saving).result
        assert isinstance(result, list if survives else (TransactionConflict, HostLost, Unavailable)), result
        assert cluster.do(cluster.third, atomic(cluster, FIRST)).result == [101 + survives]


def test_a_job_that_waits_for_a_row_does_not_wait_for_ever_for_its_node():
    with with_slow_returns(timeout=1.0, apply_timeout=2.0) as cluster:
        hold(cluster, cluster.third, FIRST, 100.0)
        saving = job(cluster, 200, FIRST)
        cluster.let_pass(8.0)
        cluster.second.kill()
        cluster.wait(lambda: saving.over, 8.0, "the job has failed")
        assert isinstance(saving.result, Unavailable)


def test_a_job_keeps_about_half_of_its_time_however_many_writers_wait():
    with with_slow_returns() as cluster:
        for machine in cluster.machines:
            keep_busy(cluster, machine, alone(OTHER))
        assert cluster.end(job(cluster, 500)).seconds < 0.6 + 2.2 * 500 * 0.01


def test_a_job_outwaits_a_transaction_that_keeps_the_write_lock_and_one_that_holds_a_row():
    with with_slow_returns(timeout=1.0, apply_timeout=2.0) as cluster:
        hold(cluster, cluster.third, FIRST, 20.0)
        saving = job(cluster, 200, FIRST)
        cluster.begin(cluster.first, keep_the_write_lock(cluster, 8.0))
        assert cluster.end(saving).result[-1] == 102
