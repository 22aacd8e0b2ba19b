"""Migrations, defaults and generated columns give values their column's type and limits, as on PostgreSQL."""

from __future__ import annotations

from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import UUID

import pytest
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.search import SearchVectorField
from django.db import DataError, NotSupportedError, connection, migrations, models
from django.db.migrations.state import ProjectState
from django.db.models import F
from django.db.models.functions import Cast, Concat, Now, Upper

from django_raftsqlite.backend.migrating.rebuild import Rebuild
from django_raftsqlite.backend.postgresql.constraints import with_conflict_target

from .databases import Databases, answer_of, as_default
from .declared import attempt, model_of
from .migrating import applied, text


def decimal(digits: int, places: int, **options: Any) -> Any:
    return models.DecimalField(max_digits=digits, decimal_places=places, **options)


def after_migration(field: Any, values: list[Any], operation: Any) -> Any:
    """Return the outcome of an operation on rows with the values, the rows, and how many each value finds."""
    create = migrations.CreateModel("Row", [("id", models.AutoField(primary_key=True)), ("v", field)])
    state = applied(ProjectState(), create)
    model = state.apps.get_model("queries", "Row")
    model.objects.bulk_create(model(v=value) for value in values)
    try:
        outcome = answer_of(lambda: applied(state, operation))
        state = outcome.value or state
        rows = state.apps.get_model("queries", "Row").objects.order_by("id")
        found = [rows.filter(**row).count() for row in rows.values()]
        return [outcome.error and outcome.text, list(rows.values()), found]
    finally:
        applied(state, migrations.DeleteModel("Row"))


class OwnText(models.Field):
    def db_type(self, connection: Any) -> str:
        return f"varchar({self.max_length or 36})"


MONEY = [Decimal("2.665"), Decimal("-0.125"), Decimal("2.5"), Decimal(10)]


@pytest.mark.parametrize(
    ("old", "values", "new"),
    [
        (text(9), ["abc", "abcd"], text(3)),
        (text(9), ["äöü", "ab     "], text(3)),
        (models.CharField(max_length="9"), ["abc", "abcd"], text(3)),
        (text(9, null=True), ["ab     ", None], text(3, default="x", db_column="other")),
        (decimal(6, 3), MONEY, decimal(6, 2)),
        (decimal(6, 3), MONEY, decimal(6, 2, db_column="other")),
        (decimal(6, 3), MONEY, decimal(4, 3)),
        (decimal(6, 3), MONEY, decimal(9, 4)),
        (decimal(6, 3, unique=True), [Decimal("1.001"), Decimal("1.002")], decimal(6, 2, unique=True)),
        (decimal(6, 3), MONEY, models.IntegerField()),
        (decimal(6, 3), MONEY, text(9)),
        (models.FloatField(), [2.5, 3.5, 0.1 + 0.2], models.IntegerField()),
        (models.FloatField(), [2.675, 0.1 + 0.2], decimal(6, 2)),
        (models.FloatField(), [100.0, 0.1 + 0.2], models.TextField()),
        (models.BigIntegerField(), [2**31], models.IntegerField()),
        (models.IntegerField(), [32767], models.SmallIntegerField()),
        (models.IntegerField(), [0, 7], models.BooleanField()),
        (models.BooleanField(), [True], text(9)),
        (text(9), [" 12 "], models.IntegerField()),
        (text(9), ["1e3"], models.IntegerField()),
        (text(9), ["1.005"], decimal(6, 2)),
        (text(40), [str(UUID(int=7))], models.UUIDField()),
        (models.UUIDField(), [UUID(int=7)], text(40)),
        (models.UUIDField(), [UUID(int=7)], OwnText()),
        (models.BooleanField(), [True], OwnText()),
        (models.DateTimeField(), [datetime(2024, 5, 1, 12, tzinfo=UTC)], models.DateField()),
        (text(20), ['{"b": 1,"a": 2}'], models.JSONField()),
        (text(20), ["{"], models.JSONField()),
        (models.JSONField(), [{"b": 1, "a": "é"}], models.TextField()),
        (ArrayField(decimal(6, 3)), [MONEY], ArrayField(decimal(6, 2))),
        (ArrayField(text(9)), [["12"]], ArrayField(models.IntegerField())),
        (ArrayField(text(9)), [["abcd"]], ArrayField(text(3))),
        (ArrayField(text(3)), [["abc"]], ArrayField(text(9))),
        (text(50), ["2001:0DB8:0:0:0:0:0:1", "::FFFF:102:304", "10.0.0.1"], models.GenericIPAddressField()),
        (text(50), ["tea:2 milk:1 tea"], SearchVectorField()),
        (models.DateField(), [date(2024, 5, 1)], models.DateTimeField()),
    ],
)
def test_an_altered_field_converts_or_refuses_its_values(
    databases: Databases, old: Any, values: Any, new: Any
) -> None:
    databases.same(lambda: after_migration(old, values, migrations.AlterField("Row", "v", new)))


