"""After any history of writes, the maintenance of a GinIndex becomes idle within a bounded number of small writes.

`RAFTSQLITE_HISTORIES=500` runs more histories, and `RAFTSQLITE_SEED` says with which seed they begin.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from typing import Any

import pytest
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex
from django.db import connection, models, transaction

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.backend.postgresql.inverted import catalog, maintenance, pending_list
from django_raftsqlite.core.exceptions import TransactionConflict
from tests.support.seeds import SOAK, choose_seed

from .indexed import model_with, run
from .posts import build, created, node, post_model, tagged

__all__ = ["node"]

HISTORIES = int(os.environ.get("RAFTSQLITE_HISTORIES", "300" if SOAK else "12"))
LIMIT = 100
"""The number of rows or entries that one write may remove here."""
KEYS: list[Any] = [
    (lambda: models.IntegerField(primary_key=True), lambda n: n),
    (lambda: models.BigIntegerField(primary_key=True), lambda n: n - 2**63),
    (lambda: models.TextField(primary_key=True), lambda n: f"{['', '[', 'é', chr(34)][n % 4]}{n}"),
    (lambda: models.TextField(primary_key=True, db_collation="nocase"), lambda n: f"{'aBc'[n % 3]}{n}"),
]
"""Each kind of primary key, with the function that gives its values."""


class Churn:
    """Random writes of many rows to a new table. ``allowed`` is the number of writes left to the maintenance."""

    def __init__(self, seed: int, gateway: Gateway) -> None:
        self.random, self.node, self.numbers = random.Random(seed), gateway, count()
        field, self.key = self.random.choice(KEYS)
        fields = {"id": field(), "tags": ArrayField(models.TextField(), null=True)}
        self.model = model_with("Job", fields, GinIndex(fields=["tags"], name="by_tag"))
        self.allowed, self.is_disturbed = 0, False

    def size(self) -> int:
        return self.random.choice([1, 30, 99, 100, 101, 150, 400])

    def some(self) -> Any:
        chosen = self.model.objects.order_by(self.random.choice(["pk", "-pk"]))[: self.size()]
        return self.model.objects.filter(pk__in=chosen)

    def add(self) -> Any:
        tags = self.random.choice([None, [], ["old"], ["old", "other"]])
        keys = [self.key(next(self.numbers)) for _ in range(self.size())]
        self.model.objects.bulk_create(self.model(key, tags) for key in keys)
        return self.model.objects.filter(pk__in=keys)

    def write(self) -> None:
        swapped = "iif(id = lower(id) COLLATE BINARY, upper(id), lower(id))"
        other_key = f"iif(typeof(id) = 'text', {self.random.choice([swapped, 'id || 0 || char(120)'])}, id + 100003)"
        writes = [
            self.add,
            lambda: self.add().delete(),
            lambda: (self.model.objects.all().delete(), self.add()),
            lambda: self.some().delete(),
            lambda: self.some().update(tags=[self.random.choice(["old", "new"])]),
            lambda: run(f"UPDATE OR REPLACE indexed_job SET id = {other_key}"),
        ]
        transaction.atomic(self.random.choice(writes))()

    def before_write(self) -> None:
        self.allowed -= 1
        if self.is_disturbed:
            if self.allowed < 0:
                raise TransactionConflict("the process has ended")
            if self.random.random() < 0.3:
                self.write()
        assert self.allowed >= 0, "the upkeep does not end"

    def keep_up(self, allowed: int, *, is_disturbed: bool) -> None:
        self.allowed, self.is_disturbed = allowed, is_disturbed
        if not is_disturbed and self.random.random() < 0.5:
            build()
        with suppress(TransactionConflict):
            while maintenance.Maintenance(self.node)._work():
                pass
        for tag in ("old", "new"):
            tagged(self.model.objects, tag)

    def run(self) -> None:
        created(self.model)
        for _ in range(self.random.randint(1, 6)):
            self.write()
            if self.random.random() < 0.4:
                self.keep_up(self.random.randint(1, 8), is_disturbed=True)
        self.keep_up(10 + next(self.numbers) // 10, is_disturbed=False)
        (index,) = catalog.stored(run)
        assert index.serving and not index.building
        assert index.pending(run) < pending_list.FEW_PENDING and not pending_list.has_dead_entries(run)
        with connection.schema_editor() as editor:
            editor.delete_model(self.model)
        run(f"DELETE FROM {catalog.ENTRIES}")


@pytest.mark.timeout(1800)
def test_the_maintenance_ends_after_any_history(node: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    @contextmanager
    def watched(*arguments: Any) -> Iterator[Any]:
        churn.before_write()
        with write(*arguments) as driver:
            before = catalog.looking_up(driver)(pending)[0][0]
            yield driver
            assert before - catalog.looking_up(driver)(pending)[0][0] <= LIMIT, "a write is too large"

    write, pending = pending_list.Filer._transaction, f"SELECT count(*) FROM {catalog.PENDING}"
    monkeypatch.setattr(pending_list.Filer, "_transaction", watched)
    monkeypatch.setattr(pending_list, "BATCH_ROWS", LIMIT)
    monkeypatch.setattr(pending_list, "SWEPT_ENTRIES", LIMIT)
    monkeypatch.setattr(maintenance.Maintenance, "_rest", lambda *_: None)
    first = choose_seed()
    for seed in range(first, first + HISTORIES):
        print(f"the history of seed {seed}")
        churn = Churn(seed, node)
        churn.run()


def test_a_command_ends_while_rows_pass_through_the_table(node: Gateway, monkeypatch: Any) -> None:
    def pass_rows() -> None:
        assert next(rounds) < 10, "the command does not end"
        posts.bulk_create(posts.model(tags=["old"]) for _ in range(150))
        posts.all().delete()

    posts, rounds, write = created(post_model()), count(), pending_list.Filer._transaction
    pass_rows()
    monkeypatch.setattr(pending_list.Filer, "_transaction", lambda *arguments: pass_rows() or write(*arguments))
    build()
    assert catalog.stored(run)[0].serving


def test_clearing_reads_only_the_pending_rows_that_it_removes(node: Gateway) -> None:
    created(post_model())
    plan = str(node.rows(f"EXPLAIN QUERY PLAN {pending_list._CLEAR}", (1, 1)))
    assert "(id=? AND pk=?)" in plan and "TEMP B-TREE" not in plan
