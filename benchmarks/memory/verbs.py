"""A process of :mod:`benchmarks.memory`, which uses its node as a site does: each request in a thread of its own."""

from __future__ import annotations

import gc
import itertools
import os
import tracemalloc
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from django.db import connection, transaction
from ledger.models import Account, Event
from ledger.services import transfer

from django_raftsqlite import later
from django_raftsqlite.backend.consistency import reads
from django_raftsqlite.cache import GroupCache
from django_raftsqlite.keys import Namespace
from django_raftsqlite.locks import lock
from django_raftsqlite.notices import notify

from ..common import verbs

NAMES = 500
"""Different keys, cache entries and locks."""
SHOWN = 8

_numbers = itertools.count()
_earlier: list[tuple[Counter[str], tracemalloc.Snapshot]] = []


def request() -> None:
    """Run ten operations on a new connection."""
    number = next(_numbers)
    name, account = f"name-{os.getpid()}-{number % NAMES}", 1 + number % (verbs.ACCOUNTS - 1)
    cache = GroupCache("default", {})
    try:
        Event.objects.create(text=name)
        with transaction.atomic():
            transfer(account, account + 1, 1)
        with lock(name):
            notify("memory", number)
        Namespace("memory").set(name, number, ttl=5)
        cache.set(name, number, 5)
        cache.get(name)
        later.insert(Event(text=name))
        list(Event.objects.order_by("-pk")[: verbs.PAGE])
        with reads("leader"):
            Account.objects.get(pk=account)
    finally:
        connection.close()


def serve(requests: int, threads: int) -> None:
    """Run that many requests, ``threads`` at a time."""
    for start in range(0, requests, threads):
        with ThreadPoolExecutor(threads) as pool:
            for future in [pool.submit(request) for _ in range(min(threads, requests - start))]:
                future.result()
    later.flush()


def growth() -> list[str]:
    """Return the types and lines of code that hold more than at the previous call. The first call starts tracing."""
    gc.collect()
    tracemalloc.start()
    objects, snapshot = Counter(type(each).__qualname__ for each in gc.get_objects()), tracemalloc.take_snapshot()
    snapshot = snapshot.filter_traces([tracemalloc.Filter(False, tracemalloc.__file__)])
    lines = []
    if _earlier:
        counted, traced = _earlier.pop()
        lines = [f"{count:+} objects of {kind}" for kind, count in (objects - counted).most_common(SHOWN)]
        lines += map(str, snapshot.compare_to(traced, "lineno")[:SHOWN])
    _earlier.append((objects, snapshot))
    return lines


VERBS: dict[str, Any] = {**verbs.VERBS, "serve": serve, "growth": growth}
finish = _earlier.clear
