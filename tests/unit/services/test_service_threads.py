"""The threads of the services go on after a lack of threads or memory."""

from __future__ import annotations

import asyncio
import itertools
import logging
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from logging.handlers import BufferingHandler
from unittest import mock

import pytest

from django_raftsqlite import notices
from django_raftsqlite.backend.gateway import gateway
from django_raftsqlite.backend.gateway.relay import Relay
from django_raftsqlite.backend.nodes import node_of
from django_raftsqlite.backend.web import serving
from django_raftsqlite.channels import GroupLayer
from django_raftsqlite.channels.inbox import Inbox
from django_raftsqlite.core.common.clock import monotonic
from django_raftsqlite.core.common.logs import LogQueue
from django_raftsqlite.http import addresses
from django_raftsqlite.jobs import signals
from django_raftsqlite.locks import lock
from django_raftsqlite.management import guard
from django_raftsqlite.management.local.supervisor import Report, Supervisor
from django_raftsqlite.management.processes.child import Program
from tests.support.deadlines import scaled
from tests.support.nodes import eventually
from tests.support.shortages import fails_once, without_threads

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("database")]

WRITE = [("DELETE FROM ledger_account", ())]


def test_listeners_are_woken_again():
    notifier = notices.Notifier("default")
    with without_threads(), pytest.raises(RuntimeError):
        notifier.wait(0, monotonic())
    with fails_once(notifier, "_wake", MemoryError()):
        assert notifier.wait(0, monotonic() + scaled(10))


def test_an_asynchronous_block_releases_its_lock_without_a_thread():
    async def hold():
        with ExitStack() as shortage:
            async with lock("short of threads"):
                shortage.enter_context(without_threads())

    asyncio.run(hold())
    with lock("short of threads", wait=0) as held:
        assert held.token


def test_batches_are_sent_again():
    queue = gateway("default").batches
    with fails_once(queue, "_next", MemoryError()):
        queue.execute(WRITE)
    assert queue.execute(WRITE)[0].rowcount == 0


def test_relayed_batches_are_settled_again():
    relay = Relay(node_of("default"))
    with without_threads(), pytest.raises(RuntimeError):
        relay.send(WRITE)
    with fails_once(relay, "_call", MemoryError(), thread="raftsqlite-relay-watch"):
        relay.send(WRITE).settled.result(scaled(10))
    assert relay.unsettled() == []


def test_channel_messages_are_delivered_again():
    async def exchange():
        here, there = GroupLayer(), GroupLayer()
        with fails_once(Inbox, "_sweep", MemoryError()):
            channel = await there.new_channel()
            await there.group_add("room", channel)
            receiving = asyncio.create_task(there.receive(channel))
            await asyncio.sleep(0)
        await here.group_send("room", {"n": 1})
        return await receiving

    assert asyncio.run(asyncio.wait_for(exchange(), scaled(20))) == {"n": 1}
    gateway("default").batches.execute([("DROP TABLE raftsqlite_channels", ())])


def test_a_message_that_failed_for_lack_of_a_thread_is_not_sent_later():
    async def exchange():
        layer = GroupLayer()
        with without_threads():
            for call in (layer.send("jobs", {"n": 1}), layer.receive("jobs")):
                with pytest.raises(RuntimeError, match="thread"):
                    await call
        await layer.send("jobs", {"n": 2})
        return await layer.receive("jobs")

    assert asyncio.run(asyncio.wait_for(exchange(), scaled(20))) == {"n": 2}
    gateway("default").batches.execute([("DROP TABLE raftsqlite_channels", ())])


def test_a_web_server_tries_again_to_open_its_node(monkeypatch):
    node = mock.Mock(**{"backend.side_effect": [MemoryError, None]})
    monkeypatch.setattr(serving, "DELAY_SECONDS", 0.0)
    monkeypatch.setattr(serving, "awaited_nodes", lambda: [node])
    serving.Opening().begin()
    eventually(lambda: node.backend.call_count == 2, "the node is opened")


def test_a_log_record_without_a_thread_is_delivered_with_the_next_one():
    delivery, record = LogQueue(), logging.makeLogRecord({})
    with closing(BufferingHandler(10)) as handler:
        with without_threads():
            delivery.put(handler, record)
        delivery.put(handler, record)
        delivery.close(scaled(10))
        assert handler.buffer == [record, record]


def test_the_address_of_the_http_api_is_published_again(monkeypatch):
    tell = mock.Mock(side_effect=itertools.chain([MemoryError], itertools.repeat(None)))
    monkeypatch.setattr(addresses, "_tell", tell)
    with addresses.advertising(node_of("default").config, None):
        eventually(lambda: tell.call_count > 1, "the address is published")


def test_runcluster_polls_its_nodes_again():
    report, said = Report(0.0, "n0", 1, commit_index=1, applied_index=1, serving=True), []
    supervisor = Supervisor(
        [Program("n0", ("-m", "this"))],
        probe=mock.Mock(side_effect=itertools.chain([MemoryError], itertools.repeat(report))),
        show=mock.Mock(),
        announce=said.append,
        poll=0.01,
    )
    with ThreadPoolExecutor() as pool:
        pool.submit(supervisor.run)
        try:
            eventually(lambda: "n0 is the leader (term 1)" in said, "the node is polled")
        finally:
            supervisor.stop()


def test_a_guarded_child_still_ends_with_its_parent(monkeypatch):
    system = mock.Mock(**{"read.side_effect": [MemoryError, b""]})
    monkeypatch.setattr(guard, "os", system)
    monkeypatch.setattr(guard, "GRACE_SECONDS", 0)
    guard._watch_parent()
    assert system.read.call_count == 2
    system.kill.assert_called_once_with(system.getpid(), signal.SIGINT)


def test_a_workers_signals_are_still_counted():
    received, stop = mock.MagicMock(socket.socket), bytes([signal.SIGTERM])
    received.recv = mock.Mock(side_effect=[stop, MemoryError, stop, b""], __qualname__="recv")
    with mock.patch.object(signal, "pthread_kill") as interrupt:
        signals._nudge(received)
    interrupt.assert_called_once()
