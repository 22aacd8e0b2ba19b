"""The SQLite setup gives the right value or an error where Django's own backend silently gives another value."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal as D
from typing import Any

import pytest
from django.db import DataError, IntegrityError, connection, models
from django.db.models import Avg, Case, Count, F, Func, Max, Q, Subquery, Sum, Value, When, Window
from django.db.models.fields.json import KT
from django.db.models.functions import Cast, Coalesce, Concat, Greatest, Ln, Mod, Now, Round, Sqrt
from django.db.models.sql import Query
from django.db.models.sql.compiler import SQLCompiler
from django.db.utils import ConnectionHandler, ProgrammingError
from django.test.utils import isolate_apps

from django_raftsqlite.checks import plain_schemas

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
    for name, given, stored in (("price", "2.665", "2.67"), ("wide", "12345678901234567", "12345678901234567.00")):
        ids = [write() for write in writes(rows, name, D(given))]
        assert [str(each) for each in column(rows.filter(**{name: D(stored)}), name)] == [stored] * len(ids)
    assert rows.exclude(fee=D("0.11")).count() == 0


def test_every_write_refuses_what_sqlite_would_change(rows: Any) -> None:
    values = {"wide": D("12345678901234567.89"), "price": D("1e8"), "ratio": float("nan"), "name": "a\0b"}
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
    data = {"digits": "12", "huge": 2**70 + 1, "word": "true", "none": None}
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
        (Cast(Value("1.005"), money()), D("1.01")),
        (Concat(F("fee") * 3, Value("!"), output_field=models.TextField()), "0.87!"),
        (Greatest(F("price") / 4, "wide"), None),
        (F("stock") / 2, 0),
        (F("ratio") % 2, 1.5),
        (Mod("n", 2, output_field=models.IntegerField()), 1),
        (Round("n"), 2**53 + 1),
        (Cast("start", models.DateTimeField()), MOMENT),
        (F("day") + F("length"), datetime(2024, 5, 1, 5, tzinfo=UTC)),
        (F("clock") + F("length"), time(4)),
        (models.ExpressionWrapper(F("day") + timedelta(days=1), models.DateField()), date(2024, 5, 2)),
        ("data__digits", "12"),
        ("data__word", "true"),
        ("data__huge", 2**70 + 1),
        (Cast(KT("data__digits"), models.IntegerField()), 12),
        (Cast("data__none", models.IntegerField()), None),
    ):
        assert column(rows, expression) == [right], expression
    assert not rows.filter(Q(data__word=True) | Q(data__huge=2**70) | Q(data__none__in=["null", 1])).exists()
    assert rows.filter(data__word="true", data__huge=2**70 + 1, data__none=None).exists()


def test_a_bad_value_in_an_expression_raises(rows: Any) -> None:
    rows.create(price=1, n=2**62, stock=0, ratio=-1e308, name="12 monkeys")
    for expression in (
        *(F(name) / F("stock") for name in ("price", "n", "ratio")),
        *(F("n") * 2, F("ratio") * 10, Sqrt("ratio"), Ln("stock"), Mod("ratio", 0)),
        *(Cast("name", field) for field in (models.IntegerField(), models.FloatField(), models.DateField(), money())),
        Cast("ratio", models.IntegerField()),
        Func("n", function="abs") / F("stock"),
    ):
        with pytest.raises(DataError):
            column(rows, expression)
    with pytest.raises(DataError):
        rows.update(name=F("name") + "!")
    with pytest.raises(DataError):
        rows.filter(name__iexact="12 monkeys\0 and more").exists()


def test_an_update_gives_each_value_the_form_of_its_column(rows: Any) -> None:
    rows.create(price=D("0.30"), n=3, start=MOMENT, length=timedelta(microseconds=10), data={"a": "1"})
    for amount in ("0.10", "0.20"):
        rows.update(price=F("price") - D(amount))
    rows.update(n=F("n") * 1.25, day=F("start"), length=F("length") / 3, data=F("data__a"), start=Now())
    assert raw("SELECT price, n, +day, length, data FROM TABLE") == [(0, 4, "2024-05-01", 3, '"1"')]
    assert rows.filter(start=rows.get().start).exists()


def test_a_subquery_in_an_update_sees_the_old_rows_and_has_one_row(rows: Any) -> None:
    rows.bulk_create(Entry(n=1) for _ in range(3))
    earlier = Entry.objects.filter(id__lte=models.OuterRef("id")).values("stock").annotate(sum=Sum("n"))
    rows.update(n=Subquery(earlier.values("sum")))
    assert column(rows, "n") == [1, 2, 3]
    with pytest.raises(ProgrammingError, match="more than one row"):
        rows.update(price=Subquery(Entry.objects.values("fee")))


def test_ignore_conflicts_ignores_only_duplicates(rows: Any) -> None:
    rows.bulk_create([Entry(id=1), Entry(id=1)], ignore_conflicts=True)
    with pytest.raises(IntegrityError):
        rows.bulk_create([Entry(stock=-1)], ignore_conflicts=True)


def test_aggregates_are_exact(rows: Any) -> None:
    rows.bulk_create(Entry(price=D(each), wide=D("9999999999999.99"), n=1) for each in ("0.1", "0.2", "-0.3") * 4)
    chosen = Case(When(price__gt=0, then="price"), default=0.0, output_field=money())
    found = rows.aggregate(sum=Sum("price"), all=Sum("wide"), mean=Avg("wide"), chosen=Sum(chosen))
    assert found == {"sum": 0, "all": D("119999999999999.88"), "mean": D("9999999999999.99"), "chosen": D("1.2")}
    assert rows.order_by().values("n").annotate(sum=Coalesce(Sum("price"), D(1))).filter(sum=0).count() == 1
    assert column(rows, Window(Sum("price"), order_by="id"))[:3] == [D("0.1"), D("0.3"), 0]
    assert rows.annotate(third=F("wide") / 3)[:3].aggregate(sum=Sum("third")) == {"sum": D("9999999999999.99")}


def test_an_old_row_counts_as_it_is_read_and_an_update_gives_it_that_value(rows: Any) -> None:
    rows.bulk_create(Entry() for _ in range(4))
    for entry, old in zip(rows.all(), (0.1 + 0.2, 2.665, 1.015, -1e-17), strict=True):
        raw(f"UPDATE TABLE SET price = {old!r} WHERE id = {entry.id}")
    read = column(rows, "price")
    assert sorted(read) == [0, D("0.30"), D("1.02"), D("2.66")]
    assert column(rows, F("price") * 1) == column(rows, F("price") / 1) == read
    assert rows.aggregate(sum=Sum("price"), most=Max("price")) == {"sum": sum(read), "most": max(read)}
    rows.update(price=F("price"))
    assert column(rows.filter(price__in=read), "price") == read


def test_the_schema_is_that_of_djangos_backend(rows: Any) -> None:
    def statements(database: Any) -> list[str]:
        with database.schema_editor(collect_sql=True) as editor:
            editor.create_model(Entry)
        return editor.collected_sql

    theirs = ConnectionHandler({"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})["default"]
    with closing(theirs), closing(sqlite3.connect(":memory:")) as plain:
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
    assert "lossless_count" in computed.filter(count=4).explain()
    assert "lossless_gross" in computed.order_by("gross").explain()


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
