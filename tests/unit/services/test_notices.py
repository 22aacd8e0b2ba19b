"""A notice reaches every listener of its channel once, in order, and with the COMMIT that it belongs to."""

from __future__ import annotations

import asyncio
import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from django.db import OperationalError, connection, transaction

from django_raftsqlite import notices
from django_raftsqlite.notices import Notice, anotify, listen, notify

ROOT = Path(__file__).parents[3]

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture(autouse=True)
def _table() -> Iterator[None]:
    """Each test begins with a database that has had no notice."""
    with connection.cursor() as cursor:
        cursor.execute("DROP TABLE IF EXISTS raftsqlite_notices")
    yield


def payloads(listener: Any) -> list[Any]:
    """What it has got so far."""
    found = []
    while (notice := listener.wait(0.0)) is not None:
        found.append(notice.payload)
    return found


def test_the_manual_is_right(capsys: pytest.CaptureFixture[str]) -> None:
    *_, code = re.findall(r"```python\n(.*?)```", (ROOT / "docs" / "channels.md").read_text(), re.DOTALL)
    exec(code, {})
    assert capsys.readouterr().out == "5\n"


def test_who_listens_gets_what_is_sent_from_then_on() -> None:
    notify("orders", "before")
    mine, both, other = listen("orders"), listen("orders", "stock"), listen("stock")
    notify("orders", {"id": 5, "name": "Ä"})
    notify("stock")
    assert payloads(mine) == [{"id": 5, "name": "Ä"}]
    assert payloads(both) == [{"id": 5, "name": "Ä"}, None]
    assert payloads(other) == [None]
    assert payloads(mine) == []


def test_a_notice_goes_with_its_transaction_or_not_at_all() -> None:
    orders = listen("orders")
    with transaction.atomic():
        notify("orders", 1)
        assert payloads(orders) == []
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        notify("orders", 2)
        raise ZeroDivisionError
    with transaction.atomic():
        notify("orders", 3)
        transaction.set_rollback(True)
    assert payloads(orders) == [1]


def test_a_listener_that_waits_is_woken(elsewhere: Callable[[Callable[[], Any]], Any]) -> None:
    notify("orders", 0)
    orders = listen("orders")
    elsewhere(lambda: notify("orders", 1))
    notice = orders.wait(10)
    assert notice is not None and notice.payload == 1
    assert orders.wait(0.01) is None


def test_notices_reach_tasks() -> None:
    async def work() -> list[Any]:
        orders = listen("orders")

        async def three() -> list[Any]:
            found = []
            async for notice in orders:
                found.append(notice.payload)
                if len(found) == 3:
                    return found
            raise AssertionError("it goes on for ever")

        task = asyncio.create_task(three())
        for number in range(3):
            await anotify("orders", number)
        return await asyncio.wait_for(task, 10)

    assert asyncio.run(work()) == [0, 1, 2]


def test_a_listener_continues_at_a_place() -> None:
    orders = listen("orders")
    for number in range(3):
        notify("orders", number)
    first = orders.wait(0)
    assert first is not None
    assert payloads(listen("orders", after=first.place)) == [1, 2]
    with pytest.raises(ValueError, match=r"expected the \.place of an earlier notice"):
        listen("orders", after="yesterday")


def test_a_listener_that_moves_to_a_lagging_node_hears_nothing_twice() -> None:
    orders = listen("orders")
    notify("orders", 1)
    first = orders.wait(0)
    assert first is not None
    moved = listen("orders", after=first.place.replace(".1", ".2"))
    assert payloads(moved) == []
    notify("orders", 2)
    notify("orders", 3)
    assert payloads(moved) == [3]


def test_a_timeout_does_not_end_an_asynchronous_listener() -> None:
    orders = aiter(listen("orders"))
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(anext(orders), 0.01))
    notify("orders", 5)
    assert asyncio.run(asyncio.wait_for(anext(orders), 30)).payload == 5


