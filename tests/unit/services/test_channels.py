"""The channel layer keeps to its specification. Two layers stand for two processes: they share only the table."""

from __future__ import annotations

import asyncio
import functools
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import async_to_sync
from channels.exceptions import ChannelFull, MessageTooLarge
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import connection, transaction
from django.test import override_settings
from ledger.models import Account

from django_raftsqlite import batches
from django_raftsqlite.backend.gateway import Gateway, gateway
from django_raftsqlite.backend.gateway import batches as queues
from django_raftsqlite.backend.gateway.relay import Relay
from django_raftsqlite.channels import GroupLayer, outbox
from django_raftsqlite.channels.inbox import Inbox
from django_raftsqlite.core.exceptions import Unavailable
from tests.support.deadlines import scaled

ROOT = Path(__file__).parents[3]

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("database")]


@pytest.fixture(autouse=True)
def _table() -> Iterator[None]:
    yield
    batches.flush()
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE IF EXISTS raftsqlite_channels")


def in_a_loop(test: Callable[..., Any]) -> Callable[..., None]:
    @functools.wraps(test)
    def run(*args: Any, **kwargs: Any) -> None:
        asyncio.run(asyncio.wait_for(test(*args, **kwargs), scaled(20)))

    return run


async def member(layer: GroupLayer, group: str = "room") -> str:
    channel = await layer.new_channel()
    await layer.group_add(group, channel)
    return channel


async def received(layer: GroupLayer, channel: str) -> list[Any]:
    """All that was sent to a channel so far: a last message marks the end."""
    await settled()
    found = []
    while True:
        try:
            await layer.send(channel, {"n": "end"})
            break
        except ChannelFull:
            found.append((await layer.receive(channel))["n"])
    while (number := (await layer.receive(channel))["n"]) != "end":
        found.append(number)
    return found


async def settled() -> None:
    assert await asyncio.to_thread(gateway("default").batches.flush)


async def rows() -> int:
    await settled()
    return (await asyncio.to_thread(lambda: gateway("default").rows("SELECT count(*) FROM raftsqlite_channels")))[0][
        0
    ]


@in_a_loop
async def test_a_group_send_is_one_row_and_joining_is_none() -> None:
    here, there = GroupLayer(), GroupLayer()
    members = [(layer, await member(layer)) for layer in (here, there) * 10]
    outsider = await member(there, "other")
    message = {"n": 1, "bytes": b"\xff", "text": "Ä\ud800", "list": [None, 1.5, True]}
    await here.group_send("room", message)
    assert [await layer.receive(channel) for layer, channel in members] == [message] * 20
    assert await rows() == 1
    assert await received(there, outsider) == []


@in_a_loop
async def test_a_burst_reaches_a_consumer_that_reads_whole_and_in_order() -> None:
    here, there = GroupLayer(), GroupLayer()
    channel = await member(there)

    async def read() -> list[int]:
        return [(await there.receive(channel))["n"] for _ in range(500)]

    reading = asyncio.create_task(read())
    for number in range(500):
        await here.group_send("room", {"n": number})
    assert await reading == list(range(500))


@in_a_loop
async def test_gathered_sends_wait_for_room_keep_their_order_and_need_no_default_executor(monkeypatch) -> None:
    monkeypatch.setattr("django_raftsqlite.backend.gateway.batches.MOST_WAITING", 5)
    loop, release = asyncio.get_running_loop(), threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(1))
    busy = loop.run_in_executor(None, release.wait, scaled(30))
    try:
        here, there = GroupLayer(capacity=300), GroupLayer(capacity=300)
        channel = await member(there)
        await asyncio.gather(*(here.group_send("room", {"n": number}) for number in range(300)))
    finally:
        release.set()
    assert await busy
    assert await received(there, channel) == list(range(300))


