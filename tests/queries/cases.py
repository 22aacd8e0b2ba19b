"""Runs generated cases on both databases, judges the answers, and shrinks failures."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from django.contrib.contenttypes.models import ContentType
from django.db import transaction

from django_raftsqlite.backend.postgresql.shortcuts import switched_off

from . import features  # noqa: F401 - adds the templates and tables
from .databases import Answer, Databases, answer_of, as_default, rolled_back
from .differences import DEPEND_ON_PLAN, Difference, is_listed_refusal, listed_kind
from .features.base import ITEM_TYPE, SHELF_TYPE
from .grammar import BASE, NAMES, Grammar, Tree
from .tables import SEEDS_PER_DATASET, TABLES, Table

EQUAL, EQUAL_ERROR, REFUSED, FAILURE = "equal", "equal error", "refused", "FAILURE"


@dataclass(frozen=True)
class Case:
    """ORM code, and the rows on which it runs."""

    seed: int
    tree: Tree
    hidden: frozenset[tuple[Any, str]] = frozenset()
    """The rows that shrinking has removed, each as its model and the code of its id."""

    @property
    def dataset(self) -> int:
        return self.seed // SEEDS_PER_DATASET


@dataclass(frozen=True)
class Outcome:
    case: Case
    kind: str
    """One of this module's four constants, or the name of a listed difference."""
    expected: Answer
    seen: Answer


def create_tables(connection: Any, tables: list[Table]) -> None:
    """Create the tables in the default database."""
    with connection.schema_editor() as editor:
        if connection.vendor == "postgresql":
            for name in {"pgcrypto", *(name for table in tables for name in table.extensions)}:
                editor.execute(f"CREATE EXTENSION IF NOT EXISTS {name}")
        for model in (ContentType, *(table.model for table in tables)):
            editor.create_model(model)
    for number, name in ((ITEM_TYPE, "item"), (SHELF_TYPE, "shelf")):
        ContentType.objects.create(id=number, app_label="queries", model=name)
    ContentType.objects.clear_cache()


def load_dataset(connection: Any, tables: list[Table], dataset: int) -> None:
    """Replace the rows of the tables in the default database."""
    with transaction.atomic(), connection.cursor() as cursor:
        for table in tables:
            cursor.execute(f"DELETE FROM {table.model._meta.db_table}")
        for table in tables:
            table.fill(dataset)


