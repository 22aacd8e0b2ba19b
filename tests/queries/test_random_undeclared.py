"""Random migrations of a table with undeclared columns, indexes and constraints leave what PostgreSQL leaves."""

from __future__ import annotations

import os
import random
from collections import Counter
from contextlib import suppress
from itertools import count
from typing import Any

import django
import pytest
from django.db import DatabaseError, IntegrityError, connection, models
from django.db import migrations as ops
from django.db.migrations.state import ProjectState
from django.db.migrations.writer import OperationWriter
from django.db.models import F, Q
from django.db.models.functions import Abs

from django_raftsqlite.backend.migrating import in_place
from tests.support.seeds import SOAK, choose_seed

from .databases import Databases, as_default
from .migrating import applied, columns_now, in_state, sql

HISTORIES = int(os.environ.get("RAFTSQLITE_HISTORIES", "150" if SOAK else "6"))
STEPS = 16
INDEXES = {
    "postgresql": "SELECT indexname FROM pg_indexes WHERE tablename = 'queries_row' AND indexname ~ '^index[0-9]+$'",
    "sqlite": "SELECT name FROM pragma_index_list('queries_row') WHERE name GLOB 'index*'",
}


class Generator:
    """Makes operations on the model Row. All columns hold small numbers, so that any rule fits any column."""

    def __init__(self, rng: random.Random) -> None:
        self.rng, self._numbers = rng, count()
        self.generated: set[str] = set()
        self.sources: set[str] = set()

    def name(self, kind: str) -> str:
        return f"{kind}{next(self._numbers)}"

    def field(self, *, is_relation: bool) -> Any:
        rng = self.rng
        options = {"null": rng.random() < 0.8, "db_index": rng.random() < 0.4, "unique": rng.random() < 0.2}
        if is_relation:
            return models.ForeignKey("queries.Owner", models.CASCADE, related_name="+", **options)
        if not options["unique"] and rng.random() < 0.6:
            options[rng.choice(["default", "db_default"])] = rng.randrange(4)
        return rng.choice([models.IntegerField, models.BigIntegerField, models.PositiveIntegerField])(**options)

    def changed(self, field: Any) -> Any:
        *_, options = field.deconstruct()
        if not field.has_db_default():
            options.pop("default", None)
        option = self.rng.choice(["null", "db_index", "unique", "help_text"])
        return type(field)(**options | {option: "why" if option == "help_text" else not getattr(field, option)})

    def rule(self, fields: list[str]) -> Any:
        # None has one column only, because Django drops such an index on PostgreSQL when a field loses db_index.
        a, b = self.rng.sample([*fields, "id"], 2)
        rule = self.rng.choice(
            [
                models.Index(fields=[f"-{a}", b], name=self.name("index")),
                models.Index(fields=[a, b], condition=Q(**{f"{b}__gt": 1}), name=self.name("index")),
                models.Index(Abs(a) + 1, name=self.name("index")),
                models.UniqueConstraint(fields=[a, b], name=self.name("rule")),
                models.UniqueConstraint(fields=[a, b], condition=Q(**{f"{b}__gt": 4}), name=self.name("rule")),
                models.CheckConstraint(condition=Q(**{f"{a}__lt": F(b) + 6}), name=self.name("rule")),
            ]
        )
        return (ops.AddIndex if isinstance(rule, models.Index) else ops.AddConstraint)("Row", rule)

    def raw(self, columns: list[str], *, has_owner: bool) -> Any:
        (a, b), new = self.rng.sample(columns, 2), self.name("column")
        add = f"ALTER TABLE queries_row ADD COLUMN {new}"
        statement = self.rng.choice(
            [
                f"{add} integer DEFAULT 2 NOT NULL -- a comment, with a comma\n",
                f"{add} integer CHECK ({new} <> {a}) DEFAULT 77",
                f"{add} integer" + " REFERENCES queries_owner (id) ON DELETE SET NULL" * has_owner,
                f"CREATE INDEX {self.name('index')} ON queries_row ({a}, {b})",
                f"CREATE UNIQUE INDEX {self.name('index')} ON queries_row (({a} + 1)) WHERE {b} > 4",
                f"ALTER TABLE queries_row ADD CONSTRAINT {self.name('rule')} CHECK ({a} + {b} <> 13)",
            ]
        )
        return ops.RunSQL([statement])

    def computed(self, source: str) -> Any:
        """Return the operation that leaves a generated column, which only a rebuild can add, undeclared."""
        name = self.name("generated")
        self.generated.add(name)
        self.sources.add(source)
        field = models.GeneratedField(
            expression=F(source) * 2, output_field=models.BigIntegerField(), db_persist=True
        )
        return [ops.AddField("Row", name, field), in_state(ops.RemoveField("Row", name))]

    def operations(self, state: ProjectState, columns: list[str]) -> list[Any]:
        rng, model = self.rng, state.models["queries", "row"]
        fields, has_owner = [name for name in model.fields if name != "id"], ("queries", "owner") in state.models
        declared = {field.column for field in state.apps.get_model("queries", "Row")._meta.fields}
        others = [name for name in columns if name not in declared]
        numbers = [name for name in fields if not model.fields[name].is_relation]
        removable = [name for name in fields if django.VERSION < (6,) or name not in self.sources]  # no CASCADE since
        renamable = [name for name in fields if name not in self.sources]
        hidden = in_state if rng.random() < 0.5 else lambda operation: operation
        is_relation = has_owner and rng.random() < 0.3
        tail = rng.choice(["", "", " CASCADE"])
        choices = [
            (
                [0],
                3,
                lambda _: ops.AddField(
                    "Row", self.name("f"), self.field(is_relation=is_relation), preserve_default=False
                ),
            ),
            (fields, 4, lambda name: ops.AlterField("Row", name, self.changed(model.fields[name]))),
            (renamable, 1, lambda name: ops.RenameField("Row", name, self.name("f"))),
            (removable, 2, lambda name: ops.RemoveField("Row", name)),
            (fields, 3, lambda name: in_state(ops.RemoveField("Row", name))),
            (numbers, 4, lambda _: self.rule(numbers)),
            (numbers, 0.7, self.computed),
            (model.options["indexes"], 1, lambda each: hidden(ops.RemoveIndex("Row", each.name))),
            (model.options["constraints"], 1, lambda each: in_state(ops.RemoveConstraint("Row", each.name))),
            (columns[1:], 4, lambda _: self.raw(columns, has_owner=has_owner)),
            (others, 2, lambda name: ops.RunSQL(f"ALTER TABLE queries_row DROP COLUMN {name}{tail}")),
            (has_owner and numbers == fields and [0], 0.5, lambda _: ops.DeleteModel("Owner")),
        ]
        possible = [choice for choice in choices if choice[0]]
        ((subjects, _, make),) = rng.choices(possible, [weight for _, weight, _ in possible])
        made = make(rng.choice(subjects))
        return made if isinstance(made, list) else [made]

    def rows(self, columns: list[str], ids: range) -> list[dict[str, Any]]:
        """Return rows, of which some break a rule. A missing value leaves the column to its default."""
        rng, written = self.rng, [name for name in columns if name not in {"id", *self.generated}]
        values = [None, -1, *range(9), *range(9)]
        return [{"id": key} | {name: rng.choice(values) for name in written if rng.random() < 0.8} for key in ids]