@in_a_loop
async def test_a_write_that_is_handed_over_twice_takes_effect_once(monkeypatch, caplog) -> None:
    """An attached process does so when its host has ended."""
    send = Relay.send
    monkeypatch.setattr(Gateway, "hosting", False)
    monkeypatch.setattr(Relay, "send", lambda relay, statements: [send(relay, statements) for _ in "ab"][-1])
    layer = GroupLayer()
    for number in range(3):
        await layer.send("thumbnails", {"n": number})
    assert await received(layer, "thumbnails") == [0, 1, 2]
    assert caplog.records == []


@in_a_loop
async def test_without_a_host_one_timeout_fails_all_waiting_sends_and_they_are_counted(monkeypatch) -> None:
    attempts, dropped, called = [], [], threading.Event()

    def fail(*_: Any) -> None:
        attempts.append(called.wait(scaled(10)))
        raise Unavailable("nobody hosts it", "too slow")

    monkeypatch.setattr(Relay, "send", fail)
    monkeypatch.setattr(Gateway, "note", lambda _, what: dropped.append(what))
    layer = GroupLayer()
    sends = [*(layer.group_send("room", {}) for _ in range(3)), layer.send("thumbnails", {})]
    gathered = asyncio.gather(*sends, return_exceptions=True)
    asyncio.get_running_loop().call_soon(called.set)
    assert [type(outcome) for outcome in await gathered] == [type(None)] * 3 + [ChannelFull]
    assert (attempts, dropped) == ([True], ["dropped"] * 3)


@in_a_loop
async def test_a_member_gets_what_its_process_sent_between_joining_and_leaving() -> None:
    layer = GroupLayer()
    channel = await layer.new_channel()
    await layer.group_send("room", {"n": "before"})
    await layer.group_add("room", channel)
    await layer.group_send("room", {"n": "between"})
    await layer.group_discard("room", channel)
    await layer.group_send("room", {"n": "after"})
    assert await received(layer, channel) == ["between"]


@pytest.mark.parametrize("named", [False, True])
@in_a_loop
async def test_another_process_adds_and_removes_a_member_in_order_with_its_messages(named: bool) -> None:
    here, there = GroupLayer(), GroupLayer()
    channel = "thumbnails" if named else await there.new_channel()
    await here.group_send("room", {"n": "before"})
    await here.group_add("room", channel)
    await here.group_send("room", {"n": "between"})
    await here.group_add("room", channel)
    assert await received(there, channel) == ["between"]
    await here.group_discard("room", channel)
    await here.group_send("room", {"n": "after"})
    assert await received(there, channel) == []


@in_a_loop
async def test_a_member_leaves_after_what_other_processes_did_before(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Inbox, "_follow", lambda _: None)  # it has not come round to the new rows yet
    layer, other = GroupLayer(), GroupLayer()
    channel = await member(layer, "lobby")
    await other.group_send("lobby", {"n": "before"})
    await other.group_add("room", channel)
    await settled()
    for group in ("lobby", "room"):
        await layer.group_discard(group, channel)
        await other.group_send(group, {"n": "after"})
    await other.send(channel, {"n": "end"})
    await settled()
    await layer.new_channel()
    assert [await layer.receive(channel) for _ in range(2)] == [{"n": "before"}, {"n": "end"}]


@in_a_loop
async def test_each_message_of_a_named_channel_goes_to_one_worker() -> None:
    sender, got = GroupLayer(), asyncio.Queue[int]()

    async def work(layer: GroupLayer) -> None:
        while True:
            got.put_nowait((await layer.receive("thumbnails"))["n"])

    workers = [asyncio.create_task(work(GroupLayer())) for _ in range(3)]
    await sender.group_add("room", "thumbnails")
    for number in range(0, 20, 2):
        await sender.send("thumbnails", {"n": number})
        await sender.group_send("room", {"n": number + 1})
    assert sorted([await got.get() for _ in range(20)]) == list(range(20))
    await settled()
    assert got.empty()
    for worker in workers:
        worker.cancel()


