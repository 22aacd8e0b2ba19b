"""What is measured, inside the process that does it."""

from __future__ import annotations

import cProfile
import gc
import random
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any
from unittest import mock

import psutil  # type: ignore[import-untyped]
from django.core.management import call_command
from django.db import connection, transaction
from ledger.models import Account, Event
from ledger.services import transfer

from django_raftsqlite import batches, reads
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.keys import Namespace
from django_raftsqlite.locks import lock

ACCOUNTS = 64
EVENTS = 2000
PAGE = 20
BALANCE = 10**9

Operation = Callable[[], object]


def prepare(fill: bool = True) -> None:
    """Tables, and rows to read and change."""
    call_command("migrate", "ledger", verbosity=0, interactive=False)
    if fill:
        with transaction.atomic():
            Account.objects.bulk_create(Account(name=f"account {n}", balance=BALANCE) for n in range(ACCOUNTS))
            Event.objects.bulk_create(Event(text=f"event {n}") for n in range(EVENTS))


def open_node() -> None:
    """Connect, and so host the node if nobody does."""
    Account.objects.count() if "ledger_account" in connection.introspection.table_names() else None


def operation(name: str, client: int) -> Operation:
    """One client's operation; each client has rows of its own, and chance of its own for which it reads."""
    rng = random.Random(client)
    pks = list(Account.objects.values_list("pk", flat=True))
    first = Event.objects.values_list("pk", flat=True).first() or 0
    mine = Account.objects.get(pk=pks[client % len(pks)])

    def create() -> None:
        Event.objects.create(text="measured")

    def update() -> None:
        mine.balance -= 1
        mine.save(update_fields=["balance"])

    def move() -> None:
        source, target = rng.sample(pks, 2)
        transfer(source, target, 1)

    def get() -> None:
        Account.objects.get(pk=rng.choice(pks))

    def page() -> None:
        rows = Event.objects.filter(pk__gte=first + rng.randrange(EVENTS - PAGE)).order_by("pk")[:PAGE]
        assert len(list(rows)) == PAGE

    def batch() -> None:
        batches.execute([("UPDATE ledger_account SET balance = balance - 1 WHERE id = %s", [mine.pk])] * 2)

    def locked() -> None:
        with lock("measured") as held, held.atomic():
            create()

    def get_newest() -> None:
        with reads("leader"):
            get()

    operations: dict[str, Operation] = {
        "create": create,
        "update": update,
        "transfer": move,
        "get": get,
        "page": page,
        "batch": batch,
        "key": lambda: Namespace("measured").set("key", 1),
        "locked": locked,
        "newest": get_newest,
    }
    return operations[name.removeprefix("busy-")]


def once(name: str) -> float:
    """Run an operation once, and return the seconds that it took."""
    run = operation(name, 0)
    began = time.monotonic()
    run()
    return time.monotonic() - began


def measure(name: str, clients: list[int], start: float, seconds: float) -> list[list[int]]:
    """Microseconds of each operation, by client, within ``seconds`` from ``start`` (monotonic: one for all)."""
    results: list[list[int]] = []

    def work(client: int) -> None:
        times: list[int] = []
        try:
            run = operation(name, client)
            time.sleep(max(start - time.monotonic(), 0))
            end = start + seconds
            before = time.monotonic()
            while before < end:
                run()
                after = time.monotonic()
                times.append(int((after - before) * 1e6))
                before = after
            results.append(times)
        finally:
            connection.close()

    threads = [threading.Thread(target=work, args=(client,)) for client in clients]
    gc.collect()
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    if len(results) != len(clients):
        raise RuntimeError(f"{len(clients) - len(results)} clients failed; see the process's log")
    return results


def write(count: int, clients: int) -> float:
    """``count`` autocommit rows by ``clients`` threads; the seconds it took."""
    began = time.monotonic()

    def work() -> None:
        try:
            for _ in range(count // clients):
                Event.objects.create(text="a row of the memory test")
        finally:
            connection.close()

    threads = [threading.Thread(target=work) for _ in range(clients)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return time.monotonic() - began


def trickle(rate: float, start: float, seconds: float) -> float:
    """Try to create ``rate`` rows a second from ``start`` on the monotonic clock. Returns the rate reached."""
    connection.ensure_connection()
    written = 0
    while (due := max(start + written / rate, now := time.monotonic())) < start + seconds:
        time.sleep(due - now)
        Event.objects.create(text="written while others read")
        written += 1
    return written / seconds


def ballast(mebibytes: int) -> None:
    """That much in a table."""
    with connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS ballast (id INTEGER PRIMARY KEY, data BLOB)")
        for _ in range(mebibytes):
            cursor.execute("INSERT INTO ballast (data) VALUES (randomblob(1048576))")


def memory() -> dict[str, int]:
    """Bytes of this process: resident, those nobody shares, and those in no file, which the kernel cannot drop."""
    gc.collect()
    info = psutil.Process().memory_full_info()
    return {"rss": info.rss, "uss": info.uss, "anonymous": info.rss - getattr(info, "shared", 0)}


def compare(turns: int, count: int) -> dict[str, list[float]]:
    """Microseconds of this process's time for each transfer, with and without the comparison of what it changed.

    Those without are transfers of which the author does not tell what it saw. In short turns, whose order changes,
    since the machine is never the same for long.
    """
    run = operation("transfer", 0)
    found: dict[str, list[float]] = {"with": [], "without": []}
    for turn in range(turns):
        for how in sorted(found, reverse=turn % 2 == 1):
            with nullcontext() if how == "with" else mock.patch.object(SpeculativeConnection, "record"):
                run()
                began = time.process_time()
                for _ in range(count):
                    run()
                found[how].append((time.process_time() - began) / count * 1e6)
    return found


def profile(path: str, name: str, seconds: float) -> None:
    """Profile one client's operations in this thread to ``path``."""
    run = operation(name, 0)
    profiler = cProfile.Profile()
    end = time.monotonic() + seconds
    profiler.enable()
    while time.monotonic() < end:
        run()
    profiler.disable()
    profiler.dump_stats(path)


def finish() -> None:
    """The process ends."""


VERBS: dict[str, Callable[..., Any]] = {
    verb.__name__: verb for verb in (prepare, once, measure, trickle, ballast, write, memory, compare, profile)
} | {"open": open_node, "migrate": prepare}
