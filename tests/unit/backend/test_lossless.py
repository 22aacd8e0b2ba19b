"""The SQLite setup has the answers of Django's own backend, but with exact decimals, times and JSON."""

from __future__ import annotations

import math
import operator
import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing, nullcontext
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal as D
from itertools import product
from typing import Any
from uuid import uuid4

import django
import pytest
from django.db import DataError, NotSupportedError, connection, migrations, models, transaction
from django.db.migrations.state import ProjectState
from django.db.models import Avg, Case, Count, F, Func, Max, Q, Subquery, Sum, Value, When, Window
from django.db.models.fields.json import KT
from django.db.models.functions import (
    Cast,
    Coalesce,
    Concat,
    FirstValue,
    Greatest,
    Lag,
    Ln,
    Mod,
    Now,
    Power,
    Rank,
    Round,
    Sqrt,
)
from django.db.models.lookups import GreaterThan
from django.db.models.sql import Query
from django.db.models.sql.compiler import SQLCompiler
from django.db.utils import ConnectionHandler
from django.test.utils import isolate_apps

from django_raftsqlite.backend.lossless import stored
from django_raftsqlite.ops.checks import plain_schemas

pytestmark = pytest.mark.setups("sqlite")

MOMENT = datetime(2024, 5, 1, 12, 30, 15, 123456, tzinfo=UTC)


def money(digits: int = 10, **options: Any) -> Any:
    return models.DecimalField(max_digits=digits, decimal_places=2, **options)


class TextDecimal(models.DecimalField):
    def db_type(self, connection: Any) -> str:
        return "text"


with isolate_apps("django_raftsqlite"):

    class Entry(models.Model):
        price = money(null=True)
        fee = money(db_default=D("0.105"))
        wide = money(20, null=True)
        spelled = TextDecimal(max_digits=30, decimal_places=2, null=True)
        n = models.IntegerField(null=True)
        stock = models.PositiveIntegerField(default=1)
        ratio = models.FloatField(null=True)
        name = models.TextField(default="")
        day = models.DateField(null=True)
        start = models.DateTimeField(null=True)
        clock = models.TimeField(null=True)
        length = models.DurationField(null=True)
        data = models.JSONField(null=True)
        total = models.GeneratedField(expression=F("price") * F("stock"), output_field=money(), db_persist=True)

        class Meta:
            app_label = "django_raftsqlite"
            indexes = (
                models.Index(F("price") + F("fee"), name="lossless_gross"),
                models.Index(F("n") + F("stock"), name="lossless_count"),
                models.Index(fields=["total"], name="lossless_total"),
                models.Index(fields=["day"], condition=Q(wide__gt=0), name="lossless_owed"),
            )
            constraints = (models.CheckConstraint(condition=Q(price__gt=F("fee") * -1000), name="lossless_check"),)


@pytest.fixture
def rows(database: None) -> Iterator[Any]:
    with connection.schema_editor() as editor:
        editor.create_model(Entry)
    yield Entry.objects.order_by("id")
    with connection.schema_editor() as editor:
        editor.delete_model(Entry)


def raw(sql: str) -> list[Any]:
    with connection.cursor() as cursor:
        return cursor.execute(sql.replace("TABLE", Entry._meta.db_table)).fetchall()


def column(rows: Any, expression: Any) -> list[Any]:
    return list(rows.values_list(expression, flat=True))


def writes(rows: Any, name: str, value: Any) -> list[Any]:
    """Return a function for each way to store a value, which returns the row's id."""

    def changed(write: Any) -> int:
        entry = rows.create()
        setattr(entry, name, value)
        write(entry)
        return entry.id

    return [
        lambda: rows.create(**{name: value}).id,
        lambda: rows.bulk_create([Entry(**{name: value}), Entry()])[0].id,
        lambda: changed(Entry.save),
        lambda: changed(lambda entry: rows.bulk_update([entry], [name])),
        lambda: changed(lambda entry: rows.filter(id=entry.id).update(**{name: value})),
        lambda: changed(lambda entry: rows.filter(id=entry.id).update(**{name: Value(value)})),
    ]


def test_every_write_stores_a_decimal_that_is_read_and_found(rows: Any) -> None:
    for name, given, kept in (("price", "2.665", "2.67"), ("wide", "12345678901234567", "12345678901234567.00")):
        ids = [write() for write in writes(rows, name, D(given))]
        assert [str(each) for each in column(rows.filter(**{name: D(kept)}), name)] == [kept] * len(ids)
    assert rows.exclude(fee=D("0.11")).count() == 0


