"""A window function gives PostgreSQL's answer, whatever the window is partitioned or ordered by."""

from datetime import timedelta
from decimal import Decimal

import pytest
from django.contrib.postgres.aggregates import ArrayAgg
from django.db import models
from django.db.models import Avg, Count, Exists, F, Max, Min, OuterRef, Q, StdDev, Subquery, Sum, Value, Window
from django.db.models.functions import FirstValue, Lag, Rank

from .declared import model_of

Sale = model_of(
    {
        "data": models.JSONField(),
        "shop": models.IntegerField(),
        "name": models.TextField(),
        "price": models.DecimalField(max_digits=8, decimal_places=2),
        "length": models.DurationField(),
    }
)
TWICE = F("price") * 2
FUNCTIONS = [
    *(function(value) for function in (Max, Min, Sum, Avg, StdDev, FirstValue, Lag) for value in ("price", TWICE)),
    Max(Value(1e-5)),
    Min(F("id") * 1.5),
    Max(TWICE, filter=Q(id__gt=1)),
    Max("name"),
    Avg("length"),
    Count("id"),
    ArrayAgg("shop"),
    Rank(),
]


def subquery(column):
    return Subquery(Sale.objects.filter(id=OuterRef("id")).values(column))


WINDOWS = {
    "JSON": {"partition_by": "data", "order_by": "id"},
    "a key of JSON and a column": {"partition_by": ["data__size", "shop"], "order_by": "id"},
    "a subquery": {"partition_by": subquery("shop"), "order_by": "id"},
    "a subquery of JSON": {"partition_by": subquery("data"), "order_by": "id"},
    "a decimal": {"partition_by": F("shop") * Decimal("0.1"), "order_by": "id"},
    "conditions": {"partition_by": [Q(shop=1), Exists(Sale.objects.none()), ~Q(id__in=[])], "order_by": "id"},
    "ordered by a subquery": {"order_by": subquery("id").desc()},
}


@pytest.mark.parametrize("window", WINDOWS.values(), ids=WINDOWS)
def test_each_function_sees_the_rows_that_it_sees_on_postgresql(databases, window):
    def answers():
        Sale.objects.bulk_create(
            Sale(id=n, data={"size": size}, shop=int(size), name=str(n), price=Decimal(n + 3), length=timedelta(n))
            for n, size in enumerate([1, 1.0, 2], start=1)
        )
        sales = Sale.objects.order_by("id")
        results = [Window(function, **window) for function in FUNCTIONS]
        results += [Window(function(TWICE), **window) + 1 for function in (Max, Sum)]
        return [list(sales.values_list(each, flat=True)) for each in results]

    assert databases.same(answers, Sale).error is None