@in_a_loop
async def test_a_full_channel_refuses_a_send_and_misses_a_group_send(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("django_raftsqlite.channels.layer.STALLED_SECONDS", scaled(10))
    layer = GroupLayer(capacity=2, channel_capacity={"tiny*": 1})
    await layer.send("tiny-one", {"n": 0})
    with pytest.raises(ChannelFull):
        await layer.send("tiny-one", {"n": 1})
    channel = await member(layer)
    for number in range(3):
        await layer.group_send("room", {"n": number})
    with pytest.raises(ChannelFull):
        await layer.send(channel, {"n": 3})
    assert await received(layer, channel) == [0, 1]


@in_a_loop
async def test_each_send_that_returns_reaches_a_busy_consumer_of_this_process() -> None:
    layer = GroupLayer(capacity=20)
    channel = await layer.new_channel()
    with pytest.raises(ChannelFull):
        for accepted in range(100):
            await layer.send(channel, {"n": accepted})
    assert await received(layer, channel) == list(range(accepted))


@in_a_loop
async def test_messages_and_memberships_expire_and_their_rows_go(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outbox, "PRUNE_INTERVAL_SECONDS", 0)
    brief, layer = GroupLayer(expiry=0.05, group_expiry=0.05), GroupLayer()
    channel, former = await layer.new_channel(), await member(brief)
    await brief.send(channel, {"n": 1})
    await brief.send("thumbnails", {"n": 2})
    await settled()
    await asyncio.sleep(0.1)
    await layer.group_send("room", {"n": 3})
    assert await rows() == 1
    assert await received(layer, channel) == await received(layer, "thumbnails") == []
    await layer.send(former, {"n": 4})
    assert await brief.receive(former) == {"n": 4}


@pytest.mark.parametrize("named", [False, True])
@in_a_loop
async def test_messages_arrive_after_a_dump_has_emptied_sqlite_sequence(named: bool, monkeypatch: Any) -> None:
    monkeypatch.setattr(outbox, "PRUNE_INTERVAL_SECONDS", 0)
    layer = GroupLayer()
    channel = "thumbnails" if named else await layer.new_channel()
    for _ in range(3):
        await received(layer, channel)
    expired = "UPDATE raftsqlite_channels SET expires = 0"
    await asyncio.to_thread(batches.execute, [expired, "DELETE FROM sqlite_sequence WHERE name GLOB '*_channels'"])
    await layer.group_add("room", await layer.new_channel())
    waiting = asyncio.create_task(layer.receive(channel))
    await asyncio.wait([waiting], timeout=0.1)
    await layer.send(channel, {"n": 1})
    assert await asyncio.wait_for(waiting, scaled(3)) == {"n": 1}


@pytest.mark.parametrize("named", [False, True])
@in_a_loop
async def test_a_cancelled_receive_loses_nothing(named: bool) -> None:
    layer = GroupLayer()
    channel, got = "thumbnails" if named else await layer.new_channel(), []
    for number in range(20):
        await layer.send(channel, {"n": number})
        task = asyncio.create_task(layer.receive(channel))
        await asyncio.sleep(number / 4000)
        task.cancel()
        await asyncio.wait([task])
        got.append((await layer.receive(channel) if task.cancelled() else task.result())["n"])
    assert got == list(range(20))


def test_a_job_waits_for_its_first_message_while_the_table_is_created(monkeypatch: pytest.MonkeyPatch) -> None:
    asked, created = threading.Event(), threading.Event()
    real_run, real_status = queues.run_together, Gateway.is_in_transaction

    def create(connection: Any, work: Callable[[], object], deadline: float) -> None:
        real_run(connection, lambda: (work(), created.set(), asked.wait(scaled(5))), deadline)

    def is_in_transaction(node: Gateway) -> bool:
        created.wait(scaled(5))
        answers.append(real_status(node))
        asked.set()
        return answers[-1]

    answers: list[bool] = []
    monkeypatch.setattr(queues, "run_together", create)
    monkeypatch.setattr(Gateway, "is_in_transaction", is_in_transaction)
    async_to_sync(GroupLayer().group_send)("room", {"n": 1})
    assert answers == [False]
    assert gateway("default").rows("SELECT target FROM raftsqlite_channels") == [("room",)]


def test_a_send_within_a_transaction_returns_and_arrives_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each async_to_sync has an event loop of its own. The sender would wait for ever if it waited for the commit."""
    monkeypatch.setattr("django_raftsqlite.channels.layer.STALLED_SECONDS", 10**6)
    layer = GroupLayer(capacity=3)
    channel = async_to_sync(member)(layer)
    with transaction.atomic():
        connection.connection.keep_turn()  # otherwise the transaction lets the message pass
        Account.objects.create(name="Ada", balance=1)
        async_to_sync(layer.group_send)("room", {"n": 1})
        assert gateway("default").rows("SELECT 1 FROM sqlite_schema WHERE name = 'raftsqlite_channels'") == []
    assert async_to_sync(received)(layer, channel) == [1]


def test_after_a_restore_nothing_comes_twice_and_new_messages_arrive(tmp_path: Path) -> None:
    layer = GroupLayer()
    channel, send = async_to_sync(member)(layer), async_to_sync(layer.group_send)
    send("room", {"n": 1})
    assert async_to_sync(received)(layer, channel) == [1]
    call_command("raft", "backup", str(tmp_path / "backup.sqlite3"))
    for number in range(5):
        send("room", {"n": number})
    assert async_to_sync(received)(layer, channel) == list(range(5))
    call_command("raft", "restore", str(tmp_path / "backup.sqlite3"), "--yes")
    async_to_sync(layer.group_add)("room", channel)
    send("room", {"n": "new"})
    assert async_to_sync(received)(layer, channel) == ["new"]


@in_a_loop
async def test_flush_empties_all_processes() -> None:
    here, there = GroupLayer(), GroupLayer()
    channel = await member(there)
    await here.send("thumbnails", {"n": 1})
    await here.flush()
    await here.group_send("room", {"n": 2})
    assert await received(there, channel) == await received(there, "thumbnails") == []


@in_a_loop
async def test_a_megabyte_is_carried_and_what_cannot_be_is_refused_at_once() -> None:
    layer = GroupLayer()
    channel = await layer.new_channel()
    await layer.send(channel, {"n": [0.5] * 250_000})
    assert len((await layer.receive(channel))["n"]) == 250_000
    with pytest.raises(MessageTooLarge, match="send its key"):
        await layer.group_send("room", {"n": bytes(4 << 20)})
    with pytest.raises(TypeError):
        await layer.group_send("no spaces", {})
    with pytest.raises(AssertionError, match="only the process"):
        await GroupLayer().receive(channel)


@pytest.mark.parametrize(
    ("config", "text"), [({"hosts": []}, "remove 'hosts'"), ({"expiry": "60"}, "expiry"), ({"database": "x"}, "'x'")]
)
def test_a_wrong_setting_is_named(config: dict[str, Any], text: str) -> None:
    with pytest.raises(ImproperlyConfigured, match=text):
        GroupLayer(**config)


def test_the_manual_is_right() -> None:
    from asgiref.testing import ApplicationCommunicator

    page = (ROOT / "docs/channels.md").read_text().partition("\n## Notices")[0]
    settings, consumer, announce = re.findall(r"```python\n(.*?)```", page, re.S)
    names: dict[str, Any] = {}
    exec(settings + consumer + announce, names)

    async def browse() -> Any:
        browser = ApplicationCommunicator(names["Orders"].as_asgi(), {"type": "websocket"})
        await browser.send_input({"type": "websocket.connect"})
        assert (await browser.receive_output(scaled(10)))["type"] == "websocket.accept"
        await asyncio.to_thread(lambda: (names["announce"](5), connection.close()))
        answer = await browser.receive_output(scaled(10))
        await browser.send_input({"type": "websocket.disconnect", "code": 1000})
        await browser.wait(scaled(10))
        return answer["text"]

    with override_settings(CHANNEL_LAYERS=names["CHANNEL_LAYERS"]):
        assert asyncio.run(browse()) == '{"order": 5}'