def test_every_write_refuses_what_sqlite_would_change(rows: Any) -> None:
    values = {"wide": D("12345678901234567.89"), "price": D("1e8"), "ratio": float("nan")}
    for name, value in values.items():
        for write in writes(rows, name, value):
            with pytest.raises(DataError):
                write()


def test_round_decimals_rounds_to_the_digits_that_sqlite_keeps(rows: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "round_decimals", True)
    for write in writes(rows, "wide", D("12345678901234.56")):
        assert rows.get(id=write(), wide=D("12345678901234.56")).wide == D("12345678901234.60")


def test_a_field_that_stores_text_keeps_all_digits(rows: Any) -> None:
    rows.create(spelled=D("12345678901234567.89"))
    assert raw("SELECT spelled FROM TABLE") == [("12345678901234567.89",)]
    assert rows.filter(spelled=D("12345678901234567.89")).exists()


def test_a_long_constant_does_not_find_its_nearest_float(rows: Any) -> None:
    rows.create(price=D("0.1"))
    assert not rows.filter(price=D("0.100000000000000000001")).exists()
    assert rows.filter(price__lt=D("0.100000000000000000001")).exists()


def test_expressions_have_their_exact_values(rows: Any) -> None:
    data = {"digits": "12", "huge": 2**70 + 1, "word": "true", "none": None, "yes": True}
    rows.create(price=D("10.00"), fee=D("0.29"), n=2**53 + 1, ratio=5.5, name="12", data=data)
    rows.update(day=MOMENT.date(), start=MOMENT, clock=time(23), length=timedelta(hours=5))
    for expression, right in (
        (F("price") / 4, D("2.5")),
        (F("price") / 3, D("3.3333333333333333")),
        (F("price") % D("0.3"), D("0.1")),
        (F("fee") * F("n"), D("0.29") * (2**53 + 1)),
        (Round(F("price") * D("0.2675"), 2), D("2.68")),
        (Func(F("price"), template="%(expressions)s / 4"), D("2.5")),
        (Cast(F("fee") * 100, models.IntegerField()), 29),
        (Cast("ratio", models.IntegerField()), 5),
        (Cast(Value("1.005"), money()), D("1.005")),
        (Cast(Value("12345678901234567.89"), money()) + 1, D("12345678901234568.89")),
        (Cast(F("price") * 2, models.TextField()), "20"),
        (Power(F("fee") + 1, 8, output_field=money()), D("7.6686282021340161")),
        (Concat(F("fee") * 3, Value("!"), output_field=models.TextField()), "0.87!"),
        (Greatest(F("price") / 4, "wide"), None),
        (F("stock") / 2, 0),
        (Cast("start", models.DateTimeField()), MOMENT),
        (Cast(Value("2024-05-01T14:30:15.123456+02:00"), models.DateTimeField()), MOMENT),
        (Cast(Value("12:30:15.5"), models.TimeField()), time(12, 30, 15, 500_000)),
        (F("day") + F("length"), datetime(2024, 5, 1, 5, tzinfo=UTC)),
        (F("clock") + F("length"), time(4)),
        (models.ExpressionWrapper(F("day") + timedelta(days=1), models.DateField()), date(2024, 5, 2)),
        ("data__digits", "12"),
        ("data__word", "true"),
        ("data__huge", 2**70 + 1),
        (Cast(KT("data__digits"), models.IntegerField()), 12),
        (Cast(KT("data__yes"), models.BooleanField()), True),
        (Cast("data__none", models.IntegerField()), None),
    ):
        assert column(rows, expression) == [right], expression
    assert not rows.filter(Q(data__word=True) | Q(data__huge=2**70) | Q(data__none__in=["null", 1])).exists()
    assert rows.filter(data__word="true", data__huge=2**70 + 1, data__none=None).exists()


def test_a_bad_value_in_an_expression_gets_sqlites_answer(rows: Any) -> None:
    rows.create(price=1, wide=-1, fee=0, n=2**62, stock=0, ratio=-1e308, name="12 monkeys", data={"a": "7b"})
    for expression, answer in (
        *((F(name) / F("stock"), None) for name in ("price", "n", "ratio")),
        *((each, None) for each in (F("price") % F("fee"), F("price") / 0, Mod("price", "fee"), Sqrt("wide"))),
        *((each, None) for each in (Sqrt("ratio"), Ln("stock"), Ln("fee"), Mod("ratio", 0), Power("fee", D(-1)))),
        (Coalesce(F("price") / F("fee"), D(7)), 7),
        (Window(Sum(F("price") / F("fee"))), None),
        (F("ratio") * 10, -math.inf),
        (models.ExpressionWrapper(F("wide").bitand(6), models.IntegerField()), 6),
        *((Cast("name", field), 12) for field in (models.IntegerField(), models.FloatField(), money())),
        *((Cast("name", field), None) for field in (models.DateField(), models.DateTimeField(), models.TimeField())),
        (Cast("n", money()), 2**62),
        (Cast("data__a", models.IntegerField()), 7),
        (Cast("ratio", models.IntegerField()), -(2**63)),
        (Func("n", function="abs") / F("stock"), None),
        (Func("name", function="length", output_field=models.IntegerField()) / 4.0, 2.5),
        (Func(Value("%.1f"), "price", function="printf", output_field=models.TextField()), "1.0"),
    ):
        assert column(rows, expression) == [answer], expression
    assert rows.aggregate(mean=Avg(F("price") / F("fee"))) == {"mean": None}
    rows.update(price=F("price") / F("fee"), n=F("name"))
    assert list(rows.values_list("price", "n")) == [(None, "12 monkeys")]