def insert(rows: list[dict[str, Any]]) -> None:
    for row in rows:
        with suppress(IntegrityError):
            sql(
                f"INSERT INTO queries_row ({', '.join(row)}) VALUES ({', '.join(['%s'] * len(row))})", [*row.values()]
            )


def observed(probes: list[dict[str, Any]]) -> dict[str, Any]:
    """Return the columns, the indexes, and the rows together with those probes that the table accepts."""
    columns = columns_now()
    insert(probes)
    rows = sql(f"SELECT {', '.join(columns)} FROM queries_row ORDER BY id")
    sql("DELETE FROM queries_row WHERE id >= 100")
    return {"columns": columns, "indexes": sorted(sql(INDEXES[connection.vendor])), "rows": rows}


def on_both(databases: Databases, function: Any, *arguments: Any) -> list[Any]:
    results = []
    for each in databases:
        with as_default(each):
            results.append(function(*arguments))
    return results


def attempt(state: ProjectState, operations: list[Any]) -> ProjectState | DatabaseError:
    try:
        return applied(state, *operations)
    except DatabaseError as error:
        return error


def told(operations: list[Any]) -> str:
    return "\n".join(" ".join(OperationWriter(each).serialize()[0].split()) for each in operations)


def compare_a_history(databases: Databases, make: Generator, seen: Counter[str]) -> None:
    key = ("id", models.AutoField(primary_key=True))
    fields = [(make.name("f"), make.field(is_relation=not place)) for place in range(4)]
    history = [ops.CreateModel("Owner", [key]), ops.CreateModel("Row", [key, *fields])]
    on_both(databases, sql, "DROP TABLE IF EXISTS queries_row")
    on_both(databases, sql, "DROP TABLE IF EXISTS queries_owner")
    state, _ = on_both(databases, attempt, ProjectState(), history)
    on_both(databases, sql, "INSERT INTO queries_owner VALUES (1), (2), (3), (4), (5), (6), (7)")
    columns, _ = on_both(databases, columns_now)
    on_both(databases, insert, make.rows(columns, range(1, 7)))
    for _ in range(STEPS):
        operations = make.operations(state, columns)
        theirs, ours = on_both(databases, attempt, state, operations)
        assert isinstance(ours, ProjectState) == isinstance(theirs, ProjectState), (
            f"{theirs!r}, {ours!r}:\n{told(history + operations)}"
        )
        if isinstance(ours, ProjectState):
            state, history = ours, history + operations
        columns, _ = on_both(databases, columns_now)
        expected, found = on_both(databases, observed, make.rows(columns, range(100, 108)))
        assert found == expected, f"{ours!r}:\n{told(history)}"
        seen["rows"] += len(found["rows"])
        seen["undeclared columns"] += len(columns) - len(state.models["queries", "row"].fields)


def test_random_migrations_leave_the_same_columns_rows_indexes_and_refusals(
    databases: Databases, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng, seen = random.Random(choose_seed()), Counter[str]()
    for _ in range(HISTORIES):
        monkeypatch.setattr(in_place, "FILLED_ROWS", rng.choice([0, 1000]))  # a large table changes in place
        compare_a_history(databases, Generator(rng), seen)
    assert min(seen["rows"], seen["undeclared columns"]) > HISTORIES