def test_a_task_that_is_cancelled_while_it_reads_loses_no_notice(monkeypatch: pytest.MonkeyPatch) -> None:
    orders = listen("orders")
    notify("orders", 1)
    reading, cancelled, read_page = threading.Event(), threading.Event(), orders._read_page

    def slowly() -> Any:
        reading.set()
        assert cancelled.wait(30)
        return read_page()

    async def main() -> None:
        task = asyncio.ensure_future(anext(aiter(orders)))
        assert await asyncio.to_thread(reading.wait, 30)
        task.cancel()
        cancelled.set()

    monkeypatch.setattr(orders, "_read_page", slowly)
    asyncio.run(main())
    assert payloads(orders) == [1]


def test_a_notice_is_not_sent_if_notify_fails_to_delete_old_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    """The caller would send it again."""

    def refuse(execute: Any, sql: str, *rest: Any) -> Any:
        if sql.startswith("DELETE"):
            raise OperationalError("no leader")
        return execute(sql, *rest)

    notify("orders", 1)
    orders = listen("orders")
    monkeypatch.setattr(notices, "MOST_KEPT", 0)
    monkeypatch.setattr(notices.random, "random", lambda: 0.0)
    with connection.execute_wrapper(refuse), pytest.raises(OperationalError):
        notify("orders", 2)
    assert payloads(orders) == []


def test_a_transaction_deletes_old_notices_only_after_its_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would lock them, and other senders would wait for it."""
    notify("orders", 1)
    monkeypatch.setattr(notices, "MOST_KEPT", 0)
    monkeypatch.setattr(notices.random, "random", lambda: 0.0)
    stored = "SELECT payload FROM raftsqlite_notices WHERE channel = 'orders' ORDER BY id"
    with transaction.atomic():
        notify("orders", 2)
        assert connection.cursor().execute(stored).fetchall()[-2:] == [("1",), ("2",)]
    assert connection.cursor().execute(stored).fetchall() == [("2",)]


def test_no_deletion_of_old_notices_is_left_open_after_a_commit_by_hand(monkeypatch: pytest.MonkeyPatch) -> None:
    notify("orders", 1)
    monkeypatch.setattr(notices, "MOST_KEPT", 0)
    monkeypatch.setattr(notices.random, "random", lambda: 0.0)
    transaction.set_autocommit(False)
    try:
        with transaction.atomic():
            notify("orders", 2)
        transaction.commit()
        assert not connection.connection.in_transaction
    finally:
        transaction.rollback()
        transaction.set_autocommit(True)


@pytest.mark.slow
def test_more_than_a_page_comes_in_order() -> None:
    orders = listen("orders")
    with transaction.atomic():
        for number in range(3 * notices.PAGE):
            notify("orders" if number % 3 else "stock", number)
    assert payloads(orders) == [number for number in range(3 * notices.PAGE) if number % 3]


def test_who_was_away_for_too_long_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notices, "MOST_KEPT", 5)
    monkeypatch.setattr(notices.random, "random", lambda: 0.0)
    orders = listen("orders")
    for number in range(20):
        notify("orders", number)
    first = orders.wait(0)
    assert first is not None and first == Notice("orders", None, first.place, missed=True)
    notify("orders", 20)
    assert payloads(orders) == [20]


def test_who_listened_to_another_history_is_told() -> None:
    """After a restore, the numbers of notices come a second time."""
    notify("orders", 0)
    orders = listen("orders", after=f"{'ab' * 16}.1")
    first = orders.wait(0)
    assert first is not None and first.missed


@pytest.mark.parametrize(
    ("channel", "payload", "problem"),
    [("", 1, "1 to 200 characters"), ("c" * 201, 1, "1 to 200 characters"), ("c", "x" * 65536, "send its key")],
)
def test_limits_are_named(channel: str, payload: str, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        notify(channel, payload)


def test_a_number_names_the_channel_of_its_digits_also_during_a_wait(monkeypatch, elsewhere) -> None:
    wait = notices._Subscription.wait
    monkeypatch.setattr(notices._Subscription, "wait", lambda *all_: elsewhere(lambda: notify("5", 1)) or wait(*all_))
    notice = listen(5).wait(10)
    assert notice is not None and notice[:2] == ("5", 1)