def test_values_of_mixed_types_get_sqlites_answer(rows: Any) -> None:
    rows.create(price=D("10.55"), n=0, ratio=2.345, name="7b", day=MOMENT.date(), start=MOMENT.replace(2024, 5, 3))
    as_type, text = models.ExpressionWrapper, models.TextField()
    days = Func("start", function="julianday") - Func("day", function="julianday")
    for expression, answer in (
        (Cast(as_type(days, models.FloatField()), models.IntegerField()), 2),
        (as_type(F("day") - 2000, models.IntegerField()), 24),
        (Func("ratio", function="abs", output_field=money()), D("2.345")),
        (as_type(F("name") + 0.125, money()), D("7.125")),
        (Coalesce(F("price") / F("n"), Value("n/a"), output_field=text), "n/a"),
        (Case(When(n=0, then=Value("none")), default=F("price") / F("n"), output_field=text), "none"),
        (Window(Sum("name", output_field=money())), 7),
    ):
        assert column(rows, expression) == [answer], expression
    words = Entry.objects.values_list(Value("x"), flat=True)
    for name, stored_value in (("ratio", 2.345), ("price", 10.55), ("day", "2024-05-01")):
        assert set(words.union(Entry.objects.values_list(name))) == {"x", stored_value}
    assert rows.filter(price__lt=D("1e200000")).exists()


def test_a_text_with_nul_is_stored_whole_and_found(rows: Any) -> None:
    ids = [write() for write in writes(rows, "name", "a\0b")]
    assert column(rows.filter(name="a\0b"), "name") == ["a\0b"] * len(ids)
    assert not rows.filter(name__startswith="b\0").exists()


def test_equal_generated_decimals_are_one_value(rows: Any) -> None:
    rows.bulk_create([Entry(price=D("1.10"), stock=3), Entry(price=D("3.30"), stock=1)])
    totals = Entry.objects.values_list("total", flat=True)
    assert list(totals.distinct()) == list(totals.union(totals)) == [D("3.30")]
    assert list(totals.intersection(Entry.objects.values("price"))) == [D("3.30")]
    assert list(totals.annotate(count=Count("id")).values_list("total", "count")) == [(D("3.30"), 2)]
    assert rows.aggregate(count=Count("total", distinct=True)) == {"count": 1}
    assert column(rows, Window(Rank(), order_by="total")) == [1, 1]
    assert column(rows, Window(Count("id"), partition_by="total")) == [2, 2]
    assert len(rows.annotate(rank=Window(Rank(), order_by="total")).filter(rank=1)) == 2
    assert rows.filter(total__in=rows.values("price")).count() == 2
    assert rows.filter(price__in=rows.filter(stock=3).values("total")).count() == 1
    assert column(rows.order_by("total", "id"), "stock") == [3, 1]
    assert "lossless_total" in rows.order_by("-total").explain()
    assert "lossless_total" in Entry.objects.filter(total=None).explain()


KEPT = ["12", 12, "true", True, "null", "[1]", [1], 2**70 + 1, 0.1, "7b", "8", "NaN", "a\0"]


def test_a_key_of_json_keeps_its_type_on_every_way_out(rows: Any) -> None:
    rows.bulk_create(Entry(data={"a": each}) for each in KEPT)
    own = Subquery(Entry.objects.filter(id=models.OuterRef("id")).values("data__a"))
    pairs = Entry.objects.values_list("id", "data__a")
    numbered = rows.annotate(rank=Window(Rank(), order_by="id"), key=F("data__a")).filter(rank__gt=0)
    for found in (
        column(rows, own),
        column(rows, Coalesce("data__b", own)),
        column(rows, Case(When(id__gt=0, then="data__a"))),
        column(rows, Window(Max("data__a"), partition_by="id")),
        [value for _, value in pairs.union(pairs).order_by("id")],
        column(numbered, "data__a"),
        [each.key for each in numbered],
    ):
        assert repr(found) == repr(KEPT)
    assert repr(column(rows, Window(Lag("data__a"), order_by="id"))[1:]) == repr(KEPT[:-1])
    texts = Entry.objects.filter(data__a__in=["8", "7b", "12"]).values_list("data__a", flat=True)
    assert list(texts.union(texts).order_by("data__a")) == ["12", "7b", "8"]


