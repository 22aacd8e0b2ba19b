"""A value in JSON or in an array has the type that PostgreSQL computes, whatever its expression declares."""

from __future__ import annotations

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import pytest
from django.contrib.postgres.aggregates import ArrayAgg, JSONBAgg
from django.contrib.postgres.expressions import ArraySubquery
from django.contrib.postgres.fields import ArrayField
from django.db import NotSupportedError, models
from django.db.models import Case, ExpressionWrapper, F, Func, Subquery, Value, When, Window
from django.db.models.functions import (
    Cast,
    Coalesce,
    ExtractSecond,
    FirstValue,
    Greatest,
    JSONArray,
    JSONObject,
    TruncDay,
)

from .databases import Databases
from .declared import model_of

Sale = model_of(
    {
        "day": models.DateField(null=True),
        "at": models.DateTimeField(default=datetime(2024, 3, 30, 22, 30, 7, tzinfo=UTC)),
        "price": models.DecimalField(max_digits=6, decimal_places=2, default=Decimal("8.15")),
        "rate": models.DecimalField(max_digits=6, decimal_places=4, default=Decimal("0.1234")),
        "count": models.IntegerField(default=3),
    },
    ordering=["id"],
)
TEXT = models.TextField()
MONEY = models.DecimalField(max_digits=12, decimal_places=2)
LATER = F("day") + timedelta(hours=30, milliseconds=500)

VALUES = {
    "a datetime declared as a date": TruncDay("day"),
    "a choice of datetimes declared as a date": Coalesce("day", "at", output_field=models.DateField()),
    "a timestamp declared as a date": ExpressionWrapper(LATER, models.DateField()),
    "a timestamp declared as a datetime": TruncDay("at"),
    "a decimal declared as an integer": ExtractSecond("at"),
    "a decimal declared as a float": ExpressionWrapper(F("price") * F("count") * 2, models.FloatField()),
    "a decimal declared with fewer places": ExpressionWrapper(F("price") * F("rate"), MONEY),
    "an integer declared as a decimal": ExpressionWrapper(F("count"), MONEY),
}


def of_each_count(value: Any) -> Any:
    return Subquery(Sale.objects.values("count").annotate(all=ArrayAgg(value, order_by="id")).values("all"))


def of_each_row(value: Any) -> Any:
    return ArraySubquery(Sale.objects.values_list(value))


@pytest.mark.parametrize("name", VALUES)
def test_a_value_is_written_by_its_own_type(databases: Databases, name: str) -> None:
    value = VALUES[name]
    array = ArrayAgg(value, order_by="id")

    def written() -> Any:
        Sale.objects.bulk_create([Sale(day=date(2023, 12, 31)), Sale()])
        collected = Sale.objects.aggregate(
            json=JSONBAgg(value, order_by="id"),
            member=JSONObject(all=array),
            text=Cast(array, TEXT),
            texts=Cast(array, ArrayField(TEXT)),
            joined=Func(array, Value(";"), function="array_to_string", output_field=TEXT),
        )
        arrays = [of_each_count(value), of_each_row(value)]
        in_json = [JSONArray(value), *(JSONObject(member=each) for each in (value, *arrays))]
        return collected, list(Sale.objects.values_list(*arrays, *in_json, *(Cast(each, TEXT) for each in arrays)))

    assert databases.same(written, Sale).error is None


@pytest.mark.parametrize("name", VALUES)
def test_elements_keep_their_type_wherever_their_array_is_passed_on(databases: Databases, name: str) -> None:
    def passed_on() -> Any:
        Sale.objects.create(day=date(2023, 12, 31))
        sales = Sale.objects.annotate(all=of_each_row(VALUES[name]))
        field = sales.query.annotations["all"].output_field
        results = [
            Case(When(count=3, then="all")),
            Greatest("all", "all"),
            Coalesce(Value(None, field), "all"),
            Coalesce("all", Value([], field)),
            Window(FirstValue("all")),
            F("all__0_1"),
            F("all__0"),
            Func("all", "all", function="array_cat"),
            Func("all", template="array_remove(%(expressions)s, NULL)"),
            of_each_row(of_each_row(VALUES[name])),
        ]
        return [list(sales.values_list(each, Cast(each, TEXT), JSONObject(member=each))) for each in results]

    assert databases.same(passed_on, Sale).error is None


@pytest.mark.parametrize("column", ["price", "count"])
@pytest.mark.parametrize("number", [Decimal("1.555"), 1.555, 2])
def test_no_number_is_rounded_to_the_type_of_the_array_that_it_joins(
    databases: Databases, column: str, number: Any
) -> None:
    array = of_each_row(F(column))
    field = ArrayField(Sale._meta.get_field(column).clone())
    results = [
        Case(When(count=0, then=array), default=Value([number]), output_field=field),
        Func(array, Value(number), function="array_append", output_field=field),
        Func(array, Value([number]), function="array_cat", output_field=field),
        Func(array, of_each_row(F("rate")), function="array_cat", output_field=field),
    ]

    def numbers() -> Any:
        Sale.objects.create()
        found = Sale.objects.values_list(*results).get()
        return [[each.normalize() if isinstance(each, Decimal) else each for each in result] for result in found]

    assert databases.same(numbers, Sale).error is None


@pytest.mark.parametrize(
    "mixed",
    [
        Coalesce(of_each_row(F("count")), Value(["2"])),
        Coalesce(of_each_row(F("day")), of_each_row(TruncDay("day"))),
    ],
)
def test_elements_that_would_be_stored_in_two_forms_are_refused(databases: Databases, mixed: Any) -> None:
    theirs, ours = databases.answers(lambda: list(Sale.objects.values_list(mixed)), Sale)
    assert theirs.error is None
    assert isinstance(ours.error, NotSupportedError)


def test_dates_become_datetimes_when_a_sites_sql_appends_one(databases: Databases) -> None:
    def appended() -> Any:
        Sale.objects.create(day=date(2023, 12, 31))
        dates = ArrayField(models.DateField())
        return Sale.objects.values_list(
            Func(of_each_row(F("day")), "at", function="array_append", output_field=dates)
        )

    assert databases.same(appended, Sale).error is None


def united(one: Any, other: Any) -> Any:
    rows = Sale.objects.order_by()
    return rows.values_list(one).union(rows.values_list(other)).order_by()


@pytest.mark.parametrize(
    "choose",
    [
        lambda one, other: Sale.objects.values_list(Coalesce(one, other)),
        lambda one, other: Sale.objects.values_list(Greatest(one, other)),
        united,
    ],
)
def test_arrays_of_two_types_are_refused_until_they_are_cast_to_one(databases: Databases, choose: Any) -> None:
    counts = of_each_row(F("count"))
    prices = of_each_row(F("price"))

    def chosen(first: Any) -> Any:
        Sale.objects.create()
        return sorted(choose(first, prices))

    assert isinstance(databases.answers(lambda: chosen(counts), Sale)[1].error, NotSupportedError)
    assert databases.same(lambda: chosen(Cast(counts, ArrayField(MONEY))), Sale).error is None
