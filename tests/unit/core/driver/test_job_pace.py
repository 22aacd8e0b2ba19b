"""When a long transaction takes the write lease, and that it gives the lease up for its COMMIT."""

from __future__ import annotations

from contextlib import suppress
from unittest import mock

import pytest

from django_raftsqlite.core.driver import activity
from django_raftsqlite.core.driver.locking import pace
from django_raftsqlite.core.driver.read_committed.transaction import ReadCommittedTransaction
from django_raftsqlite.core.driver.read_committed.under_lease import LeaseRunner
from django_raftsqlite.core.driver.states import TransactionState
from django_raftsqlite.core.exceptions import IntegrityError

from .busy_shop import ADD, begin, site
from .shop import FIRST, SECOND

__all__ = ["site"]


def statements_until_the_lease(monkeypatch, *, request: float, work: float, locks: int, has_company: bool) -> int:
    """Return how many equal statements a job runs before it wants the lease, but at most 1,000."""
    now = 0.0
    monkeypatch.setattr(pace, "monotonic", lambda: now)
    job = pace.JobPace()
    for count in range(1000):
        if job.wants_lease:
            return count
        now += request + work
        job.asked(request, locks, has_company=has_company)
    return 1000


def test_a_job_wants_the_lease_sooner_while_nobody_else_takes_row_locks(monkeypatch):
    alone, among_others = (
        statements_until_the_lease(monkeypatch, request=0.001, work=0.001, locks=1, has_company=each)
        for each in (False, True)
    )
    assert alone < 20 < 150 < among_others < 200


def test_a_job_that_has_kept_a_writer_waiting_while_it_idled_is_not_alone(monkeypatch):
    monkeypatch.setattr(pace, "monotonic", lambda: 0.0)
    job = pace.JobPace()
    job.paused(0.001, is_busy=False)
    job.asked(0.02, 1, has_company=False)
    assert not job.wants_lease


def test_a_job_whose_requests_are_slow_only_by_their_many_locks_needs_no_lease(monkeypatch):
    assert statements_until_the_lease(monkeypatch, request=0.004, work=0.008, locks=500, has_company=False) == 1000


def test_a_job_that_is_far_from_the_leader_wants_the_lease_even_for_large_statements(monkeypatch):
    assert statements_until_the_lease(monkeypatch, request=0.02, work=0.008, locks=500, has_company=False) < 5


@pytest.mark.parametrize("other_locks", [False, True])
def test_a_transaction_knows_whether_others_have_taken_row_locks_since_its_first(site, monkeypatch, other_locks):
    monkeypatch.setattr(ReadCommittedTransaction, "_wants_lease", lambda _: False)
    begin(site, SECOND).commit()
    job = begin(site, FIRST)
    if other_locks:
        begin(site, SECOND).commit()
    job.execute(ADD).fetchall()
    assert job.transaction._locks.has_company is other_locks


def test_writes_that_fail_make_a_transaction_a_job_too(site, monkeypatch):
    monkeypatch.setattr(activity, "JOB_WORK", 30)
    job = begin(site, FIRST)
    for _ in range(2):
        assert not job.transaction.activity.is_job
        with suppress(IntegrityError):
            job.execute("INSERT INTO item (id, n) VALUES (1, 0)")
    assert job.transaction.activity.is_job


def test_a_job_on_its_own_view_commits_without_running_its_writes_on_the_host(site, monkeypatch):
    monkeypatch.setattr(activity, "JOB_WORK", 0)
    job = begin(site, ADD, ADD)
    assert job.transaction.state is TransactionState.UNDER_LEASE
    with mock.patch.object(LeaseRunner, "_replay") as replay:
        job.commit()
    assert not replay.called
    assert site.rows("SELECT count(*) FROM item WHERE n = 7") == [(2,)]