def test_a_key_of_json_equals_only_a_key_of_its_type(rows: Any) -> None:
    text, _, both = rows.bulk_create(Entry(data={"a": a, "b": b}) for a, b in (("true", True), (True, 1), (1, 1)))
    assert list(rows.filter(data__a=F("data__b"))) == [both]
    assert list(rows.filter(data__a__in=rows.filter(id=text.id).values("data__a"))) == [text]


def test_a_search_for_jsons_null_does_not_find_the_text(rows: Any) -> None:
    null, _ = rows.bulk_create(Entry(data={"a": each}) for each in (None, "null"))
    searches = [Q(data__a=None), Q(data__a=Value(None, models.JSONField()))]
    if django.VERSION >= (6, 1):
        searches += [Q(data__a=models.JSONNull()), Q(data__a__in=[models.JSONNull(), 1]), Q(data__a__iexact=None)]
    for each in searches:
        assert list(rows.filter(each)) == [null], each


def test_an_update_gives_each_value_the_form_of_its_column(rows: Any) -> None:
    rows.create(price=D("0.30"), n=3, start=MOMENT, length=timedelta(microseconds=10), data={"a": "1"})
    for amount in ("0.10", "0.20"):
        rows.update(price=F("price") - D(amount))
    rows.update(n=F("n") * 1.25, day=F("start"), length=F("length") / 3, data=F("data__a"), start=Now())
    assert raw("SELECT price, n, +day, length, data FROM TABLE") == [(0, 3.75, "2024-05-01", 3, '"1"')]
    assert rows.filter(start=rows.get().start).exists()


def test_a_subquery_in_an_update_sees_the_old_rows(rows: Any) -> None:
    rows.bulk_create(Entry(n=1) for _ in range(3))
    earlier = Entry.objects.filter(id__lte=models.OuterRef("id")).values("stock").annotate(sum=Sum("n"))
    rows.update(n=Subquery(earlier.values("sum")))
    assert column(rows, "n") == [1, 2, 3]
    assert rows.update(price=Subquery(Entry.objects.values("fee"))) == 3


def test_ignore_conflicts_skips_each_row_that_breaks_a_constraint(rows: Any) -> None:
    rows.bulk_create([Entry(id=1), Entry(id=1), Entry(id=2, stock=-1)], ignore_conflicts=True)
    assert column(rows, "id") == [1]


def test_aggregates_are_exact(rows: Any) -> None:
    rows.bulk_create(Entry(price=D(each), wide=D("9999999999999.99"), n=1) for each in ("0.1", "0.2", "-0.3") * 4)
    chosen = Case(When(price__gt=0, then="price"), default=0.0, output_field=money())
    found = rows.aggregate(sum=Sum("price"), all=Sum("wide"), mean=Avg("wide"), chosen=Sum(chosen))
    assert found == {"sum": 0, "all": D("119999999999999.88"), "mean": D("9999999999999.99"), "chosen": D("1.2")}
    assert rows.order_by().values("n").annotate(sum=Coalesce(Sum("price"), D(1))).filter(sum=0).count() == 1
    assert column(rows, Window(Sum("price"), order_by="id"))[:3] == [D("0.1"), D("0.3"), 0]
    assert rows.annotate(third=F("wide") / 3)[:3].aggregate(sum=Sum("third")) == {"sum": D("9999999999999.99")}


