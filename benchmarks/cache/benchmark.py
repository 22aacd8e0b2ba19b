"""Django's cache in a Raft group, in Redis and in a table of SQLite: what clients get done in a second.

``python -m benchmarks.cache [--rounds 7] [--seconds 0.4] [--dir FOLDER]``

All take turns within each round, so that the machine's noise hits all alike; what is printed are the medians of the
rounds, and of the ratios of each round. The group is one node whose log is fsynced. ``set`` is measured with one
client, and with 16 processes that are attached to the node. Redis (Debian's, on loopback, with its own defaults)
writes nothing to the disk before it answers. It is installed when it is missing and this is root's Debian; without
it, the others are measured all the same.

Then the site's own transactions, alone and while the cache is written to.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import shutil
import statistics
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from tests.process.cluster import ROOT
from tests.support import setups

from ..common.redis import REDIS, RedisMissing, redis

OURS, PLAIN = "GroupCache", "DatabaseCache, sqlite3"
VALUE = {"name": "x" * 100, "numbers": list(range(10))}
MANY = [f"many{number}" for number in range(100)]
AT_ONCE = 100
"""Reads between two looks at the clock. A tenth as many writes are made."""
TARGETS = {"get": 5.0}
"""How many times what Redis does."""
CLIENTS = 16

ALONE, BESIDE = "alone", "beside a busy cache"
SETS = 50
"""Writes of the busy cache in a second."""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.cache", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.4, help="of each measurement")
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    options.dir.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="bench-cache-", dir=options.dir))
    console = Console(width=max(118, Console().width))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, folder, ignore_errors=True)
        try:
            port = stack.enter_context(redis(folder))
        except RedisMissing as error:
            console.print(f"Redis is left out: {error}", highlight=False)
            port = None
        names = set_up(folder, port)
        from django_raftsqlite.core.node.registry import close_nodes

        stack.callback(close_nodes)
        rates = race(names, options.rounds, options.seconds)
        rates |= crowd(names, folder, port, options.rounds, options.seconds * 2)
        pages = site(options.rounds, options.seconds * 4)
    console.print(table(rates, names))
    console.print("The site's transactions a second (30 reads and a write):", highlight=False)
    for name, found in pages.items():
        share = statistics.median(one / alone for one, alone in zip(found, pages[ALONE], strict=True))
        console.print(f"  {statistics.median(found):5,.0f}  {share:.2f}  {name}", highlight=False)
    for operation, target in TARGETS.items() if REDIS in names else ():
        found = ratio(rates, operation, REDIS)
        met = "met   " if found >= target else "MISSED"
        console.print(f"{met} {operation}: at least {target:g} times Redis': {found:.2f}", highlight=False)
    return 0


def set_up(folder: Path, port: int | None) -> list[str]:
    """Django with a cache for each; their names."""
    import django
    from django.conf import settings
    from django.core.management import call_command

    backends = "django.core.cache.backends"
    caches = {
        OURS: {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": "cache"},
        PLAIN: {
            "BACKEND": f"{backends}.db.DatabaseCache",
            "LOCATION": "cache_table",
            "OPTIONS": {"MAX_ENTRIES": 100_000},
        },
    }
    if port is not None:
        caches[REDIS] = {"BACKEND": f"{backends}.redis.RedisCache", "LOCATION": f"redis://127.0.0.1:{port}"}
    plain = {
        "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL",
        "transaction_mode": "IMMEDIATE",  # or it drops writes when several clients meet
        "timeout": 60,
    }
    settings.configure(
        SECRET_KEY="only for this",
        CACHES={"default": caches[OURS], **caches},
        DATABASES={
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": folder / "plain.sqlite3", "OPTIONS": plain},
            "cache": {"ENGINE": "django_raftsqlite", "NAME": folder / "cache.sqlite3", "OPTIONS": {**setups.SQLITE}},
            "site": {"ENGINE": "django_raftsqlite", "NAME": folder / "site.sqlite3", "OPTIONS": {**setups.SQLITE}},
        },
    )
    django.setup()
    call_command("createcachetable", verbosity=0)
    return list(caches)


def operations(name: str) -> dict[str, Callable[[], int]]:
    """What is measured: each call returns how much it did."""
    from django.core.cache import caches

    cache: Any = caches[name]
    cache.set_many(dict.fromkeys(MANY, VALUE), timeout=None)
    cache.set("one", VALUE, timeout=None)
    cache.set("count", 1, timeout=None)

    def get() -> int:
        for _ in range(AT_ONCE):
            assert cache.get("one") is not None
        return AT_ONCE

    def get_many() -> int:
        assert len(cache.get_many(MANY)) == len(MANY)
        return 1

    def incr() -> int:
        cache.incr("count")
        return 1

    return {
        "get": get,
        "set": lambda: write_some(name),
        "get_many(100)": get_many,
        "incr": incr,
    }


def write_some(name: str) -> int:
    """Set some keys, and return their number."""
    from django.core.cache import caches

    for number in range(AT_ONCE // 10):
        caches[name].set(f"key{os.getpid()}:{number}", VALUE)
    return AT_ONCE // 10


def write_for(name: str, seconds: float) -> float:
    """In one of the clients' processes: begin together with the others, and return the writes a second."""
    write_some(name)
    _together[0].wait(120)
    done, began = 0, time.perf_counter()
    while (took := time.perf_counter() - began) < seconds:
        done += write_some(name)
    return done / took


