"""What runs in a node's process."""

from __future__ import annotations

import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from statistics import mean

import psutil
from django.core.management import call_command
from django.db import connection, models, transaction

from django_raftsqlite.backend.migrating.watches import MOST_KEPT
from django_raftsqlite.changes import Watch

ROUND_SECONDS = 0.4


class Article(models.Model):
    name = models.CharField(max_length=80, default="A name", db_index=True)
    stock = models.IntegerField(default=0)

    class Meta:
        abstract = True
        app_label = "store"


class Plain(Article):
    pass


class Watched(Article):
    pass


def update(model: type[Article], rows: int = 1) -> None:
    model.objects.filter(pk__lte=rows).update(stock=models.F("stock") + 1)


WRITES = {
    "create()": lambda model: model.objects.create(),
    "update() of one row": update,
    "a transaction of both": transaction.atomic(lambda model: (update(model), model.objects.create())),
    "bulk_create() of 100 rows": lambda model: model.objects.bulk_create(model() for _ in range(100)),
    "update() of 1,000 rows": lambda model: update(model, 1000),
}


def prepare() -> None:
    """Create the tables, and fill that of the changes, so that each new change pushes an old one out."""
    call_command("migrate", run_syncdb=True, verbosity=0)
    with connection.schema_editor() as editor:
        Watch("Watched").database_forwards("store", editor, None, Watched._meta)
    for model in (Plain, Watched):
        model.objects.bulk_create(model() for _ in range(10_000))
    for _ in range(MOST_KEPT // 10_000):
        update(Watched, 10_000)


def compare(write: str, number: int) -> list[float]:
    """Return the mean seconds of a write to the plain table and to the watched one, which take turns in tens."""
    taken: dict[type[Article], list[float]] = {Plain: [], Watched: []}
    end = time.monotonic() + ROUND_SECONDS
    while time.monotonic() < end:
        for model in (Plain, Watched) if number % 2 else (Watched, Plain):
            began = time.monotonic()
            for _ in range(10):
                WRITES[write](model)
            taken[model].append((time.monotonic() - began) / 10)
    return [*map(mean, taken.values())]


def fill(mebibytes: int) -> None:
    """Make a SQLite file, which the node takes over."""
    with closing(sqlite3.connect("db.sqlite3")) as file:
        rows = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {mebibytes * 16})"
        file.execute(f"CREATE TABLE t AS {rows} SELECT randomblob(65536) AS b FROM n")
    connection.cursor().execute("INSERT INTO t VALUES (1)")


def measure(line: str) -> tuple[float, float, float]:
    """Run a command. Return its seconds, the peak of memory in MiB, and this thread's longest stall in ms."""
    process, began, peak, stall = psutil.Process(), time.monotonic(), 0, 0.0
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(call_command, "raft", *line.split(), verbosity=0)
        while not running.done():
            before = time.monotonic()
            time.sleep(0.01)
            peak, stall = max(peak, process.memory_info().rss), max(stall, time.monotonic() - before - 0.01)
        running.result()
    seconds = time.monotonic() - began
    Path("restored").unlink(missing_ok=True)
    return seconds, peak / 2**20, stall * 1000
