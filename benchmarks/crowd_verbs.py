"""What the processes of `benchmarks.crowds` do. All times are monotonic, and so the same in each process."""

from __future__ import annotations

import random
import re
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from time import monotonic, sleep
from typing import Any

from django.core.management import call_command
from django.db import Error, connection
from django.db.models import F, Sum
from django.db.transaction import atomic
from shop.models import Order, OrderLine, Product

from django_raftsqlite.locks import lock

STOCK = 10**6
PRODUCTS = 1000
SALE, BYSTANDER, HELD, OWN = 1, 2, 3, 10
"""The keys of products. Visitor n has the product ``OWN + n`` to itself."""

Outcome = tuple[float, float, str]
"""When a request began and ended, and its error or an empty text."""

_over = threading.Event()


def fill() -> None:
    """Create the tables and the products."""
    for app in ("shop", "django_tasks_database"):
        call_command("migrate", app, verbosity=0)
    Product.objects.bulk_create(Product(pk=n, sku=n, name=n, price=1, stock=STOCK) for n in range(1, PRODUCTS + 1))


def sold() -> int:
    """Return how many things have been sold."""
    return int(PRODUCTS * STOCK - Product.objects.aggregate(left=Sum("stock"))["left"])


def sell(pk: int, count: int = 1) -> None:
    """Take things from a product's stock, in one statement."""
    Product.objects.filter(pk=pk).update(stock=F("stock") - count)


def timed(request: Callable[[], object]) -> Outcome:
    """Run a request. Errors that differ only in their numbers get the same text."""
    began, failure = monotonic(), ""
    try:
        request()
    except Error as error:
        failure = f"{type(error).__name__}: " + re.sub(r"\w*\d[\w.:]*", "N", str(error))[:140]
    return began, monotonic(), failure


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
    "end": finish,
    **{verb.__name__: verb for verb in (fill, sold, keep_ordering, offer, stand_by)},
}
