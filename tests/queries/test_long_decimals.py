"""A decimal of 16 or 17 digits is stored if it reads back as given. Both setups then give PostgreSQL's answers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from decimal import Decimal as D
from pathlib import Path
from random import Random
from typing import Any

import pytest
from django.contrib.postgres.aggregates import ArrayAgg
from django.db import DataError, models, transaction
from django.db.models import Avg, F, Max, OuterRef, Q, Subquery, Sum, Value, Window
from django.db.models.functions import Coalesce, Round
from django.db.utils import ConnectionHandler

from tests.support.seeds import choose_seed

from .databases import Databases, node_that_speaks
from .models import Model

LONG = D("48.13715412345678")
THIRD = D("333333.3333333333")


class Place(Model):
    latitude = models.DecimalField(max_digits=18, decimal_places=15, null=True, db_index=True)
    amount = models.DecimalField(max_digits=20, decimal_places=10, null=True)
    narrow = models.DecimalField(max_digits=12, decimal_places=10, default=1)

    class Meta(Model.Meta):
        constraints = (models.CheckConstraint(condition=Q(latitude__range=(-90, 90)), name="place_on_earth"),)


class Doubled(Model):
    amount = models.DecimalField(max_digits=20, decimal_places=10)
    indexed = models.DecimalField(max_digits=20, decimal_places=10, default=1)
    twice = models.GeneratedField(expression=F("amount") * 2, output_field=models.FloatField(), db_persist=True)

    class Meta(Model.Meta):
        indexes = (models.Index(F("indexed") / 3, name="doubled_third"),)


@pytest.fixture(scope="module", params=["postgresql", "sqlite"])
def both(request: Any, databases: Databases, tmp_path_factory: Any) -> Iterator[Databases]:
    """PostgreSQL, and each of the two setups."""
    settings = {"ENGINE": "django_raftsqlite", "NAME": tmp_path_factory.mktemp("long") / "db.sqlite3"}
    with closing(ConnectionHandler({"default": settings})["default"]) as plain:
        yield databases if request.param == "postgresql" else Databases(databases.postgresql, plain)


def drawn() -> list[tuple[D, D]]:
    chance = Random(choose_seed())
    return [
        (D(repr(chance.choice((1, -1)) * chance.uniform(10, 80))), D(repr(chance.uniform(2e6, 9e6))))
        for _ in range(25)
    ]


def fill(rows: list[tuple[D, D]]) -> Any:
    Place.objects.bulk_create(Place(number, *row) for number, row in enumerate(rows, 1))
    return Place.objects.order_by("id")


def test_every_kind_of_write_stores_a_long_decimal(both: Databases) -> None:
    def written() -> Any:
        rows = fill([(LONG, D(1_000_000) / 3), *[(None, D(1_000_000))] * 4])
        rows.filter(id=2).update(latitude=LONG, amount=F("amount") / 3)
        rows.filter(id=3).update(latitude=Value(LONG), amount=Subquery(rows.values("amount")[:1]))
        rows.bulk_update([Place(4, LONG, THIRD)], ["latitude", "amount"])
        Place(5, str(LONG), THIRD).save()
        rows.update(latitude=F("latitude"))
        return list(rows.values_list("latitude", "amount"))

    assert both.same(written, Place).value == [[LONG, THIRD]] * 5


def test_a_float_is_stored_with_all_its_digits(both: Databases) -> None:
    def found() -> Any:
        Place.objects.create(latitude=float(LONG))
        return Place.objects.get(latitude=LONG).latitude

    assert both.answers(found, Place)[1].value == LONG


def test_arithmetic_on_long_decimals_is_exact(both: Databases) -> None:
    values = drawn()

    def computed() -> Any:
        rows = fill(values)
        found = []
        for name in ("latitude", "amount"):
            own = Subquery(Place.objects.filter(id=OuterRef("id")).values(name))
            each_row = (F(name), F(name) + 1, F(name) * F("amount"), F(name) / 7, Round(name, 9), own, own * 2)
            found += [
                rows.values_list(*each_row, Coalesce(name, "narrow"), Window(Sum(name), order_by="id")),
                rows.aggregate(sum=Sum(name), mean=Avg(name), most=Max(name), twice=Max(name) * 2),
                rows[:9].aggregate(sum=Sum(name), most=Max(name)),
                Place.objects.values_list("narrow").union(Place.objects.values_list(name)).order_by("narrow"),
                rows.filter(**{name: F(name) + 0}).count(),
            ]
        return [list(each) if isinstance(each, models.QuerySet) else each for each in found]

    assert both.same(computed, Place).error is None


def test_a_lookup_tells_a_long_decimal_from_its_neighbours(both: Databases) -> None:
    values = drawn()

    def counts() -> Any:
        rows = fill(values).alias(either=Coalesce("latitude", "latitude"))
        found = []
        for name, place, unit in (("latitude", 0, D("1e-15")), ("either", 0, D("1e-15")), ("amount", 1, D("1e-10"))):
            for value in (
                row[place] + step for row in values[:5] for step in (0, unit, -unit, unit / 10, -unit / 10)
            ):
                tests = dict.fromkeys(("exact", "gt", "gte", "lt", "lte"), value)
                tests |= {"in": [value, *range(5)], "range": (value, value + 1)}
                found += [rows.filter(**{f"{name}__{test}": each}).count() for test, each in tests.items()]
        return found

    assert both.same(counts, Place).error is None


def test_a_decimal_that_would_read_back_as_another_is_refused(both: Databases) -> None:
    def attempts() -> None:
        rows = fill([(LONG, THIRD)])
        for value in (LONG + D("1e-15"), F("latitude") + D("1e-15")):
            with pytest.raises(DataError, match="cannot be stored exactly"), transaction.atomic():
                rows.update(latitude=value)

    assert Databases(both.here, both.here).same(attempts, Place).error is None


def test_an_array_collects_all_digits(databases: Databases) -> None:
    assert databases.same(lambda: fill([(LONG, THIRD)]).aggregate(all=ArrayAgg("latitude")), Place).error is None


def test_a_column_with_which_the_schema_computes_takes_only_15_digits(databases: Databases) -> None:
    def attempts() -> str:
        Doubled.objects.create(amount=1)
        for change in ({"amount": THIRD}, {"indexed": THIRD}, {"amount": F("amount") * 1_000_000 / 3}):
            with pytest.raises(DataError, match="cannot be stored exactly"), transaction.atomic():
                Doubled.objects.update(**change)
        return Doubled.objects.alias(third=F("indexed") / 3).filter(third=1).explain()

    assert "doubled_third" in Databases(databases.here, databases.here).same(attempts, Doubled).value


def test_no_long_decimal_is_stored_while_a_member_would_misread_it(tmp_path: Path) -> None:
    with node_that_speaks(11, tmp_path) as connection:
        with connection.schema_editor() as editor:
            editor.create_model(Place)
        rows = fill([(D(1), D(3))])
        assert rows.update(amount=F("amount") / 3) == 1
        with pytest.raises(DataError, match="cannot be stored exactly"):
            rows.update(latitude=LONG)