@pytest.mark.parametrize("new", [text(3), OwnText(max_length=3)])
def test_a_migration_never_cuts_a_text(databases: Databases, new: Any) -> None:
    operation = migrations.AlterField("Row", "v", new)
    theirs, ours = databases.answers(lambda: after_migration(models.TextField(), ["abcd"], operation))
    assert theirs.value[1] == [{"id": 1, "v": "abc"}]
    assert ours.value[:2] == [f"raises {DataError.__name__}", [{"id": 1, "v": "abcd"}]]


@pytest.mark.parametrize(("values", "outcome"), [([], None), ([1], f"raises {NotSupportedError.__name__}")])
def test_only_an_empty_column_can_change_to_a_type_without_a_cast(
    databases: Databases, values: Any, outcome: Any
) -> None:
    operation = migrations.AlterField("Row", "v", models.UUIDField())
    _, ours = databases.answers(lambda: after_migration(models.IntegerField(), values, operation))
    assert ours.value[0] == outcome


def test_foreign_keys_follow_the_conversion_of_their_target(databases: Databases) -> None:
    def migrate() -> Any:
        state = applied(
            ProjectState(),
            migrations.CreateModel("Key", [("id", models.UUIDField(primary_key=True))]),
            migrations.CreateModel("Child", [("key", models.OneToOneField("Key", models.CASCADE, primary_key=True))]),
        )
        key = state.apps.get_model("queries", "Key").objects.create(id=UUID(int=7))
        state.apps.get_model("queries", "Child").objects.create(key=key)
        state = applied(state, migrations.AlterField("Key", "id", text(40, primary_key=True)))
        found = list(state.apps.get_model("queries", "Key").objects.filter(child__isnull=False).values_list("id"))
        applied(state, migrations.DeleteModel("Child"), migrations.DeleteModel("Key"))
        return found

    assert databases.same(migrate).value == [[str(UUID(int=7))]]


@pytest.mark.parametrize("backwards", [False, True])
def test_a_key_that_refers_to_a_foreign_key_gets_the_new_type_too(databases: Databases, backwards: bool) -> None:
    old, new = [models.IntegerField(primary_key=True), text(9, primary_key=True)][:: -1 if backwards else 1]

    def migrate() -> Any:
        state = applied(
            ProjectState(),
            migrations.CreateModel("Key", [("id", old)]),
            migrations.CreateModel("Child", [("key", models.OneToOneField("Key", models.CASCADE, primary_key=True))]),
            migrations.CreateModel("Leaf", [("up", models.OneToOneField("Child", models.CASCADE, primary_key=True))]),
        )
        for name in ("Key", "Child", "Leaf"):
            state.apps.get_model("queries", name).objects.create(pk=7)
        try:
            state = applied(state, migrations.AlterField("Key", "id", new))
            return state.apps.get_model("queries", "Leaf").objects.get().pk
        finally:
            applied(state, *map(migrations.DeleteModel, ("Leaf", "Child", "Key")))

    with as_default(databases.here):
        assert migrate() == (7 if backwards else "7")


def test_a_rebuild_whose_copy_is_not_recognized_fails(databases: Databases, monkeypatch: pytest.MonkeyPatch) -> None:
    execute = Rebuild.execute
    monkeypatch.setattr(Rebuild, "execute", lambda self, sql: execute(self, f" {sql}"))
    with as_default(databases.here):
        outcome = after_migration(text(9), ["007"], migrations.AlterField("Row", "v", models.IntegerField()))
    assert outcome[:2] == ["raises NotSupportedError", [{"id": 1, "v": "007"}]]