class Runner:
    """Runs the cases of some families, or of all."""

    reference = "PostgreSQL"

    def __init__(self, databases: Databases, families: Collection[str] = ()) -> None:
        self.databases = databases
        self.grammar = Grammar(families)
        self.tables = [table for table in TABLES if not families or table.family in {BASE, *families}]
        self._dataset: int | None = None
        for connection in databases:
            with as_default(connection):
                create_tables(connection, self.tables)

    def run_seed(self, seed: int) -> Outcome:
        return self.run(Case(seed, self.grammar.case(seed)))

    def run(self, case: Case) -> Outcome:
        """Run a case on PostgreSQL, and here with and without the shortcuts. Return the worse outcome."""
        writes = case.tree.symbol == "any.write"
        expected, seen = self._answers(case, case.tree.code, writes)
        outcome = self._judged(case, expected, seen)
        with switched_off():
            plain = self._answer(self.databases.here, case, case.tree.code, writes)
            if plain != seen and (other := self._judged(case, expected, plain)).kind == FAILURE:
                return other
        if plain != seen and plain.error is seen.error is None and outcome.kind not in {EQUAL, *DEPEND_ON_PLAN}:
            return replace(outcome, kind=FAILURE)
        return outcome

    def _judged(self, case: Case, expected: Answer, seen: Answer) -> Outcome:
        if expected == seen:
            kind = EQUAL if expected.error is None else EQUAL_ERROR
        elif is_listed_refusal(seen.error):
            kind = REFUSED
        else:
            version = self.databases.postgresql.pg_version // 10_000
            others = partial(self._answers, case), partial(self._on_postgresql, case)
            kind = listed_kind(Difference(case.tree, expected, seen, *others, version)) or FAILURE
        return Outcome(case, kind, expected, seen)

    def _on_postgresql(self, case: Case, change: AbstractContextManager[Any]) -> Answer:
        connection = self.databases.postgresql
        with as_default(connection), rolled_back(), change:
            return self._answer(connection, case, case.tree.code, case.tree.symbol == "any.write")

    def _answers(self, case: Case, code: str, writes: bool = False) -> tuple[Answer, Answer]:
        if self._dataset != case.dataset:
            for connection in self.databases:
                with as_default(connection):
                    load_dataset(connection, self.tables, case.dataset)
            self._dataset = case.dataset
        expected, seen = (self._answer(connection, case, code, writes) for connection in self.databases)
        return expected, seen

    def _answer(self, connection: Any, case: Case, code: str, writes: bool) -> Answer:
        compiled = compile(code, "<case>", "eval")

        def evaluate() -> Any:
            result = eval(compiled, NAMES)
            if not writes:
                return result
            return {
                "result": result,
                "rows": [each.model.objects.order_by("id").values() for each in self._named(code)],
            }

        with as_default(connection), rolled_back() if writes or case.hidden or ".update(" in code else nullcontext():
            for table in self.tables:
                if ids := [eval(key, NAMES) for model, key in case.hidden if model is table.model]:
                    table.model.objects.filter(id__in=ids)._raw_delete("default")
            return answer_of(evaluate)

    def _named(self, code: str) -> list[Table]:
        return [
            table for table in self.tables if f"{table.model.__name__}." in code or f"{table.model.__name__}(" in code
        ]

    def shrink(self, failure: Outcome) -> Outcome:
        """Return a failure with less code and fewer rows."""
        tried = set()
        while True:
            for case in self._simpler(failure.case):
                if (case.tree.code, case.hidden) not in tried:
                    tried.add((case.tree.code, case.hidden))
                    if (outcome := self.run(case)).kind == FAILURE:
                        failure = outcome
                        break
            else:
                return failure

    def _simpler(self, case: Case) -> Iterator[Case]:
        for tree in self.grammar.simpler(case.tree):
            yield replace(case, tree=tree)
        for table in self._named(case.tree.code):
            rows = {(table.model, row["id"]) for row in table.rows(case.dataset)} - case.hidden
            ordered = sorted(rows, key=lambda row: row[1])
            for hidden in [*(rows - {row} for row in ordered), *({row} for row in ordered)]:
                if hidden:
                    yield replace(case, hidden=case.hidden | hidden)

    def describe(self, outcome: Outcome) -> str:
        """Return a case as code, with the columns that it names, both answers and our SQL."""
        case, code = outcome.case, outcome.case.tree.code
        words = {"id", *re.split(r"\W+|__", code)}
        lines = []
        for table in self._named(code):
            for row in table.rows(case.dataset):
                if (table.model, row["id"]) not in case.hidden:
                    named = (
                        f"{name}={value}" for name, value in row.items() if {name, name.removesuffix("_id")} & words
                    )
                    lines.append(f"{table.model.__name__}({', '.join(named)})")
        statements = []

        def record(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
            statements.append(f"{sql} {list(params or ())}".replace('"queries_item".', "").replace('"', ""))
            return execute(sql, params, many, context)

        with as_default(self.databases.here), rolled_back(), self.databases.here.execute_wrapper(record):
            answer_of(lambda: eval(code, NAMES))
        expected, seen = _differing(outcome.expected, outcome.seen)
        sql = statements[0][:700] if statements else ""
        return "\n".join(
            [
                code,
                f"  rows:       {'; '.join(lines)}",
                f"  {self.reference + ':':11} {expected}",
                f"  here:       {seen}",
                f"  SQL:        {sql}",
            ]
        )


def _differing(expected: Answer, seen: Answer) -> tuple[str, str]:
    """Return the text of both answers, or of the first parts that differ if the answers are long."""
    if expected.error or seen.error:
        return repr(expected)[:300], repr(seen)[:300]
    left, right, path = expected.value, seen.value, ""
    while (
        len(repr(left)) > 200
        and type(left) is type(right)
        and isinstance(left, list | dict)
        and len(left) == len(right)
    ):
        keys = left if isinstance(left, dict) else range(len(left))
        key = next((key for key in keys if repr(left[key]) != repr(right[key])), None)
        if key is None:
            break
        left, right, path = left[key], right[key], f"{path}[{key!r}]"
    return f"{path} {left!r}".strip()[:300], f"{path} {right!r}".strip()[:300]