_together: list[Any] = []


def begin_client(folder: Path, port: int | None, barrier: Any) -> None:
    set_up(folder, port)
    _together.append(barrier)


def crowd(names: list[str], folder: Path, port: int | None, rounds: int, seconds: float) -> Rates:
    """Return the writes a second of CLIENTS processes together."""
    rates: Rates = {}
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(CLIENTS, context, begin_client, (folder, port, context.Barrier(CLIENTS))) as pool:
        for _ in range(rounds):
            for name in names:
                clients = [pool.submit(write_for, name, seconds) for _ in range(CLIENTS)]
                rates.setdefault((f"set, {CLIENTS} clients", name), []).append(sum(each.result() for each in clients))
    return rates


Rates = dict[tuple[str, str], list[float]]
"""Of each operation and cache: how many a second, in each round."""


def race(names: list[str], rounds: int, seconds: float) -> Rates:
    rates: Rates = {}
    work = {name: operations(name) for name in names}
    for turn in range(rounds):
        for operation in work[OURS]:
            for place in range(len(names)):
                name = names[(place + turn) % len(names)]
                done, began = 0, time.perf_counter()
                while (took := time.perf_counter() - began) < seconds:
                    done += work[name][operation]()
                rates.setdefault((operation, name), []).append(done / took)
    return rates


def site(rounds: int, seconds: float) -> dict[str, list[float]]:
    """The site's transactions a second, in each round."""
    from django.core.cache import caches
    from django.db import connections, transaction

    cursor = connections["site"].cursor()
    cursor.execute("CREATE TABLE page(id INTEGER PRIMARY KEY, visits)")
    cursor.execute("INSERT INTO page VALUES (1, 0)")

    def visit() -> None:
        with transaction.atomic(using="site"):
            for _ in range(30):
                cursor.execute("SELECT visits FROM page")
                cursor.fetchall()
                time.sleep(0.0005)  # what a page does besides
            cursor.execute("UPDATE page SET visits = visits + 1")

    def write(cache: str, stop: threading.Event) -> None:
        number = 0
        while not stop.wait(1 / SETS):
            number += 1
            caches[cache].set(f"key{number % 1000}", VALUE)

    found: dict[str, list[float]] = {}
    for _ in range(rounds):
        for name, cache in ((ALONE, None), (BESIDE, OURS)):
            stop = threading.Event()
            writer = threading.Thread(target=write, args=(cache, stop))
            if cache is not None:
                writer.start()
            done, began = 0, time.perf_counter()
            while (took := time.perf_counter() - began) < seconds:
                visit()
                done += 1
            found.setdefault(name, []).append(done / took)
            stop.set()
            if cache is not None:
                writer.join()
    return found


def ratio(rates: Rates, operation: str, rival: str) -> float:
    """How many times what the rival does."""
    return statistics.median(
        ours / theirs for ours, theirs in zip(rates[operation, OURS], rates[operation, rival], strict=True)
    )


def table(rates: Rates, names: list[str]) -> Table:
    found = Table(title="Caches: operations a second, of one client unless it says otherwise", title_justify="left")
    found.add_column("")
    for name in names:
        found.add_column(name, justify="right")
    rivals = [name for name in names if name != OURS]
    for name in rivals:
        found.add_column(f"times {name}", justify="right")
    for operation in dict.fromkeys(operation for operation, _ in rates):
        figures = [f"{statistics.median(rates[operation, name]):,.0f}" for name in names]
        found.add_row(operation, *figures, *(f"{ratio(rates, operation, name):.2f}" for name in rivals))
    return found