def test_an_upsert_whose_target_is_not_recognized_fails(databases: Databases) -> None:
    model = model_of({"v": text(9, null=True)})
    model._meta.constraints = [models.UniqueConstraint(fields=["v"], nulls_distinct=False, name="one")]
    with pytest.raises(NotSupportedError, match="cannot find the columns of ON CONFLICT"):
        with_conflict_target('ON CONFLICT(v) DO UPDATE SET "v" = 1', model._meta.fields, ["v"], databases.here)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (partial(ArrayField, text(9)), "{}"),
        (partial(ArrayField, models.IntegerField()), "{1, 2}"),
        (models.JSONField, '{"b": "5%", "a": 2}'),
        (models.DateTimeField, "2020-01-01T02:00:00+02:00"),
        (models.DateTimeField, date(2020, 1, 1)),
        (models.DateField, "2020-1-1"),
        (models.TimeField, "9:30"),
        (models.UUIDField, str(UUID(int=171)).upper()),
        (models.BooleanField, "false"),
        (models.DurationField, "1 day 02:00:00"),
        (models.GenericIPAddressField, "0:0::A"),
        (models.IntegerField, "7"),
        (models.BinaryField, b"a"),
        (SearchVectorField, "b a"),
    ],
)
def test_a_default_of_another_type_is_stored_as_the_columns_type(databases: Databases, kind: Any, value: Any) -> None:
    add = migrations.AddField("Row", "w", kind(db_default=models.Value(value)))
    create = migrations.RunPython(lambda apps, _: apps.get_model("queries", "Row").objects.create(v="b"))
    both = migrations.SeparateDatabaseAndState([add, create], [add])
    assert databases.same(lambda: after_migration(text(1), ["a"], both)).value[0] is None


def generated(expression: Any, field: Any) -> Any:
    return models.GeneratedField(expression=expression, output_field=field, db_persist=True)


@pytest.mark.parametrize(
    "field",
    [
        decimal(6, 2, default=Decimal("2.665")),
        decimal(6, 2, db_default=Decimal("2.665")),
        decimal(6, 2, db_default=models.Value(Decimal(10)) / 3),
        decimal(3, 2, default=10),
        text(3, default="abcd"),
        text(3, db_default="abcd"),
        text(9, db_default="50%s"),
        text(9, db_default=Upper(models.Value("é%"))),
        ArrayField(decimal(6, 2), default=lambda: MONEY),
        ArrayField(text(3), db_default=["a"]),
        models.JSONField(db_default={"b": 1, "a": 2}),
        models.SmallIntegerField(default=32768),
        models.FloatField(default=float("inf")),
        models.FloatField(db_default=float("-inf")),
        generated(F("v") / 3, decimal(6, 2)),
        generated(F("v") * F("v"), decimal(4, 2)),
        generated(F("v") % 2, models.IntegerField()),
        generated(Concat(models.Value("%é"), models.Value("ß")), text(2)),
        generated(Upper(Concat(Cast("v", text(9)), models.Value("%é"))), text(9)),
        generated(models.Q(v__gt=Decimal("2.5")), models.BooleanField()),
    ],
)
def test_an_added_field_fills_the_rows_as_on_postgresql(databases: Databases, field: Any) -> None:
    databases.same(lambda: after_migration(decimal(6, 3), MONEY, migrations.AddField("Row", "w", field)))


def test_a_generated_column_rounds_and_refuses_in_each_write(databases: Databases) -> None:
    model = model_of({"net": decimal(6, 2), "gross": generated(F("net") * Decimal("1.19"), decimal(4, 2))})

    def write() -> Any:
        outcomes = [attempt(model(net=Decimal(net)).save) for net in ("0.99", "0.50", "99.00")]
        return (
            outcomes,
            model.objects.filter(gross=Decimal("0.60")).count(),
            model.objects.aggregate(models.Sum("gross")),
        )

    assert databases.same(write, model).value[:2] == [["ok", "ok", "DataError"], 1]


def test_a_default_from_the_clock_finds_its_row(databases: Databases) -> None:
    model = model_of({"at": models.DateTimeField(db_default=Now()), "day": models.DateField(db_default=Now())})

    def insert() -> int:
        with connection.cursor() as cursor:
            cursor.execute(f"INSERT INTO {model._meta.db_table} DEFAULT VALUES")
        return model.objects.filter(**model.objects.values().get()).count()

    assert databases.same(insert, model).value == 1
