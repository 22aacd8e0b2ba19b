"""A column whose value Django knows without a query may sort and group the rows, and costs none of them."""

from __future__ import annotations

from typing import Any

import pytest
from django.db import models
from django.db.models import Avg, Count, F, Max, Q, Subquery, Sum

from .databases import Databases
from .declared import model_of

Sale = model_of(
    {
        "shop": models.IntegerField(),
        "price": models.DecimalField(max_digits=6, decimal_places=2, default=2),
        "name": models.TextField(default="a"),
        "data": models.JSONField(default=1),
    }
)
NO_ROW = Q(id__in=[])


def sales() -> Any:
    Sale.objects.bulk_create(Sale(shop=shop) for shop in (2, 1, 2))
    return Sale.objects.all()


@pytest.mark.parametrize(
    "total", [Sum("price", filter=NO_ROW), Avg("shop", filter=NO_ROW), Max("name", filter=NO_ROW)]
)
def test_groups_are_sorted_by_an_aggregate_of_no_row(databases: Databases, total: Any) -> None:
    def shops() -> Any:
        return list(
            sales().values("shop").annotate(total=total).order_by("total", "shop").values_list("shop", "total")
        )

    assert databases.same(shops, Sale).value == [[1, None], [2, None]]


@pytest.mark.parametrize("column", [F("price") * 2, F("name"), F("data"), F("shop")])
def test_rows_are_sorted_and_merged_by_an_empty_subquery(databases: Databases, column: Any) -> None:
    def counts() -> Any:
        found = sales().annotate(known=Subquery(Sale.objects.none().values_list(column)))
        queries = [
            found.order_by("known", "id"),
            found.order_by("known", "id").distinct("known"),
            found.order_by("shop", "known").distinct("shop"),
            found.values("known").distinct().order_by("known"),
            found.values("known").annotate(rows=Count("id")).order_by("known"),
        ]
        return list(map(len, queries))

    assert databases.same(counts, Sale).value == [3, 1, 2, 1, 1]
