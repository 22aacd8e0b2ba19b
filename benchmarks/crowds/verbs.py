"""What the processes of `benchmarks.crowds` do. All times are monotonic, and so the same in each process."""

from __future__ import annotations

import random
import re
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import partial
from time import monotonic, sleep
from typing import Any

from asgiref.sync import async_to_sync
from channels.layers import get_channel_layer
from django.core.cache import cache
from django.core.management import call_command
from django.db import Error, connection
from django.db.models import Sum
from django.db.transaction import atomic
from ledger.models import Account
from shop.models import Order, OrderLine, Product

from django_raftsqlite.locks import lock

from .scenes import BYSTANDER, HELD, OWN, SALE, SCENES, STOCK, Steps, sell

PRODUCTS = 1000

Outcome = tuple[float, float, str]
"""When a request began and ended, and its error or an empty text."""

_started, _over = threading.Event(), threading.Event()
_visits: list[Future[Outcome]] = []


def fill() -> None:
    """Create the tables and the products."""
    for app in ("shop", "ledger", "django_tasks_database"):
        call_command("migrate", app, verbosity=0)
    Product.objects.bulk_create(Product(pk=n, sku=n, name=n, price=1, stock=STOCK) for n in range(1, PRODUCTS + 1))
    Account.objects.create(pk=1)


def reset() -> None:
    """Remove what the last crowd has left."""
    Product.objects.update(stock=STOCK)
    cache.clear()
    if layer := get_channel_layer():
        async_to_sync(layer.flush)()


def sold() -> int:
    """Return how many things have been sold."""
    return int(PRODUCTS * STOCK - Product.objects.aggregate(left=Sum("stock"))["left"])


def timed(request: Callable[[], object]) -> Outcome:
    """Run a request. Errors that differ only in their numbers get the same text."""
    began, failure = monotonic(), ""
    try:
        request()
    except Error as error:
        failure = f"{type(error).__name__}: " + re.sub(r"\w*\d[\w.:]*", "N", str(error))[:140]
    return began, monotonic(), failure


# ---- crowds


def prepare(scene: str, role: str, numbers: list[int]) -> None:
    """Connect a thread for each number, and let it play a role of the scene up to its ``yield``."""

    def play(steps: Steps) -> Outcome:
        _started.wait()
        return timed(lambda: next(steps, None))

    for n in numbers:
        thread, steps = ThreadPoolExecutor(1), getattr(SCENES[scene], role)(n)
        thread.submit(BYSTANDERS["page"]).result()
        thread.submit(next, steps).result()
        _visits.append(thread.submit(play, steps))


def start(seconds: float) -> list[Outcome]:
    """Let all prepared threads go on, and wait for them for some seconds."""
    began = monotonic()
    _started.set()
    wait(_visits, seconds)
    return [each.result() if each.done() else (began, monotonic(), "still waiting") for each in _visits]


# ---- overload


@atomic
def order(hot: bool) -> None:
    """Order the product on sale, or a random one: a locked read and three writes."""
    product = Product.objects.select_for_update().get(pk=SALE if hot else random.randint(OWN, PRODUCTS))
    product.stock -= 1
    product.save(update_fields=["stock"])
    OrderLine.objects.create(order=Order.objects.create(), product=product, quantity=1, unit_price=product.price)


def keep_ordering(hot: bool, threads: int, end: float) -> list[Outcome]:
    """Let each thread place one order after another."""
    outcomes = []

    def work() -> None:
        while monotonic() < end:
            outcomes.append(timed(partial(order, hot)))
        connection.close()

    with ThreadPoolExecutor(threads) as pool:
        for each in [pool.submit(work) for _ in range(threads)]:
            each.result()
    return outcomes


def offer(hot: bool, threads: int, end: float, rate: float) -> list[Outcome]:
    """Start ``rate`` orders a second, however long they take. An order that finds no free thread is left out."""
    free, orders, due = threading.Semaphore(threads), [], monotonic()
    with ThreadPoolExecutor(threads) as pool:
        while (due := due + random.expovariate(rate)) < end:
            sleep(max(due - monotonic(), 0))
            if free.acquire(blocking=False):
                orders.append(pool.submit(timed, partial(order, hot)))
                orders[-1].add_done_callback(lambda _: free.release())
    return [each.result() for each in orders]


# ---- beside the visitors


def _hold_lock() -> None:
    with lock("held", lease=10) as held:
        _over.wait()
        held.check()


@atomic
def _hold_row() -> None:
    Product.objects.select_for_update().get(pk=HELD)
    _over.wait(10)
    sell(HELD, 0)


BYSTANDERS: dict[str, Callable[[], object]] = {
    "write": lambda: sell(BYSTANDER, 0),
    "page": lambda: list(Product.objects.filter(pk__gte=random.randrange(PRODUCTS)).order_by("pk")[:20]),
    "hold a lock": _hold_lock,
    "hold a row": _hold_row,
}


def stand_by(name: str) -> list[Outcome]:
    """Repeat a bystander's request until the verb "end"."""
    outcomes = [timed(BYSTANDERS[name])]
    while not _over.wait(0.05):
        outcomes.append(timed(BYSTANDERS[name]))
    return outcomes


finish = _over.set
VERBS: dict[str, Callable[..., Any]] = {
    "open": lambda: connection.ensure_connection(),  # noqa: PLW0108 - each thread has its own
    "end": finish,
    "scenes": lambda: {name: scene.on_postgresql for name, scene in SCENES.items()},
    **{verb.__name__: verb for verb in (fill, reset, sold, prepare, start, keep_ordering, offer, stand_by)},
}
