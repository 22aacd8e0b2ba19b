"""Every waiter is served while the load goes on. A closed load drains, and so would hide one that starves."""

from random import Random
from unittest import mock

import pytest

from django_raftsqlite.core.exceptions import IntegrityError, TransactionConflict
from django_raftsqlite.core.sqlite import lock_modes
from django_raftsqlite.core.sqlite.dry_run import locking, touched_rows
from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE
from tests.support.seeds import choose_seed

from .scripted import scripted
from .transactions import CREATE, FIRST, SECOND, THIRD, alone, atomic, hold, keep_busy, results

OLD_ROWS = "INSERT INTO created (name) VALUES ('old'), ('old'), ('old'), ('old')"
RENAME = "UPDATE created SET name = 'older' WHERE name = 'old'"
JOBS = {
    "an import": ([OLD_ROWS], ""),
    "an update": ([RENAME], ""),
    "a delete": (["DELETE FROM created WHERE name = 'old'"], ""),
    "an update after a row lock": (["INSERT INTO only VALUES ('job')", RENAME], ""),
    "a lock on all customers": ([f"SELECT id FROM account ORDER BY id {FOR_UPDATE}"], ""),
    "a migration": (["CREATE TABLE coupon (code)"], "IMMEDIATE"),
}


@pytest.fixture(autouse=True)
def three_rows_are_too_many_to_lock():
    with mock.patch.object(lock_modes, "MAX_ROWS", 2), mock.patch.object(touched_rows, "LARGE_ROWS", 2):
        yield


@pytest.fixture
def no_job_passes():
    """Make a large statement wait for its table, as it does if it cannot tell that it meets no other's row."""
    with mock.patch.object(locking, "passes", lambda *_: False):
        yield


def begin_checkouts(cluster, random):
    cluster.do(cluster.first, atomic(cluster, OLD_ROWS))
    visitors = [keep_busy(cluster, random.choice(cluster.machines), atomic(cluster, CREATE, 0.3))]
    for customer in (FIRST, SECOND, THIRD):
        checkout = atomic(cluster, customer, CREATE, random.uniform(1.0, 2.5))
        visitors.append(keep_busy(cluster, random.choice(cluster.machines), checkout))
        cluster.let_pass(random.uniform(0.2, 0.6))
    return visitors


@pytest.mark.parametrize("kind", ["an import", "an update", "a delete", "an update after a row lock"])
def test_a_job_of_any_size_waits_for_no_checkout_that_has_other_rows(kind):
    random = Random(choose_seed())
    with scripted(random.getrandbits(32)) as cluster:
        visitors = begin_checkouts(cluster, random)
        job = cluster.do(random.choice(cluster.machines), atomic(cluster, *JOBS[kind][0]))
        assert isinstance(job.result, list) and job.seconds < 0.3
        cluster.let_pass(3.0)
        assert [each.result for each in visitors if each.over] == []


@pytest.mark.parametrize("kind", JOBS)
def test_a_job_and_all_visitors_are_served_although_checkouts_never_pause(no_job_passes, kind):
    random = Random(choose_seed())
    steps, mode = JOBS[kind]
    with scripted(random.getrandbits(32)) as cluster:
        visitors = begin_checkouts(cluster, random)
        job = cluster.begin(random.choice(cluster.machines), atomic(cluster, *steps, mode=mode))
        cluster.wait(lambda: job.over, 10.0, "the job has committed")
        assert isinstance(job.result, list)
        assert cluster.do(cluster.third, alone(CREATE)).seconds < 0.5
        assert [each.result for each in visitors if each.over] == []


def test_a_job_that_waits_for_its_table_behind_a_long_transaction_lets_visitors_pass(no_job_passes):
    with scripted() as cluster:
        cluster.do(cluster.first, atomic(cluster, OLD_ROWS))
        holder = hold(cluster, cluster.second, CREATE, 8.0)
        job = cluster.begin(cluster.first, atomic(cluster, RENAME))
        cluster.let_pass(1.3)
        assert cluster.do(cluster.third, alone(CREATE)).seconds < 0.1
        assert not job.over
        assert results(cluster, holder, job) == [[5], []]


def test_a_transaction_passes_a_job_that_waits_for_its_table_if_queueing_would_be_a_deadlock(no_job_passes):
    with scripted() as cluster, mock.patch("django_raftsqlite.core.node.rows.lock_queues.BLOCKING_SECONDS", 30.0):
        cluster.do(cluster.first, atomic(cluster, OLD_ROWS))
        in_table = hold(cluster, cluster.second, CREATE, 1.0, FIRST)
        newcomer = hold(cluster, cluster.third, FIRST, 1.0, CREATE)
        job = cluster.begin(cluster.first, atomic(cluster, RENAME))
        assert results(cluster, newcomer, in_table, job) == [[101, 6], [5, 102], []]


TAGS = (
    "CREATE TABLE tag (id INTEGER PRIMARY KEY AUTOINCREMENT, name UNIQUE)",
    "CREATE TABLE tagged (tag REFERENCES tag)",
    "INSERT INTO tag (name) VALUES ('taken')",
    "INSERT INTO tagged VALUES (1)",
)
NEW_TAG = "INSERT INTO tag (name) VALUES (NULL)"
DUPLICATE = "INSERT INTO tag (name) VALUES ('taken')"
"""A collision that probes the whole table. A foreign key fails the REPLACE that would find the other row."""


def test_a_duplicate_that_probes_its_whole_table_fails_although_the_table_always_has_writers():
    with scripted() as cluster:
        cluster.do(cluster.first, atomic(cluster, *TAGS, mode="IMMEDIATE"))
        for machine in cluster.machines:
            keep_busy(cluster, machine, atomic(cluster, NEW_TAG, 0.6))
            cluster.let_pass(0.2)
        duplicate = cluster.begin(cluster.first, atomic(cluster, DUPLICATE))
        cluster.let_pass(0.1)
        assert cluster.do(cluster.third, atomic(cluster, NEW_TAG)).seconds < 0.1
        cluster.wait(lambda: duplicate.over, 5.0, "the INSERT has failed")
        assert isinstance(duplicate.result, IntegrityError)


def test_a_deadlock_with_the_probe_of_a_whole_table_ends_although_others_go_on_committing():
    with scripted() as cluster:
        cluster.do(cluster.first, atomic(cluster, *TAGS, mode="IMMEDIATE"))
        keep_busy(cluster, cluster.first, atomic(cluster, CREATE))
        writer = cluster.begin(cluster.second, atomic(cluster, NEW_TAG, 0.3, FIRST))
        duplicate = cluster.begin(cluster.third, atomic(cluster, FIRST, 0.6, DUPLICATE))
        cluster.wait(lambda: writer.over and duplicate.over, 3.0, "the deadlock has ended")
        assert isinstance(duplicate.result, TransactionConflict) and writer.result == [101]
