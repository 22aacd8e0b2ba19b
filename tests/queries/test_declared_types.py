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
from django.db.models import ExpressionWrapper, F, Func, Subquery, Value
from django.db.models.functions import Cast, Coalesce, ExtractSecond, Greatest, JSONArray, JSONObject, TruncDay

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
