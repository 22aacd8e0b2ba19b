"""The read level "request" asks the leader once in a request, and again whenever that answer might not do."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.signals import request_finished, request_started
from django.db import connection, transaction
from ledger.models import Event

from django_raftsqlite import Unavailable, exceptions, reads
from django_raftsqlite.configuration import configure
from django_raftsqlite.dbapi import freshness
from django_raftsqlite.jobs.worker import Worker
from django_raftsqlite.locks import lock
from django_raftsqlite.node.registry import open_node

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr(freshness, "monotonic", lambda: clock.now)
    return clock


@pytest.fixture
def barrier(monkeypatch: pytest.MonkeyPatch, clock: SimpleNamespace) -> Iterator[Mock]:
    node = open_node(configure("default", connection.settings_dict).node)
    monkeypatch.setattr(node, "read_barrier", Mock())
    with reads("request"):
        yield node.read_barrier


@contextmanager
def request() -> Iterator[None]:
    request_started.send(None)
    try:
        yield
    finally:
        request_finished.send(None)


def read_twice() -> None:
    Event.objects.count()
    with transaction.atomic():
        Event.objects.count()


def test_each_request_asks_at_its_first_query_and_not_before(barrier):
    for earlier in range(2):
        with request():
            assert barrier.call_count == earlier
            read_twice()
    assert barrier.call_count == 2


def test_each_read_after_the_request_asks(barrier):
    with request():
        read_twice()
    read_twice()
    assert barrier.call_count == 3


def test_each_read_of_another_thread_asks_although_it_inherits_the_context(barrier):
    def elsewhere() -> None:
        read_twice()
        connection.close()

    with request():
        read_twice()
        async_to_sync(sync_to_async(elsewhere, thread_sensitive=False))()
    assert barrier.call_count == 3


def test_leader_reads_within_a_request_stay_linearizable(barrier):
    with request():
        read_twice()
        with reads("leader"):
            read_twice()
    assert barrier.call_count == 3


def test_each_database_has_its_own_barrier(clock):
    nodes = [Mock(), Mock()]
    with request():
        for node in nodes * 2:
            freshness.ensure(freshness.Freshness("request"), node, Mock(), 1.0)
    assert [node.read_barrier.call_count for node in nodes] == [1, 1]


def test_an_answer_is_reused_for_50_ms_from_its_arrival(barrier, clock):
    barrier.side_effect = lambda timeout: setattr(clock, "now", clock.now + 0.2)
    with request():
        for questions in (1, 1, 2):
            read_twice()
            assert barrier.call_count == questions
            clock.now += 0.03


def test_a_request_asks_again_after_taking_a_lock(barrier):
    with request():
        read_twice()
        with lock("stock"):
            barrier.reset_mock()
            read_twice()
            assert barrier.call_count == 1


def test_a_question_that_failed_is_asked_again(barrier):
    barrier.side_effect = [exceptions.Unavailable("no answer", "no leader"), None]
    with request():
        with pytest.raises(Unavailable):
            read_twice()
        read_twice()
    assert barrier.call_count == 2


@pytest.mark.parametrize("event", [freshness.begin_request, freshness.expire_barriers])
def test_a_question_that_was_already_under_way_does_not_count(barrier, event):
    barrier.side_effect = lambda timeout: event()
    with request():
        read_twice()
    assert barrier.call_count == 2


def test_each_task_of_a_worker_is_a_request(barrier):
    worker, stored = object.__new__(Worker), MagicMock()
    worker.using, stored.task.takes_context, stored.task.call = "default", False, read_twice
    worker._call(stored)
    worker._call(stored)
    assert barrier.call_count == 2
    read_twice()
    assert barrier.call_count == 4
