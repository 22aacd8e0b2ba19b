"""The scenes of `benchmarks.crowds`. In each, visitor n prepares until its ``yield``, and then sells one thing."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from time import sleep
from typing import Any, NamedTuple
from unittest.mock import MagicMock

from asgiref.sync import sync_to_async
from channels.layers import get_channel_layer
from django.core.cache import cache
from django.db import connection
from django.db.models import F
from django.db.transaction import atomic
from ledger.models import Account
from shop.models import Order, OrderLine, Product

from django_raftsqlite.jobs import worker
from django_raftsqlite.locks import lock
from django_raftsqlite.notices import listen, notify

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

STOCK = 10**6
SALE, BYSTANDER, HELD, OWN = 1, 2, 3, 10
"""The keys of products. Visitor n has the product ``OWN + n`` to itself."""
WORK_SECONDS, HOLD_SECONDS = 0.03, 2.0

Steps = Iterator[None]

locked = Product.objects.select_for_update()
_layer = get_channel_layer()
_loop = asyncio.new_event_loop()
threading.Thread(target=_loop.run_forever, daemon=True).start()


def sell(pk: int, count: int = 1) -> None:
    """Take things from a product's stock, in one statement."""
    Product.objects.filter(pk=pk).update(stock=F("stock") - count)


def _as_task(coroutine: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run_coroutine_threadsafe(coroutine, _loop).result()


def _postgresql(sql: str) -> bool:
    """Run SQL if the database is PostgreSQL, and return whether it is."""
    return connection.vendor == "postgresql" and bool(connection.connection.execute(sql))


# ---- rows and the write lock


def one_row(_: int) -> Steps:
    yield
    with atomic():
        locked.get(pk=SALE)
        sleep(WORK_SECONDS)
        sell(SALE)


def order_then_one_row(n: int) -> Steps:
    yield
    with atomic():
        OrderLine.objects.create(order=Order.objects.create(), product_id=OWN + n, quantity=1, unit_price=1)
        sell(OWN + n, 0)
        sell(SALE)
        sleep(WORK_SECONDS)


def own_row(n: int, seconds: float = 0.0) -> Steps:
    yield
    with atomic():
        locked.get(pk=OWN + n)
        sleep(seconds)
        sell(OWN + n)


def skip_locked(_: int) -> Steps:
    yield
    with atomic():
        job = locked.select_for_update(skip_locked=True).filter(stock=STOCK, pk__gte=OWN).order_by("pk").first()
        if job is not None:
            sleep(0.5)
            sell(job.pk)


def direct_write(n: int) -> Steps:
    yield
    Account.objects.filter(pk=1).update(balance=F("balance") + 1)
    sell(OWN + n)


def hold_account(table: bool) -> Steps:
    accounts = Account.objects.select_for_update()
    with atomic():
        list(Account.objects.filter(pk__in=accounts) if table else accounts)  # a subquery locks our whole table
        yield
        sleep(HOLD_SECONDS)


# ---- locks


def _sell_alone() -> None:
    """Sell in such a way that a sale is lost if two do it at once."""
    stock = Product.objects.get(pk=SALE).stock
    sleep(WORK_SECONDS)
    Product.objects.filter(pk=SALE).update(stock=stock - 1)


def under(make_lock: Callable[[], Any], *, in_task: bool = False) -> Callable[[int], Steps]:
    async def sell_in_task() -> None:
        async with make_lock():
            await sync_to_async(_sell_alone)()

    def visit(_: int) -> Steps:
        yield
        if _postgresql("SELECT pg_advisory_lock(1)"):
            _sell_alone()
            _postgresql("SELECT pg_advisory_unlock(1)")
        elif in_task:
            _as_task(sell_in_task())
        else:
            with make_lock():
                _sell_alone()

    return visit


def missing_key(n: int) -> Steps:
    yield
    cache.get_or_set("report", lambda: sleep(0.5))
    sell(OWN + n)


# ---- listeners and workers


def listener(n: int, *, in_task: bool = False) -> Steps:
    if _postgresql(f"LISTEN visitor{n}"):
        yield
        list(connection.connection.notifies(stop_after=1))
    else:
        notices = listen(f"visitor{n}")
        yield
        _as_task(anext(notices)) if in_task else notices.wait()
    sell(OWN + n)


def consumer(n: int, name: str = "") -> Steps:
    channel = name or _as_task(_layer.new_channel())
    _as_task(_layer.group_add(f"visitor{n}", channel))
    yield
    _as_task(_layer.receive(channel))
    sell(OWN + n)


@task
def sell_later(n: int) -> None:
    sell(OWN + n)


def task_worker(_: int) -> Steps:
    worker.Keeper = MagicMock()  # one machine has no room for a helper process for each of these threads
    yield
    worker.Worker(
        "default", "default", (), excluded=(), attempts=5, lease=10, batch=False, most=1, stopped=sleep
    ).run()


def one_by_one(send: Callable[[int], object]) -> Callable[[int], Steps]:
    def sender(size: int) -> Steps:
        yield
        for n in range(size):
            sleep(WORK_SECONDS)
            send(n)

    return sender


class Scene(NamedTuple):
    """What each visitor does, and what one thread of another process does beside a crowd of a given size."""

    visit: Callable[[int], Steps]
    beside: Callable[[int], Steps] = lambda _: iter([None])
    on_postgresql: bool = True


_notices = one_by_one(lambda n: _postgresql(f"NOTIFY visitor{n}") or notify(f"visitor{n}"))
_messages = one_by_one(lambda n: _as_task(_layer.group_send(f"visitor{n}", {"type": "sell"})))
SCENES = {
    "one row": Scene(one_row),
    "an order, then one row": Scene(order_then_one_row),
    "own rows, a slow payment": Scene(lambda n: own_row(n, 3.0)),
    "a queue with skip_locked": Scene(skip_locked),
    "own rows": Scene(own_row),
    "direct writes, a locked row": Scene(direct_write, lambda _: hold_account(table=False)),
    "direct writes, a locked table": Scene(direct_write, lambda _: hold_account(table=True)),
    "lock()": Scene(under(lambda: lock("sale", wait=600))),
    "lock(), async": Scene(under(lambda: lock("sale", wait=600), in_task=True)),
    "cache.lock()": Scene(under(lambda: cache.lock("sale", timeout=60))),
    "cache.lock(), async": Scene(under(lambda: cache.lock("sale", timeout=60), in_task=True)),
    "cache.get_or_set()": Scene(missing_key, on_postgresql=False),
    "listeners": Scene(listener, _notices),
    "listeners, async": Scene(lambda n: listener(n, in_task=True), _notices),
    "channels, consumers": Scene(consumer, _messages, on_postgresql=False),
    "channels, one name": Scene(lambda n: consumer(n, "shared"), _messages, on_postgresql=False),
    "channels, own names": Scene(lambda n: consumer(n, f"own{n}"), _messages, on_postgresql=False),
    "task workers": Scene(task_worker, one_by_one(sell_later.enqueue), on_postgresql=False),
}
