"""Compares the work of random queries with and without the shortcuts, on the shop of ``skewed.py``."""

from __future__ import annotations

import re
import weakref
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import wraps
from typing import Any
from unittest.mock import patch

import apsw
from django.db import transaction

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.backend.postgresql.inverted import catalog, maintenance, pending_list
from django_raftsqlite.backend.postgresql.shortcuts import switched_off
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry

from . import skewed
from .cases import EQUAL, FAILURE, Case, Outcome, Runner
from .databases import Answer, Databases, as_default

SEEDS_PER_SHOP = 200
FACTOR, SPARE_STEPS = 3, 25_000
MOST_JOINED_ROWS, TOO_LARGE = 500_000, "not run, since its joins may have too many rows"
STEPS_PER_CALL, STEPS_PER_VECTOR = 50, 1000
"""The fewest of SQLite's steps that take as long as a call of Python, and as one that makes a search vector."""


@dataclass
class Work:
    """SQLite's steps and its calls of Python, on all connections, so that trials of a query count too."""

    steps: int = 0
    calls: int = 0
    vectors: int = 0

    @property
    def cost(self) -> int:
        """The steps and the calls together, in steps."""
        return self.steps + STEPS_PER_CALL * self.calls

    def is_bounded_by(self, plain: Work) -> bool:
        """Return whether the cost is within the manual's rule."""
        spared = STEPS_PER_VECTOR * max(plain.vectors - self.vectors, 0)
        return self.cost <= FACTOR * (plain.cost + spared) + SPARE_STEPS


class Meter:
    """Measures work. It sees the calls of those connections that are opened within :meth:`counting_calls`."""

    def __init__(self) -> None:
        self._work, self._traced = Work(), weakref.WeakSet[Any]()

    @contextmanager
    def counting_calls(self) -> Iterator[None]:
        scalar, window = FunctionRegistry.create_function, FunctionRegistry.create_window_function

        def create_function(registry: Any, name: str, count: int, function: Any, **options: Any) -> None:
            scalar(registry, name, count, function and self._counted(function, "tsvector" in name), **options)

        def create_window_function(registry: Any, name: str, count: int, maker: Any) -> None:
            def make() -> Any:
                self._work.calls += 1
                return _Steps(aggregate := maker(), self._counted(aggregate.step))

            window(registry, name, count, make)

        with patch.multiple(
            FunctionRegistry, create_function=create_function, create_window_function=create_window_function
        ):
            yield

    def _counted(self, function: Any, makes_vector: bool = False) -> Any:
        @wraps(function)
        def counted(*arguments: Any) -> Any:
            self._work.calls += 1
            self._work.vectors += makes_vector
            return function(*arguments)

        return counted

    def measure(self, function: Callable[[], Any]) -> tuple[Any, Work]:
        """Return a function's result and its work."""
        for connection in set(apsw.connections()) - set(self._traced):
            with suppress(apsw.ConnectionClosedError, apsw.ThreadingViolationError):
                connection.trace_v2(apsw.SQLITE_TRACE_PROFILE, self._note, id=Meter)
                self._traced.add(connection)
        self._work = Work()
        return function(), replace(self._work)

    def _note(self, event: dict[str, Any]) -> None:
        if not event["sql"].startswith("INSERT"):  # no case inserts, but a transaction that idled repeats its writes
            self._work.steps += event["stmt_status"]["SQLITE_STMTSTATUS_VM_STEP"]


@dataclass
class _Steps:
    """An aggregate with another ``step``."""

    aggregate: Any
    step: Any

    def __getattr__(self, name: str) -> Any:
        return getattr(self.aggregate, name)


class CostRunner(Runner):
    """Runs the queries of the shop. A case fails if an answer differs, or if the shortcuts cost too much."""

    def __init__(self, databases: Databases, meter: Meter) -> None:
        super().__init__(databases, ["skewed", "orderings"])
        self.meter, self.tables = meter, []
        self.works = Work(), Work()
        """The work of the last case, with and without the shortcuts."""
        self._shop: int | None = None
        self._purchases = Counter[int]()
        with databases.postgresql.cursor() as cursor:
            cursor.execute("CREATE EXTENSION IF NOT EXISTS pg_trgm")

    def run_seed(self, seed: int) -> Outcome:
        return self.run(Case(seed, self.grammar.case(seed, "shop.query")))

    def run(self, case: Case) -> Outcome:
        self.load(case.seed // SEEDS_PER_SHOP)
        joins = len(re.findall(r"purchases__|'purchases'", case.tree.code))
        if sum(count**joins for count in self._purchases.values()) > MOST_JOINED_ROWS:
            return Outcome(case, TOO_LARGE, Answer(""), Answer(""))
        expected = self._answer(self.databases.postgresql, case, case.tree.code, False)
        (seen, quick), (plain, work) = self._measured(case, nullcontext()), self._measured(case, switched_off())
        self.works = quick, work
        is_right = expected == seen == plain and expected.error is None and quick.is_bounded_by(work)
        return Outcome(case, EQUAL if is_right else FAILURE, expected, seen if seen != expected else plain)

    def _measured(self, case: Case, way: Any) -> tuple[Answer, Work]:
        with way:
            return self.meter.measure(lambda: self._answer(self.databases.here, case, case.tree.code, False))

    def describe(self, outcome: Outcome) -> str:
        self.run(outcome.case)
        statistics = skewed.STATISTICS[outcome.case.seed // SEEDS_PER_SHOP % 3]
        work = f"with {statistics} statistics, {self.works[0]} instead of {self.works[1]}"
        return f"{super().describe(outcome)}\n  work:       {work}"

    def load(self, shop: int) -> None:
        """Fill both databases with a shop's rows, build the inverted indexes, and take the shop's statistics."""
        if shop == self._shop:
            return
        statistics = skewed.STATISTICS[shop % 3]
        for connection in self.databases:
            with as_default(connection), patch.object(maintenance, "wake"):
                with connection.schema_editor() as editor:
                    for model in skewed.MODELS if self._shop is not None else ():
                        editor.delete_model(model)
                with connection.schema_editor() as editor:
                    for model in skewed.MODELS:
                        editor.create_model(model)
                is_ours = connection is self.databases.here
                if is_ours and statistics == "old":
                    _fill(connection, f"before {shop}", analyze=True)
                _fill(connection, str(shop), analyze=statistics == "fresh" or not is_ours)
                if is_ours:
                    _build_indexes(connection)
        with as_default(self.databases.postgresql):
            self._purchases = Counter(skewed.Purchase.objects.values_list("buyer", flat=True))
        self._shop = shop


def _fill(connection: Any, seed: str, *, analyze: bool) -> None:
    for model, rows in zip(skewed.MODELS, skewed.rows(seed), strict=True):
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(f"DELETE FROM {model._meta.db_table}")
            model.objects.bulk_create(rows)
        if analyze:
            connection.cursor().execute(f"ANALYZE {model._meta.db_table}")


def _build_indexes(connection: Any) -> None:
    node = Gateway.behind(connection)
    filer = pending_list.Filer(node, node.config.timeout)
    unbuilt = catalog.stored(look_up := connection.schema_editor().look_up)
    while unbuilt:
        for index in unbuilt:
            filer.step(index.definition)
        unbuilt = [each for each in catalog.stored(look_up) if not each.serving]
