"""The work for each waiter is the same among 100 waiters as among 10: locks, listeners, channels and workers."""

from __future__ import annotations

import asyncio
import math
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import islice
from statistics import mean
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from django.db import connection

from django_raftsqlite import batches, notices
from django_raftsqlite.backend.gateway import gateway, locks
from django_raftsqlite.cache import GroupCache
from django_raftsqlite.cache import lock as cache_lock
from django_raftsqlite.channels import GroupLayer
from django_raftsqlite.core.exceptions import LockTimeout
from django_raftsqlite.jobs import pacing, worker
from django_raftsqlite.notices import listen, notify
from tests.support.deadlines import scaled
from tests.support.nodes import eventually

pytestmark = pytest.mark.usefixtures("database")
crowds = pytest.mark.parametrize("size", [10, pytest.param(100, marks=pytest.mark.slow)])


@pytest.fixture(autouse=True)
def _tables(database):
    yield
    batches.flush()
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE IF EXISTS raftsqlite_channels")
        cursor.execute("DROP TABLE IF EXISTS raftsqlite_notices")


@pytest.fixture
def calls(monkeypatch):
    """Give a function that records the first argument of each finished call to a function or method."""

    def record(owner, name):
        found, original = [], getattr(owner, name)

        def recorded(first, *others):
            result = original(first, *others)
            found.append(first)
            return result

        monkeypatch.setattr(owner, name, recorded)
        return found

    return record


@crowds
def test_one_waiter_of_a_process_polls_for_a_lock_and_all_get_it_in_order(size, calls):
    node, served = gateway("default"), []
    looks, requests = calls(locks._Line, "_look"), calls(locks, "_send")

    def visit(n):
        held = node.lock("sale", lease=3600, wait=scaled(30))
        served.append(n)
        held.release()

    with ThreadPoolExecutor(size) as pool, ExitStack() as holder:
        holder.callback(node.lock("sale", lease=3600, wait=0).release)
        for n in range(size):
            pool.submit(visit, n)
            eventually(lambda n=n: len(set(looks)) > n, "it waits")
        eventually(lambda: looks.count(looks[0]) > 10, "the first has polled for a while")
        assert sum(each is not looks[0] for each in looks) <= 2 * size
    assert served == list(range(size))
    assert len(requests) == 1 + 2 * size


@pytest.mark.parametrize("leaver", [0, 1])
def test_a_waiter_that_gives_up_leaves_the_lock_to_the_others(leaver, calls):
    node, looks, waiters = gateway("default"), calls(locks._Line, "_look"), []
    events = [threading.Event() for _ in range(2)]
    with ThreadPoolExecutor(2) as pool, ExitStack() as holder:
        holder.callback(node.lock("sale", lease=3600, wait=0).release)
        for event in events:
            waiters.append(pool.submit(node.lock, "sale", lease=3600, wait=scaled(30), given_up=event))
            eventually(lambda: len(set(looks)) == len(waiters), "it waits")
        events[leaver].set()
        assert isinstance(waiters.pop(leaver).exception(scaled(10)), LockTimeout)
    waiters[0].result().release()


@crowds
def test_the_waiters_for_a_cache_lock_together_try_it_as_often_as_four(size, monkeypatch):
    monkeypatch.setattr(cache_lock, "random", random.Random(size))
    waiters = [GroupCache("default", {}).lock("sale")._pauses(0.1, True, None) for _ in range(size)]
    for pauses in waiters:
        next(pauses), next(pauses)
    assert sum(1 / mean(islice(pauses, 100)) for pauses in waiters) == pytest.approx(40, rel=0.1)
    for pauses in waiters[4:]:
        pauses.close()
    assert next(waiters[0]) == 0.1


def hear(listener):
    return listener.wait(scaled(30))


def hear_in_task(listener):
    return asyncio.run(asyncio.wait_for(anext(listener), scaled(30)))