def test_an_old_row_counts_as_it_is_read_and_an_update_gives_it_that_value(rows: Any) -> None:
    olds = (0.1 + 0.2, 2.665, 1.015, -1e-17, 86184310.10 * 1.15, 14.21 + 2e-15, 2.66500000001, -0.125)
    for old in olds:
        raw(f"UPDATE TABLE SET price = {old!r}, wide = {old!r} WHERE id = {rows.create().id}")
    read = column(rows, "price")
    assert read == [*map(D, ("0.30", "2.66", "1.02", "0", "99111956.62", "14.21", "2.67", "-0.12"))]
    own = Subquery(Entry.objects.filter(id=models.OuterRef("id")).values("price"))
    assert column(rows, F("price") * 1) == column(rows, F("price") / 1) == column(rows, own * 1) == read
    assert rows.aggregate(sum=Sum("price"), most=Max("price")) == {"sum": sum(read), "most": max(read)}
    for name in ("price", "wide", "total", "either"):
        found = rows.alias(either=Coalesce("price", "wide"))
        for lookup, value in product(("exact", "gt", "gte", "lt", "lte"), (*read, D("2.665"))):
            holds = getattr(operator, {"exact": "eq", "gte": "ge", "lte": "le"}.get(lookup, lookup))
            right = [each for each in read if holds(each, value)]
            assert column(found.filter(**{f"{name}__{lookup}": value}), "price") == right, (name, lookup, value)
        for values in (read[:2], read[:7]):
            assert column(found.filter(**{f"{name}__in": [*values, None]}), "price") == values
    assert rows.filter(wide=0.3).count() == rows.filter(price=Value(D("0.3"))).count() == 1
    assert rows.filter(price=F("wide") + 0).count() == rows.filter(price__gte=F("total")).count() == len(read)
    rows.update(price=F("price"))
    assert raw("SELECT price FROM TABLE ORDER BY id") == [(float(each),) for each in read]


def test_the_range_of_a_constant_ends_where_another_value_is_read() -> None:
    chance = random.Random(1)
    for _ in range(2000):
        places, digits = chance.randrange(20), chance.randrange(1, 16)
        value = D(chance.randrange(-(10**digits), 10**digits)).scaleb(-places)
        least = stored._border(value, places)
        assert stored.read(math.nextafter(least, -math.inf), places) < value == stored.read(least, places)


def test_a_duration_and_a_number_convert_to_each_other(rows: Any) -> None:
    rows.create(length=timedelta(minutes=90), price=45, n=90, start=MOMENT, name="5.0", data={"a": 1.5})
    hours, as_type = F("length") / 3600e6, models.ExpressionWrapper
    later = MOMENT + timedelta(minutes=90)
    for expression, right in (
        (as_type(hours, models.FloatField()), 1.5),
        (as_type(hours + 1, models.FloatField()), 2.5),
        (as_type(F("length") * F("price") / (3600 * 10**6), money()), D("67.5")),
        (as_type(F("n") * 3600e6 / F("length"), models.FloatField()), 60),
        (Round(hours, 1, output_field=models.FloatField()), 1.5),
        (Cast(hours, money()), D("1.5")),
        (Window(Sum(hours, output_field=models.FloatField())), 1.5),
        (as_type(F("length") / 7, models.DurationField()), timedelta(minutes=90) / 7),
        (F("start") + as_type(F("n") * 60_000_000, models.DurationField()), later),
        (F("start") + as_type(F("n") * 60e6, models.DurationField()), later),
        (as_type(F("start") + F("n") * timedelta(minutes=1), models.DateTimeField()), later),
        (as_type(F("start") - F("length") / 7, models.DateTimeField()), MOMENT - timedelta(minutes=90) / 7),
        (Cast("name", models.IntegerField()), 5),
        (Cast("data__a", models.IntegerField()), 1),
    ):
        assert column(rows, expression) == [right], expression
    rows.update(price=hours * F("price"), ratio=hours, n=F("name"))
    assert raw("SELECT price, ratio, n FROM TABLE") == [(67.5, 1.5, 5)]
    assert column(rows, as_type(F("length") / 0, models.FloatField())) == [None]


@pytest.fixture
def migrate(database: None) -> Iterator[Any]:
    """Yield a function that applies operations, and returns the manager of the model `Item`."""
    states = [ProjectState()]

    def apply(*operations: Any) -> Any:
        migration = migrations.Migration("step", "lossless")
        migration.operations = list(operations)
        with connection.schema_editor() as editor:
            states.append(migration.apply(states[-1].clone(), editor))
        return states[-1].apps.get_model("lossless", "Item").objects

    apply(migrations.CreateModel("Item", [("id", models.UUIDField(primary_key=True, default=uuid4))]))
    yield apply
    raw("drop table lossless_item")


