"""The shop of :mod:`.shop` with attached workers, slow statements and long jobs."""

from __future__ import annotations

import threading
import time
from contextlib import ExitStack
from dataclasses import replace

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.driver.locking import pace, write_set
from django_raftsqlite.core.node.api import NodeConfig, Urgency
from django_raftsqlite.core.node.cluster.write_lock_timer import WriteLockTimer
from django_raftsqlite.core.node.exactly_once import RequestSender
from django_raftsqlite.core.node.process import ProcessNode
from tests.support.deadlines import scaled
from tests.support.nodes import eventually
from tests.support.row_locks import prefer_the_lease

from .shop import Shop

ADD = "INSERT INTO item (n) VALUES (7) RETURNING id"
VISIT = "INSERT INTO unrelated VALUES (1)"


class BusyShop(Shop):
    def __init__(self, path, stack, apply_timeout):
        self.running, self.finish = threading.Event(), threading.Event()
        config = NodeConfig(
            path, "localhost", ("localhost",), durable=False, apply_timeout=apply_timeout, registrars=(self.register,)
        )
        node = ProcessNode(config)
        stack.callback(node.close)
        super().__init__(node, stack)

    def register(self, connection):
        connection.create_function("goes_on", 1, self.goes_on, deterministic=True)

    def goes_on(self, _value):
        self.running.set()
        return not self.finish.wait(0.002)

    def worker(self, timeout=None, **options):
        """Return a read committed connection of a new attached process."""
        node = ProcessNode(replace(self.node.config, host=False))
        self.stack.callback(node.close)
        connection = dbapi.Connection(node, timeout=timeout or scaled(5), **options)
        self.stack.callback(connection.close)
        connection.read_committed = True
        return connection

    def run(self, connection, *statements):
        """Run statements in another thread. The future has the rows of each."""
        return self.pool.submit(lambda: [connection.execute(sql).fetchall() for sql in statements])

    def run_slow(self, connection, *statements):
        future = self.run(connection, *statements)
        assert self.running.wait(scaled(5))
        return future

    def keep_waiting(self, seconds):
        """Wait until the node has seen that somebody kept others waiting for so long."""
        longest = self.node.backend()._delays._longest
        eventually(lambda: max([0, *longest.values()]) > seconds, "others wait")


@pytest.fixture
def site(tmp_path, monkeypatch):
    """A site on which no transaction is ever idle for long enough to be asked to yield."""
    monkeypatch.setattr("django_raftsqlite.core.node.watcher.POLL_SECONDS", 0.02)
    monkeypatch.setattr(WriteLockTimer, "_pause", 1000.0)
    monkeypatch.setattr(pace, "WAIT_SECONDS", 0.0)
    monkeypatch.setattr(write_set, "MERGE_AT", 2)
    prefer_the_lease(monkeypatch)
    with ExitStack() as stack:
        yield BusyShop(tmp_path / "db.sqlite3", stack, apply_timeout=scaled(5))


@pytest.fixture
def commits(monkeypatch):
    """The statements of each COMMIT."""
    sent, encoder = [], RequestSender.encoder

    def recorded(sender, statements, *arguments, **options):
        sent.append(statements)
        return encoder(sender, statements, *arguments, **options)

    monkeypatch.setattr(RequestSender, "encoder", recorded)
    return sent


def begin(site, *statements, **options):
    job = site.worker(**options)
    for sql in ("BEGIN", *statements):
        job.execute(sql).fetchall()
    return job


def paused(site, *statements, **options):
    job = begin(site, *statements, **options)
    job.transaction.yield_lock(Urgency.IF_SAFE)
    assert job.transaction.session is None
    return job


def work_until_done(job, sql, future):
    """Repeat a statement until another thread's call has ended, and return how often it ran."""
    count, deadline = 0, time.monotonic() + scaled(10)
    while not future.done():
        assert time.monotonic() < deadline, "the other thread does not pass"
        job.execute(sql).fetchall()
        count += 1
    return count