@crowds
@pytest.mark.parametrize("wait", [hear, hear_in_task])
def test_a_notice_wakes_only_the_listeners_of_its_channel(size, wait, calls):
    reads = calls(notices.Listener, "_read_page")
    with ThreadPoolExecutor(size) as pool:
        heard = [pool.submit(wait, listen(f"visitor {n}")) for n in range(size)]
        eventually(lambda: len(set(reads)) == size, "all listen")
        for n in range(size):
            notify(f"visitor {n}", n)
            assert heard[n].result().payload == n
    assert len(reads) <= 3 * size


@pytest.mark.parametrize("wait", [hear, hear_in_task])
def test_a_waiting_listener_misses_nothing_when_the_notices_of_others_are_deleted(wait, calls):
    reads, quiet, notifier = calls(notices.Listener, "_read_page"), listen("quiet"), notices._notifier("default")
    with ThreadPoolExecutor(1) as pool:
        heard = pool.submit(wait, quiet)
        eventually(lambda: reads, "it listens")
        for _ in range(5):
            notify("busy")
            newest = notices._newest("default")
            eventually(
                lambda at=newest: at in (quiet._place, *(each.passed for each in {*notifier._subscriptions})),
                "the notifier has seen it",
            )
        notices._delete_old("default", notices.MOST_KEPT + newest.number - 1)
        notify("quiet", "at last")
    assert heard.result().payload == "at last"


@pytest.mark.slow
@crowds
@pytest.mark.parametrize("name", ["shared", "own{}"])
def test_one_receiver_looks_for_each_message_of_a_named_channel(size, name, calls):
    looks, layer = calls(GroupLayer, "_take"), GroupLayer()

    async def serve():
        for n in range(size):
            await layer.group_add(f"group{n}", name.format(n))
        received = asyncio.as_completed([layer.receive(name.format(n)) for n in range(size)], timeout=scaled(30))
        for n, message in enumerate(received):
            await layer.group_send(f"group{n}", {"n": n})
            assert await message == {"n": n}

    asyncio.run(serve())
    assert len(looks) <= 4 * size


def polls(folder, queues):
    """Return whether an idle worker polls after its first pause."""
    idle, stops = object.__new__(worker.Worker), [True, False]
    idle.backend, idle.queues, idle.excluded, idle.stopped = "default", queues, (), lambda _: stops.pop()
    idle._pause(SimpleNamespace(folder=folder, mode=0o600))
    return bool(stops)


@crowds
def test_one_of_the_idle_workers_that_wake_together_polls_their_queues(size, tmp_path, monkeypatch):
    for now in (100.0, 101.0, 5.0):  # the last is after a reboot
        monkeypatch.setattr(pacing, "monotonic", lambda now=now: now)
        assert sum(polls(tmp_path, ["mail"]) for _ in range(size)) == 1
        assert polls(tmp_path, ["reports"])


def test_no_idle_worker_polls_while_the_claim_of_another_is_under_way(tmp_path, monkeypatch):
    config, clock, others_polled = SimpleNamespace(folder=tmp_path, mode=0o600), [100.0], []
    monkeypatch.setattr(pacing, "monotonic", lambda: clock[0])
    monkeypatch.setattr(
        worker, "gateway", lambda _: SimpleNamespace(config=config, wait_for_entry=lambda *_, **__: 0)
    )

    def let_another_try(*_):
        clock[0] += 0.1
        others_polled.append(polls(tmp_path, []))

    first = Mock(batch=False, _orphans_checked=math.inf, lease=10, backend="default", queues=(), excluded=())
    first.stopped, first._claim = lambda _: bool(others_polled), let_another_try
    first._poll, first._pause = worker.Worker._poll.fget(first), partial(worker.Worker._pause, first)
    worker.Worker._work(first, "a worker", None, None)
    let_another_try()
    assert others_polled == [False, True]


def test_workers_that_cannot_share_a_file_all_poll(tmp_path):
    assert all(polls(tmp_path / "missing", []) for _ in range(3))