def test_a_migration_converts_values_or_stops(migrate: Any) -> None:
    migrate().create()
    for before, given, after, right in (
        (models.DateTimeField(), MOMENT, models.DateField(), MOMENT.date()),
        (models.DateField(), MOMENT.date(), models.DateTimeField(), datetime(2024, 5, 1, tzinfo=UTC)),
        (models.DecimalField(max_digits=9, decimal_places=4), D("2.665"), money(), D("2.67")),
        (models.TextField(), "5.0", models.SmallIntegerField(), 5),
        (models.FloatField(), 2.0, models.IntegerField(), 2),
        (models.TextField(), str(uuid := uuid4()), models.UUIDField(), uuid),
        (models.TextField(), "longer", models.CharField(max_length=2), "longer"),
        (money(), D("2.665"), money(12), D("2.67")),
        (models.TextField(), "12345678901234567.89", money(20), DataError),
        (models.TextField(), "89490200001234567891", models.BigIntegerField(), DataError),
    ):
        before.default = given
        migrate(migrations.AddField("Item", "value", before))
        with pytest.raises(DataError) if right is DataError else nullcontext():
            migrate(migrations.AlterField("Item", "value", after))
        kept = given if right is DataError else right
        assert migrate().get(value=kept).value == kept
        migrate(migrations.RemoveField("Item", "value"))
    items = migrate(migrations.AddField("Item", "added", models.DateTimeField(db_default=Now())))
    assert items.filter(added=items.get().added).exists()
    items.all().delete()
    added = items.create().added
    assert items.filter(added=added).exists()


@pytest.mark.parametrize("default", [D("2.665"), 2.665, Value(D("2.665"))], ids=["decimal", "float", "value"])
@pytest.mark.parametrize(
    "before",
    [None, money(null=True), models.DecimalField(max_digits=5, decimal_places=1, null=True)],
    ids=["a new column", "in place of NULL", "with more places"],
)
def test_existing_rows_get_the_same_rounded_default_as_new_ones(migrate: Any, default: Any, before: Any) -> None:
    migrate(*[migrations.AddField("Item", "fee", before)] if before else []).create()
    change = migrations.AlterField if before else migrations.AddField
    items = migrate(change("Item", "fee", money(db_default=default)))
    items.create()
    assert column(items.filter(fee=D("2.67")), "fee") == [D("2.67")] * 2


def test_a_rebuild_keeps_rowids_and_an_altered_columns_collation(migrate: Any) -> None:
    raw("INSERT INTO lossless_item (rowid, id) VALUES (7, hex(randomblob(16)))")
    migrate(migrations.AddField("Item", "code", models.TextField(null=True, unique=True)))
    migrate(migrations.AlterField("Item", "code", models.IntegerField(null=True)))
    assert raw("SELECT rowid FROM lossless_item") == [(7,)]
    declared = [migrations.AddField("Item", "mail", models.TextField(null=True))]
    migrate(migrations.RunSQL("ALTER TABLE lossless_item ADD mail text COLLATE NOCASE", state_operations=declared))
    with pytest.raises(NotSupportedError, match="the collation NOCASE of the column mail"):
        migrate(migrations.AlterField("Item", "mail", models.TextField(null=True, unique=True)))


def test_a_migration_respects_the_triggers_of_another_table(migrate: Any, rows: Any) -> None:
    migrate(migrations.AddField("Item", "log", models.TextField(default=""))).create()
    writes_log = "UPDATE lossless_item SET log = 'x'"
    raw(f"CREATE TRIGGER one AFTER INSERT ON TABLE BEGIN {writes_log}; UPDATE TABLE SET n = 1; END")
    raw("CREATE TRIGGER two AFTER INSERT ON TABLE BEGIN UPDATE TABLE SET n = 2; END")
    before = rows.get(id=rows.create().id).n
    migrate(migrations.AlterField("Item", "log", models.TextField(unique=True)))
    assert rows.get(id=rows.create().id).n == before
    with pytest.raises(NotSupportedError, match="the trigger one needs it"):
        migrate(migrations.RemoveField("Item", "log"))


def test_ignore_conflicts_works_on_a_virtual_table(migrate: Any) -> None:
    migrate(migrations.RunSQL(["DROP TABLE lossless_item", "CREATE VIRTUAL TABLE lossless_item USING fts5(id)"]))
    items = migrate()
    with transaction.atomic():
        items.bulk_create([items.model(), items.model()], ignore_conflicts=True)
    assert items.count() == 2


