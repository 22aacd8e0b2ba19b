"""Every constraint that a model declares holds, as on PostgreSQL."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from decimal import Decimal
from itertools import pairwise
from typing import Any

import pytest
from django.db import NotSupportedError, connection, connections, models, transaction
from django.db.models import CheckConstraint, Deferrable, F, Q, UniqueConstraint
from django.db.models.functions import Abs, Lower

from tests.process.cluster import wait_until

from .databases import Databases, as_default
from .declared import attempt, model_of


def row_model(*constraints: Any, **meta: Any) -> Any:
    fields = {
        "a": models.IntegerField(null=True),
        "b": models.IntegerField(null=True),
        "name": models.CharField(max_length=9, null=True),
        "blob": models.BinaryField(null=True),
        "price": models.DecimalField(max_digits=5, decimal_places=2, null=True),
    }
    return model_of(fields, constraints=constraints, **meta)


ROWS = [
    {"a": a, "b": b, "name": name, "blob": blob, "price": price}
    for a, b, name, blob, price in [
        (None, None, None, None, None),
        (None, None, None, None, None),
        (0, None, "", b"", Decimal(0)),
        (0, 0, "Özil", b"0", Decimal("1.00")),
        (1, None, "özil", b"", Decimal("1.004")),
        (1, None, "0", None, Decimal("1.005")),
        (-1, 1, None, b"a", None),
        (None, 1, "x", b"b", Decimal(2)),
        (None, 1, "y", b"c", Decimal(3)),
    ]
]
CONSTRAINTS = [
    UniqueConstraint(fields=["a"], include=["b"], name="c"),
    UniqueConstraint(fields=["a"], include=["name"], condition=Q(b=None), name="c"),
    UniqueConstraint(fields=["a", "b"], nulls_distinct=True, name="c"),
    UniqueConstraint(fields=["a", "b"], nulls_distinct=False, name="c"),
    UniqueConstraint(fields=["name"], nulls_distinct=False, include=["a"], name="c"),
    UniqueConstraint(fields=["blob"], nulls_distinct=False, name="c"),
    UniqueConstraint(fields=["a"], nulls_distinct=False, condition=Q(b=1), name="c"),
    UniqueConstraint(Abs("a").desc(), "b", nulls_distinct=False, name="c"),
    UniqueConstraint(F("blob"), nulls_distinct=False, name="c"),
    UniqueConstraint(Lower("name"), name="c"),
    UniqueConstraint(Lower("name"), nulls_distinct=False, name="c"),
    UniqueConstraint(fields=["price"], name="c"),
    CheckConstraint(condition=Q(price__lt=F("a") * Decimal("0.3") + Decimal("0.71")), name="c"),
    CheckConstraint(condition=~Q(name__startswith="ö") | Q(name__iexact="X"), name="c"),
]


@pytest.mark.parametrize("added_later", [False, True])
@pytest.mark.parametrize("constraint", CONSTRAINTS, ids=repr)
def test_a_constraint_refuses_the_rows_that_postgresql_refuses(
    databases: Databases, constraint: Any, added_later: bool
) -> None:
    model = row_model(constraint)
    bare = row_model(db_table=model._meta.db_table)

    def fill() -> list[Any]:
        if added_later:
            with connection.schema_editor() as editor:
                editor.add_constraint(model, constraint)
        outcomes = [
            (attempt(model(**row).validate_constraints), attempt(model(**row).save))  # validation comes first
            for row in ROWS
        ]
        with connection.schema_editor() as editor:
            editor.remove_constraint(bare, constraint)
        return [outcomes, [attempt(model(**row).save) for row in ROWS]]

    constrained, free = databases.same(fill, bare if added_later else model).value
    assert any(saved == "IntegrityError" for _, saved in constrained) or getattr(constraint, "nulls_distinct", None)
    assert set(free) == {"ok"}


@pytest.mark.parametrize("unique_fields", [["a", "b"], ["b", "a"]])
def test_an_upsert_finds_the_row_with_equal_nulls(databases: Databases, unique_fields: list[str]) -> None:
    model = row_model(UniqueConstraint(fields=["a", "b"], nulls_distinct=False, name="c"))

    def upsert() -> Any:
        for name in ("old", "new"):
            rows = [model(a=1, b=None, name=name), model(a=None, b=None, name=name), model(a=1, b=1, name=name)]
            with transaction.atomic():
                model.objects.bulk_create(
                    rows, update_conflicts=True, unique_fields=unique_fields, update_fields=["name"]
                )
        model.objects.bulk_create([model(a=1, name="ignored")], ignore_conflicts=True)
        return model.objects.values_list("name", flat=True)

    assert databases.same(upsert, model).value == ["new"] * 3


def test_equal_nulls_survive_changes_of_the_column(databases: Databases) -> None:
    def version(name: str, **options: Any) -> Any:
        constraint = UniqueConstraint(fields=["a"], nulls_distinct=False, name="c")
        return model_of({"a": models.IntegerField(db_column=name, **options)}, constraints=[constraint], db_table="t")

    versions = [version("a"), version("a", null=True), version("renamed", null=True)]

    def migrate() -> Any:
        with connection.schema_editor() as editor:
            for old, new in pairwise(versions):
                editor.alter_field(old, old._meta.get_field("a"), new._meta.get_field("a"))
        return [attempt(versions[-1](a=a).save) for a in (None, 0, None)]

    assert databases.same(migrate, versions[0]).value == ["ok", "ok", "IntegrityError"]


def test_a_covering_index_answers_without_the_table(databases: Databases) -> None:
    model = row_model(indexes=[models.Index(fields=["-a"], include=["name"], name="covering")])
    _, plan = databases.answers(lambda: model.objects.filter(a=1).values("name").explain(), model)
    assert "USING COVERING INDEX covering" in plan.value


@pytest.mark.parametrize("deferrable", Deferrable)
def test_a_deferrable_constraint_is_refused(databases: Databases, deferrable: Deferrable) -> None:
    constraint = UniqueConstraint(fields=["a"], deferrable=deferrable, name="place")
    model = row_model(constraint)
    with as_default(databases.here):
        for change in (lambda e: e.create_model(model), lambda e: e.add_constraint(model, constraint)):
            refusal = pytest.raises(NotSupportedError, match=r"place of queries.Declared.* is deferrable.* Remove")
            with refusal, connection.schema_editor() as editor:
                change(editor)


UPSERT = {"update_conflicts": True, "unique_fields": ["a", "b"], "update_fields": ["name"]}


@pytest.mark.parametrize("first_commits", [True, False])
@pytest.mark.parametrize("options", [{}, {"ignore_conflicts": True}, UPSERT], ids=["insert", "ignore", "upsert"])
def test_an_insert_waits_for_an_uncommitted_row_with_equal_nulls(
    databases: Databases, options: dict[str, Any], first_commits: bool
) -> None:
    model = row_model(UniqueConstraint(fields=["a", "b"], nulls_distinct=False, name="c"))

    def second(own: Any) -> str:
        with closing(own), as_default(own):
            return attempt(lambda: model.objects.bulk_create([model(a=1, name="second")], **options))

    def is_waiting() -> bool:
        if connection.vendor == "sqlite":
            return bool(connection.connection.node.status()["row_waits"])
        with connection.cursor() as cursor:
            cursor.execute("SELECT 1 FROM pg_locks WHERE NOT granted")
            return bool(cursor.fetchall())

    def race() -> Any:
        other = connections["default"].copy()
        other.inc_thread_sharing()
        with ThreadPoolExecutor(1) as pool, transaction.atomic():
            model.objects.create(a=1, name="first")
            outcome = pool.submit(second, other)
            wait_until("the second insert waits", is_waiting, 10)
            transaction.set_rollback(not first_commits)
        return outcome.result(), model.objects.values_list("name", flat=True)

    assert len(databases.same(race, model).value[1]) == 1
