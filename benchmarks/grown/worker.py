"""A process of the shop. Each line of its input calls one of these functions, and the result is printed as JSON."""

from __future__ import annotations

import hashlib
import re
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from itertools import cycle
from typing import Any

import django
from django.db import Error, connection, models, transaction
from django.template import engines
from django.test.utils import CaptureQueriesContext
from django.utils.timezone import now

from ..common.requests import answer_requests

django.setup()

from .shop.cases import CASES  # noqa: E402
from .shop.chores import CHORES  # noqa: E402
from .shop.jobs import JOBS, save_events  # noqa: E402
from .shop.models import Category, Customer, Event, Product  # noqa: E402

CHORES = JOBS | CHORES  # the jobs come first, since the chores change the schema

_pool = ThreadPoolExecutor(2)
_stopping = threading.Event()
_visitors: list[Future[tuple[list[float], list[str]]]] = []


def names(kind: str, pattern: str) -> list[str]:
    return [name for name in {"cases": CASES, "chores": CHORES}[kind] if re.search(pattern, name)]


def _answer(name: str) -> Any:
    found = CASES[name]()
    return list(found) if isinstance(found, models.QuerySet) else found


def time_case(name: str, beside: bool) -> tuple[float, str]:
    """Return the least milliseconds of up to seven runs, and a digest of the answer."""
    if beside:
        template = engines["django"].from_string("{% for n in numbers %}<li>{{ n|floatformat:2 }}</li>{% endfor %}")
        _visitors.append(_pool.submit(_repeat, lambda: template.render({"numbers": range(100)}), 0.001))
    times: list[float] = []
    while len(times) < 7 and sum(times) < (1 if len(times) > 1 else 4):
        began = time.perf_counter()
        found = _answer(name)
        times.append(time.perf_counter() - began)
    stop_visitors()
    return min(times) * 1000, hashlib.sha256(repr(found).encode()).hexdigest()


def plan(name: str) -> list[str]:
    """Return the slowest statement of a case, and the steps of SQLite's plan for it."""
    with CaptureQueriesContext(connection) as queries:
        _answer(name)
    sql = max(queries, key=lambda query: float(query["time"]))["sql"]
    with connection.cursor() as cursor:
        return [sql, *(row[3] for row in cursor.execute(f"EXPLAIN QUERY PLAN {sql}"))]


def _timed(call: Callable[[], Any]) -> tuple[float, list[str]]:
    began, failures = time.monotonic(), []
    try:
        call()
    except Error as error:
        failures.append(f"{error!r:.120}")
    return time.monotonic() - began, failures


def time_chore(name: str) -> tuple[float, list[str]]:
    """Return the seconds that a chore takes, and its failure if it has one. "job: N saves" takes any number."""
    saves = re.fullmatch(r"job: ([\d,]+) saves", name)
    seconds, failures = _timed(partial(save_events, int(saves[1].replace(",", ""))) if saves else CHORES[name])
    return seconds, [f"the chore: {each}" for each in failures]


def _repeat(call: Callable[[], Any], pause: float) -> tuple[list[float], list[str]]:
    runs = [_timed(call)]
    while not _stopping.wait(pause):
        runs.append(_timed(call))
    return [seconds for seconds, _ in runs], [each for _, failures in runs for each in failures]


def start_visitors(category: int, atomic: bool, neighbours: bool) -> None:
    """Read, and change one category, twenty times a second each. ``neighbours`` also write to the jobs' tables."""
    writes: list[Callable[[], Any]] = [lambda: Category.objects.filter(pk=category).update(name=str(time.time()))]
    if neighbours:
        customer, product = (model.objects.filter(pk=model.objects.latest("pk").pk) for model in (Customer, Product))
        writes += [
            lambda: Event.objects.create(kind="visit", at=now(), data={}),
            lambda: customer.update(last_seen=now()),
            lambda: product.update(stock=time.time_ns() % 99),
        ]
    in_turn = cycle(writes)

    def read() -> None:
        Product.objects.get(pk=5)
        Event.objects.last()

    def write() -> None:
        with transaction.atomic() if atomic else nullcontext():
            next(in_turn)()

    _visitors.extend(_pool.submit(_repeat, call, 0.05) for call in (read, write))


def stop_visitors() -> list[tuple[list[float], list[str]]]:
    """Return the waits and the failures of each visitor."""
    _stopping.set()
    found = [each.result() for each in _visitors]
    _visitors.clear()
    _stopping.clear()
    return found


if __name__ == "__main__":
    answer_requests(globals(), _stopping)