def test_the_schema_is_that_of_djangos_backend(rows: Any) -> None:
    def statements(database: Any) -> list[str]:
        with database.schema_editor(collect_sql=True) as editor:
            editor.create_model(Entry)
        return editor.collected_sql

    theirs = ConnectionHandler({"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})["default"]
    theirs.ensure_connection()
    with closing(theirs.connection), closing(sqlite3.connect(":memory:")) as plain:
        assert statements(connection) == statements(theirs)
        plain.executescript("\n".join(statements(connection)))


def test_an_index_serves_a_query_and_the_answer_is_exact(rows: Any) -> None:
    rows.create(price=D("0.10"), fee=D("0.20"), stock=3, n=1)
    computed = Entry.objects.annotate(gross=F("price") + F("fee"), count=F("n") + F("stock"))
    for name in ("gross", "total"):
        for lookup, value, count in (
            *(("exact", D("0.3"), 1), ("exact", D("0.301"), 0), ("in", [D("0.3"), 1], 1)),
            *(("gt", D("0.3"), 0), ("gte", D("0.3"), 1), ("lt", D("0.3"), 0), ("lte", D("0.3"), 1)),
            ("range", (0, D("0.3")), 1),
        ):
            found = computed.filter(**{f"{name}__{lookup}": value})
            assert (len(found), f"lossless_{name}" in found.explain()) == (count, True), (name, lookup)
    assert computed.filter(total=F("gross")).exists()
    assert "lossless_total (total=?)" in computed.filter(total__in=range(500)).explain()
    assert "lossless_owed" in computed.filter(day=MOMENT.date(), wide__gt=0).explain()
    same = Entry.objects.filter(total=models.OuterRef("price"))
    assert "lossless_total (total>? AND total<?)" in computed.filter(models.Exists(same)).explain()
    assert "lossless_count" in computed.filter(count=4).explain()
    assert "lossless_gross" in computed.order_by("gross").explain()


def test_a_check_refuses_exactly_the_decimals_that_floats_get_wrong() -> None:
    price, fee = F("price"), F("fee")
    right = (
        *(Q(price__gte=fee * 2), Q(price__gt=Round(fee * 3, 2)), GreaterThan(price - fee, 0), Q(price__gt=fee)),
        *((price * fee, money()), (price, money(20)), (Round(price), money()), (price / 3.0, models.FloatField())),
        (Round(Round(price * fee * 100, 2)) / D("100.0"), money()),
    )
    wrong = (
        *(Q(price__gte=fee * 3), ~Q(price=fee + fee + fee), GreaterThan(price + fee, 1), Q(price__in=[fee * 3])),
        *((price * fee, money(20)), (Round(price * fee, 2), money()), (Round(price, 1), money())),
        *((Cast(price * 100, models.IntegerField()), models.IntegerField()), (price * 100, models.IntegerField())),
        *((Mod(price, D("0.05")), money()), (Case(When(price__gt=fee * 3, then=price)), money())),
    )
    for each in (*right, *wrong):
        expression, field = each if isinstance(each, tuple) else (each, None)
        assert bool(plain_schemas._fault_of(Entry, expression, field)) == any(each is one for one in wrong), each


def test_a_librarys_compiler_is_exact_too(rows: Any) -> None:
    class OwnQuery(Query):
        def get_compiler(self, using: Any = None, connection: Any = connection, elide_empty: bool = True) -> Any:
            return type("OwnCompiler", (SQLCompiler,), {})(self, connection, using, elide_empty)

    rows.create(price=10)
    assert column(models.QuerySet(Entry, OwnQuery(Entry)), F("price") / 4) == [D("2.5")]


def test_ordinary_queries_keep_djangos_sql(rows: Any) -> None:
    query = rows.filter(n=1, name__startswith="a").values("day").annotate(more=Count("id") + 1, sum=Sum("n")).query
    theirs = ConnectionHandler({"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})["default"]
    assert query.clone().get_compiler(connection=theirs).as_sql() == query.sql_with_params()


@isolate_apps("django_raftsqlite")
def test_a_check_refuses_a_schema_that_sqlite_would_get_wrong() -> None:
    class Share(models.Model):
        price = money()
        wrong = models.GeneratedField(expression=F("price") / 4, output_field=money(), db_persist=True)
        right = models.GeneratedField(expression=F("price") / D("4.0"), output_field=money(), db_persist=True)

        class Meta:
            app_label = "django_raftsqlite"
            constraints = (
                models.CheckConstraint(condition=Q(price__gt=F("price") / F("id")), name="divides"),
                models.UniqueConstraint(fields=["price"], nulls_distinct=False, name="skipped"),
                models.UniqueConstraint(fields=["price"], name="created"),
            )

    found = [(each.id, each.msg) for each in plain_schemas.of_model(Share)]
    assert [each for each, _ in found] == ["raftsqlite.E060", "raftsqlite.E060", "raftsqlite.E061"]
    assert all(name in message for name, (_, message) in zip(("wrong", "divides", "skipped"), found, strict=True))


def test_groups_are_sorted_by_a_sum_of_no_row(rows: Any) -> None:
    rows.bulk_create([Entry(n=2, price=1), Entry(n=1, price=1)])
    totals = rows.values_list("n").annotate(paid=Sum("price", filter=Q(id__in=[]))).order_by("paid", "n")
    assert list(totals) == [(1, None), (2, None)]


def test_a_stored_decimal_has_its_own_digits_as_a_text(rows: Any) -> None:
    rows.create(wide=D("534848315268.27"), price=D("10.50"), stock=2)
    rows.update(name=F("wide"))
    texts = rows.values_list(
        "name", Cast("wide", models.TextField()), Concat("total", Value(" EUR"), output_field=models.TextField())
    )
    assert list(texts) == [("534848315268.27", "534848315268.27", "21 EUR")]
    assert rows.filter(wide__endswith=".27", total__iexact="21").exists()


def test_a_date_plus_hours_that_is_declared_a_date_is_filtered_as_it_is_read(rows: Any) -> None:
    rows.create(price=1, day=date(2024, 1, 31))
    due = rows.annotate(due=models.ExpressionWrapper(F("day") + timedelta(hours=36), models.DateField()))
    assert due.get(due=date(2024, 2, 1)).due == date(2024, 2, 1)
    assert not due.filter(due__gt=date(2024, 2, 1)).exists()


def test_a_constant_text_of_digits_stays_a_text_beside_a_decimal(rows: Any) -> None:
    rows.create(price=1)
    code = Case(When(price=1, then=Value("007")), default="price", output_field=models.TextField())
    assert rows.values_list(code).get() == ("007",)
    both = rows.order_by().values_list(Value("007")).union(rows.order_by().values_list("price"), all=True)
    assert ("007",) in list(both)


def test_a_decimal_computes_with_whatever_an_integer_column_holds(rows: Any) -> None:
    rows.bulk_create([Entry(price=D("1.25"), n=3), Entry(price=1, n=0)])
    rows.update(n=F("n") * 1.5)
    raw("UPDATE TABLE SET n = '' WHERE n = 0")
    assert rows.aggregate(sum=Sum(F("price") * F("n"))) == {"sum": D("5.625")}


def test_a_key_equals_a_text_in_a_set_operation_and_beside_a_window(rows: Any) -> None:
    rows.create(price=1, name="12", data={"a": "12"})
    keys, names = (rows.order_by().values_list(each) for each in ("data__a", "name"))
    assert [len(keys.intersection(names)), len(keys.difference(names)), len(keys.union(names))] == [1, 0, 1]
    assert len(rows.annotate(first=Window(FirstValue("data__a"), order_by="id")).filter(name=F("first"))) == 1


KEYS = ("12", 12, "true", True, 2**70)


@pytest.mark.parametrize("value", KEYS)
def test_a_key_keeps_its_type_beside_a_filter_on_a_window_and_in_an_aggregate_of_a_slice(
    rows: Any, value: Any
) -> None:
    rows.bulk_create([Entry(price=1, data={"a": each}) for each in KEYS])
    keyed = rows.annotate(key=F("data__a"))
    ranked = keyed.annotate(rank=Window(Rank(), order_by="id"))
    found = ranked.filter(Q(key=value) | Q(rank=0)).values_list("key", flat=True)
    assert list(map(repr, found)) == [repr(value)]
    assert keyed[:9].aggregate(n=Count("id", filter=Q(key=value))) == {"n": 1}


@isolate_apps("django_raftsqlite")
def test_a_generated_time_or_key_keeps_its_value(database: None) -> None:
    def generated(expression: Any, field: Any) -> Any:
        return models.GeneratedField(expression=expression, output_field=field, db_persist=True)

    class Visit(models.Model):
        earlier = models.ForeignKey("self", models.CASCADE, null=True)
        start = models.DateTimeField()
        day = models.DateField()
        length = models.DurationField()
        data = models.JSONField()
        clock = generated(Cast("start", models.TimeField()), models.TimeField())
        due = generated(F("day") + F("length"), models.DateTimeField())
        key = generated(F("data__a"), models.JSONField())
        end = generated(F("start") + F("length"), models.DateTimeField())

        class Meta:
            app_label = "django_raftsqlite"
            indexes = (models.Index(fields=["end"], name="visit_end"),)

    with connection.schema_editor() as editor:
        editor.create_model(Visit)
    try:
        length = timedelta(hours=2, microseconds=5)
        visit = Visit.objects.create(start=MOMENT, day=MOMENT.date(), length=length, data={"a": "12"})
        right = {"clock": MOMENT.time(), "due": datetime(2024, 5, 1, tzinfo=UTC) + length, "key": "12"}
        assert {name: getattr(visit, name) for name in right} == right
        assert list(Visit.objects.filter(**right).values(*right)) == [right]
        assert list(Visit.objects.values_list("earlier__clock", "earlier__key")) == [(None, None)]
        assert "visit_end" in Visit.objects.filter(end=MOMENT).explain()
    finally:
        with connection.schema_editor() as editor:
            editor.delete_model(Visit)
