"""The tables and rows on which raw SQL is compared with PostgreSQL."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.apps import apps
from django.db import models, transaction

from .databases import Databases, as_default, rolled_back, running_databases
from .declared import model_of
from .migrating import sql

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
MIDNIGHT = datetime(2026, 1, 2, tzinfo=UTC)
KEY = UUID("abcdef00-0000-4000-8000-000000000001")
Deal = model_of(
    {
        "code": models.CharField(max_length=12),
        "note": models.TextField(null=True),
        "price": models.DecimalField(max_digits=8, decimal_places=2),
        "n": models.IntegerField(null=True),
        "sold": models.DateTimeField(),
        "day": models.DateField(),
        "clock": models.TimeField(),
        "span": models.DurationField(),
        "token": models.UUIDField(),
        "paid": models.BooleanField(),
        "facts": models.JSONField(),
    },
    db_table="deal",
)
ROWS = [
    ("Secret", "a_b", "10.00", 4, NOON),
    ("secret", None, "0.10", None, MIDNIGHT),
    ("Émile", "a*b", "0.20", 3, MIDNIGHT + timedelta(microseconds=5)),
    ("zoe", "50%", "2.67", -7, NOON - timedelta(days=40)),
    ("adam", "A\\b", "-1.15", 4, NOON + timedelta(hours=1)),
]
Gauge = model_of(
    {
        "big": models.BigIntegerField(null=True),
        "weight": models.FloatField(null=True),
        "data": models.BinaryField(null=True),
        "facts": models.JSONField(null=True),
    },
    db_table="gauge",
)
GAUGES = [(2**53 + 1, 2.5, b"ab", {"a": 1.0}), (2**63 - 1, -0.5, b"", {"a": 1}), (-3, 0.0, None, [2]), (None,) * 4]
WITHOUT_MODEL = (
    "CREATE VIEW shown AS SELECT * FROM deal",
    "CREATE TABLE tally (id integer PRIMARY KEY, n integer, big bigint, weight double precision, code varchar(9))",
    "INSERT INTO tally VALUES (1, 3, 9007199254740993, 2.5, 'b'), (2, -7, 5, 0.25, 'Z'), (3, NULL, NULL, NULL, 'a')",
)


@contextmanager
def databases_with_deals() -> Iterator[Databases]:
    """Run both databases, with the rows of installed models and of a table without one."""
    with running_databases("en_US") as running:
        for model in (Deal, Gauge):
            apps.register_model("queries", model)
        try:
            for each in running:
                with as_default(each):
                    _fill(each)
            yield running
        finally:
            for model in (Deal, Gauge):
                del apps.all_models["queries"][model._meta.model_name]
            apps.clear_cache()


def _fill(connection: Any) -> None:
    with connection.schema_editor() as editor:
        editor.create_model(Deal)
        editor.create_model(Gauge)
    Deal.objects.bulk_create(_deal(key, *row) for key, row in enumerate(ROWS, start=1))
    Gauge.objects.bulk_create(Gauge(key, *row) for key, row in enumerate(GAUGES, start=1))
    for statement in WITHOUT_MODEL:
        sql(statement)


def _deal(key: int, code: str, note: str | None, price: str, n: int | None, sold: datetime) -> Any:
    others = (
        sold.date(),
        sold.time(),
        timedelta(hours=key),
        UUID(int=KEY.int + key - 1),
        key % 2,
        {"a": key, "b": "x"},
    )
    return Deal(key, code, note, price, n, sold, *others)


def outcome(text: str, params: Any) -> Any:
    """Return a query's rows, or what the tables hold after a write. The write is undone."""
    with rolled_back():
        rows = sql(text, params)
        if text.startswith(("SELECT", "WITH")):
            return rows
        tallies = sql("SELECT id, n, big, weight, code FROM tally ORDER BY id")
        return [tallies, *(list(model.objects.order_by("id").values_list()) for model in (Deal, Gauge))]


def locked_for_others(database: Any) -> list[int]:
    """Return the ids of the rows that another connection cannot lock."""
    free: list[int] = []

    def look() -> None:
        other = database.copy()
        with as_default(other), transaction.atomic():
            free.extend(Deal.objects.select_for_update(skip_locked=True).values_list("id", flat=True))
        other.close()

    thread = threading.Thread(target=look)
    thread.start()
    thread.join()
    return sorted(set(range(1, len(ROWS) + 1)) - set(free))
